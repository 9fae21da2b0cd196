"""Describe the datasets that `acquisition.discovery` has found: their names, kinds and metadata.

Shapes are (z, y, x), voxel sizes (z, y, x) in nanometers, None if unknown. A *pair* is a noisy or coarse
image (`moving`) and a clean one (`fixed`) of the same *field* of view. Pairs are of one *kind* if they have
the same ratio of pixel sizes (`scale`).
"""

import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import groupby
from pathlib import Path
from typing import Literal

from emdiffuse.acquisition.conversion.sizes import square_voxel_size
from emdiffuse.acquisition.discovery import InputDataset, with_distinct_names
from emdiffuse.acquisition.frames.sources import files_of_scans
from emdiffuse.acquisition.image_pairs import log_partners, typical_pair
from emdiffuse.acquisition.pairs.layouts import HALVES, PairListing, find_fields
from emdiffuse.acquisition.pairs.names import PairFiles
from emdiffuse.acquisition.pairs.purpose import are_consecutive, check_sides
from emdiffuse.acquisition.pairs.words import find_test_names
from emdiffuse.config.datasets import Pairs
from emdiffuse.config.extensions import uncompressed_name
from emdiffuse.config.instruments import MAX_ISOTROPIC_RATIO, Instrument
from emdiffuse.config.names import sanitise_name
from emdiffuse.config.sources import parse_source, without_wildcards
from emdiffuse.config.voxel_sizes import UNKNOWN_SIZE, complete_voxel_size
from emdiffuse.project.creation.opening import SourceOptions
from emdiffuse.readers.base import Source
from emdiffuse.readers.labels import require_intensities
from emdiffuse.readers.listing import pattern_covering
from emdiffuse.readers.sizes import Size
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.progress import logger, progress
from emdiffuse.runtime.system import as_posix
from emdiffuse.runtime.wording import abbreviated_list, plural
from emdiffuse.stores.placement import UNKNOWN_PIXEL_SIZE

DataKind = Literal["volume", "images", "pairs"]
MIN_SPECIMENS = 3
"""Number of specimens from which whole ones can be spared for testing."""
MAX_TESTED_DATASETS = 3
"""Number of datasets on which a model without a project is tested; each takes up to a minute."""


@dataclass(frozen=True)
class RawData:
    """The data found at a path.

    * typed_path: the path as the user gave it, for messages.
    * found: the result of `acquisition.discovery`.
    * shape: (z, y, x); for pairs, their number followed by the shape of a clean image.
    * size: the voxel size; only a placeholder unless `has_voxel_size` is set.
    * scale: for pairs, the ratio of the two pixel sizes.
    * thickness: that of a slice, as a fraction of the slice spacing.
    * groups: for each specimen or field, the names that select its pairs.
    * alignment: the method for the configuration, if the default would not do.
    * reserved_for_testing: the names that select the pairs which the owner keeps for testing.
    * keys: for pairs, that section of the configuration.
    """

    typed_path: str
    found: InputDataset
    name: str
    kind: DataKind
    shape: tuple[int, int, int]
    dtype: str
    size: Size = UNKNOWN_SIZE
    scale: int = 1
    thickness: float | None = None
    has_voxel_size: bool = True
    groups: tuple[tuple[str, ...], ...] = ()
    instrument: Instrument | None = None
    alignment: str | None = None
    keys: Pairs = field(default_factory=lambda: Pairs(folder=""))
    reserved_for_testing: tuple[str, ...] = ()
    opening: SourceOptions = field(default_factory=SourceOptions)

    def open_source(self) -> Source:
        """Open the source."""
        return self.opening.open(self.typed_path)

    def with_cubic_voxels(self) -> RawData:
        """Return a stack with its voxel size, or if that is incomplete, with a placeholder."""
        if None not in self.size:
            return self
        return replace(self, size=(self.size[1] or UNKNOWN_PIXEL_SIZE,) * 3, has_voxel_size=False)

    @property
    def whole_size(self) -> tuple[float, float, float]:
        """The voxel size, once all its sides are known."""
        z, y, x = self.size
        assert z is not None and y is not None and x is not None
        return z, y, x

    @property
    def ratio(self) -> float:
        """Slice spacing over the shorter side of a pixel; the voxel size must be known."""
        z, y, x = self.whole_size
        return round(z / min(y, x), 6)  # so that 19.8 / 3.3 is whole

    @property
    def has_square_pixels(self) -> bool:
        """Whether the pixels need no resampling; the voxel size must be known."""
        return square_voxel_size(self.whole_size) == self.size

    @property
    def slice_thickness(self) -> float:
        """The stated thickness, or else that of the instrument; slices of an unknown one count as thin."""
        if self.thickness is not None:
            return self.thickness
        return self.instrument.thickness if self.instrument else 0

    @property
    def isotropic(self) -> bool:
        """Whether voxels are cubes, or nearly so."""
        return 1 / MAX_ISOTROPIC_RATIO <= self.ratio <= MAX_ISOTROPIC_RATIO

    @property
    def anisotropic(self) -> bool:
        """Whether this is a volume whose voxels are not cubes."""
        return self.kind == "volume" and not self.isotropic

    def __str__(self) -> str:
        z, y, x = self.shape
        description = {
            "volume": f"a volume of {z} slices of",
            "images": f"{plural(z, 'image')} of",
            "pairs": f"{plural(z, 'pair')} of images of",
        }[self.kind]
        sides = [f"{value:g}" if value is not None else "?" for value in self.size]
        size = f", voxels of {' x '.join(sides)} nm" if any(self.size) else ", voxel size unknown"
        return f"{self.typed_path}: {description} {y} x {x} pixels, {self.dtype}{size}"


