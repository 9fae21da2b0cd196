"""Views of a stored array for long jobs: one that notices its replacement, and a cache of decoded voxels."""

from collections.abc import Sequence
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, explicit_box, intersect, overlapping_cells, relative_to, shape_of
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.errors import ReplacedError
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.array import Array

CACHE_BYTES = 2**28
"""Memory for the decoded cells of one array."""


class GuardedArray:
    """An array whose reads raise `ReplacedError` once another run has replaced it."""

    def __init__(self, array: Array) -> None:
        self.array = array
        self.shape = array.shape
        self.dtype = array.dtype
        self._opened_mtime = self._metadata_mtime()

    def __getitem__(self, box: Box) -> NDArray[Any]:
        values = self.array[box]
        if self._metadata_mtime() != self._opened_mtime:
            raise ReplacedError(self.array.path)
        return values

    def _metadata_mtime(self) -> int:
        return (self.array.path / "zarr.json").stat().st_mtime_ns


class CachedArray:
    """An array (z, y, x) that is read in whole cells, of which the most recent ones are kept.

    A chunk is 32 slices deep, so reading slice by slice would decode each chunk 32 times. The cache holds
    `CACHE_BYTES`, or `min_cells` cells if these need more.

    * cell: shape (z, y, x) of the blocks that are read and cached.
    """

    def __init__(self, array: Voxels, cell: Sequence[int], min_cells: int = 1) -> None:
        self.array = array
        self.shape = array.shape
        self.dtype = array.dtype
        self.cell = tuple(min(side, length) for side, length in zip(cell, array.shape, strict=False))
        self.capacity = max(CACHE_BYTES // (prod(self.cell) * self.dtype.itemsize), min_cells)
        self._cells: ThreadSafeCache[NDArray[Any]] = ThreadSafeCache(self.capacity)

    def __getitem__(self, box: Box) -> NDArray[Any]:
        """Return the voxels of a box. Do not modify them: within a single cell, they are a view."""
        box = explicit_box(box, self.shape)
        cells = list(overlapping_cells(box, self.cell, self.shape))
        if len(cells) == 1:
            ((index, cell),) = cells
            return self._read_cell(index, cell)[relative_to(box, cell)]
        values = np.empty(shape_of(box), self.dtype)
        for index, cell in cells:
            overlap = intersect(cell, box)
            values[relative_to(overlap, box)] = self._read_cell(index, cell)[relative_to(overlap, cell)]
        return values

    def _read_cell(self, index: tuple[int, ...], cell: Box) -> NDArray[Any]:
        values = self._cells.get(index, lambda: self.array[cell]).view()
        values.flags.writeable = False
        return values
