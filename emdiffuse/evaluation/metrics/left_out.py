"""The test without ground truth that `check` and the training share: predict every second slice."""

from __future__ import annotations

from fractions import Fraction
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import MAXIMUM_FACTOR
from emdiffuse.core.slice_grid import SliceGrid

BLOCK = 32
"""Side of the blocks whose errors count as independent, in pixels."""


def leave_out(grid: SliceGrid, kept: int) -> tuple[SliceGrid, SliceGrid]:
    """Return the grid of some `kept` slices of a volume, and the one that includes the slices between them.

    Both have the same output slices. The spacing is rounded to whole pixels, and gaps that are too wide for a
    model are presented to it as the widest that it knows.
    """
    spacing = Fraction(min(max(round(grid.factor), 1), MAXIMUM_FACTOR // 2))
    return (
        SliceGrid(kept, 2 * spacing, thickness=grid.thickness / 2),
        SliceGrid(2 * kept - 1, spacing, thickness=grid.thickness),
    )


def block_means(values: NDArray[Any]) -> NDArray[np.float64]:
    """Return the means (rows, columns) of one or more images in blocks of at least `BLOCK` pixels a side.

    NaN does not count, and remains only for a block without any other value.
    """
    rows, columns = (BLOCK * np.arange(max(side // BLOCK, 1)) for side in values.shape[-2:])

    def sums(images: NDArray[Any]) -> NDArray[np.float64]:
        total = np.nansum(np.array(images, float, ndmin=3), 0)
        return np.add.reduceat(np.add.reduceat(total, rows), columns, 1)

    with np.errstate(invalid="ignore"):
        return sums(values) / sums(~np.isnan(values))
