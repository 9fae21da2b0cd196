"""Arrays whose voxels are read or computed only where they are indexed.

Conventions
-----------
* Axes are (z, y, x), or (y, x) for one image. `voxel_size` has as many numbers, in nanometers, or is None.
* Indexing with numbers and slices reads just these voxels. Any other numpy operation reads the whole array
  first.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from math import prod
from types import EllipsisType
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.lib.mixins import NDArrayOperatorsMixin
from numpy.typing import DTypeLike, NDArray

from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.stores.array import Box

DASK_CHUNK_BYTES = 2**25
"""Size of a chunk for dask, in bytes: dask lists all chunks at each read, and reads them whole."""


def _eager_method(name: str) -> Callable[..., Any]:
    """Return a method that reads the whole array, and calls NumPy's method of this name."""
    return lambda array, *arguments, **options: getattr(np.asarray(array), name)(*arguments, **options)


class NDArrayMethodsMixin:
    """Adds the methods of `numpy.ndarray`, as `numpy.lib.mixins.NDArrayOperatorsMixin` adds its operators.

    They must be real attributes, because `isinstance` with a protocol ignores `__getattr__`.
    """

    def __setitem__(self, *arguments: Any, **options: Any) -> None:
        raise TypeError("these voxels are read from a source; change a copy: `np.array(...)`")

    # The methods that change an array in place raise the same error.
    fill = partition = put = resize = setfield = setflags = sort = __setitem__

    if TYPE_CHECKING:

        def __getattr__(self, name: str) -> Callable[..., Any]: ...


# Add all other public methods of `numpy.ndarray` to the mixin.
for _name, _value in vars(np.ndarray).items():
    if callable(_value) and not (_name.startswith("_") or hasattr(NDArrayMethodsMixin, _name)):
        setattr(NDArrayMethodsMixin, _name, _eager_method(_name))


