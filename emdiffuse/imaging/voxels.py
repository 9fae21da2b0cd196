"""Voxels that are read or computed box by box."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

import numpy as np
from numpy.typing import NDArray


class Voxels(Protocol):
    """An array that can be indexed with a tuple of slices: numpy, Zarr, h5py, a source, or `LazyVoxels`."""

    @property
    def shape(self) -> tuple[int, ...]:
        """Length of each axis."""

    @property
    def dtype(self) -> np.dtype[Any]:
        """Data type."""

    def __getitem__(self, box: Any, /) -> Any: ...


@dataclass(frozen=True)
class LazyVoxels:
    """An array defined by a function that returns the voxels of a box."""

    shape: tuple[int, ...]
    dtype: np.dtype[Any]
    read: Callable[[Any], NDArray[Any]]

    @property
    def ndim(self) -> int:
        """Number of axes."""
        return len(self.shape)

    def __getitem__(self, box: Any) -> NDArray[Any]:
        return self.read(box)
