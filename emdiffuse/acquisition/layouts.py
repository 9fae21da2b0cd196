"""Find image pairs in folders: which file is which image of which field.

* Hidden files and folders, and the case of extensions, are ignored.
* A *pattern* names the files below a folder with placeholders: ``{role}`` (which image of the pair, by one
  of `MOVING` or `FIXED`), ``{field}``, and optionally ``{specimen}`` and ``{level}`` (noise or zoom level). A
  placeholder matches anything but a slash.
* Other names are paired by `pair_names`, if the images show the same fields. The noisier or coarser side is
  the input, unless the user names the `roles`. Two stacks are paired page by page.
* In a dwell-time series (``<region>/<stem>_<number>.tif``) all numbers but the highest are noisy images of
  one field, and the highest is the clean one. The images must confirm this, since slices are numbered too.
* If no scan is clean, the names of the noisy scans (`scans`) stand for ``{role}``.
* If the stems of a region end in magnifications (``Brain__2w``, ``Brain__4w``), the clean image has the
  highest. For denoising, the noisy images have the same magnification; for super-resolution, half of it: they
  show twice the field, with the clean one in the middle.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from fnmatch import fnmatchcase
from itertools import pairwise
from pathlib import Path

from emdiffuse.acquisition.pair_names import Roles, files_by_field, possible_roles
from emdiffuse.config import Dataset
from emdiffuse.config.reading import AS_STORED, Reading
from emdiffuse.config.sources import PICTURES, SUFFIXES, is_slice, parse_source
from emdiffuse.config.tiles import refuse_tiles_below
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.own_files import DERIVED_NAME, is_own, without_own_files
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.wording import plural

MOVING = ("wf", "img", "image", "input", "noisy", "raw", "lr", "low", "moving")
FIXED = ("gt", "target", "clean", "truth", "hr", "high", "fixed")
PATTERNS = ("{specimen}/{level}/{role}_{field}.tif", "{role}/{field}.tif", "{role}_{field}.tif")
MAGNIFIED = re.compile(r"(?P<field>.*?)(?P<magnification>\d+)w")
NUMBERED = re.compile(r"[\W_]*\d+$")
SERIES = re.compile(r"(?P<stem>.+)_(?P<number>\d+)")
PUBLISHED = re.compile(r"\dw_\d+$")
LONGEST_SERIES = 20
MOST_TRIED, SAMPLES = 6, 3
"""Number of possible layouts whose images are compared, and of the pairs that are compared for each."""


class NoPairsError(DataError):
    """Raised if nothing suggests that a folder holds pairs."""


@dataclass(frozen=True)
class Pair:
    """Two images of a `field`, which other pairs may show at other levels; or a `page` of two stacks."""

    name: str
    specimen: str
    level: str
    moving: Path
    fixed: Path
    field: str
    page: int | None = None
    wide: bool = False
    """Whether the moving image may show twice the field, with the fixed one in the middle."""


@dataclass(frozen=True)
class PairListing:
    """The pairs of a folder, images without a partner, and the `roles` unless they are known words."""

    pairs: tuple[Pair, ...]
    alone: tuple[str, ...]
    roles: Roles | None = None

    def sample(self, count: int) -> tuple[Pair, ...]:
        """Return up to `count` pairs, spread evenly."""
        return self.pairs[:: -(-len(self.pairs) // count)]

    def files(self) -> list[str]:
        """Return all files of the pairs."""
        return sorted({str(path) for pair in self.pairs for path in (pair.moving, pair.fixed)})

    def select(self, selection: Mapping[str, Sequence[str]], folder: Path | str) -> PairListing:
        """Return the pairs that the lists ``only`` and ``without`` of a selection leave."""
        pairs = self.pairs
        for key, patterns in selection.items():
            for pattern in patterns:
                if not any(_is_named(pair.name, [pattern]) for pair in self.pairs):
                    raise DataError(
                        f"{folder}: `pairs.{key}` names '{pattern}', but there is no such pair; their names "
                        f"are like '{self.pairs[0].name}'"
                    )
            pairs = tuple(pair for pair in pairs if _is_named(pair.name, patterns) == (key == "only"))
        if not pairs:
            raise DataError(f"{folder}: `pairs.without` leaves no pair; shorten it")
        return replace(self, pairs=pairs)

    def summary(self) -> str:
        """Summarise the numbers of specimens, levels and pairs."""
        counts = []
        for noun in ("specimen", "level"):
            values = {getattr(pair, noun) for pair in self.pairs} - {""}
            kinds = {NUMBERED.sub("", value.rpartition("/")[2]) for value in values}  # cell_1, cell_2: cells
            kind = kinds.pop() if len(kinds) == 1 and not kinds & values else ""
            counts += [plural(len(values), kind.replace("_", " ") or noun)] if values else []
        groups = [" x ".join(counts)] if counts else []
        alone = f"; {plural(len(self.alone), 'image')} without a partner" if self.alone else ""
        return f"found {', '.join([*groups, plural(len(self.pairs), 'pair')])}{alone}"


def _is_named(name: str, patterns: Sequence[str]) -> bool:
    """Return whether a pair's name is one of `patterns`, lies below one, or matches one as a glob."""
    return any(f"{name}/".startswith(f"{pattern}/") or fnmatchcase(name, pattern) for pattern in patterns)


