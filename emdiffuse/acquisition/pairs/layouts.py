"""Turn a folder and its reading options into fields, for `init`, `adapt` and a configuration alike.

A *field* of view has one or more noisy or coarse *scans*, and perhaps a clean *target*. A model is trained on
*pairs* of its images: an input ("moving"), and the target or another scan ("fixed"). A *role* is the folder
or word in a path that says which of these an image is. A *layout* is a way of naming the files.

* Hidden files and folders, and the case of extensions, are ignored.
* A *pattern* names the files below a folder with placeholders: ``{role}`` (which image of the pair, by one
  of `INPUT_WORDS` or `TARGET_WORDS`), ``{field}``, and optionally ``{specimen}`` and ``{level}`` (noise or
  zoom level). A placeholder matches anything but a slash.
* For other layouts, the module `names` proposes pairs, and the images must confirm them. The noisier or
  coarser side is the input, unless the user names the `roles`. Two stacks are paired page by page.
* In a dwell-time series (``<region>/<stem>_<number>.tif``) all numbers but the highest are noisy images of
  one field, and the highest is the clean one. The images must confirm this, since slices are numbered too.
* If no scan is clean, the names of the noisy scans (`scans`) take the place of ``{role}``.
* Either side of a pair may be a stack of frames, and such a stack alone gives a pair; see `frames.movies`.
* If the stems of a region end in magnifications (``Brain__2w``, ``Brain__4w``), the clean image has the
  highest. For denoising, the noisy images have the same magnification; for super-resolution, half of it: they
  show twice the field, with the clean one in the middle.
"""

import os
import posixpath
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from itertools import islice, pairwise
from math import ceil
from pathlib import Path
from typing import Literal, NamedTuple

from emdiffuse.acquisition.frames.sources import count_frames
from emdiffuse.acquisition.pairs.names import (
    InputSide,
    PairFiles,
    Roles,
    files_by_field,
    numbered_scans,
    possible_roles,
)
from emdiffuse.acquisition.pairs.words import (
    INPUT_WORDS,
    TARGET_WORDS,
    are_detector_names,
    differ_in_bare_number,
    distinguishing_words,
    has_scan_word,
)
from emdiffuse.config import Dataset
from emdiffuse.config.extensions import PICTURE_EXTENSIONS, SUFFIXES
from emdiffuse.config.reading import DEFAULT_READING, Reading
from emdiffuse.readers.companions import without_companions
from emdiffuse.readers.listing import image_files, is_slice_file
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.outputs import is_own_output
from emdiffuse.runtime.files.own_files import DERIVED_NAME, without_own_files
from emdiffuse.runtime.wording import natural_key, plural

RuledOut = Sequence[Literal["detectors", "numbers"]]
KNOWN_PATTERNS = ("{specimen}/{level}/{role}_{field}.tif", "{role}/{field}.tif", "{role}_{field}.tif")
MAGNIFICATION_NAME = re.compile(r"(?P<field>.*?)(?P<magnification>\d+)w")
SERIES_NAME = re.compile(r"(?P<stem>.+)_(?P<number>\d+)")
PUBLISHED_NAME_ENDING = re.compile(r"\dw_\d+$")
"""A magnification followed by the number of a scan, as in the published data."""
MAX_SERIES_LENGTH = 20
"""Most scans of a field, on average, that still count as a series of dwell times."""
MAX_LAYOUTS_TRIED = 6
"""Number of possible layouts whose images are compared."""
SAMPLED_PAIRS = 3
"""Number of pairs that are compared for each layout."""
HALVES = ("even", "odd")
"""The `scans` of a stack of frames."""


class NoPairsError(DataError):
    """Raised if nothing suggests that a folder holds pairs."""


class TwoMagnificationsError(DataError):
    """Raised if a folder holds pairs both for denoising and for super-resolution."""


