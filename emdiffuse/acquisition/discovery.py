"""Turn the paths and options of a call into datasets, for `init`, `enhance`, `check`, `adapt` and Python.

The user's options take precedence, then the content of the files, and last their names.
A *stack* is a set of files that are read as consecutive slices; a *series* is a set whose names are numbered.

======================  ===========================================================================
paths                   datasets
======================  ===========================================================================
a file, store or URL    one
a folder or a pattern   one stack, if its files are consecutive slices; otherwise one for each file
                        stores, NIfTI files and each detector of TIA are taken apart from the others
several files           those of the pattern that the shell has expanded
the same, with frames   one for each stack of frames, and each image beside them; or else one field
a folder of subfolders  those of each subfolder
a folder of pairs       the pairs, if the command can train on them
======================  ===========================================================================
"""

import os
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import groupby
from pathlib import Path
from typing import TYPE_CHECKING, Literal

from emdiffuse.acquisition.frames.sources import count_frames, open_combined
from emdiffuse.config.extensions import format_of_file
from emdiffuse.config.reading import DEFAULT_READING, Reading
from emdiffuse.config.sources import SLICE_NUMBER_WILDCARD, matching_files, parse_source, without_wildcards
from emdiffuse.config.voxel_sizes import UNKNOWN_SIZE
from emdiffuse.decision.request import Request
from emdiffuse.models.description import read_description
from emdiffuse.readers.base import Source
from emdiffuse.readers.canvas import CANVAS_ADVICE, UnequalSectionsError
from emdiffuse.readers.companions import detector_of, detectors_of_scans, without_companions
from emdiffuse.readers.continuity import (
    CANNOT_TELL,
    MIN_COMPARABLE_SIDE,
    are_unrelated,
)
from emdiffuse.readers.labels import open_segmentation
from emdiffuse.readers.listing import is_slice_file, pattern_for
from emdiffuse.readers.names import group_into_stacks
from emdiffuse.readers.parts import MissingPartError
from emdiffuse.readers.separate_images import are_separate_images, show_same_field
from emdiffuse.readers.tiles import refuse_tiles_in_subfolders
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.runtime.files.manifest import Manifest, is_own_folder
from emdiffuse.runtime.files.outputs import is_own_output
from emdiffuse.runtime.files.own_files import without_own_files
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.paths import make_absolute
from emdiffuse.runtime.progress import logger, silence_logging
from emdiffuse.runtime.wording import abbreviated_list, natural_key, plural
from emdiffuse.writers.stamps import is_made_from

if TYPE_CHECKING:
    from emdiffuse.acquisition.pairs.layouts import PairListing
    from emdiffuse.acquisition.pairs.purpose import PairSearch

ResultGrouping = Literal["one", "each"] | None
MAX_FOLDER_DEPTH = 6
"""Levels of subfolders that are searched, which also ends a loop of links."""
MAX_NAMES_IN_MESSAGE = 4
"""Number of datasets or subfolders that a message names."""


@dataclass(frozen=True)
class DiscoveryOptions:
    """What the options of a call imply about its data.

    * kind: whether the files of a folder are the slices of a "volume" or separate "images", if that follows
      from an option.
    * explicit: whether the option states the kind directly, as an instrument does, rather than implying it,
      as a slice spacing does.
    * is_cubic: whether the voxels are stated to be cubes. Numbered files then count as slices, unless they
      are clean and yet unrelated: a single number may be meant as the pixel size of separate images.
    * results: whether the user has asked for "one" result, or for one for "each" file.
    * reading, repair, canvas: how a stack is opened; see `open_source`.
    * any_names: whether files may be stacked whatever their names; this is `images` of `open_source`.
    * uses_neighbours: whether the result of a slice may depend on its neighbours.
    * pairs: how to look for image pairs; None if the command cannot use any.
    """

    kind: Literal["volume", "images"] | None = None
    explicit: bool = False
    is_cubic: bool = False
    results: ResultGrouping = None
    reading: Reading = DEFAULT_READING
    repair: bool = False
    canvas: bool = False
    any_names: bool = False
    uses_neighbours: bool = True
    pairs: PairSearch | None = None

    @classmethod
    def from_request(cls, request: Request, results: ResultGrouping = None) -> DiscoveryOptions:
        """Derive the options from a restoration request."""
        reading = request.reading
        model = read_description(request.given_model) if request.model else None
        # Naming an instrument, or a model that interpolates slices, declares a volume. Other options imply
        # one.
        names_gap_filler = model is not None and request.model_named and model.fills_gaps
        explicit = bool(request.instrument or names_gap_filler)
        spacing, pixel, _ = request.voxel_size or UNKNOWN_SIZE
        has_spacing = spacing not in (None, pixel) or request.factor or reading.positions
        crops_slices = reading.crop is not None and reading.crop.z is not None
        selects_slices = reading.without or reading.step or crops_slices
        corrects_slices = request.align or request.repair or request.brightness or reading.damage_mask
        relates_slices = request.sampler.neighbours or request.thickness
        is_volume = explicit or has_spacing or selects_slices or corrects_slices or relates_slices
        enlarges = model is not None and model.task == "emdiffuse-r"
        return cls(
            kind="volume" if is_volume else None,
            explicit=explicit,
            is_cubic=spacing is not None and spacing == pixel,
            results=results,
            reading=reading,
            repair=request.repair,
            canvas=bool(request.align or explicit),
            any_names=model is not None and not (model.fills_gaps or model.context),
            uses_neighbours=request.sampler.neighbours is not False and not enlarges,
        )


