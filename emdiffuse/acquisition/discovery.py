"""Turn the paths and options of a call into datasets, for `init`, `enhance`, `check`, `adapt` and Python.

What the user has stated counts first, then what the files hold, and last how they are named.

======================  ===========================================================================
paths                   datasets
======================  ===========================================================================
a file, store or URL    one
a folder or a pattern   one stack, if its files are consecutive slices; otherwise one for each file
several files           those of the pattern that the shell has expanded
a folder of subfolders  those of each subfolder
a folder of pairs       the pairs, if the command can learn from them
======================  ===========================================================================
"""

from __future__ import annotations

import os
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from emdiffuse.acquisition.frames.sources import open_combined
from emdiffuse.config.reading import AS_STORED, Reading
from emdiffuse.config.sources import (
    NUMBER,
    is_slice,
    matches,
    parse_source,
    pattern_for,
    without_wildcards,
)
from emdiffuse.config.tiles import refuse_tiles_below
from emdiffuse.decision.request import Request
from emdiffuse.models.description import read_description
from emdiffuse.readers.base import Source
from emdiffuse.readers.canvas import REMEDY, UnequalSectionsError
from emdiffuse.readers.continuity import SMALLEST, are_separate_images, are_unrelated, show_one_field
from emdiffuse.readers.names import stacks_among
from emdiffuse.readers.parts import MissingPartError
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.files.manifest import is_marked
from emdiffuse.runtime.files.outputs import is_own
from emdiffuse.runtime.files.own_files import without_own_files
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.paths import absolute
from emdiffuse.runtime.progress import logger, silenced
from emdiffuse.runtime.system import shell_command
from emdiffuse.runtime.wording import first_few, natural_key, plural

if TYPE_CHECKING:
    from emdiffuse.acquisition.pairs.layouts import PairListing
    from emdiffuse.acquisition.pairs.purpose import PairSearch

Results = Literal["one", "each"] | None
MAX_DEPTH = 6
"""Levels of subfolders that are searched, which also ends a loop of links."""
MAX_NAMED = 4
"""Number of datasets or subfolders that a message names."""


@dataclass(frozen=True)
class Stated:
    """What a call says about its data.

    * kind: whether the files of a folder are the slices of a "volume" or separate "images", if that follows
      from an option.
    * explicit: whether the option says just that, as an instrument does, and unlike a slice spacing.
    * results: whether the user has asked for "one" result, or for one of "each" file.
    * reading, repair, canvas, any_names: how a stack is opened; the last is `images` of `open_source`.
    * uses_neighbours: whether the result of a slice may depend on its neighbours.
    * pairs: how to look for image pairs; None if the command cannot use any.
    """

    kind: Literal["volume", "images"] | None = None
    explicit: bool = False
    results: Results = None
    reading: Reading = AS_STORED
    repair: bool = False
    canvas: bool = False
    any_names: bool = False
    uses_neighbours: bool = True
    pairs: PairSearch | None = None

    @classmethod
    def by(cls, request: Request, results: Results = None) -> Stated:
        """Return what the options of a request say."""
        reading = request.reading
        model = read_description(request.given_model) if request.model else None
        explicit = bool(request.instrument or (model and request.model_named and model.fills_gaps))
        size = request.voxel_size
        has_spacing = (size and size[0] not in (None, size[1])) or request.factor or reading.positions
        selects_slices = reading.without or reading.step or (reading.crop and reading.crop.z)
        corrects_slices = request.align or request.repair or reading.damage_mask
        relates_slices = request.sampler.neighbours or request.thickness
        is_volume = explicit or has_spacing or selects_slices or corrects_slices or relates_slices
        enlarges = model is not None and model.task == "emdiffuse-r"
        return cls(
            kind="volume" if is_volume else None,
            explicit=explicit,
            results=results,
            reading=reading,
            repair=request.repair,
            canvas=bool(request.align or request.instrument),
            any_names=model is not None and not (model.fills_gaps or model.context),
            uses_neighbours=request.sampler.neighbours is not False and not enlarges,
        )