class EqualScansError(DataError):
    """Raised if the roles in `scans` show the same fields with the same pixel size and noise level."""

    def __init__(self, folder: Path, scans: Sequence[str]) -> None:
        super().__init__(
            f"{folder}: {' and '.join(map(repr, scans))} show the same fields with the same noise; name them "
            "in `pairs.scans` if they are repeated scans, or if one side is the target after all, name it "
            f"second, as in `roles: {list(scans[:2])}`"
        )
        self.scans = tuple(scans)


class DetectorsError(DataError):
    """Raised if the two `roles` of a listing seem to be detectors that recorded the same scan."""


def detectors_message(folder: Path, listing: PairListing) -> str:
    """Return a message that a listing may come from two detectors, which explains how to select one."""
    roles = listing.side_words
    one, other = (path.parent for path in listing.pairs[0].paths)
    if one != other and len({pair.fixed.parent for pair in listing.pairs}) == 1:
        choices = f"{one} or {other}"
    else:
        choices = f"by a pattern such as '{other / f'*{roles[1]}*'}'"
    return (
        f"{folder}: '{roles[0]}' and '{roles[1]}' look like two detectors, which are no training pairs; "
        f"select the images of one ({choices}), or if they are pairs, name the input and the target, as in "
        f"`roles: {list(roles[:2])}`"
    )


class Field(NamedTuple):
    """The files of a field of view; a pair of stacks counts as one."""

    name: str
    scans: tuple[Path, ...]
    target: Path | None


@dataclass(frozen=True)
class PairListing:
    """The image pairs that were found in a folder.

    * unpaired: the images without a partner.
    * roles: the words that mark the inputs and the targets; None if they are known words.
    * scans: the roles of the noisy scans, if there are no clean images.
    """

    pairs: tuple[PairFiles, ...]
    unpaired: tuple[str, ...]
    roles: Roles | None = None
    scans: tuple[str, ...] | None = None

    @property
    def side_words(self) -> Roles:
        """The roles or the scans; empty if the sides have known words."""
        return self.roles or self.scans or ()

    @property
    def fields(self) -> list[Field]:
        """The fields that the pairs show."""
        pairs_of_fields = defaultdict(list)
        for pair in self.pairs:
            name = pair.field if pair.page is None else pair.field.rpartition("/")[0]
            pairs_of_fields[name.strip("/")].append(pair)
        fields = []
        for name, pairs in pairs_of_fields.items():
            target = None if self.scans else pairs[0].fixed
            files = dict.fromkeys(path for pair in pairs for path in pair.paths)
            fields.append(Field(name, tuple(path for path in files if path != target), target))
        return fields

    def sample(self, count: int) -> tuple[PairFiles, ...]:
        """Return up to `count` pairs, spread evenly."""
        return self.pairs[:: ceil(len(self.pairs) / count)]

    def files(self) -> list[str]:
        """Return all files of the pairs."""
        paths = {path for pair in self.pairs for path in (pair.moving, pair.fixed, *pair.further_scans)}
        return sorted(str(file) for path in paths for file in image_files(str(path)))

    def select(self, selection: Mapping[str, Sequence[str]], folder: Path | str) -> PairListing:
        """Return the pairs that match the selection's list ``only``, and not its list ``without``."""
        pairs = self.pairs
        for key, patterns in selection.items():
            for pattern in patterns:
                if not any(_matches_any(pair.name, [pattern]) for pair in self.pairs):
                    raise DataError(
                        f"{folder}: `pairs.{key}` names '{pattern}', but there is no such pair; their names "
                        f"are like '{self.pairs[0].name}'"
                    )
            keep_named = key == "only"
            pairs = tuple(pair for pair in pairs if _matches_any(pair.name, patterns) == keep_named)
        if not pairs:
            raise DataError(f"{folder}: `pairs.without` leaves no pair; shorten it")
        return replace(self, pairs=pairs)

    def summary(self) -> str:
        """Summarise the numbers of pairs and of fields."""
        fields = {pair.field for pair in self.pairs}
        text = f"{plural(len(self.pairs), 'pair')} of {plural(len(fields), 'field')}"
        if self.unpaired:
            text += f"; {plural(len(self.unpaired), 'image')} without a partner"
        return f"found {text}"