@dataclass(frozen=True)
class InputDataset:
    """A dataset that was found among the user's paths.

    * source: the path, pattern or URL that the readers open.
    * root: the folder relative to which the dataset is named.
    * slices: its files, if it is a series of single images.
    * pairs: a listing for each kind of pairs, if it is a folder of pairs.
    * opened: the stack, if it was already opened during the search.
    * is_still: whether it is a single image among stacks of frames, and so is read without `frames`.
    """

    source: str
    root: Path
    slices: tuple[Path, ...] = ()
    pairs: tuple[PairListing, ...] = ()
    opened: Source | None = field(default=None, compare=False)
    is_still: bool = False

    @classmethod
    def from_source(cls, source: str | Path, root: Path | None = None) -> InputDataset:
        """Return the dataset of a source, which by default is named without any folder."""
        return cls(str(source), root or _base_path(str(source)).parent)

    def subfolders(self, path: Path | None = None) -> tuple[str, ...]:
        """Return the folders between the root and the dataset, or one of its files."""
        parent = make_absolute((path or _base_path(self.source)).parent)
        root = make_absolute(self.root)
        return parent.relative_to(root).parts if parent.is_relative_to(root) else ()


def find_datasets(paths: Sequence[str], options: DiscoveryOptions) -> list[InputDataset]:
    """Return the datasets at the given files, folders, patterns or URLs, and log how they were read."""
    datasets: list[InputDataset] = []
    for are_files, group in groupby(paths, lambda path: is_slice_file(Path(path))):
        group_paths = list(group)
        if are_files and len(group_paths) > 1 and not options.reading.frames:
            datasets += _group_files(without_companions([Path(path) for path in group_paths]), options)
        else:
            datasets += [dataset for path in group_paths for dataset in _datasets_at_path(path, options)]
    if options.reading.frames and len(datasets) > 1:
        from emdiffuse.acquisition.frames.movies import refuse_volumes  # loads OpenCV

        refuse_volumes([dataset.source for dataset in datasets], options.reading)
        stills = [is_single_image(dataset.source, options.reading) for dataset in datasets]
        if not all(stills):
            return [replace(dataset, is_still=still) for dataset, still in zip(datasets, stills, strict=True)]
    return datasets


def is_single_image(source: str, reading: Reading) -> bool:
    """Return whether a source is a file with just one image, rather than all the frames."""
    return Path(source).is_file() and count_frames(source, reading) == 1


def find_single_source(paths: Sequence[str], options: DiscoveryOptions) -> str:
    """Return the source of the one dataset at the given paths, and refuse several."""
    return only_source(paths, find_datasets(paths, replace(options, results="one")))


def only_source(paths: Sequence[str], datasets: Sequence[InputDataset]) -> str:
    """Return the source of the dataset that was found at some paths, and refuse several."""
    first, *others = datasets
    if others:
        sources = abbreviated_list([dataset.source for dataset in datasets], MAX_NAMES_IN_MESSAGE)
        subject = paths[0] if len(paths) == 1 else f"{len(paths)} paths"
        raise ConfigError(
            f"{subject}: these are {len(datasets)} datasets ({sources}); give one of them, or restore all "
            "into a folder with `emdiffuse enhance ... --out restored`"
        )
    return first.source


