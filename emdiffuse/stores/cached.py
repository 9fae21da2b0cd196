"""Views of a stored array for long jobs: one that notices its replacement, and a cache of decoded voxels."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, cells_in, intersect, relative_to, shape_of, with_bounds
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.errors import ReplacedError
from emdiffuse.runtime.threads import Memo
from emdiffuse.stores.array import Array

CACHE_BYTES = 2**28
"""Memory for the decoded cells of one array."""


class UnchangedArray:
    """An array whose reads raise `ReplacedError` once another run has put a new one in its place."""

    def __init__(self, array: Array) -> None:
        self.array = array
        self.shape = array.shape
        self.dtype = array.dtype
        self._written = self._written_at()

    def __getitem__(self, box: Box) -> NDArray[Any]:
        values = self.array[box]
        if self._written_at() != self._written:
            raise ReplacedError(self.array.path)
        return values

    def _written_at(self) -> int:
        return (self.array.path / "zarr.json").stat().st_mtime_ns


class CachedArray:
    """An array (z, y, x) that is read in whole cells, of which the most recent ones are kept.

    A chunk is 32 slices deep, so reading slice by slice would decode each chunk 32 times. The cache holds
    `CACHE_BYTES`, or `fewest` cells if these need more.
    """

    def __init__(self, array: Voxels, cell: Sequence[int], fewest: int = 1) -> None:
        self.array = array
        self.shape = array.shape
        self.dtype = array.dtype
        self.cell = tuple(map(min, cell, array.shape))
        self.capacity = max(CACHE_BYTES // (prod(self.cell) * self.dtype.itemsize), fewest)
        self._cells: Memo[NDArray[Any]] = Memo(self.capacity)

    def __getitem__(self, box: Box) -> NDArray[Any]:
        """Return a box, which must not be changed: within one cell it is a view."""
        box = with_bounds(box, self.shape)
        cells = list(cells_in(box, self.cell, self.shape))
        if len(cells) == 1:
            ((index, cell),) = cells
            return self._decoded(index, cell)[relative_to(box, cell)]
        values = np.empty(shape_of(box), self.dtype)
        for index, cell in cells:
            overlap = intersect(cell, box)
            values[relative_to(overlap, box)] = self._decoded(index, cell)[relative_to(overlap, cell)]
        return values

    def _decoded(self, index: tuple[int, ...], cell: Box) -> NDArray[Any]:
        values = self._cells.get(index, partial(self.array.__getitem__, cell)).view()
        values.flags.writeable = False
        return values