def _images_below(folder: Path) -> Iterator[Path]:
    """Yield the images of a folder and its subfolders, without hidden ones and stray results.

    Other files of emdiffuse count, since one side of a pair may have been aligned or converted.
    """
    for parent, subfolders, names in os.walk(folder):
        subfolders[:] = [name for name in subfolders if not name.startswith(".")]
        images = [Path(parent, name) for name in names if is_slice(Path(parent, name))]
        yield from (image for image in images if not (DERIVED_NAME.search(image.name) and is_own(image)))


def pairs_in(folder: Path, roles: Roles | None = None, reading: Reading = AS_STORED) -> PairListing | None:
    """Return the pairs at a path that may also hold a volume or separate images, and None if it does."""
    if not roles and (not folder.is_dir() or parse_source(str(folder)).kind != "image"):
        return None
    names = [path.name for path in folder.glob("*") if is_slice(path)]
    numbered = len(names) > 1 and _are_slices(names) and not PUBLISHED.search(Path(names[0]).stem)
    if numbered and not roles and (len(names) > 2 or _depth(folder / names[0], reading) == 1):
        return None
    try:
        return find_pairs(folder, roles=roles, reading=reading)
    except DataError as error:
        if roles:
            raise
        if not isinstance(error, NoPairsError):
            if not names:
                refuse_tiles_below(str(folder))
                raise
            logger.warning("%s; they are not taken for pairs", error)
    return None


def pairs_of(dataset: Dataset) -> PairListing:
    """Return the pairs that a dataset selects."""
    pairs = dataset.pairs
    assert pairs is not None
    listing = find_pairs(
        Path(pairs.folder), pairs.pattern, pairs.scale, pairs.scans, pairs.roles, dataset.reading
    )
    return listing.select(pairs.selection, pairs.folder)


def find_pairs(
    folder: Path,
    pattern: str | None = None,
    scale: int | None = None,
    scans: Sequence[str] | None = None,
    roles: Roles | None = None,
    reading: Reading = AS_STORED,
) -> PairListing:
    """Find the image pairs below a folder, sorted by name.

    In series with several magnifications, `scale` selects denoising (1) or super-resolution (2) pairs.
    """
    if not folder.is_dir():
        raise DataError(f"{folder}: there is no such folder of image pairs; check the path")
    files = sorted(path.relative_to(folder).as_posix() for path in _images_below(folder))
    if not files:
        raise NoPairsError(f"{folder}: there are no images here; check the path")
    if scans is not None:
        listing = _repeated(folder, files, pattern, scans)
    elif pattern is not None:
        words = ((roles[0].lower(),), (roles[1].lower(),)) if roles else (MOVING, FIXED)
        listing = _by_pattern(folder, files, pattern, words)
        if not listing.pairs:
            raise DataError(
                f"{folder}: no pair of images matches the pattern '{pattern}'; the first file is {files[0]}, "
                f"and {{role}} is one of {', '.join(words[0])} or {', '.join(words[1])}"
            )
    elif roles:
        listing = _by_roles(folder, files, roles)
        if not listing.pairs:
            raise NoPairsError(
                f"{folder}: no two names differ only in '{roles[0]}' and '{roles[1]}' (the first is "
                f"{files[0]}); correct `roles`"
            )
    else:
        listing = _detected(folder, files, scale, reading)
    return _page_by_page(listing, reading)


def _detected(folder: Path, files: list[str], scale: int | None, reading: Reading) -> PairListing:
    """Return the pairs of a known layout, or else those that the images confirm."""
    known = max((_by_pattern(folder, files, each) for each in PATTERNS), key=lambda each: len(each.pairs))
    if known.pairs:
        flipped = _by_roles(folder, files, ("high", "low"))  # which may describe the speed or the noise
        reverse = flipped.files() == known.files() and _input_side(flipped, reading) == 1
        return flipped if reverse else known
    series = _by_series(folder, files, scale)
    if series.pairs and all(PUBLISHED.search(pair.name) for pair in series.pairs):
        return series
    return series if _is_dwell_series(series, reading) else _by_content(folder, files, reading)