def with_distinct_names(
    datasets: Sequence[InputDataset], names: Sequence[Iterable[str]]
) -> list[InputDataset]:
    """Give datasets whose `names` clash a common root, so that their subfolders tell them apart."""
    lowercase_names = [{name.casefold() for name in dataset_names} for dataset_names in names]
    name_counts = Counter(name for dataset_names in lowercase_names for name in dataset_names)
    clashes = [any(name_counts[name] > 1 for name in dataset_names) for dataset_names in lowercase_names]
    roots = {make_absolute(dataset.root) for dataset, clash in zip(datasets, clashes, strict=True) if clash}
    try:
        common = Path(os.path.commonpath(list(roots)))
    except ValueError:  # there are none, or they are on different drives
        return list(datasets)
    return [
        replace(dataset, root=common) if make_absolute(dataset.root) in roots else dataset
        for dataset in datasets
    ]


def _base_path(source: str) -> Path:
    return without_wildcards(parse_source(source).path)


def _datasets_at_path(path: str, options: DiscoveryOptions) -> list[InputDataset]:
    """Return the datasets at one path."""
    name = parse_source(path)
    location = Path(name.path)
    has_number_placeholder = SLICE_NUMBER_WILDCARD in path and not location.exists()
    if name.remote or name.inside or has_number_placeholder:
        return [InputDataset.from_source(path)]
    if location.is_dir() and name.kind == "image":
        if options.pairs:
            from emdiffuse.acquisition.pairs.purpose import (  # loads OpenCV
                find_pair_listings,
                session_folders,
            )

            if sessions := session_folders(location, options.pairs):
                return find_datasets(sessions, options)
            if pairs := find_pair_listings(location, options.pairs):
                return [replace(InputDataset.from_source(path), pairs=tuple(pairs))]
        return _datasets_in_folder(path, options, location) or [InputDataset.from_source(path, location)]
    matched = [] if location.exists() else sorted(matching_files(name.path))
    if files := _select_data_paths(matched):
        return _group_files(files, options, path)
    folders = [str(folder) for folder in matched if _is_subfolder(folder)]
    # If nothing is found, the path itself is returned, and its reader will say what is wrong.
    return find_datasets(folders, options) or [InputDataset.from_source(path)]


def _datasets_in_folder(
    source: str, options: DiscoveryOptions, root: Path, depth: int = 0
) -> list[InputDataset]:
    """Return the datasets among the files of a folder or, if it has none, in its subfolders."""
    folder = Path(parse_source(source).path)
    entries = _list_folder(folder)
    files = _select_data_paths(entries)
    if files and _are_results_of_subfolders(files, entries, options):
        logger.info("%s: skipped, because emdiffuse wrote it", abbreviated_list(files, MAX_NAMES_IN_MESSAGE))
        files = []
    if files and options.results == "one":
        return _group_files(files, options, source, root)
    subfolders = [path for path in entries if _is_subfolder(path) and any(_data_paths_below(path, depth + 1))]
    if files:
        if unused := [path for path in subfolders if not _holds_only_outputs(path)]:
            logger.info(
                "%s: skipped, because %s has images of its own",
                abbreviated_list(unused, MAX_NAMES_IN_MESSAGE),
                source,
            )
        return _group_files(files, options, source, root)
    if subfolders and not depth:
        refuse_tiles_in_subfolders(source)
        names = abbreviated_list([path.name for path in subfolders], MAX_NAMES_IN_MESSAGE)
        announce("%s: the data are taken from %s (%s)", source, plural(len(subfolders), "subfolder"), names)
    input_folders = without_own_files(subfolders, _holds_only_outputs)
    return [
        dataset
        for path in input_folders
        for dataset in _datasets_in_folder(str(path), options, root, depth + 1)
    ]


def _are_results_of_subfolders(
    files: Sequence[Path], entries: Sequence[Path], options: DiscoveryOptions
) -> bool:
    """Return whether the files among a folder's entries are only outputs of the data in its subfolders."""
    subfolders = [path for path in entries if _is_subfolder(path)]
    if not subfolders or not all(is_own_output(file) for file in files):
        return False
    raw_folders = [path for path in subfolders if not _holds_only_outputs(path)]
    if any(is_made_from(file, folder) for file in files for folder in raw_folders):
        return True
    # The input may have been a pattern, or have moved. Restored slices are data, as when labels lie below.
    has_result = any(Manifest(file).kind == "result" for file in files)
    return bool(raw_folders) and has_result and not _numbered_images(files, options.reading)


def _list_folder(folder: Path) -> list[Path]:
    with suppress(PermissionError):  # the reader reports it later
        return sorted(folder.iterdir())
    return []


