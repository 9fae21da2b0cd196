"""In-memory and lazy arrays as sources: numpy, dask, Zarr, xarray, or anything else that can be sliced.

Conventions
-----------
* Axes that have names (xarray, Zarr) are ordered by them; others are (z, y, x) or (y, x), as in a file.
  Spacing and position of an xarray come from its coordinates, if these are evenly spaced and have a unit.
* Nothing is computed before it is read. Memory that its owner may write to again is copied (`snapshot`).
* A Zarr array on disk is opened by its path, so the metadata of its store apply, and a missing chunk is an
  error.
"""

import hashlib
import itertools
import mmap
import threading
from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np
from cachetools import LRUCache
from numpy.typing import NDArray

from emdiffuse.config.reading import Reading
from emdiffuse.core.boxes import intersect, relative_to, shape_of
from emdiffuse.readers.axes import axis_letters, find_layout
from emdiffuse.readers.base import Source
from emdiffuse.readers.colours import annotated_fraction, has_colour, to_grey
from emdiffuse.readers.contents import Axis, Index, Location, as_box, named_axes
from emdiffuse.readers.reasons import read_errors
from emdiffuse.readers.sizes import origin_from_axes, voxel_size_from_axes
from emdiffuse.runtime.errors import DataError

SPACING_TOLERANCE = 0.01
"""Relative tolerance for evenly spaced coordinates."""

CACHE_BYTES = 2**30
"""Memory for computed blocks, in bytes; a single larger block is kept as well."""


