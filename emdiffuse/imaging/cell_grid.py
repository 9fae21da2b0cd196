"""Divide a slice into square cells of a fixed size, in which local statistics are measured.

At the end of an axis, a remainder of less than half a cell is added to the last cell. A small field is
therefore a single cell. A *box* is a tuple of slices (y, x).
"""

from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, expand

CELL_SIZE = 256
"""Side of a cell, in pixels: a quarter of a small stitched tile, and wider than most organelles."""
Values = NDArray[np.float32]


@dataclass(frozen=True)
class CellGrid:
    """The grid of cells that covers a box (y, x) of a slice, its `field`.

    Methods take and return boxes of pixels, or boxes of cells, which are ranges of the grid's rows and
    columns.
    """

    field: Box

    @cached_property
    def edges(self) -> list[NDArray[np.intp]]:
        """The borders of the cells along y and x, in pixels."""
        edges = []
        for side in self.field:
            inner = range(side.start + CELL_SIZE, side.stop - CELL_SIZE // 2 + 1, CELL_SIZE)
            edges.append(np.array([side.start, *inner, side.stop]))
        return edges

    @property
    def shape(self) -> tuple[int, int]:
        """The number of rows and columns."""
        return len(self.edges[0]) - 1, len(self.edges[1]) - 1

    @property
    def whole(self) -> Box:
        """The box of all cells."""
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

    def interpolate(self, values: Values, cells: Box, *positions: NDArray[Any]) -> Values:
        """Interpolate linearly between the centres of cells.

        * values: (rows, columns), one for each cell of the box `cells`.
        * positions: the ascending y and the ascending x coordinates of the pixels.

        The result at a pixel is bit-identical for any box of cells that includes its neighbouring cells.
        """
        # Interpolate along x, then along y. Each pass transposes, so two passes restore the order of the
        # axes.
        for axis in (1, 0):
            edges = self.edges[axis]
            centres = (edges[:-1] + edges[1:] - 1) / 2
            position = np.interp(positions[axis], centres, np.arange(len(centres)))
            values = _interpolate_rows(values.T, position - cells[axis].start)
        return values


def _interpolate_rows(rows: Values, positions: NDArray[np.float64]) -> Values:
    """Interpolate rows linearly at ascending positions; the outermost rows are repeated."""
    index, fractions = np.divmod(positions.clip(0, len(rows) - 1), 1)
    weights = fractions.astype(np.float32)[:, None]
    steps = np.diff(rows, axis=0, append=rows[-1:])
    result = np.empty((len(positions), rows.shape[1]), np.float32)
    # A band is the output between two input rows. It is computed in place, while it is in the CPU's cache.
    for n, (row, step) in enumerate(zip(rows.copy(), steps.copy(), strict=True)):
        band = slice(*np.searchsorted(index, (n, n + 1)))
        np.multiply(weights[band], step, out=result[band])
        result[band] += row
    return result