def _select_data_paths(entries: Sequence[Path]) -> list[Path]:
    """Return the images and stores among the given paths; an archive counts only if there is nothing else."""
    visible = [path for path in entries if not path.name.startswith(".")]
    data = [path for path in visible if is_slice_file(path) or parse_source(str(path)).kind != "image"]
    unpacked = [path for path in data if is_slice_file(path) or path.is_dir()]
    return _without_label_stores(without_companions(without_own_files(unpacked or data)))


def _without_label_stores(paths: list[Path]) -> list[Path]:
    """Return the paths without the stores of labels that lie beside image files."""
    stores = [path for path in paths if path.is_dir()]
    if len(stores) == len(paths):
        return paths
    with silence_logging():
        labels = [store for store in stores if open_segmentation(store, DEFAULT_READING)]
    if labels:
        announce("%s: skipped as labels", abbreviated_list(labels, MAX_NAMES_IN_MESSAGE))
    return [path for path in paths if path not in labels]


def _is_subfolder(path: Path) -> bool:
    return path.is_dir() and not path.name.startswith(".") and parse_source(str(path)).kind == "image"


def _data_paths_below(folder: Path, depth: int = 0) -> Iterator[Path]:
    """Yield the images and stores of a folder and of its subfolders, lazily."""
    for path in _list_folder(folder) if depth <= MAX_FOLDER_DEPTH else ():
        yield from _data_paths_below(path, depth + 1) if _is_subfolder(path) else _select_data_paths([path])


def _holds_only_outputs(folder: Path) -> bool:
    """Return whether a folder is an output of emdiffuse, or all the data below it are."""
    return is_own_output(folder) or all(is_own_output(path) for path in _data_paths_below(folder))


def _group_files(
    files: list[Path], options: DiscoveryOptions, typed_path: str | None = None, root: Path | None = None
) -> list[InputDataset]:
    """Return the files as one stack if they form one, or else as one dataset each.

    `typed_path` is the folder or pattern that the user gave for them, if any.
    """
    if options.reading.frames:
        if options.results != "one" and any(count_frames(file, options.reading) > 1 for file in files):
            return [InputDataset.from_source(file, root) for file in files]
        return [InputDataset.from_source(typed_path or pattern_for(files) or files[0], root)]
    if len(kinds := _split_by_kind(files)) > 1:
        return [dataset for group in kinds for dataset in _group_files(group, options, root=root)]
    keeps_own_name = typed_path is None or (options.results == "each" and not options.explicit)
    if len(files) == 1 and (keeps_own_name or not is_slice_file(files[0])):
        return [InputDataset.from_source(files[0], root)]
    if typed_path and options.results == "one" and (options.kind or not are_separate_images(files)):
        return [InputDataset.from_source(typed_path, root)]

    # Try to open the files as one stack, unless the user wants one result for each.
    input_files = without_own_files(files)
    series = _numbered_images(input_files, options.reading)
    source = typed_path or pattern_for(input_files)
    is_named_as_volume = typed_path and options.explicit
    is_declared_volume = options.kind == "volume" and (series or is_named_as_volume)
    is_implied_volume = series and options.is_cubic and not options.kind
    may_be_volume = is_declared_volume or is_implied_volume
    if options.results == "each" and not may_be_volume:
        _suggest_stack(input_files, series, options)
    elif source is None:
        _refuse_partial_series(input_files, series, options)
    elif stack := _open_as_stack(
        source, input_files, series, options, is_pattern=bool(typed_path) and root is None
    ):
        if len(input_files) > 1:
            logger.info("%s: its %d files are taken as one stack", source, len(input_files))
        root = root or Path(os.path.commonpath([file.parent for file in input_files]))
        return [InputDataset(source, root, slices=tuple(input_files) if stack.separate else (), opened=stack)]

    # Otherwise, try the files of each folder separately, and finally each file alone.
    by_folder = defaultdict(list)
    for file in files:
        by_folder[file.parent].append(file)
    if len(by_folder) > 1:
        return [dataset for group in by_folder.values() for dataset in _group_files(group, options)]
    if len(files) > 1:
        folder = typed_path or files[0].parent
        logger.info("%s: each of its %d files is taken as a dataset", folder, len(files))
    return [InputDataset.from_source(file, root) for file in files]


