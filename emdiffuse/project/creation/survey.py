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
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.image_pairs import log_partners, typical_pair
from emdiffuse.acquisition.layouts import NoPairsError, Pair, pairs_in
from emdiffuse.acquisition.pair_names import Roles
from emdiffuse.config.instruments import ISOTROPIC, Instrument
from emdiffuse.config.names import allowed_name
from emdiffuse.config.sources import is_slice, parse_source
from emdiffuse.imaging.sampling import central_windows
from emdiffuse.readers import open_source
from emdiffuse.readers.base import Source
from emdiffuse.readers.canvas import REMEDY, UnequalSectionsError
from emdiffuse.readers.sizes import Size
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.own_files import without_own_files
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.system import as_posix
from emdiffuse.runtime.wording import plural

Kind = Literal["volume", "images", "pairs"]
UNKNOWN: Size = (None, None, None)
MIN_SPECIMENS = 3
"""Number of specimens from which whole ones can be spared for testing."""
PAIRS, WINDOW = 5, 512
"""Number of pairs of consecutive slices that are compared, and the side of their window in the tissue."""
RELATED = 1.5
"""Similarity above which two images show the same field; that of unrelated ones is 1.0 to 1.3."""


@dataclass(frozen=True)
class RawData:
    """The data found at a path.

    `source` is the path for the configuration, `typed_path` the one for messages. For pairs, `shape` is their
    number followed by the shape of a clean image, and `scale` the ratio of the two pixel sizes. `stretched`
    pixels will be made square. `size` is a placeholder unless `sized`. `thickness` is a fraction of
    the slice spacing. `groups` lists, for each specimen or field, the names that select its pairs.
    `alignment` is the method for the configuration, if the default would not do.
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

    @property
    def ratio(self) -> float:
        """Slice spacing over the shorter side of a pixel; the voxel size must be known."""
        z, y, x = self.size
        assert z is not None and y is not None and x is not None
        return z / min(y, x)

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
    path: str, folder: Path, separate: bool | None = None, roles: Roles | None = None
) -> list[RawData]:
    """Inspect a file, folder, pattern or URL; sources are made relative to the workflow `folder`.

    `separate` says whether numbered files of equal size are datasets of their own; None looks at them. The
    `roles` of pairs apply if the folder has such names.
    """
    directory = Path(path)
    if not directory.is_dir() or parse_source(path).kind != "image":
        return [_inspect_source(path, folder)]
    if pairs := _inspect_pairs(directory, folder, roles):
        return [pairs]
    parts = [str(part) for part in without_own_files(sorted(filter(_is_data, directory.iterdir())))]
    try:
        stack = _inspect_source(path, folder)
    except DataError as error:
        if not parts:
            raise DataError(f"{path}: neither slices of one volume nor several files ({error})") from None
        if isinstance(error, UnequalSectionsError):
            logger.warning("%s: the files differ in size, so each is a dataset; %s", path, REMEDY)
        return [_inspect_source(part, folder) for part in parts]
    undecided = separate is None and len(parts) > 1 and stack.size[0] in (None, stack.size[1])
    if undecided and _are_unrelated(open_source(path)):
        separate = True
        logger.info(
            "%s: consecutive files show different fields, so each is a dataset; if they are the slices of "
            "one volume, give a pattern such as '%s'",
            path,
            directory / f"*{Path(parts[0]).suffix}",
        )
    return [_inspect_source(part, folder) for part in parts] if separate else [stack]


def _are_unrelated(stack: Source) -> bool:
    """Return whether most of some pairs of consecutive slices have no structure in common."""
    stack.look_for_data_bar()
    windows = central_windows(stack.voxels, range(stack.shape[0] - 1), WINDOW, PAIRS, stack.valid)
    similarities = [_similarity(*stack.read(z, z + 2, y, x)) for z, y, x in windows]
    return bool(windows) and float(np.median(similarities)) < RELATED


def _similarity(first: NDArray[Any], second: NDArray[Any]) -> float:
    """Return the highest correlation of two images at any shift, relative to that expected by chance.

    The spectrum is whitened, so that shading and data bars count little, and limited to low frequencies, so
    that noise does not hide the structure. Blank images count as similar.
    """
    taper = np.outer(*map(np.hanning, first.shape))
    spectra = [np.fft.rfft2((image - image.mean()) * taper) for image in (first, second)]
    cross = spectra[0] * spectra[1].conj()
    frequency = np.hypot(np.fft.fftfreq(len(first))[:, None], np.fft.rfftfreq(first.shape[1]))
    surface = np.fft.irfft2(cross / (np.abs(cross) + 1e-12) * (frequency < 0.2), first.shape)
    chance = surface.std() * np.sqrt(2 * np.log(surface.size))
    return float(surface.max() / chance) if chance > 0 else np.inf


def _inspect_source(path: str, folder: Path) -> RawData:
    source = open_source(path)
    size = source.voxel_size or UNKNOWN
    kind: Kind = "images" if source.shape[0] == 1 else "volume"
    return RawData(path, _name(path), as_given(path, folder), kind, source.shape, source.dtype.name, size)


def _inspect_pairs(directory: Path, folder: Path, roles: Roles | None) -> RawData | None:
    """Look for image pairs: one noisy or coarse, the other clean."""
    try:
        listing = pairs_in(directory, roles)
    except NoPairsError:
        listing = pairs_in(directory)
    if listing is None:
        return None
    typical = typical_pair(listing)
    log_partners(str(directory), listing.pairs)
    _, target = typical.at_scale(typical.scale, None)
    shape, size = (len(listing.pairs), *target.shape), typical.sources[1].voxel_size or UNKNOWN
    path = str(directory)
    data = RawData(path, _name(path), as_given(path, folder), "pairs", shape, target.dtype.name, size)
    return replace(data, scale=typical.scale, groups=_independent_groups(listing.pairs), roles=listing.roles)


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
    stem = re.split(r"[/:]", path.rstrip("/*"))[-1]
    stem = re.sub(r"(\.ome)?\.\w+$", "", stem)
    return allowed_name(stem)


def as_given(path: str, folder: Path) -> str:
    """Return a path as the configuration in `folder` should state it, without resolving links.

    It is relative if it was typed that way or lies in or beside `folder`, so that both can be moved together.
    """
    source = parse_source(path)
    if source.remote or not source.exists:
        return path
    target, home = Path(source.path).absolute(), folder.absolute()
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
        name, number = data.name, 2
        while name.casefold() in names:
            name, number = f"{data.name}_{number}", number + 1
        names.add(name.casefold())
        renamed.append(replace(data, name=name))
    return renamed