class ArraySource(Source):
    """Anything with `shape`, `dtype` and slicing, as a stack of slices."""

    def __init__(
        self, array: Any, name: str = "the array", reading: Reading | None = None, labels: bool = False
    ) -> None:
        reading = reading or Reading()
        axes = array_axes(array)
        if _is_xarray(array):
            name = str(array.name) if getattr(array, "name", None) is not None else name
            array = array.data if array.chunks else array
        is_unnamed = reading.axes is None and not axis_letters(axes).strip("?")  # "?" is an unknown axis
        if is_unnamed and len(array.shape) == 3 and array.shape[-1] in (3, 4):
            raise DataError(
                "the last axis of the array has the colours of an image; choose one: `array[..., 0]`"
            )
        with read_errors(name, "array"):
            layout = find_layout(array.shape, axes, reading)
        self._array = DaskBlocks(array) if hasattr(array, "numblocks") else array
        self._layout = layout
        zyx_axes = layout.pick_zyx(axes, Axis())
        block_depth = layout.zyx_lengths(getattr(self._array, "chunks", None))[0]
        dtype = _numpy_dtype(array)
        if dtype is None:
            raise DataError(f"{name}: its values are of a type that numpy does not have; convert them")
        super().__init__(
            name,
            layout.shape,
            dtype,
            (block_depth, 1, 1),
            [],
            voxel_size_from_axes(zyx_axes),
            labels=labels,
            stored_axes=layout.setting,
            start=origin_from_axes(zyx_axes),
            frames=layout.frames,
            channel_count=layout.channel_count,
            flat="z" not in layout.letters,
            compute_fingerprint=lambda: self._checksum,
        )

    @cached_property
    def _checksum(self) -> bytes:
        depth, height, width = self._layout.shape
        digest = hashlib.sha256(repr((self._layout.shape, self.stored.str)).encode())
        for z in range(depth):
            plane = self._read(z, z + 1, slice(0, height), slice(0, width))
            digest.update(np.ascontiguousarray(plane).data)
        return digest.digest()

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        with read_errors(self.name, "array"):
            values = self._read_samples(z0, z1, y, x)
            if values.ndim == 3:
                return values
            if has_colour(values):  # the whole slices must be grey images with annotations
                _, height, width = self._layout.shape
                for image in self._read_samples(z0, z1, slice(0, height), slice(0, width)):
                    annotated_fraction(image)
            return to_grey(values)

    def _read_samples(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        return self._layout.to_zyx(np.array(self._array[self._layout.region(z0, z1, y, x)], self.stored))


def as_source(array: Any, reading: Reading) -> Source:
    """Open an array that `snapshot` has accepted, without the options of `apply_reading`."""
    location = _zarr_location(array)
    if location is None:
        return ArraySource(array, reading=reading)
    from emdiffuse.readers.selection import open_location

    source = open_location(location, reading)
    # An array with a single slice stays a volume; only one plane out of a longer array is a flat image.
    source.flat = source.shape[0] == 1 and array.shape[0] > 1
    return source


def snapshot(array: Any) -> Any:
    """Return an array that is safe to read later, copying it if the caller could still modify it."""
    type_name = type(array).__name__
    if isinstance(array, np.ndarray):
        if not _is_mutable(array):
            return array
        copy = array.copy()
        copy.flags.writeable = False
        return copy
    if _is_xarray(array):
        return array if array.chunks else array.copy(deep=True)
    if hasattr(array, "shape") and hasattr(array, "__getitem__") and _numpy_dtype(array) is not None:
        return array
    if hasattr(array, "__array__") or hasattr(array, "__array_interface__"):  # PyTorch, PIL, ...
        try:
            return snapshot(np.asarray(array))
        except (TypeError, ValueError, RuntimeError) as error:
            raise DataError(f"the {type_name} cannot be converted to a numpy array ({error})") from None
    raise DataError(
        f"a {type_name} is neither a path nor an array; give one array of numpy, dask, zarr or xarray"
    )


def _is_mutable(array: NDArray[Any]) -> bool:
    """Return whether the memory of an array may be written to; a mapped file counts as a file."""
    owner: Any = array
    writeable = False
    while isinstance(owner, np.ndarray):
        writeable |= owner.flags.writeable
        owner = owner.base
    return writeable and not isinstance(owner, mmap.mmap)


def _numpy_dtype(array: Any) -> np.dtype[Any] | None:
    """Return the type of an array's values, or None if numpy has no such type."""
    dtype = getattr(array, "dtype", None)
    try:
        return None if dtype is None else np.dtype(getattr(dtype, "numpy_dtype", dtype))  # tensorstore
    except TypeError:
        return None


def _is_xarray(array: Any) -> bool:
    return isinstance(getattr(array, "dims", None), tuple) and hasattr(array, "data")


def array_axes(array: Any) -> list[Axis]:
    """Return the axes of an array, with any names, spacings and origins in its metadata."""
    if _is_xarray(array):
        coordinates = getattr(array, "coords", {})
        return [
            _coordinate_axis(str(dim), coordinates[dim]) if dim in coordinates else Axis(str(dim))
            for dim in array.dims
        ]
    names: Sequence[Any] = ()
    if hasattr(array, "store_path"):  # zarr-python
        names = getattr(array.metadata, "dimension_names", None) or array.attrs.get("_ARRAY_DIMENSIONS", ())
    elif hasattr(array, "domain"):  # tensorstore
        names = array.domain.labels
    elif hasattr(array, "dims"):  # h5py
        names = [dim.label for dim in array.dims]
    return named_axes(names, len(array.shape))


def _coordinate_axis(name: str, coordinate: Any) -> Axis:
    """Return an axis, with spacing and origin if its coordinates are evenly spaced."""
    positions = np.atleast_1d(np.asarray(coordinate))
    if positions.dtype.kind not in "iuf":  # names of channels, times
        return Axis(name)
    steps = np.diff(positions.astype(np.float64))
    if not len(steps) or steps[0] <= 0 or np.ptp(steps) > SPACING_TOLERANCE * steps[0]:
        return Axis(name)
    return Axis(name, float(steps.mean()), coordinate.attrs.get("units", ""), float(positions[0]))


def _zarr_location(array: Any) -> Location | None:
    """Return where a Zarr array is stored, if that is a folder."""
    store_path = getattr(array, "store_path", None)  # zarr-python
    if store_path is None:
        return None
    root = getattr(store_path.store, "root", None)
    if not isinstance(root, Path):
        return None
    path = str(root / store_path.path)
    return Location(path, path, "zarr")


def _cached_size(block: NDArray[Any]) -> int:
    """Return the size of a block in the cache, capped so that even a larger block can be kept alone."""
    return min(block.nbytes, CACHE_BYTES)


class DaskBlocks:
    """A dask array with a least-recently-used cache of computed blocks.

    `chunks` is the largest length of a block along each axis.
    """

    def __init__(self, array: Any) -> None:
        self.shape = array.shape
        self.dtype = np.dtype(array.dtype)
        self.chunks = tuple(max(lengths) for lengths in array.chunks)
        self._blocks = array.blocks
        # For each axis, the positions at which the blocks begin, followed by the end of the last one.
        self._edges = [np.cumsum((0, *lengths)) for lengths in array.chunks]
        self._cache: LRUCache[tuple[int, ...], NDArray[Any]] = LRUCache(CACHE_BYTES, _cached_size)
        self._lock = threading.Lock()  # dask itself computes blocks in parallel

    def __getitem__(self, index: Index) -> NDArray[Any]:
        box = as_box(index)
        # For each axis, the indices of the blocks that overlap the box.
        block_ranges = [
            range(bisect_right(edges, side.start) - 1, bisect_left(edges, side.stop))
            for edges, side in zip(self._edges, box, strict=True)
        ]
        values = np.empty(shape_of(box), self.dtype)
        with self._lock:
            for position, block in self._get_blocks(list(itertools.product(*block_ranges))).items():
                block_box = tuple(
                    slice(edges[n], edges[n + 1]) for edges, n in zip(self._edges, position, strict=True)
                )
                overlap = intersect(block_box, box)
                values[relative_to(overlap, box)] = block[relative_to(overlap, block_box)]
        # As in numpy, an integer index removes its axis.
        return values[tuple(0 if isinstance(n, int) else slice(None) for n in index)]

    def _get_blocks(self, positions: Sequence[tuple[int, ...]]) -> dict[tuple[int, ...], NDArray[Any]]:
        """Return the blocks at these grid positions, computing all uncached ones in one call."""
        import dask

        missing = [position for position in positions if position not in self._cache]
        blocks = {position: self._cache[position] for position in positions if position in self._cache}
        computed = dask.compute(*(self._blocks[position] for position in missing))
        for position, block in zip(missing, computed, strict=True):
            blocks[position] = block
            self._cache[position] = block
        return blocks
