"""Helpers for a test that needs no ground truth: leave out every second slice, and predict it.

The command `check` and training both use this test. A `SliceGrid` describes where the acquired slices lie
among the output slices; its `factor` is their spacing in pixels, and its `thickness` the fraction of that
spacing that a slice integrates over.
"""

from fractions import Fraction
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import MAXIMUM_FACTOR
from emdiffuse.core.slice_grid import SliceGrid

ERROR_BLOCK_SIDE = 32
"""Side of the blocks whose errors count as independent, in pixels."""


def leave_out_grids(grid: SliceGrid, kept_count: int) -> tuple[SliceGrid, SliceGrid]:
    """Return the grid of the kept slices, and the grid that also has the left-out slices between them.

    Both have the same output slices. The spacing is rounded to whole pixels, and limited so that twice the
    spacing does not exceed the largest factor that models support.
    """
    spacing = Fraction(min(max(round(grid.factor), 1), MAXIMUM_FACTOR // 2))
    return (
        SliceGrid(kept_count, 2 * spacing, thickness=grid.thickness / 2),
        SliceGrid(2 * kept_count - 1, spacing, thickness=grid.thickness),
    )


def error_block_means(values: NDArray[Any]) -> NDArray[np.float64]:
    """Return the means (rows, columns) of images in blocks with sides of at least `ERROR_BLOCK_SIDE`.

    NaN values are ignored. A block that has no other values gives NaN.
    """
    row_starts, column_starts = (
        ERROR_BLOCK_SIDE * np.arange(max(side // ERROR_BLOCK_SIDE, 1)) for side in values.shape[-2:]
    )

    def block_sums(images: NDArray[Any]) -> NDArray[np.float64]:
        """Sum over all images, and then over the rows and columns of each block."""
        total = np.nansum(np.array(images, float, ndmin=3), 0)
        return np.add.reduceat(np.add.reduceat(total, row_starts), column_starts, 1)

    with np.errstate(invalid="ignore"):
        return block_sums(values) / block_sums(~np.isnan(values))
