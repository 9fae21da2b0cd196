"""The protocol of all formats: what a file contains, as it is stored.

Conventions
-----------
* A format is a module of `emdiffuse.readers.formats`, named like its kind in `emdiffuse.config.sources`, with
  one function ``images(location)``. It only describes the file. Selection, unit conversion and plausibility
  checks are done once for all formats, in `selection`.
* That function returns a list of `FileImage`. Each image has one or more resolutions (`Level`), and each
  level has an array and its axes (`Axis`).
* Axes are listed as stored, slowest first. A *box* is a tuple of slices, one per axis.
"""

import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, runtime_checkable

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.extensions import SourceFormat
from emdiffuse.config.reading import Raw
from emdiffuse.core.boxes import Box, overlapping_cells
from emdiffuse.imaging.voxels import Voxels

if TYPE_CHECKING:
    from emdiffuse.readers.formats.tiff_transform import PixelTransform
    from emdiffuse.stores.placement import Sign

Index = tuple[slice | int, ...]
"""A part of an array: for each axis a number, or a slice with both ends."""
Metadata = Mapping[str, Any]


@dataclass(frozen=True)
class Location:
    """A file, folder or URL to open.

    * name: the source as the user typed it, for messages.
    * inside: path of an array within it.
    * raw: shape and type of a headerless file.
    * content: bytes of the file, if already read.
    * labels: whether it is opened as a mask or as labels, which keep their stored values (see `labels`).
    * canvas: whether pages of different sizes are the slices of one stack (see `canvas`).
    * is_slice: whether the file is one of the many that hold a stack.
    """

    name: str
    path: str
    kind: SourceFormat
    inside: str = ""
    raw: Raw | None = None
    content: bytes | None = None
    labels: bool = False
    canvas: bool = False
    is_slice: bool = False

    @property
    def file(self) -> Path:
        """The file or folder."""
        return Path(self.path)

    @property
    def remote(self) -> bool:
        """Whether it is a URL."""
        return "://" in self.path


@runtime_checkable
class ChunkedArray(Protocol):
    """An array in chunks, some of which may be missing.

    * fill: whether missing chunks are read as the fill value, instead of being an error.
    * chunks: shape of the chunks that may be missing.
    """

    fill: bool
    chunks: Sequence[int]

    def absent(self, region: Index) -> Iterable[tuple[slice, ...]]:
        """Yield the boxes of missing chunks in a region, as far as this is known without reading."""


def as_box(region: Index) -> Box:
    """Convert an array index to a box, by replacing each integer with a slice of length 1."""
    return tuple(slice(n, n + 1) if isinstance(n, int) else n for n in region)


def mirror_range(side: slice, length: int) -> slice:
    """Return where a range lies once its axis is reversed."""
    return slice(length - side.stop, length - side.start)


def bounding_box(indices: Iterable[NDArray[np.intp]]) -> Box:
    """Return the smallest box that contains the given indices, one array per axis."""
    return tuple(slice(int(side.min()), int(side.max()) + 1) for side in indices)


def read_at_indices(read: Callable[[Box], Any], indices: Sequence[NDArray[np.intp]]) -> NDArray[Any]:
    """Return the values on a grid of indices, by reading their bounding box.

    * read: returns a box of the array.
    * indices: one array of indices per axis, as for `numpy.ix_`.
    """
    values = read(bounding_box(indices))
    return values[np.ix_(*(side - side.min() for side in indices))]


def chunk_boxes(region: Index, chunk_shape: Sequence[int]) -> Iterator[tuple[slice, ...]]:
    """Yield the boxes of the chunks that overlap a region, clipped at the end of the region."""
    box = as_box(region)
    return (cell for _, cell in overlapping_cells(box, chunk_shape, [side.stop for side in box]))


class Axis(NamedTuple):
    """An axis, as the file states it.

    * name: its name, in any spelling.
    * step: distance between neighbouring voxels of the finest level.
    * unit: unit of the step and the start: a name, or a length in nanometers.
    * start: position of the first voxel of the finest level.
    * kind: "space", "channel" or "time", which takes precedence over the name; anything else is unknown.
    * factor: downsampling factor of this level.
    * is_nominal: whether the step is only a setting of the microscope or a leftover, which may not hold for
      these data. A voxel size that the user gives then replaces it without `override`.
    * sign: whether the coordinate rises (1) or falls (-1) with the index; 0 if not stated. The `start` is
      counted in that direction.
    """

    name: str | None = None
    step: Any = None
    unit: Any = None
    start: Any = 0
    kind: str | None = None
    factor: float = 1
    is_nominal: bool = False
    sign: Sign = 0