@dataclass(frozen=True)
class Input:
    """A dataset: its `source` for the readers, and the `root` folder below which its path is its name.

    A series of single images lists its `slices`, and a folder of pairs has a listing for each kind of
    `pairs`. `opened` is the stack, if it was opened on the way.
    """

    source: str
    root: Path
    slices: tuple[Path, ...] = ()
    pairs: tuple[PairListing, ...] = ()
    opened: Source | None = field(default=None, compare=False)

    @classmethod
    def at(cls, source: str | Path, root: Path | None = None) -> Input:
        """Return the dataset of a source, which by default is named without any folder."""
        return cls(str(source), root or _location(str(source)).parent)

    def subfolders(self, path: Path | None = None) -> tuple[str, ...]:
        """Return the folders between the root and the dataset, or one of its files."""
        parent = absolute((path or _location(self.source)).parent)
        root = absolute(self.root)
        return parent.relative_to(root).parts if parent.is_relative_to(root) else ()


def find_datasets(paths: Sequence[str], stated: Stated) -> list[Input]:
    """Return the datasets at some files, folders, patterns or URLs, and say how they were understood."""
    datasets: list[Input] = []
    for are_files, group in groupby(paths, lambda path: is_slice(Path(path))):
        listed = list(group)
        if are_files and len(listed) > 1 and not stated.reading.frames:
            datasets += _among(list(map(Path, listed)), stated)
        else:
            datasets += [data for path in listed for data in _at(path, stated)]
    return datasets


def only_source(paths: Sequence[str], stated: Stated) -> str:
    """Return the source of the one dataset at some paths, and refuse several."""
    first, *others = datasets = find_datasets(paths, replace(stated, results="one"))
    if others:
        sources = first_few([data.source for data in datasets], MAX_NAMED)
        subject = paths[0] if len(paths) == 1 else f"{len(paths)} paths"
        raise ConfigError(
            f"{subject}: these are {len(datasets)} datasets ({sources}); give one of them, or restore all "
            "into a folder with `emdiffuse enhance ... --out restored`"
        )
    return first.source


def with_distinct_names(datasets: Sequence[Input], names: Sequence[Iterable[str]]) -> list[Input]:
    """Raise the roots of datasets that share one of their `names`, so that their folders tell them apart."""
    folded = [{name.casefold() for name in each} for each in names]
    uses = Counter(name for each in folded for name in each)
    clashes = [any(uses[name] > 1 for name in each) for each in folded]
    roots = {absolute(data.root) for data, clash in zip(datasets, clashes, strict=True) if clash}
    try:
        common = Path(os.path.commonpath(list(roots)))
    except ValueError:  # there are none, or they are on different drives
        return list(datasets)
    return [replace(data, root=common) if absolute(data.root) in roots else data for data in datasets]


def _location(source: str) -> Path:
    return without_wildcards(parse_source(source).path)


def _at(path: str, stated: Stated) -> list[Input]:
    """Return the datasets at one path."""
    name = parse_source(path)
    location = Path(name.path)
    is_marked_stack = NUMBER in path and not location.exists()
    if name.remote or name.inside or is_marked_stack or stated.reading.frames:
        return [Input.at(path)]
    if location.is_dir() and name.kind == "image":
        if stated.pairs:
            from emdiffuse.acquisition.pairs.purpose import kinds_of_pairs_in  # loads OpenCV

            if pairs := kinds_of_pairs_in(location, stated.pairs):
                return [replace(Input.at(path), pairs=tuple(pairs))]
        return _in_folder(path, stated, location) or [Input.at(path, location)]
    matched = [] if location.exists() else sorted(matches(name.path))
    if files := _data_among(matched):
        return _among(files, stated, path)
    folders = [str(folder) for folder in matched if _is_subfolder(folder)]
    return find_datasets(folders, stated) or [Input.at(path)]  # whose reader says what is wrong