def _matches_any(name: str, patterns: Sequence[str]) -> bool:
    """Return whether a pair's name is one of `patterns`, lies below one, or matches one as a glob."""
    return any(f"{name}/".startswith(f"{pattern}/") or fnmatchcase(name, pattern) for pattern in patterns)


def _images_below(folder: Path) -> Iterator[Path]:
    """Yield the images of a folder and its subfolders, without hidden ones and stray results.

    Other files of emdiffuse count, since one side of a pair may have been aligned or converted.
    """
    for parent, subfolders, names in os.walk(folder):
        subfolders[:] = [name for name in subfolders if not name.startswith(".")]
        paths = (Path(parent, name) for name in names)
        for path in without_companions([path for path in paths if is_slice_file(path)]):
            stray_result = DERIVED_NAME.search(path.name) and is_own_output(path)
            if not stray_result:
                yield path


def is_numbered_stack(folder: Path, names: list[str], reading: Reading) -> bool:
    """Return whether the images in a folder are named like the slices of a volume."""
    if len(names) < 2 or not _are_slices(names) or PUBLISHED_NAME_ENDING.search(Path(names[0]).stem):
        return False
    # two stacks, such as 1us.tif and 30us.tif, may be a pair
    return len(names) > 2 or count_frames(folder / names[0], reading) == 1


def dataset_pairs(dataset: Dataset) -> PairListing:
    """Return the pairs that a dataset selects."""
    pairs = dataset.pairs
    assert pairs is not None
    listing = find_fields(
        Path(pairs.folder), pairs.pattern, pairs.scale, pairs.scans, pairs.roles, dataset.reading
    )
    return listing.select(pairs.selection, pairs.folder)


def find_fields(
    folder: Path,
    pattern: str | None = None,
    scale: int | None = None,
    scans: Sequence[str] | None = None,
    roles: Roles | None = None,
    reading: Reading = DEFAULT_READING,
    ruled_out: RuledOut = (),
) -> PairListing:
    """Find the fields below a folder, and their pairs, sorted by name.

    * pattern: how the files are named; by default the layout is detected.
    * scale: in series with several magnifications, 1 for denoising pairs and 2 for super-resolution pairs.
    * scans: the names of the noisy scans of each field, if there are no clean images.
    * roles: the folder or word that marks the inputs, and that of the targets.
    * reading: how the files are read.
    * ruled_out: the roles that mark no pairs: names of two "detectors", or bare "numbers", as of slices.
    """
    if not folder.is_dir():
        raise DataError(f"{folder}: there is no such folder of image pairs; check the path")
    files = sorted(path.relative_to(folder).as_posix() for path in _images_below(folder))
    if not files:
        raise NoPairsError(f"{folder}: there are no images here; check the path")
    if scans is not None:
        listing = _pair_repeated_scans(folder, files, pattern, scans, reading)
    elif pattern is not None:
        words = _role_words(roles) if roles else (INPUT_WORDS, TARGET_WORDS)
        listing = _pair_by_pattern(folder, files, pattern, words)
        if not listing.pairs:
            raise DataError(
                f"{folder}: no pair of images matches the pattern '{pattern}'; the first file is {files[0]}, "
                f"and {{role}} is one of {', '.join(words[0])} or {', '.join(words[1])}"
            )
    elif roles:
        listing = _pair_by_roles(folder, files, roles)
        if not listing.pairs:
            raise NoPairsError(
                f"{folder}: no two names differ only in '{roles[0]}' and '{roles[-1]}' (the first is "
                f"{files[0]}); correct `roles`"
            )
    else:
        listing = _detect_layout(folder, files, scale, reading, ruled_out)
    return listing if reading.frames else _split_into_pages(listing, reading)