def describe_dataset(dataset_input: InputDataset, opening: SourceOptions) -> list[RawData]:
    """Describe a dataset, or each kind of pairs in it."""
    if not dataset_input.pairs:
        return [_describe_source(dataset_input, opening)]
    datasets = [describe_pairs(dataset_input.source, listing, opening) for listing in dataset_input.pairs]
    if len(datasets) == 1:
        return datasets
    return [  # a series with two magnifications
        replace(data, name=f"{data.name}_{data.scale}x", keys=data.keys.but(scale=data.scale))
        for data in datasets
    ]


def _describe_source(dataset_input: InputDataset, opening: SourceOptions) -> RawData:
    path = dataset_input.source
    source = dataset_input.opened or opening.open(path)
    require_intensities(source, opening.reading)
    is_volume = source.shape[0] > 1 and not opening.images
    kind: DataKind = "volume" if is_volume else "images"
    size = opening.size_of(source, is_volume)
    name = _dataset_name(path)
    return RawData(path, dataset_input, name, kind, source.shape, source.dtype.name, size, opening=opening)


def averaged_scans(data: RawData) -> list[RawData]:
    """Return the averages of some repeated scans, as data to restore; consecutive slices form a volume.

    A scan that has no partner, or cannot be averaged with it, is restored alone.
    """
    (listing,) = data.found.pairs
    files = [Path(file) for file in listing.files()]
    if listing.pairs[0].page is None and are_consecutive(listing, data.opening.pair_reading):
        return [_average_of(files, f"{data.name}_mean", data)]
    root = Path(data.typed_path)
    fields = listing.fields if data.opening.for_project else listing.fields[:MAX_TESTED_DATASETS]
    lone = [root / name for name in listing.unpaired if root / name not in files]
    averages = []
    for each in progress(fields, len(fields), "averaging scans", "field"):
        try:
            averages.append(_average_of(each.scans, each.name, data))
        except DataError as error:
            logger.warning("%s (they are not averaged)", error)
            lone += each.scans
    return averages + [_describe_source(InputDataset.from_source(file, root), data.opening) for file in lone]


def _average_of(files: Sequence[Path], name: str, data: RawData) -> RawData:
    """Return the average of some files of the repeated scans `data`."""
    opening = replace(data.opening, scans=data.keys.scans or ())
    pattern = pattern_covering(files)
    if set().union(*files_of_scans(pattern, opening.scans)) != set(files):
        raise DataError(f"{pattern}: the names do not show which scans belong together; name partners alike")
    average = _describe_source(InputDataset.from_source(pattern), opening)
    return replace(average, found=InputDataset.from_source(data.typed_path), name=sanitise_name(name))


def halves_of_movies(movies: Sequence[RawData], project: Path) -> Iterator[RawData]:
    """Yield the pairs of the even and the odd frames of some movies, for each folder that holds them."""
    for root, members in groupby(movies, lambda data: data.found.root):
        first, *others = members
        paths = {Path(data.typed_path) for data in (first, *others)}
        listing = find_fields(root, scans=HALVES, reading=first.opening.pair_reading)
        names = tuple(pair.name for pair in listing.pairs if pair.moving in paths)
        will_hold_results = project.resolve().is_relative_to(root.resolve())
        only = names if will_hold_results or len(names) < len(listing.pairs) else ()
        listing = listing.select({"only": only} if only else {}, root)
        pairs = describe_pairs(str(root), listing, first.opening)
        yield replace(pairs, name=f"{pairs.name}_halves", keys=pairs.keys.but(only=only))


def input_stacks(data: RawData) -> Iterator[RawData]:
    """Yield the stacks whose pages are the inputs of pairs for denoising."""
    opening = SourceOptions(reading=data.opening.pair_reading)
    for listing in data.found.pairs if data.scale == 1 and not data.keys.scans else ():
        stacks = dict.fromkeys(pair.moving for pair in listing.pairs if pair.page is not None)
        for number, path in enumerate(stacks):
            stack = _describe_source(InputDataset.from_source(path), opening)
            yield replace(stack.with_cubic_voxels(), name=f"{data.name}_stack_{number}")