def named_axes(names: Sequence[str | None], rank: int) -> list[Axis]:
    """Return axes with the given names; all are unnamed unless there is one name per axis."""
    return [Axis(name) for name in names] if len(names) == rank else [Axis()] * rank


class Channel(NamedTuple):
    """A channel: its name, and the values that are displayed as black and white."""

    name: str | None = None
    display_range: tuple[float, float] | None = None


@dataclass(frozen=True)
class Level:
    """One resolution of an image.

    * block: shape that is decoded at once.
    * window: start and stop of the image by axis letter, if it fills only a part of the array.
    * bar: rows of the microscope's data bar.
    * tiff_transform: for a TIFF, how its pixels are converted.
    """

    array: Voxels
    axes: Sequence[Axis]
    block: Sequence[int] | None = None
    window: Mapping[str, tuple[int, int]] = field(default_factory=dict)
    bar: int = 0
    tiff_transform: PixelTransform | None = None


@dataclass(frozen=True)
class FileImage:
    """One image of a file.

    * levels: functions that open its resolutions, finest first.
    * name: its name or path within the file.
    * summary: shape and type, for messages that list the images.
    * address: what a user types to open it alone, if that is possible.
    * labels: whether the values are object IDs, not intensities.
    * auxiliary: whether it accompanies another image, like an overview, and is only read if it is chosen.
    * upright: whether the first row is the top of the picture.
    * files: its files, if it spans more than the one that was opened.
    * metadata: fingerprint of the content at a URL.
    * placement: the record of where it lies in its raw data, if emdiffuse wrote it.
    * space: see `Directions`; None for a format that has no directions.
    """

    levels: Sequence[Callable[[], Level]]
    name: str = ""
    summary: str = ""
    address: str = ""
    channels: Sequence[Channel] = ()
    labels: bool = False
    auxiliary: bool = False
    upright: bool = True
    files: Sequence[Path] | None = None
    metadata: Metadata | None = None
    placement: Any = None
    space: str | None = None


class PlanewiseArray:
    """An array whose planes are read one by one.

    * leading_shape: lengths of the leading axes, such as time and z, which select a plane.
    * shape, dtype: those of a plane.
    * read: returns a part of a plane, given its index along the leading axes and the index of the part.
    """

    def __init__(
        self,
        leading_shape: Sequence[int],
        shape: Sequence[int],
        dtype: Any,
        read: Callable[[tuple[int, ...], Index], NDArray[Any]],
        close: Callable[[], None] = lambda: None,
    ) -> None:
        self.shape = (*leading_shape, *shape)
        self.dtype = np.dtype(dtype)
        self.close = close
        self._read = read
        self._leading_ndim = len(leading_shape)

    def __getitem__(self, index: Index) -> NDArray[Any]:
        leading_index = index[: self._leading_ndim]
        part = index[self._leading_ndim :]
        ranges = [range(side.start, side.stop) for side in as_box(leading_index)]
        planes = np.stack([self._read(position, part) for position in itertools.product(*ranges)])
        # Restore the leading axes; as in numpy, one that is indexed by an integer disappears.
        lengths = [len(side) for side, n in zip(ranges, leading_index, strict=True) if isinstance(n, slice)]
        return planes.reshape(*lengths, *planes.shape[1:])


def single_level_image(level: Level, **fields: Any) -> FileImage:
    """Return an image with a single resolution, already opened."""
    return FileImage([lambda: level], **fields)


def format_shape(lengths: Iterable[int]) -> str:
    """Format a shape as 5 x 24 x 32, for messages."""
    return " x ".join(map(str, lengths))


def describe_array(array: Any) -> str:
    """Return shape and type of an array, for messages."""
    return f"{format_shape(array.shape)} {np.dtype(array.dtype).name}"