def _detect_layout(
    folder: Path, files: list[str], scale: int | None, reading: Reading, ruled_out: RuledOut
) -> PairListing:
    """Return the pairs of a known layout, or else those that the images confirm."""
    candidates = [_pair_by_pattern(folder, files, pattern) for pattern in KNOWN_PATTERNS]
    known = max(candidates, key=lambda listing: len(listing.pairs))
    if known.pairs:
        # "high" and "low" may describe the speed or the noise, rather than the quality
        flipped = _pair_by_roles(folder, files, ("high", "low"))
        if flipped.files() == known.files() and _input_side(flipped, reading) is InputSide.FIRST:
            return flipped
        return known
    series = _pair_by_series(folder, files, scale)
    is_published_layout = bool(series.pairs) and all(
        PUBLISHED_NAME_ENDING.search(pair.name) for pair in series.pairs
    )
    if is_published_layout or ("numbers" not in ruled_out and _is_dwell_series(series, reading)):
        return series
    return _pair_by_content(folder, files, reading, ruled_out)


def _is_dwell_series(series: PairListing, reading: Reading) -> bool:
    """Return whether numbered files are scans of increasing dwell time, rather than slices.

    Each series must be short, and its first scan noisier than its last. The first scans of different fields
    must not form pairs with each other, since that would suggest another layout.
    """
    # In reverse order, the first pair of each field is the one that remains in the dictionary.
    fastest_scans = tuple({pair.field: pair for pair in reversed(series.pairs)}.values())
    if not 0 < len(series.pairs) <= MAX_SERIES_LENGTH * len(fastest_scans):
        return False
    if _input_side(PairListing(fastest_scans, ()), reading) is not InputSide.FIRST:
        return False
    across_fields = tuple(replace(one, fixed=other.moving) for one, other in pairwise(fastest_scans))
    if not across_fields:
        return True
    return _input_side(PairListing(across_fields, ()), reading) in (InputSide.UNCLEAR, InputSide.UNRELATED)


def _pair_by_content(folder: Path, files: list[str], reading: Reading, ruled_out: RuledOut) -> PairListing:
    """Return the one way of pairing the files in which one side is noisier or coarser."""
    nested = all("/" in file for file in files)
    if not nested:  # a result beside its input is no target
        input_files = without_own_files([folder / file for file in files])
        files = [path.relative_to(folder).as_posix() for path in input_files]

    # List the possible pairings, except those of detectors or slices if these are ruled out.
    candidates = _candidate_layouts(folder, files, nested)
    detectors = [roles for roles in candidates if "detectors" in ruled_out and are_detector_names(roles)]
    slices = [roles for roles in candidates if "numbers" in ruled_out and differ_in_bare_number(roles)]
    allowed = {roles: listing for roles, listing in candidates.items() if roles not in (*detectors, *slices)}

    clear, unclear = _judge_candidates(allowed, len(files), reading)
    inputs, targets = ({roles[side] for roles in clear} for side in (0, 1))
    if len(targets) == 1 and (len(inputs) == 1 or any(inputs.issuperset(roles) for roles in unclear)):
        return _pair_by_roles(folder, files, (*sorted(inputs, key=natural_key), *targets))

    # No single pairing stands out, so explain why.
    if clear:
        names = dict.fromkeys(role for roles in clear for role in roles)
        raise DataError(
            f"{folder}: {' and '.join(map(repr, names))} show the same fields, but it is unclear which is "
            f"the input and which the target; name both in this order, as in `roles: {list(clear[0])}`, "
            "or rename them to noisy and clean"
        )
    if detectors:
        raise DetectorsError(detectors_message(folder, candidates[detectors[0]]))
    if unclear:
        # a third scan is paired with one of the first two
        scans = {role for roles in unclear if not set(roles).isdisjoint(unclear[0]) for role in roles}
        raise EqualScansError(folder, numbered_scans(files) or sorted(scans, key=natural_key))
    message = (
        f"{folder}: these files match no known layout of image pairs that show the same field (the first is "
        f"{files[0]}); give partners the same name and number of pages, or describe it by `pattern`"
    )
    subfolders = list({Path(file).parent.as_posix() for file in files})
    if nested and has_scan_word(distinguishing_words(subfolders)):
        raise DataError(f"{message}; if they are no pairs, add `--images` or `--instrument`")
    raise NoPairsError(message)