class LazyArray(NDArrayOperatorsMixin, NDArrayMethodsMixin, ABC):
    """An array whose voxels are read when they are needed.

    * shape, dtype, chunks: as for other arrays; reading whole chunks costs least.
    * voxel_size: size of a voxel along each axis, in nanometers; None if unknown.
    """

    shape: tuple[int, ...]
    dtype: np.dtype[Any]
    chunks: tuple[int, ...]
    voxel_size: tuple[float, ...] | None

    @abstractmethod
    def _read(self, box: Box) -> NDArray[Any]:
        """Return a box (z, y, x)."""

    ndim = property(lambda self: len(self.shape), doc="Number of axes.")
    size = property(lambda self: prod(self.shape), doc="Number of voxels.")
    nbytes = property(lambda self: self.size * self.dtype.itemsize, doc="Size of all voxels in bytes.")
    T = property(lambda self: np.asarray(self).T, doc="All voxels, with the axes in reverse.")
    flat = property(lambda self: np.asarray(self).flat, doc="All voxels, one after another.")

    def __len__(self) -> int:
        return self.shape[0]

    def __getitem__(self, key: Any) -> Any:
        keys = key if isinstance(key, tuple) else (key,)
        # Advanced indexing, by arrays or lists, reads the whole array.
        if not all(
            part is None or isinstance(part, int | np.integer | slice | EllipsisType) for part in keys
        ):
            return np.asarray(self)[key]
        # Index a broadcast scalar first, which raises IndexError as other arrays do.
        template = np.broadcast_to(np.zeros((), self.dtype), self.shape)[key]
        if not template.size:
            return template.copy()

        # Replace the ellipsis, or the missing keys at the end, by full slices.
        ellipsis = keys.index(Ellipsis) if Ellipsis in keys else len(keys)
        omitted = self.ndim - sum(part is not None and part is not Ellipsis for part in keys)
        full_keys = (*keys[:ellipsis], *[slice(None)] * omitted, *keys[ellipsis + 1 :])

        # Turn each key into the positions to read, and a key that applies to what is read. None adds an axis.
        lengths = iter(self.shape)
        selections = [
            (None, None) if part is None else _positions_for_key(part, next(lengths)) for part in full_keys
        ]
        values = self._read_positions([positions for positions, _ in selections if positions is not None])
        return values[tuple(local_key for _, local_key in selections)]

    def _read_positions(self, positions: list[range]) -> NDArray[Any]:
        """Return the voxels at the positions along each axis; slices in between are not read."""
        zs = range(1) if self.ndim == 2 else positions[0]
        # Read consecutive slices at once, and others one by one. Along y and x, read all and subsample.
        yx_box = [slice(side[0], side[-1] + 1) for side in positions[-2:]]
        z_ranges = [slice(zs[0], zs[-1] + 1)] if zs.step == 1 else [slice(z, z + 1) for z in zs]
        values = np.concatenate([self._read((z_range, *yx_box)) for z_range in z_ranges])
        values = values[:, :: positions[-2].step, :: positions[-1].step]
        return values[0] if self.ndim == 2 else values

    def __array__(self, dtype: DTypeLike | None = None, copy: bool | None = None) -> NDArray[Any]:
        if copy is False:
            raise ValueError("the voxels are computed, so a new array is needed; use `copy=None`")
        values: NDArray[Any] = self[...]
        return values if dtype is None else values.astype(dtype, copy=False)

    @property
    def __array_interface__(self) -> dict[str, Any]:
        """The array interface, which `PIL.Image.fromarray` requires."""
        values = np.ascontiguousarray(self.__array__())
        # with strides, PIL takes the voxels from `tobytes`
        interface = {"shape": values.shape, "typestr": values.dtype.str, "strides": values.strides}
        return interface | {"version": 3, "data": values.data}

    def __array_ufunc__(self, ufunc: np.ufunc, method: str, *inputs: Any, **options: Any) -> Any:
        if any(isinstance(out, LazyArray) for out in options.get("out", ())):
            self.__setitem__()  # raises the error for writing
        arrays = [np.asarray(value) if isinstance(value, LazyArray) else value for value in inputs]
        return getattr(ufunc, method)(*arrays, **options)

    @property
    def dask(self) -> Any:
        """The same array for dask: computed by threads, processes, or a cluster.

        Every process that computes keeps one model and the latest tiles, so give it several chunks.
        """
        import dask.array

        token = dask.base.tokenize(self)
        # Given `self`, dask would call `self.copy()`, which reads all voxels.
        regions = LazyVoxels(self.shape, self.dtype, self.__getitem__)
        return dask.array.from_array(
            regions, self._dask_chunks(), name=f"emdiffuse-{token}", asarray=False, fancy=False
        )

    def to_dask_array(self) -> Any:
        """Return `dask`, for functions of dask, which would otherwise compute all voxels for each block."""
        return self.dask

    def _dask_chunks(self) -> Any:
        return self.chunks


def dask_chunk_shape(shape: Sequence[int], block: Sequence[int], itemsize: int) -> tuple[int, ...]:
    """Return the shape of a chunk for dask, by doubling the `block` that a file decodes at once."""
    chunk = [min(side, length) for side, length in zip(block, shape, strict=True)]
    # A huge array gets up to 8 times larger chunks, to keep their number near 2**15.
    max_bytes = min(max(DASK_CHUNK_BYTES, prod(shape) * itemsize // 2**15), 8 * DASK_CHUNK_BYTES)
    while 2 * prod(chunk) * itemsize <= max_bytes:
        growable_axes = [axis for axis in range(len(shape))[-3:] if chunk[axis] < shape[axis]]
        if not growable_axes:
            break
        # Double the shorter of y and x, and z only once these two span the whole array.
        axis = min(growable_axes, key=lambda axis: (axis < len(shape) - 2, chunk[axis]))
        chunk[axis] = min(2 * chunk[axis], shape[axis])
    return tuple(chunk)


def _positions_for_key(key: Any, length: int) -> tuple[range, Any]:
    """Return the ascending positions that an index or a slice selects along an axis of this length.

    Also return the key that turns the values at these positions into the result: it drops the axis for an
    index, and reverses it for a negative step.
    """
    if not isinstance(key, slice):
        position = range(length)[key]  # IndexError if outside
        return range(position, position + 1), 0
    positions = range(length)[key]
    if positions.step < 0:
        return positions[::-1], slice(None, None, -1)
    return positions, slice(None)