def describe_pairs(directory: str, listing: PairListing, opening: SourceOptions) -> RawData:
    """Return the dataset for the pairs of one kind in a directory."""
    path = str(Path(directory))
    reading = opening.pair_reading
    if opening.for_project:  # whose conversion, which says the same, comes much later
        check_sides(path, listing, reading)
        log_partners(path, listing.pairs)
    typical = typical_pair(listing, reading)
    _, clean = typical.sources
    _, target = typical.at_scale(typical.scale, reading.crop)
    scale = typical.scale if typical.scale > 2 else None
    keys = Pairs(folder=path, roles=listing.roles, scans=listing.scans, scale=scale)

    # Find the pairs whose names reserve them for testing.
    names = [pair.name for pair in listing.pairs]
    marks = find_test_names([*names, *listing.unpaired])
    reserved = tuple(dict.fromkeys(marks[name] for name in names if name in marks))
    if all(name in marks for name in names):
        reserved = ()
    if reserved:
        logger.info("%s: %s will not be trained on, as its name asks", path, abbreviated_list(reserved, 3))
    if listing.unpaired:
        logger.warning(
            "%s: %s will be left out, for lack of a partner", path, abbreviated_list(listing.unpaired, 3)
        )
        keys = keys.but(keep_going=True)
    height, width = target.shape
    return RawData(
        typed_path=path,
        found=replace(InputDataset.from_source(path), pairs=(listing,)),
        name=_dataset_name(path),
        kind="pairs",
        shape=(len(listing.pairs), height, width),
        dtype=target.dtype.name,
        size=complete_voxel_size(opening.voxel_size, clean.voxel_size),
        scale=typical.scale,
        groups=_independent_groups(listing.pairs),
        keys=keys,
        reserved_for_testing=reserved,
        opening=opening,
    )


def _independent_groups(pairs: Sequence[PairFiles]) -> tuple[tuple[str, ...], ...]:
    """Group pairs by specimen, or if there are few, by field with all its noise levels."""
    specimens = dict.fromkeys(pair.specimen for pair in pairs)
    if len(specimens) >= MIN_SPECIMENS:
        return tuple((specimen,) for specimen in specimens)
    fields: dict[str, list[str]] = {}
    for pair in pairs:
        fields.setdefault(pair.field, []).append(pair.name)
    return tuple(tuple(names) for names in fields.values())


def _dataset_name(path: str) -> str:
    """Return a name for a dataset: that of the file, made valid."""
    source = parse_source(path)
    # an array within a file is named after the array; any other colon is part of a name
    location = source.inside or as_posix(source.path)
    stem = uncompressed_name(location.rstrip("/*").rpartition("/")[2])
    stem = re.sub(r"(\.ome)?\.\w+$", "", stem)
    if not stem.strip("*"):
        stem = without_wildcards(source.path).name
    return sanitise_name(stem)


def path_for_config(path: str, folder: Path) -> str:
    """Return a path as the configuration in `folder` should state it, without resolving links.

    It is relative if it was typed that way or lies in or beside `folder`, so that both can be moved together.
    """
    source = parse_source(path)
    if source.remote or not source.exists:
        return path
    target = Path(source.path).absolute()
    project_folder = folder.absolute()
    is_directly_under_root = project_folder.parent == Path(project_folder.anchor)
    is_nearby = target.is_relative_to(project_folder.parent) and not is_directly_under_root
    if (Path(source.path).is_absolute() and not is_nearby) or target.drive != project_folder.drive:
        return path
    relative = os.path.relpath(target, project_folder)
    # `..` leads elsewhere if the workflow folder is itself a link
    resolves = os.path.realpath(project_folder / relative) == os.path.realpath(target)
    return path.replace(source.path, as_posix(relative) if resolves else str(target), 1)


def with_unique_names(datasets: Sequence[RawData]) -> list[RawData]:
    """Put the subfolders of each dataset before its name, and number the names that are still the same."""
    inputs = [data.found for data in datasets]
    inputs = with_distinct_names(inputs, [[_full_name(data.found, data.name)] for data in datasets])
    names: set[str] = set()
    renamed = []
    for data, dataset_input in zip(datasets, inputs, strict=True):
        name = stem = _full_name(dataset_input, data.name)
        number = 2
        while name.casefold() in names:
            name = f"{stem}_{number}"
            number += 1
        names.add(name.casefold())
        renamed.append(replace(data, name=name))
    return renamed


def _full_name(dataset_input: InputDataset, name: str) -> str:
    subfolders = dataset_input.subfolders()
    return sanitise_name("_".join([*subfolders, name])) if subfolders else name
