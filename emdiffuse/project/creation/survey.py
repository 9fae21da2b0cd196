"""Inspect paths: find volumes, images or pairs of images, and their metadata.

Conventions
-----------
* Shapes are (z, y, x), voxel sizes (z, y, x) in nanometers, None if unknown.
* A folder is tried as image pairs, as numbered slices, and then as a folder of several volumes or images.
  Pixels are read only to tell pairs, numbered slices and unrelated images apart.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Literal

from emdiffuse.acquisition.frames.sources import open_side
from emdiffuse.acquisition.image_pairs import log_partners, typical_pair
from emdiffuse.acquisition.pairs.layouts import NoPairsError, Pair, PairListing
from emdiffuse.acquisition.pairs.names import Roles
from emdiffuse.acquisition.pairs.purpose import check_sides, kinds_of_pairs_in
from emdiffuse.acquisition.pairs.words import kept_for_testing, names_scans
from emdiffuse.config.instruments import ISOTROPIC, Instrument
from emdiffuse.config.names import allowed_name
from emdiffuse.config.reading import AS_STORED, Reading
from emdiffuse.config.sources import is_slice, parse_source
from emdiffuse.config.voxel_sizes import with_sides_of_file
from emdiffuse.project.creation.opening import PLAINLY, Opening
from emdiffuse.readers import open_source
from emdiffuse.readers.base import Source
from emdiffuse.readers.canvas import REMEDY, UnequalSectionsError
from emdiffuse.readers.continuity import are_unrelated, show_one_field
from emdiffuse.readers.names import stacks_among
from emdiffuse.readers.parts import MissingPartError
from emdiffuse.readers.sizes import Size
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.own_files import without_own_files
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.system import as_posix
from emdiffuse.runtime.wording import first_few, natural_key, plural

Kind = Literal["volume", "images", "pairs"]
UNKNOWN: Size = (None, None, None)
MIN_SPECIMENS = 3
"""Number of specimens from which whole ones can be spared for testing."""
MOST_SUBFOLDERS = 20
"""Number of subfolders up to which each is checked for pairs of another scale."""


@dataclass(frozen=True)
class PairsKeys:
    """The keys of `pairs` in the configuration, apart from `roles`, that a folder needs.

    `only` selects the pairs of one kind, and `scale` is stated if the images do not tell it.
    """

    scans: tuple[str, ...] | None = None
    scale: int | None = None
    only: tuple[str, ...] = ()
    keep_going: bool = False


@dataclass(frozen=True)
class RawData:
    """The data found at a path.

    `source` is the path for the configuration, `typed_path` the one for messages. For pairs, `shape` is their
    number followed by the shape of a clean image, and `scale` the ratio of the two pixel sizes. `stretched`
    pixels will be made square. `size` is a placeholder unless `sized`. `thickness` is a fraction of
    the slice spacing. `groups` lists, for each specimen or field, the names that select its pairs, and
    `own_test` those that the owner keeps for testing. `first_scans` are the files of the first repeated scan.
    `alignment` is the method for the configuration, if the default would not do. `further_keys` are those
    for the options in `opening`.
    """

    typed_path: str
    name: str
    source: str
    kind: Kind
    shape: tuple[int, int, int]
    dtype: str
    size: Size = UNKNOWN
    scale: int = 1
    stretched: bool = False
    thickness: float | None = None
    sized: bool = True
    groups: tuple[tuple[str, ...], ...] = ()
    roles: tuple[str, str] | None = None
    instrument: Instrument | None = None
    alignment: str | None = None
    float32: bool = False
    keys: PairsKeys = PairsKeys()
    own_test: tuple[str, ...] = ()
    first_scans: tuple[str, ...] = ()
    opening: Opening = PLAINLY
    further_keys: dict[str, Any] = field(default_factory=dict, hash=False)

    def open_source(self) -> Source:
        """Open the source."""
        return self.opening.open(self.typed_path)

    @property
    def ratio(self) -> float:
        """Slice spacing over the shorter side of a pixel; the voxel size must be known."""
        z, y, x = self.size
        assert z is not None and y is not None and x is not None
        return round(z / min(y, x), 6)  # so that 19.8 / 3.3 is whole

    @property
    def slice_thickness(self) -> float:
        """The stated thickness, or else that of the instrument; slices of an unknown one count as thin."""
        if self.thickness is not None:
            return self.thickness
        return self.instrument.thickness if self.instrument else 0

    @property
    def isotropic(self) -> bool:
        """Whether voxels are cubes, or nearly so."""
        return 1 / ISOTROPIC <= self.ratio <= ISOTROPIC

    @property
    def anisotropic(self) -> bool:
        """Whether this is a volume whose voxels are no cubes."""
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


def survey(
    path: str,
    folder: Path,
    separate: bool | None = None,
    roles: Roles | None = None,
    expects_volume: bool = False,
    trains: bool = True,
    opening: Opening = PLAINLY,
) -> list[RawData]:
    """Inspect a file, folder, pattern or URL; sources are made relative to the workflow `folder`.

    `separate` says whether numbered files of equal size are datasets of their own; None looks at them. The
    `roles` of pairs apply if the folder has such names. `expects_volume` says that the user has described the
    path as a volume, and `trains` that no model is given.
    """

    def inspect(part: str) -> RawData:
        return _describe(part, opening.open(part), folder, opening)

    directory = Path(path)
    if not directory.is_dir() or parse_source(path).kind != "image" or opening.reading.frames:
        return [inspect(path)]
    files = without_own_files(sorted(filter(_is_data, directory.iterdir())))
    parts = list(map(str, files))
    may_be_pairs = roles or not (expects_volume and _are_regions(files, opening))
    if may_be_pairs and (pairs := _inspect_pairs(directory, folder, roles, expects_volume, trains)):
        return [
            replace(data, size=with_sides_of_file(opening.size, data.size), opening=opening) for data in pairs
        ]
    try:
        stack = opening.open(path)
    except DataError as error:
        if not parts or isinstance(error, MissingPartError):
            raise
        if isinstance(error, UnequalSectionsError):
            logger.warning("%s: the files differ in size, so each is a dataset; %s", path, REMEDY)
        elif not opening.images and _are_one_stack(files, opening, expects_volume, separate):
            raise
        return list(map(inspect, parts))
    spacing, pixel, _ = stack.stated_size
    undecided = separate is None and len(parts) > 1 and spacing in (None, pixel)
    if undecided and are_unrelated(stack):
        separate = True
        logger.info(
            "%s: consecutive files show different fields, so each is a dataset; if they are the slices of "
            "one volume, give a pattern such as '%s'",
            path,
            directory / f"*{Path(parts[0]).suffix}",
        )
    if separate:
        return list(map(inspect, parts))
    return [_describe(path, stack, folder, opening)]


def _numbered_images(files: Sequence[Path], opening: Opening) -> list[list[Path]]:
    """Return the series of single images in a folder, the largest first, if they are most of its files."""
    stacks = stacks_among(files)
    if 2 * sum(map(len, stacks)) <= len(files):
        return []
    of_one_file = opening.reading.but(crop=None, step=None, without=(), damage_mask=None)
    with suppress(DataError):  # which the stack reports
        if Opening(of_one_file).open(str(stacks[0][0])).shape[0] > 1:
            return []
    return stacks


def _are_regions(files: Sequence[Path], opening: Opening) -> bool:
    """Return whether a folder has several series whose names, unlike those of pairs, describe no scans."""
    words = [set(re.split(r"[\W_]+", stack[0].stem)) for stack in _numbered_images(files, opening)]
    return len(words) > 1 and not names_scans(sorted(set.union(*words) - set.intersection(*words)))


def _are_one_stack(
    files: Sequence[Path], opening: Opening, expects_volume: bool, separate: bool | None
) -> bool:
    """Return whether files that do not open as a stack are slices nevertheless, and no datasets."""
    stacks = _numbered_images(files, opening)
    if not stacks or expects_volume:
        return bool(stacks)
    are_related = show_one_field(sorted(stacks[0], key=lambda file: natural_key(file.name)))
    return separate is False if are_related is None else are_related


def _describe(path: str, source: Source, folder: Path, opening: Opening) -> RawData:
    is_volume = source.shape[0] > 1 and not opening.images
    kind: Kind = "volume" if is_volume else "images"
    size = opening.size_of(source, is_volume)
    keys = opening.dataset_keys(is_volume)
    for key in keys.keys() & {"damage_mask", "tissue_mask"}:
        keys[key] = as_given(keys[key], folder)
    data = RawData(path, _name(path), as_given(path, folder), kind, source.shape, source.dtype.name, size)
    return replace(data, opening=opening, further_keys=keys)


def first_scans(data: RawData, folder: Path) -> list[RawData]:
    """Return the first of some repeated scans, as images to restore."""
    scans = [_describe(path, open_source(path), folder, Opening(images=True)) for path in data.first_scans]
    return [replace(scan, size=data.size) for scan in scans]


def _inspect_pairs(
    directory: Path, folder: Path, roles: Roles | None, expects_volume: bool, trains: bool
) -> list[RawData]:
    """Look for image pairs, and return a dataset for each kind."""
    try:
        listings = kinds_of_pairs_in(directory, roles, AS_STORED, expects_volume, for_project=trains)
    except NoPairsError:  # the roles are meant for another folder
        listings = kinds_of_pairs_in(directory, None, AS_STORED, expects_volume, for_project=trains)
    if len(listings) > 1:  # a series with two magnifications
        kinds = [(listing, PairsKeys(scale=scale)) for scale, listing in enumerate(listings, 1)]
    else:
        kinds = [kind for listing in listings for kind in _divide_by_scale(directory, listing)]
    datasets = []
    for listing, keys in kinds:
        check_sides(directory, listing)
        datasets.append(describe_pairs(directory, folder, listing, keys))
        log_partners(str(directory), listing.pairs)
    if len(datasets) > 1:
        datasets = [replace(data, name=f"{data.name}_{data.scale}x") for data in datasets]
    return datasets


def _divide_by_scale(directory: Path, listing: PairListing) -> list[tuple[PairListing, PairsKeys]]:
    """Divide pairs whose subfolders differ in the ratio of their sizes."""
    whole = [(listing, PairsKeys(scans=listing.scans))]
    examples = {pair.name.partition("/")[0]: pair for pair in listing.pairs}
    in_subfolders = all((directory / name).is_dir() for name in examples)
    if listing.scans or not in_subfolders or len(examples) > MOST_SUBFOLDERS:
        return whole
    subfolders = defaultdict(list)
    for name, pair in examples.items():
        coarse, fine = (open_side(path, AS_STORED).shape[2] for path in (pair.moving, pair.fixed))
        subfolders[round(fine / coarse)].append(name)
    if len(subfolders) == 1:
        return whole
    selections = [tuple(names) for _, names in sorted(subfolders.items())]
    return [(listing.select({"only": names}, directory), PairsKeys(only=names)) for names in selections]


def describe_pairs(
    directory: Path, folder: Path, listing: PairListing, keys: PairsKeys, reading: Reading = AS_STORED
) -> RawData:
    """Return the dataset for pairs of one kind."""
    path = str(directory)
    typical = typical_pair(listing, reading)
    _, target = typical.at_scale(typical.scale, reading.crop)
    if typical.scale > 2:
        keys = replace(keys, scale=typical.scale)

    names = [pair.name for pair in listing.pairs]
    marks = kept_for_testing([*names, *listing.alone])
    own_test = tuple(dict.fromkeys(marks[name] for name in names if name in marks))
    if all(name in marks for name in names):
        own_test = ()
    if own_test:
        logger.info("%s: %s will not be trained on, as its name asks", path, first_few(own_test, 3))
    if listing.alone and all(file in marks for file in listing.alone):  # test images without targets
        keys = replace(keys, keep_going=True)

    scans: dict[str, str] = {}
    for pair in listing.pairs if listing.scans else ():
        scans.setdefault(pair.field, str(pair.moving))
    return RawData(
        typed_path=path,
        name=_name(path),
        source=as_given(path, folder),
        kind="pairs",
        shape=(len(listing.pairs), *target.shape),
        dtype=target.dtype.name,
        size=typical.sources[1].voxel_size or UNKNOWN,
        scale=typical.scale,
        groups=_independent_groups(listing.pairs),
        roles=listing.roles,
        keys=keys,
        own_test=own_test,
        first_scans=tuple(dict.fromkeys(scans.values())),
    )


def _independent_groups(pairs: Sequence[Pair]) -> tuple[tuple[str, ...], ...]:
    """Group pairs by specimen, or if there are few, by field with all its noise levels."""
    specimens = dict.fromkeys(pair.specimen for pair in pairs)
    if len(specimens) >= MIN_SPECIMENS:
        return tuple((specimen,) for specimen in specimens)
    fields: dict[str, list[str]] = {}
    for pair in pairs:
        fields.setdefault(pair.field, []).append(pair.name)
    return tuple(map(tuple, fields.values()))


def _is_data(path: Path) -> bool:
    """Return whether an entry of a folder is data: an image, a file of another format, or a store."""
    return is_slice(path) or (not path.name.startswith(".") and parse_source(str(path)).kind != "image")


def _name(path: str) -> str:
    """Return a name for a dataset: that of the file, made valid."""
    source = parse_source(path)
    # an array within a file is named after the array; any other colon is part of a name
    location = source.inside or as_posix(source.path)
    stem = location.rstrip("/*").rpartition("/")[2]
    stem = re.sub(r"(\.ome)?\.\w+$", "", stem)
    return allowed_name(stem)


def as_given(path: str, folder: Path) -> str:
    """Return a path as the configuration in `folder` should state it, without resolving links.

    It is relative if it was typed that way or lies in or beside `folder`, so that both can be moved together.
    """
    source = parse_source(path)
    if source.remote or not source.exists:
        return path
    target = Path(source.path).absolute()
    home = folder.absolute()
    beside = target.is_relative_to(home.parent) and home.parent != Path(home.anchor)
    if (Path(source.path).is_absolute() and not beside) or target.drive != home.drive:
        return path
    relative = os.path.relpath(target, home)
    # `..` leads elsewhere if the workflow folder is itself a link
    resolves = os.path.realpath(home / relative) == os.path.realpath(target)
    return path.replace(source.path, as_posix(relative) if resolves else str(target), 1)


def with_unique_names(datasets: list[RawData]) -> list[RawData]:
    """Make the names unique."""
    names: set[str] = set()
    renamed = []
    for data in datasets:
        name = data.name
        number = 2
        while name.casefold() in names:
            name = f"{data.name}_{number}"
            number = number + 1
        names.add(name.casefold())
        renamed.append(replace(data, name=name))
    return renamed