def _in_folder(source: str, stated: Stated, root: Path, depth: int = 0) -> list[Input]:
    """Return the datasets among the files of a folder or, if it has none, in its subfolders."""
    folder = Path(parse_source(source).path)
    entries = _entries(folder)
    files = _data_among(entries)
    if files and stated.results == "one":
        return _among(files, stated, source, root)
    subfolders = [path for path in entries if _is_subfolder(path) and any(_data_below(path, depth + 1))]
    if files:
        if unused := [path for path in subfolders if not _holds_own_files(path)]:
            logger.info("%s: skipped, because %s has images of its own", first_few(unused, MAX_NAMED), source)
        return _among(files, stated, source, root)
    if subfolders and not depth:
        refuse_tiles_below(source)
        names = first_few([path.name for path in subfolders], MAX_NAMED)
        announce("%s: the data are taken from %s (%s)", source, plural(len(subfolders), "subfolder"), names)
    raw = without_own_files(subfolders, _holds_own_files)
    return [data for path in raw for data in _in_folder(str(path), stated, root, depth + 1)]


def _entries(folder: Path) -> list[Path]:
    with suppress(PermissionError):  # which the reader reports
        return sorted(folder.iterdir())
    return []


def _data_among(entries: Sequence[Path]) -> list[Path]:
    """Return the images and stores among some paths; an archive counts only if there is nothing else."""
    visible = [path for path in entries if not path.name.startswith(".")]
    data = [path for path in visible if is_slice(path) or parse_source(str(path)).kind != "image"]
    return without_own_files([path for path in data if is_slice(path) or path.is_dir()] or data)


def _is_subfolder(path: Path) -> bool:
    return path.is_dir() and not path.name.startswith(".") and parse_source(str(path)).kind == "image"


def _data_below(folder: Path, depth: int = 0) -> Iterator[Path]:
    """Yield the images and stores of a folder and of its subfolders, lazily."""
    for path in _entries(folder) if depth <= MAX_DEPTH else ():
        yield from _data_below(path, depth + 1) if _is_subfolder(path) else _data_among([path])


def _holds_own_files(folder: Path) -> bool:
    return is_own(folder) or all(map(is_own, _data_below(folder)))


def _among(
    files: list[Path], stated: Stated, typed: str | None = None, root: Path | None = None
) -> list[Input]:
    """Return one stack of some files, or a dataset for each. `typed` is their folder or pattern, if any."""
    keeps_own_name = typed is None or (stated.results == "each" and not stated.explicit)
    if len(files) == 1 and (keeps_own_name or not is_slice(files[0])):
        return [Input.at(files[0], root)]
    if typed and stated.results == "one":
        _warn_of_lost_names(typed, files, stated)
        return [Input.at(typed, root)]

    raw = without_own_files(files)
    series = _numbered_images(raw, stated.reading)
    source = typed or pattern_for(raw)
    if stated.results == "each" and not (stated.kind == "volume" and (series or (typed and stated.explicit))):
        _mention_stack(raw, series, stated)
    elif source is None:
        _refuse_selection(raw, series, stated)
    elif stack := _as_stack(source, raw, series, stated, is_pattern=bool(typed) and root is None):
        if len(raw) > 1:
            logger.info("%s: its %d files are taken as one stack", source, len(raw))
        root = root or Path(os.path.commonpath([file.parent for file in raw]))
        return [Input(source, root, slices=tuple(raw) if stack.separate else (), opened=stack)]

    by_folder = defaultdict(list)
    for file in files:
        by_folder[file.parent].append(file)
    if len(by_folder) > 1:
        return [data for group in by_folder.values() for data in _among(group, stated)]
    if len(files) > 1:
        logger.info("%s: each of its %d files is taken as a dataset", source or files[0].parent, len(files))
    return [Input.at(file, root) for file in files]