def _is_dwell_series(series: PairListing, reading: Reading) -> bool:
    """Return whether short series begin noisier than they end, and are not pairs of each other."""
    fastest = tuple({pair.field: pair for pair in reversed(series.pairs)}.values())
    if not 0 < len(series.pairs) <= LONGEST_SERIES * len(fastest):
        return False
    across = tuple(replace(one, fixed=other.moving) for one, other in pairwise(fastest))
    if _input_side(PairListing(fastest, ()), reading) != 1:
        return False
    return not (across and _input_side(PairListing(across, ()), reading))


def _by_content(folder: Path, files: list[str], reading: Reading) -> PairListing:
    """Return the one way of pairing the files in which one side is noisier or coarser."""
    nested = all("/" in file for file in files)
    if not nested:  # a result beside its input is no target
        files = [
            path.relative_to(folder).as_posix() for path in without_own_files([folder / f for f in files])
        ]
    sides: dict[Roles, int | None] = {}
    tried: set[object] = set()
    for roles in possible_roles(files)[: MOST_TRIED**2]:
        listing = _by_roles(folder, files, roles)
        partners = frozenset(frozenset((pair.moving, pair.fixed)) for pair in listing.pairs)
        enough = 3 * len(partners) >= (1 if nested else len(files))
        if enough and partners not in tried and len(tried) < MOST_TRIED:
            tried.add(partners)
            sides[roles] = _input_side(listing, reading)
            if sides[roles] and 2 * len(partners) == len(files):
                break
    clear = [(a, b) if side == 1 else (b, a) for (a, b), side in sides.items() if side]
    if len(clear) == 1:
        return _by_roles(folder, files, clear[0])
    if possible := clear or [roles for roles, side in sides.items() if side == 0]:
        names = " and ".join(
            map(repr, dict.fromkeys(role for roles in clear or possible[:1] for role in roles))
        )
        raise DataError(
            f"{folder}: {names} show the same fields, but it is unclear which is the input and which the "
            f"target; name both in this order, as in `roles: {list(possible[0])}`, or rename them to "
            "noisy and clean"
        )
    raise (DataError if nested and len({Path(file).parent for file in files}) > 1 else NoPairsError)(
        f"{folder}: these files match no known layout of image pairs that show the same field (the first is "
        f"{files[0]}); give partners the same name and number of pages, or describe it by `pattern`"
    )


def _are_slices(files: list[str]) -> bool:
    """Return whether names differ in nothing but one number."""
    numbers = zip(*(re.findall(r"\d+", file) for file in files), strict=False)
    alike = len({re.sub(r"\d+", "0", file) for file in files}) == 1
    return alike and sum(len(set(column)) > 1 for column in numbers) < 2


def _input_side(listing: PairListing, reading: Reading) -> int | None:
    """Return the most common `pair_pixels.input_side` of some pairs."""
    from emdiffuse.acquisition.pair_pixels import input_side  # imports OpenCV

    sides = [input_side((pair.moving, pair.fixed), reading) for pair in listing.sample(SAMPLES)]
    related = [side for side in sides if side is not None]
    if 2 * len(related) < len(sides):
        return None
    return round(sum(related) / len(related))


def _by_roles(folder: Path, files: list[str], roles: Roles) -> PairListing:
    """Pair the files whose names differ only in two roles."""
    moving, fixed = files_by_field(files, roles)
    names = sorted(moving.keys() & fixed.keys())
    pairs = (Pair(name, "", "", folder / moving[name], folder / fixed[name], name) for name in names)
    both = moving | fixed
    return PairListing(
        tuple(pairs), tuple(sorted(both[name] for name in moving.keys() ^ fixed.keys())), roles
    )


def _depth(path: Path, reading: Reading) -> int:
    """Return the number of pages of a file; 1 if it is unreadable, which is reported when it is read."""
    from emdiffuse.acquisition.frames.sources import open_side

    try:
        return open_side(path, reading).shape[0]
    except DataError:
        return 1


def _page_by_page(listing: PairListing, reading: Reading) -> PairListing:
    """Replace each pair of stacks by the pairs of its pages."""

    def pages(pair: Pair) -> list[Pair]:
        depth = _depth(pair.moving, reading)
        if depth == 1 or depth != _depth(pair.fixed, reading):
            return [pair]
        chosen = range(depth)[slice(*(reading.crop and reading.crop.z) or (0, depth))]
        if not (kept := [z for z in chosen if z not in reading.without]):
            raise DataError(
                f"{pair.moving}: `crop` and `without` leave none of its {depth} pages; correct them"
            )
        return [replace(pair, name=f"{pair.name}/{z}", field=f"{pair.field}/{z}", page=z) for z in kept]

    if all(pages(pair) == [pair] for pair in listing.sample(4 * SAMPLES)):  # spares opening every file
        return listing
    return replace(listing, pairs=tuple(page for pair in listing.pairs for page in pages(pair)))


