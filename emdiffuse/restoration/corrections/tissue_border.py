"""The transition from the restored tissue to the cheap estimate outside a tissue mask.

The mask is stored in *cells* of several pixels. A *gap* is the space between two input slices.

* The restored voxels have the weight 1 throughout the mask. Outside it, the weight falls to 0 over about 20
  pixels, and over a few slices unless these are separate images.
* The weight is the same in all slices of a gap, and is 1 if the mask includes either slice beside the gap.
* The cheap estimate is the linear interpolation of these two slices, or the input image on the output's grid.
"""

from collections.abc import Sequence
from math import ceil
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, expand, relative_to
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.volume import Volume

SMOOTHING_RADIUS = 8
"""Half width of the window that smooths the mask, in input pixels."""
FADING_SLICES = 3
"""Number of output slices over which the weight falls along z, rounded up to whole gaps."""
CUBIC_RADIUS = 2
"""Input pixels on each side that an enlarged pixel depends on."""


def fading_gap_count(plan: Plan) -> int:
    """Return the number of gaps, or slices of a stack, over which the weight falls along z."""
    is_separate = plan.facts.kind == "images" and not plan.denoising.neighbours
    return 0 if is_separate else ceil(FADING_SLICES / plan.factor)


def fade_distance(tissue: TissueMask) -> int:
    """Return the distance from the mask, in input pixels, beyond which the weight is 0."""
    # In cells: the dilation (radius + 1) and the box filter (radius) of `_smoothed_mask`, plus one.
    return (2 * (SMOOTHING_RADIUS // tissue.cell[1]) + 2) * tissue.cell[1]


def is_near_tissue(plan: Plan, tissue: TissueMask, slices: Sequence[int], yx_box: Box) -> bool:
    """Return whether the weight may exceed 0 between input slices, in a box (y, x) of output pixels."""
    margins = (fading_gap_count(plan), fade_distance(tissue), fade_distance(tissue))
    box = (slice(slices[0], slices[-1] + 1), *in_input_pixels(plan, yx_box))
    padded = tuple(slice(side.start - n, side.stop + n) for side, n in zip(box, margins, strict=True))
    return bool(tissue.cells[tissue.overlapping_cells(padded)].any())


def in_input_pixels(plan: Plan, yx_box: Box) -> Box:
    """Return the input pixels that a box (y, x) of output pixels covers."""
    return tuple(slice(side.start // plan.scale, -(-side.stop // plan.scale)) for side in yx_box)


class TissueBorder:
    """The weights of the restored voxels around a box (y, x) of the output, on the cells of a mask.

    * size: the side of a cell, in output pixels.
    * yx_box: the position of the box among the cells, in output pixels.
    """

    def __init__(self, plan: Plan, tissue: TissueMask, yx_box: Box) -> None:
        self.tissue = tissue
        self.size = tissue.cell[1] * plan.scale
        self._fading_gaps = fading_gap_count(plan)
        # `self._area` is the box (y, x) of cells that can affect the weights. The range along z is a dummy.
        cells = tissue.overlapping_cells((slice(0, 1), *in_input_pixels(plan, yx_box)))[1:]
        self._area = expand(cells, fade_distance(tissue) // tissue.cell[1], tissue.cells.shape[1:])
        self.yx_box = relative_to(yx_box, tuple(slice(side.start * self.size, None) for side in self._area))

    def weights(self, slices: Sequence[int]) -> NDArray[np.float64]:
        """Return the weight of each cell (y, x) between the input slices beside a gap, or in an image."""
        weights = self._smoothed_mask(slices[0], slices[-1])
        for distance in range(1, self._fading_gaps + 1):
            nearby = self._smoothed_mask(slices[0] - distance, slices[-1] + distance)
            weights = np.maximum(weights, nearby * (1 - distance / (self._fading_gaps + 1)))
        return weights

    def _smoothed_mask(self, first: int, last: int) -> NDArray[np.float64]:
        """Return weights (y, x) for some slices: 1 in and next to cells with tissue, then a ramp to 0."""
        tissue = self.tissue
        zs = tissue.overlapping_cells((slice(first, last + 1), slice(0, 0), slice(0, 0)))[0]
        marked = np.asarray(tissue.cells[zs, *self._area].any(0))
        radius = SMOOTHING_RADIUS // tissue.cell[1]
        if marked.all() or not marked.any():
            return marked.astype(np.float64)
        dilated = _window_sums(marked, radius + 1) > 0
        return _window_sums(dilated, radius) / (2 * radius + 1) ** 2


def _window_sums(cells: NDArray[Any], radius: int) -> NDArray[np.int16]:
    """Return the sums over square windows; the outermost cells continue beyond the edges."""
    sums: NDArray[Any] = np.pad(cells, radius, mode="edge").astype(np.int16)
    for axis in (0, 1):
        sums = np.asarray(sum(np.moveaxis(sliding_window_view(sums, 2 * radius + 1, axis), -1, 0)))
    return sums


def read_enlarged_input(plan: Plan, volume: Volume, z: int, yx_box: Box) -> NDArray[np.float32]:
    """Return a box (y, x) of an input slice on the output's grid, with a middle grey in place of NaN."""
    margin = CUBIC_RADIUS if plan.scale > 1 else 0
    area = expand(in_input_pixels(plan, yx_box), margin, volume.array.shape[1:])
    image = volume.array[(slice(z, z + 1), *area)][0]
    if image.dtype.kind == "f":
        scaling = volume.intensity.at(z)
        image = np.where(np.isfinite(image), image, (scaling.low + scaling.high) / 2)
    corner = tuple(slice(side.start * plan.scale, None) for side in area)
    return enlarge(image, plan.scale)[relative_to(yx_box, corner)]