def _split_by_kind(files: Sequence[Path]) -> list[list[Path]]:
    """Separate the files that never form a stack with others: stores, NIfTI, TIA and each detector."""
    has_detectors = bool(detectors_of_scans(files))
    kinds = defaultdict(list)
    for file in files:
        kind = "store" if file.is_dir() else format_of_file(file.name)
        detector = detector_of(file) if has_detectors else None
        kinds[kind if kind in ("store", "nifti", "tia") else "", detector].append(file)
    return list(kinds.values())


def _numbered_images(files: Sequence[Path], reading: Reading) -> list[Path]:
    """Return the longest series of single images, in order, if most of the files belong to series."""
    stacks = group_into_stacks(files)
    if 2 * sum(len(stack) for stack in stacks) <= len(files):
        return []
    single_file_reading = reading.but(crop=None, step=None, without=(), damage_mask=None)
    with suppress(DataError):  # it is reported when the whole stack is opened
        if open_combined(str(stacks[0][0]), single_file_reading).shape[0] > 1:
            return []
    return sorted(stacks[0], key=lambda file: natural_key(file.name))


def _open_as_stack(
    source: str, files: Sequence[Path], series: Sequence[Path], options: DiscoveryOptions, is_pattern: bool
) -> Source | None:
    """Open files as one stack, or return None if they are separate datasets.

    * series: the longest series of numbered single images among the files.
    * is_pattern: whether the user typed a pattern, which declares the files to be a stack.
    """
    in_one_folder = len({file.parent for file in files}) == 1
    is_grouping_stated = options.explicit or options.results
    any_names = options.any_names and in_one_folder and not is_grouping_stated
    try:
        stack = open_combined(
            source, options.reading, options.repair and not any_names, any_names, options.canvas
        )
    except DataError as error:
        if isinstance(error, MissingPartError) or len(files) == 1:
            raise
        if isinstance(error, UnequalSectionsError):
            logger.warning("%s: the files differ in size, so each is a dataset; %s", source, CANVAS_ADVICE)
        elif in_one_folder and options.results == "each" and not options.explicit:
            logger.warning("%s; each file is taken alone", error)
        elif in_one_folder and _are_slices(series, options):
            raise
        return None

    # Unless an option or the metadata declare a stack, check that consecutive files show the same field.
    spacing, pixel, _ = stack.stated_size
    is_declared_stack = (
        options.kind or is_pattern or spacing not in (None, pixel) or is_own_folder(files[0].parent)
    )
    can_compare = len(files) > 1 and min(stack.shape[1:]) >= MIN_COMPARABLE_SIDE
    is_believed = bool(series) and options.is_cubic
    if is_declared_stack or not can_compare or not are_unrelated(stack, only_if_clean=is_believed):
        return stack
    announce(
        "%s: %s; if they are, add `--instrument`, or give a pattern in quotes, such as '%s'",
        source,
        CANNOT_TELL,
        pattern_for(files) or "slice_*.tif",
    )
    return None


def _are_slices(series: Sequence[Path], options: DiscoveryOptions) -> bool:
    """Return whether numbered images are slices although they do not open as a stack."""
    if not series or options.kind == "images":
        return False
    if options.canvas:
        return True
    are_related = show_same_field(series)
    if are_related is None:  # the images cannot tell, for instance because one is damaged
        return options.kind == "volume" or options.any_names
    return are_related


def _suggest_stack(files: Sequence[Path], series: Sequence[Path], options: DiscoveryOptions) -> None:
    """Tell the user how to stack files that are processed one by one, if they seem to be one stack."""
    pattern = pattern_for(files)
    if pattern is None or options.kind == "images":
        return
    if series and options.uses_neighbours and show_same_field(series):
        announce(
            "%s: these look like consecutive slices, but each is taken alone; to take them as one stack, add "
            "`--neighbours` or `--instrument`",
            pattern,
        )
    elif options.explicit and not series:
        with suppress(DataError):
            with silence_logging():
                open_combined(pattern, options.reading)
            message = (
                "%s: each of these files is taken as a volume; if they are one stack, give '%s' in quotes"
            )
            logger.warning(message, abbreviated_list(files, MAX_NAMES_IN_MESSAGE), pattern)


def _refuse_partial_series(files: Sequence[Path], series: Sequence[Path], options: DiscoveryOptions) -> None:
    """Refuse a part of a series that no pattern selects, if the user has declared it a volume."""
    if series and options.explicit and len({file.parent for file in files}) == 1:
        raise DataError(
            f"{abbreviated_list(files, 2)}: a volume is made of all the files of a series, but these are "
            "only some; give its folder or pattern, and select slices with `--crop z=FIRST:END`"
        )