def _repeated(folder: Path, files: list[str], pattern: str | None, scans: Sequence[str]) -> PairListing:
    """Pair successive scans of each field: first and second, second and third, and so on."""
    patterns = PATTERNS if pattern is None else (pattern,)
    listing = [
        [_by_pattern(folder, files, known, ((a.lower(),), (b.lower(),))) for a, b in pairwise(scans)]
        for known in patterns
    ]
    best = max(listing, key=lambda parts: sum(len(part.pairs) for part in parts))
    pairs = [
        replace(pair, name=f"{pair.name}/{a}-{b}")
        for part, (a, b) in zip(best, pairwise(scans), strict=True)
        for pair in part.pairs
    ]
    if not pairs:
        raise DataError(
            f"{folder}: no two scans named {' and '.join(scans)} show the same field; the first file is "
            f"{files[0]}; describe the names by `pattern`, with {{role}} for the name of the scan"
        )
    return PairListing(tuple(pairs), tuple(dict.fromkeys(name for part in best for name in part.alone)))


def _by_pattern(
    folder: Path,
    files: list[str],
    pattern: str,
    roles: tuple[Sequence[str], Sequence[str]] = (MOVING, FIXED),
) -> PairListing:
    """Match files against a pattern, and pair the two roles of each field."""
    expression = _expression(pattern)
    sides: tuple[dict[tuple[str, str, str], str], ...] = ({}, {})
    for file in files:
        match = expression.fullmatch(file)
        if match and (role := match["role"].lower()) in (*roles[0], *roles[1]):
            parts = match.groupdict()
            key = (parts.get("specimen") or "", parts.get("level") or "", parts["field"])
            sides[role in roles[1]][key] = file
    moving, fixed = sides
    pairs = []
    for key in sorted(moving.keys() & fixed.keys()):
        (specimen, level, field), name = key, "/".join(filter(None, key))
        paths = folder / moving[key], folder / fixed[key]
        pairs.append(Pair(name, specimen, level, *paths, f"{specimen}/{field}"))
    alone = [side[key] for side in sides for key in sorted(side) if not (key in moving and key in fixed)]
    return PairListing(tuple(pairs), tuple(alone))


def _expression(pattern: str) -> re.Pattern[str]:
    """Turn a pattern into a regular expression."""
    names = re.findall(r"\{(\w*)\}", pattern)
    known = {"role", "field", "specimen", "level"}
    if "role" not in names or "field" not in names or not set(names) <= known or len(set(names)) < len(names):
        raise DataError(
            f"pattern '{pattern}': it must have {{role}} and {{field}}, once each, and may have {{specimen}} "
            "and {level}"
        )
    text = re.escape(pattern)
    for name in names:
        text = text.replace(rf"\{{{name}\}}", f"(?P<{name}>[^/]+?)")
    # a TIFF pattern matches all TIFF extensions; the known layouts match other image formats too
    ending = Path(pattern).suffix.lower()
    endings = [*SUFFIXES, *(PICTURES if pattern in PATTERNS else ())] if ending in SUFFIXES else [ending]
    stem = text.removesuffix(re.escape(Path(pattern).suffix))
    return re.compile(f"{stem}(?i:{'|'.join(map(re.escape, endings))})")


def _by_series(folder: Path, files: list[str], scale: int | None) -> PairListing:
    """Pair images of dwell-time series; the highest number at the highest magnification is clean."""
    fields: dict[str, dict[int, dict[int, str]]] = {}  # field: {magnification: {number: file}}
    for file in files:
        if match := SERIES.fullmatch(file.rpartition(".")[0]):
            field, magnification = match["stem"], 0
            if magnified := MAGNIFIED.fullmatch(field):
                field, magnification = magnified["field"].rstrip("_"), int(magnified["magnification"])
            fields.setdefault(field, {}).setdefault(magnification, {})[int(match["number"])] = file
    pairs, alone = [], []
    for field, magnifications in sorted(fields.items()):
        series = magnifications[max(magnifications)]
        clean = series.pop(max(series))
        coarse = magnifications.get(max(magnifications) // 2) if len(magnifications) > 1 else None
        if coarse is not None and scale is None:
            raise DataError(
                f"{folder}: '{field}' was imaged at two magnifications; set `scale` of `pairs` to 1 for "
                "denoising, or to 2 for super-resolution"
            )
        moving = coarse if coarse is not None and scale == 2 else series
        region = field.rpartition("/")[0]
        for number, file in sorted(moving.items()):
            name, paths = Path(file).with_suffix("").as_posix(), (folder / file, folder / clean)
            pairs.append(Pair(name, region, f"dwell_time_{number}", *paths, field, wide=moving is coarse))
        alone += [] if moving else [clean]
    return PairListing(tuple(pairs), tuple(alone))