def _judge_candidates(
    candidates: dict[Roles, PairListing], file_count: int, reading: Reading
) -> tuple[list[Roles], list[Roles]]:
    """Compare the images of the candidates, and return two lists of the roles that show the same fields.

    In the first list, one role is clearly the input, and comes first. In the second, neither is.
    """
    clear: list[Roles] = []
    unclear: list[Roles] = []
    for (first, second), listing in islice(candidates.items(), MAX_LAYOUTS_TRIED):
        side = _input_side(listing, reading)
        if side is InputSide.UNCLEAR:
            unclear.append((first, second))
        elif side in (InputSide.FIRST, InputSide.SECOND):
            clear.append((first, second) if side is InputSide.FIRST else (second, first))
            explains_all_files = 2 * len(listing.pairs) == file_count
            if explains_all_files:
                break
    return clear, unclear


def _candidate_layouts(folder: Path, files: list[str], nested: bool) -> dict[Roles, PairListing]:
    """Return the different ways in which the names could be paired, the likeliest first."""
    # among the files of one folder, a few names may match by chance
    fewest_pairs = 1 if nested else len(files) / 3
    candidates = {}
    seen = set()
    for roles in possible_roles(files)[: MAX_LAYOUTS_TRIED**2]:
        listing = _pair_by_roles(folder, files, roles)
        partners = frozenset(frozenset(pair.paths) for pair in listing.pairs)
        if len(partners) >= fewest_pairs and partners not in seen:
            seen.add(partners)
            candidates[roles] = listing
        if len(candidates) == 2 * MAX_LAYOUTS_TRIED:  # some may be detectors
            break
    return candidates


def _are_slices(files: list[str]) -> bool:
    """Return whether names differ in nothing but one number."""
    if len({re.sub(r"\d+", "0", file) for file in files}) != 1:
        return False
    columns = zip(*(re.findall(r"\d+", file) for file in files), strict=True)
    varying = [column for column in columns if len(set(column)) > 1]
    return len(varying) < 2


def _input_side(listing: PairListing, reading: Reading) -> InputSide:
    """Return the side that is the input in a clear majority of the sampled pairs."""
    from emdiffuse.acquisition.pairs.pixels import compare_files  # imports OpenCV

    sides = [compare_files(pair.paths, reading).side for pair in listing.sample(SAMPLED_PAIRS)]
    related = len(sides) - sides.count(InputSide.UNRELATED)
    if related < len(sides) / 2:
        return InputSide.UNRELATED
    margin = sides.count(InputSide.FIRST) - sides.count(InputSide.SECOND)
    if abs(margin) <= related / 2:
        return InputSide.UNCLEAR
    return InputSide.FIRST if margin > 0 else InputSide.SECOND


def _pair_by_roles(folder: Path, files: list[str], roles: Roles) -> PairListing:
    """Pair the files whose names differ only in their roles; the last role is that of the targets."""
    *inputs, target = roles
    pairs = []
    unpaired = set()
    for role in inputs:
        moving, fixed = files_by_field(files, (role, target))
        unpaired |= {
            side[field] for side in (moving, fixed) for field in side.keys() - (moving.keys() & fixed)
        }
        for field in sorted(moving.keys() & fixed.keys()):
            name = f"{field}/{role}" if len(inputs) > 1 else field
            pairs.append(PairFiles(name, "", "", folder / moving[field], folder / fixed[field], field))
    listing = PairListing(tuple(pairs), tuple(sorted(unpaired)), roles)
    if len(inputs) == 1:
        return listing
    scans = {field.target: field.scans for field in listing.fields}
    pairs = [
        replace(pair, further_scans=tuple(scan for scan in scans[pair.fixed] if scan != pair.moving))
        for pair in pairs
    ]
    return replace(listing, pairs=tuple(pairs))