def _numbered_images(files: Sequence[Path], reading: Reading) -> list[Path]:
    """Return the longest series of single images, in order, if most of the files belong to series."""
    stacks = stacks_among(files)
    if 2 * sum(map(len, stacks)) <= len(files):
        return []
    of_one_file = reading.but(crop=None, step=None, without=(), damage_mask=None)
    with suppress(DataError):  # which the stack reports
        if open_combined(str(stacks[0][0]), of_one_file).shape[0] > 1:
            return []
    return sorted(stacks[0], key=lambda file: natural_key(file.name))


def _as_stack(
    source: str, files: Sequence[Path], series: Sequence[Path], stated: Stated, is_pattern: bool
) -> Source | None:
    """Open files as one stack; return None if they are separate datasets. A typed pattern names a stack."""
    in_one_folder = len({file.parent for file in files}) == 1
    any_names = stated.any_names and in_one_folder and not (stated.explicit or stated.results)
    try:
        stack = open_combined(
            source, stated.reading, stated.repair and not any_names, any_names, stated.canvas
        )
    except DataError as error:
        if isinstance(error, MissingPartError) or len(files) == 1:
            raise
        if isinstance(error, UnequalSectionsError):
            logger.warning("%s: the files differ in size, so each is a dataset; %s", source, REMEDY)
        elif in_one_folder and stated.results == "each" and not stated.explicit:
            logger.warning("%s; each file is taken alone", error)
        elif in_one_folder and _are_slices(series, stated):
            raise
        return None
    spacing, pixel, _ = stack.stated_size
    is_described = stated.kind or is_pattern or spacing not in (None, pixel) or is_marked(files[0].parent)
    can_tell = len(files) > 1 and min(stack.shape[1:]) >= SMALLEST
    if is_described or not can_tell or not are_unrelated(stack):
        return stack
    logger.info(
        "%s: consecutive files show different fields; if they are the slices of one volume, name the "
        "instrument, or give a pattern in quotes, such as '%s'",
        source,
        pattern_for(files) or "slice_*.tif",
    )
    return None


def _are_slices(series: Sequence[Path], stated: Stated) -> bool:
    """Return whether numbered images are slices although they do not open as a stack."""
    if not series or stated.kind == "images":
        return False
    if stated.canvas:
        return True
    are_related = show_one_field(series)
    if are_related is None:  # the images cannot tell, for instance because one is damaged
        return stated.kind == "volume" or stated.any_names
    return are_related


def _mention_stack(files: Sequence[Path], series: Sequence[Path], stated: Stated) -> None:
    """Say how to join files that are taken one by one, if they seem to be one stack."""
    pattern = pattern_for(files)
    if pattern is None or stated.kind == "images":
        return
    if series and stated.uses_neighbours and show_one_field(series):
        announce(
            "%s: these look like consecutive slices, but each is taken alone; to take them as one stack, add "
            "`--neighbours` or `--instrument`",
            pattern,
        )
    elif stated.explicit and not series:
        with suppress(DataError):
            with silenced():
                open_combined(pattern, stated.reading)
            message = (
                "%s: each of these files is taken as a volume; if they are one stack, give '%s' in quotes"
            )
            logger.warning(message, first_few(files, MAX_NAMED), pattern)


def _refuse_selection(files: Sequence[Path], series: Sequence[Path], stated: Stated) -> None:
    """Refuse slices of one folder that no pattern selects, if the user has called them a volume."""
    if series and stated.explicit and len({file.parent for file in files}) == 1:
        raise DataError(
            f"{first_few(files, 2)}: a volume is made of all the files of a series, but these are only some; "
            "give its folder or pattern, and select slices with `--crop z=FIRST:END`"
        )


def _warn_of_lost_names(source: str, files: Sequence[Path], stated: Stated) -> None:
    if stated.kind is None and are_separate_images(files):
        logger.warning(
            "%s: these files show different fields, but are taken as one stack without their names; to keep "
            "them apart, run: %s",
            source,
            shell_command(["emdiffuse", "enhance", source, "--out", "restored"]),
        )
