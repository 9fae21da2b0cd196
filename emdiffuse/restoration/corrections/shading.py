"""Remove the shading within a slice that differs from that of the slices around it.

It is what remains after the flicker of whole slices (`flicker`) and of their larger parts (`local_flicker`).
Brightness is measured in square *cells*, which lie on a global grid, so that all tiles agree. The shading is
a cell's difference from the median along z, which leaves a steady drift or a lasting step untouched. A median
across cells protects structures that only one slice shows, if they are narrower than about 100 pixels.

Values are in network units, in which the intensity range of a slice is [-1, 1].
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box
from emdiffuse.imaging.medians import median
from emdiffuse.restoration.corrections.flicker import MEDIAN_RADIUS
from emdiffuse.restoration.corrections.local_flicker import LocalFlicker
from emdiffuse.stores.intensity import firm_threshold, to_network_units
from emdiffuse.stores.volume import Volume

CELL_SIZE = 32
"""Side of a cell, in pixels."""
SMOOTHING_SIGMA = 1.5
"""Standard deviation of the smoothing Gaussian, in cells: wide enough for tissue to average out."""
SMOOTHING_RADIUS = 4
"""Distance in cells at which that Gaussian is cut off."""
MARGIN_CELLS = SMOOTHING_RADIUS + MEDIAN_RADIUS + 1
"""Cells around a tile from which its shading is measured."""
MARGIN_PIXELS = (MARGIN_CELLS + 1) * CELL_SIZE
"""Pixels around a tile that these cells may cover."""
PIXEL_STRIDE = 4
"""Every n-th row and column is measured."""
MAX_MAGNITUDE = 1.5
"""Values are clipped to this before measuring, so that bright particles do not dominate."""
BRIGHTNESS_TOLERANCE = 0.03
"""Difference in local brightness that is attributed to the tissue."""
CellValues = NDArray[np.float64]


def cell_means(volume: Volume, z: int, yx_box: Box, cell_flicker: LocalFlicker | None) -> CellValues:
    """Return the means of a slice in the cells of a tile and its `MARGIN_CELLS`; outer cells are repeated."""
    rows, row_cells = _sampled_lines(yx_box[0], volume.valid[0])
    columns, column_cells = _sampled_lines(yx_box[1], volume.valid[1])
    box = (slice(z, z + 1), slice(rows[0], rows[-1] + 1), slice(columns[0], columns[-1] + 1))
    pixels = to_network_units(volume.tissue(box)[0, ::PIXEL_STRIDE, ::PIXEL_STRIDE], volume.intensity.at(z))
    if cell_flicker:
        pixels += cell_flicker.correction(pixels, rows, columns)

    # Count and sum the known pixels of each cell.
    is_known = ~np.isnan(pixels)
    sums = np.stack(
        [is_known, np.where(is_known, pixels.clip(-MAX_MAGNITUDE, MAX_MAGNITUDE), 0)], dtype=np.float64
    )
    for axis, lines in ((2, columns), (1, rows)):
        _, cell_starts = np.unique(lines // CELL_SIZE, return_index=True)
        sums = np.add.reduceat(sums, cell_starts, axis)
    count, total = sums
    return np.asarray(total / np.maximum(count, 1))[np.ix_(row_cells, column_cells)]


def _sampled_lines(side: slice, valid: slice) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    """Return the rows or columns to sample around a tile's `side`, and an index for each cell there.

    The index counts the sampled cells. A cell outside the `valid` pixels gets that of the nearest one inside.
    """
    cell_indices = np.arange(
        side.start // CELL_SIZE - MARGIN_CELLS, -(-side.stop // CELL_SIZE) + MARGIN_CELLS
    )
    lines = np.arange(cell_indices[0] * CELL_SIZE, (cell_indices[-1] + 1) * CELL_SIZE, PIXEL_STRIDE)
    lines = lines[(lines >= valid.start) & (lines < valid.stop)]
    first, last = lines[[0, -1]] // CELL_SIZE
    return lines, cell_indices.clip(first, last) - first


def estimate_shading(volume: Volume, means: Sequence[CellValues]) -> CellValues:
    """Return by how much the middle one of some slices is too bright, from their `cell_means`.

    The result has the cells of the tile, and one more on each side.
    """
    # Compare the slice with the median along z, and take the median across cells.
    excess = means[MEDIAN_RADIUS] - median(np.stack(means))
    windows = sliding_window_view(excess, (2 * MEDIAN_RADIUS + 1,) * 2)
    windows = windows.reshape(*windows.shape[:2], -1)  # (row, column, cell of the window)
    smooth = median(windows.T).T  # `median` reduces the first axis

    # Smooth with a separable Gaussian.
    weights = np.exp(-((np.arange(-SMOOTHING_RADIUS, SMOOTHING_RADIUS + 1) / SMOOTHING_SIGMA) ** 2) / 2)
    for _ in range(2):  # along y, and along y of the transposed result
        length = len(smooth) - 2 * SMOOTHING_RADIUS
        terms = (weight * smooth[i : i + length] for i, weight in enumerate(weights / weights.sum()))
        smooth = np.transpose(sum(terms))

    # Ignore small differences. If the image is smaller than the median's window, the estimate is less
    # reliable, so the threshold rises.
    coverage = [
        min((side.stop - side.start) / (CELL_SIZE * (2 * MEDIAN_RADIUS + 1)), 1) for side in volume.valid
    ]
    return firm_threshold(smooth, BRIGHTNESS_TOLERANCE / np.sqrt(np.prod(coverage)))


def box_in_shading(yx_box: Box) -> Box:
    """Return the box of a tile in pixels, relative to the corner of the result of `estimate_shading`."""
    corners = ((side.start // CELL_SIZE - 1) * CELL_SIZE for side in yx_box)
    return tuple(
        slice(side.start - corner, side.stop - corner) for side, corner in zip(yx_box, corners, strict=True)
    )