def _split_into_pages(listing: PairListing, reading: Reading) -> PairListing:
    """Replace each pair of stacks by the pairs of its pages."""

    def pages(pair: PairFiles) -> list[PairFiles]:
        depth = count_frames(pair.moving, reading)
        if depth == 1 or depth != count_frames(pair.fixed, reading):
            return [pair]
        chosen = range(depth)
        if reading.crop and reading.crop.z:
            chosen = chosen[slice(*reading.crop.z)]
        kept = [z for z in chosen if z not in reading.without]
        if not kept:
            raise DataError(
                f"{pair.moving}: `crop` and `without` leave none of its {depth} pages; correct them"
            )
        return [replace(pair, name=f"{pair.name}/{z}", field=f"{pair.field}/{z}", page=z) for z in kept]

    if all(pages(pair) == [pair] for pair in listing.sample(4 * SAMPLED_PAIRS)):
        return listing  # a sample has no stacks, so the other files are not opened
    return replace(listing, pairs=tuple(page for pair in listing.pairs for page in pages(pair)))


def _pair_repeated_scans(
    folder: Path, files: list[str], pattern: str | None, scans: Sequence[str], reading: Reading
) -> PairListing:
    """Pair successive scans of each field: first and second, second and third, and so on."""
    patterns = KNOWN_PATTERNS if pattern is None else (pattern,)
    scan_pairs = list(pairwise(scans))
    candidates = [
        [_pair_by_pattern(folder, files, layout, _role_words(roles)) for roles in scan_pairs]
        for layout in patterns
    ]
    best = max(candidates, key=lambda parts: sum(len(part.pairs) for part in parts))
    if pattern is None and not any(part.pairs for part in best):
        best = [_pair_by_roles(folder, files, roles) for roles in scan_pairs]
    pairs = []
    for part, (first, second) in zip(best, scan_pairs, strict=True):
        pairs += [replace(pair, name=f"{pair.name}/{first}-{second}") for pair in part.pairs]
    if not pairs and reading.frames and tuple(scans) == HALVES:
        from emdiffuse.acquisition.frames.movies import movies_among  # imports OpenCV

        for movie in movies_among([folder / file for file in files], reading):
            name = posixpath.splitext(movie.relative_to(folder).as_posix())[0].strip(".") or "field"
            pairs.append(PairFiles(name, "", "", movie, movie, name))
    if not pairs:
        raise DataError(
            f"{folder}: no two scans named {' and '.join(scans)} show the same field; the first file is "
            f"{files[0]}; describe the names by `pattern`, with {{role}} for the name of the scan"
        )
    unpaired = dict.fromkeys(name for part in best for name in part.unpaired)
    return PairListing(tuple(pairs), tuple(unpaired), scans=tuple(scans))


def _role_words(roles: Roles) -> Sequence[Sequence[str]]:
    """Return the words that may denote each role in a pattern."""
    return [[role.lower() for role in side] for side in (roles[:-1], roles[-1:])]


class _FieldKey(NamedTuple):
    """The parts of a file's name that identify its pair: everything in the pattern but the role."""

    specimen: str = ""
    level: str = ""
    field: str = ""


