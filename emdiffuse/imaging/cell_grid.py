"""The grid of cells in which slices are measured. It has a fixed spacing, however wide a slice is.

A remainder of less than half a cell belongs to the last cell, so a small field is a single one.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, expand

CELL = 256
"""Side of a cell, in pixels: a quarter of a small stitched tile, and wider than most organelles."""
Values = NDArray[np.float32]


@dataclass(frozen=True)
class CellGrid:
    """The cells of the `field` (y, x) of a slice. A box of `cells` has ranges of rows and columns."""

    field: Box

    @cached_property
    def edges(self) -> list[NDArray[np.intp]]:
        """The borders of the cells along y and x, in pixels."""
        edges = []
        for side in self.field:
            inner = range(side.start + CELL, side.stop - CELL // 2 + 1, CELL)
            edges.append(np.array([side.start, *inner, side.stop]))
        return edges

    @property
    def shape(self) -> tuple[int, int]:
        """The number of rows and columns."""
        return len(self.edges[0]) - 1, len(self.edges[1]) - 1

    @property
    def whole(self) -> Box:
        """All cells."""
        return tuple(slice(0, count) for count in self.shape)

    def box(self, row: int, column: int) -> Box:
        """Return the pixels of one cell."""
        return self.pixels((slice(row, row + 1), slice(column, column + 1)))

    def pixels(self, cells: Box) -> Box:
        """Return the pixels of some cells."""
        sides = zip(self.edges, cells, strict=True)
        return tuple(slice(int(edges[side.start]), int(edges[side.stop])) for edges, side in sides)

    def cells(self, pixels: Box, margin: int = 0) -> Box:
        """Return the cells that are nearest to some pixels, and `margin` more on each side."""
        cells = []
        for edges, side in zip(self.edges, pixels, strict=True):
            first, last = np.searchsorted(edges[1:-1], [side.start, side.stop - 1], "right").tolist()
            cells.append(slice(first, last + 1))
        return expand(tuple(cells), margin, self.shape)

    def between_centres(self, values: Values, cells: Box, *positions: NDArray[Any]) -> Values:
        """Interpolate the values of some cells linearly at rows and columns of pixels.

        A pixel gets the same bits whichever cells around it are given.
        """
        for axis in (1, 0):
            edges = self.edges[axis]
            centres = (edges[:-1] + edges[1:] - 1) / 2
            position = np.interp(positions[axis], centres, np.arange(len(centres)))
            index = position.astype(np.intp) - cells[axis].start
            first = values.take(index, axis, mode="clip")
            values = values.take(index + 1, axis, mode="clip")
            # In place, since a tile does not fit into the cache five times.
            values -= first
            values *= np.expand_dims(position % 1, 1 - axis).astype(np.float32)
            values += first
        return values
