"""Remove the shading within a slice that differs from that of the slices around it.

It is what remains after the flicker of whole slices (`flicker`) and of their larger parts (`local_flicker`).
A median along z keeps a steady drift and a lasting step. A median across cells keeps structures that only
one slice shows, if they are narrower than about 100 pixels.

The cells lie on a global grid, so that all tiles agree. Values are in network units.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box
from emdiffuse.imaging.medians import median
from emdiffuse.restoration.corrections.flicker import REACH
from emdiffuse.restoration.corrections.local_flicker import LocalFlicker
from emdiffuse.stores.intensity import firm_threshold, to_unit
from emdiffuse.stores.volume import Volume

CELL = 32
"""Side of a cell, in pixels."""
SIGMA, RADIUS = 1.5, 4
"""Standard deviation and cut-off of the Gaussian, in cells: wide enough for tissue to average out."""
MARGIN = RADIUS + REACH + 1
"""Cells around a tile from which its shading is measured."""
SURROUNDINGS = (MARGIN + 1) * CELL
"""Pixels around a tile that these cells may cover."""
STRIDE = 4
"""Every n-th row and column is measured."""
CLIP = 1.5
"""Values are clipped to this before measuring, so that bright particles do not dominate."""
TOLERANCE = 0.03
"""Difference in local brightness that is attributed to the tissue."""
Cells = NDArray[np.float64]


def cell_means(volume: Volume, z: int, sides: Box, local: LocalFlicker | None) -> Cells:
    """Return the means of a slice in the cells of a tile and its `MARGIN`; outer cells are repeated."""
    (rows, row_cells), (columns, column_cells) = map(_samples, sides, volume.valid)
    box = (slice(z, z + 1), slice(rows[0], rows[-1] + 1), slice(columns[0], columns[-1] + 1))
    unit = to_unit(volume.tissue(box)[0, ::STRIDE, ::STRIDE], volume.intensity.at(z))
    if local:
        unit += local.correction(unit, rows, columns)
    is_known = ~np.isnan(unit)
    sums = np.stack([is_known, np.where(is_known, unit.clip(-CLIP, CLIP), 0)], dtype=np.float64)
    for axis, lines in ((2, columns), (1, rows)):
        sums = np.add.reduceat(sums, np.unique(lines // CELL, return_index=True)[1], axis)
    count, total = sums
    return np.asarray(total / np.maximum(count, 1))[np.ix_(row_cells, column_cells)]


def _samples(side: slice, valid: slice) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    """Return the lines that are measured along an axis, and which of their cells each wanted one is."""
    wanted = np.arange(side.start // CELL - MARGIN, -(-side.stop // CELL) + MARGIN)
    lines = np.arange(wanted[0] * CELL, (wanted[-1] + 1) * CELL, STRIDE)
    lines = lines[(lines >= valid.start) & (lines < valid.stop)]
    first, last = lines[[0, -1]] // CELL
    return lines, wanted.clip(first, last) - first


def shading(volume: Volume, means: Sequence[Cells]) -> Cells:
    """Return by how much the middle one of some slices is too bright, from their `cell_means`.

    The result has the cells of the tile, and one more on each side.
    """
    excess = means[REACH] - median(np.stack(means))
    windows = sliding_window_view(excess, (2 * REACH + 1,) * 2)
    smooth = median(windows.reshape(*windows.shape[:2], -1).T).T
    weights = np.exp(-((np.arange(-RADIUS, RADIUS + 1) / SIGMA) ** 2) / 2)
    for _ in range(2):  # along y, and along y of the transposed result
        length = len(smooth) - 2 * RADIUS
        smooth = sum(w * smooth[i : i + length] for i, w in enumerate(weights / weights.sum())).T
    # a field with fewer cells than the median takes gives less evidence
    filled = [min((side.stop - side.start) / (CELL * (2 * REACH + 1)), 1) for side in volume.valid]
    return firm_threshold(smooth, TOLERANCE / np.sqrt(np.prod(filled)))


def among_cells(sides: Box) -> Box:
    """Return the position of a tile in the pixels of its `shading`."""
    corners = ((side.start // CELL - 1) * CELL for side in sides)
    return tuple(
        slice(side.start - corner, side.stop - corner) for side, corner in zip(sides, corners, strict=True)
    )