def _pair_by_pattern(
    folder: Path,
    files: list[str],
    pattern: str,
    roles: Sequence[Sequence[str]] = (INPUT_WORDS, TARGET_WORDS),
) -> PairListing:
    """Match files against a pattern, and pair the two roles of each field."""
    expression = _compile_pattern(pattern)
    moving_words, fixed_words = roles
    moving: dict[_FieldKey, str] = {}
    fixed: dict[_FieldKey, str] = {}
    for file in files:
        match = expression.fullmatch(file)
        if match is None:
            continue
        parts = match.groupdict()
        role = parts.pop("role").lower()
        key = _FieldKey(**parts)
        if role in fixed_words:
            fixed[key] = file
        elif role in moving_words:
            moving[key] = file

    complete = moving.keys() & fixed.keys()
    pairs = [
        PairFiles(
            name="/".join(part for part in key if part),
            specimen=key.specimen,
            level=key.level,
            moving=folder / moving[key],
            fixed=folder / fixed[key],
            field=f"{key.specimen}/{key.field}",
        )
        for key in sorted(complete)
    ]
    unpaired = [side[key] for side in (moving, fixed) for key in sorted(side.keys() - complete)]
    return PairListing(tuple(pairs), tuple(unpaired))


def _compile_pattern(pattern: str) -> re.Pattern[str]:
    """Turn a pattern into a regular expression."""
    names = re.findall(r"\{(\w*)\}", pattern)
    repeated = len(set(names)) < len(names)
    if repeated or not {"role", "field"} <= set(names) <= {"role", "field", "specimen", "level"}:
        raise DataError(
            f"pattern '{pattern}': it must have {{role}} and {{field}}, once each, and may have {{specimen}} "
            "and {level}"
        )
    text = re.escape(pattern)
    for name in names:
        text = text.replace(rf"\{{{name}\}}", f"(?P<{name}>[^/]+?)")
    suffix = Path(pattern).suffix
    endings = [suffix.lower()]
    if pattern in KNOWN_PATTERNS:  # the known layouts match all image formats
        endings = [*SUFFIXES, *PICTURE_EXTENSIONS]
    elif suffix.lower() in SUFFIXES:  # a TIFF pattern matches all TIFF extensions
        endings = [*SUFFIXES]
    stem = text.removesuffix(re.escape(suffix))
    alternatives = "|".join(re.escape(ending) for ending in endings)
    return re.compile(f"{stem}(?i:{alternatives})")


def _pair_by_series(folder: Path, files: list[str], scale: int | None) -> PairListing:
    """Pair images of dwell-time series; the highest number at the highest magnification is clean."""
    pairs = []
    unpaired = []
    for field, magnifications in sorted(_series_of_fields(files).items()):
        highest = max(magnifications)
        series = magnifications[highest]
        clean = series.pop(max(series))
        coarse = magnifications.get(highest // 2) if len(magnifications) > 1 else None
        if coarse is not None and scale is None:
            raise TwoMagnificationsError(
                f"{folder}: '{field}' was imaged at two magnifications; set `scale` of `pairs` to 1 for "
                "denoising, or to 2 for super-resolution"
            )
        moving = coarse if coarse is not None and scale == 2 else series
        if not moving:
            unpaired.append(clean)
        for number, file in sorted(moving.items()):
            pair = PairFiles(
                name=Path(file).with_suffix("").as_posix(),
                specimen=field.rpartition("/")[0],
                level=f"dwell_time_{number}",
                moving=folder / file,
                fixed=folder / clean,
                field=field,
                wide=moving is coarse,
            )
            pairs.append(pair)
    return PairListing(tuple(pairs), tuple(unpaired))


def _series_of_fields(files: list[str]) -> dict[str, dict[int, dict[int, str]]]:
    """Return the files of dwell-time series by field, magnification (0 if unstated) and number."""
    fields: dict[str, dict[int, dict[int, str]]] = {}
    for file in files:
        numbered = SERIES_NAME.fullmatch(file.rpartition(".")[0])
        if numbered is None:
            continue
        field = numbered["stem"]
        magnification = 0
        if magnified := MAGNIFICATION_NAME.fullmatch(field):
            field = magnified["field"].rstrip("_")
            magnification = int(magnified["magnification"])
        series = fields.setdefault(field, {}).setdefault(magnification, {})
        series[int(numbered["number"])] = file
    return fields
