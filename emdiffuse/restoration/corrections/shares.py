"""Turn the verdicts on cells into weights for each pixel, without seams.

A *cell* is a square of `imaging.cell_grid`. Its *verdicts* are weights from 0 to 1 that say how far it is
denoised, and how far its measurement is trusted; see `trust`.

A cell is judged by most of its area, so the edge of a noisy tile may lie half a cell inside a clean cell.
Correcting clean tissue costs far less than keeping noise. A correction therefore applies in full up to half a
cell beyond the cell that needs it, and fades out over the next half. A pixel's weight does not depend on the
box that is requested.
"""

from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box
from emdiffuse.imaging.cell_grid import CellGrid
from emdiffuse.restoration.corrections.trust import CellVerdicts, judge_cells, mean_verdict
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.stores.volume import Volume

WeightMap = NDArray[np.float32]
"""Values from 0 to 1 for each pixel (y, x), or a single one (1, 1) if they are equal."""


class PixelVerdicts:
    """The verdicts on each pixel of a box (y, x) of slice z.

    The methods of `Plan` with the same names give their means over the slice. Unless `Plan.by_cell` is set,
    these means apply to every pixel.
    """

    def __init__(self, plan: Plan, volume: Volume, z: int, yx_box: Box) -> None:
        self.plan = plan
        self.volume = volume
        self.z = z
        self.yx_box = yx_box
        self._grid = CellGrid(volume.valid)
        self._cells = self._grid.cells(yx_box, margin=1)

    @cached_property
    def _verdicts(self) -> CellVerdicts:
        return judge_cells(self.plan, self.volume, self.z, self._cells)

    def denoised_weight(self) -> WeightMap:
        """Return the weight of the denoiser's result in what the network sees."""
        slice_value = self.plan.denoised_weight(self.z)
        if not (self.plan.by_cell and slice_value):
            return np.full((1, 1), slice_value, np.float32)
        return self._spread_to_pixels(self.plan.denoising.weight * self._verdicts.denoised)

    def replaced_weight(self) -> WeightMap:
        """Return the weight with which the slice that the network sees replaces the measured one."""
        slice_value = self.plan.replaced_weight(self.z)
        if not (self.plan.by_cell and slice_value):
            return np.full((1, 1), slice_value, np.float32)
        return self._spread_to_pixels(self._verdicts.replaced)

    def consistency(self) -> WeightMap:
        """Return the fraction of a thick slice's residual that is added back to the result."""
        slice_value = self.plan.consistency(self.z)
        if not self.plan.by_cell or slice_value in (0, 1):
            return np.full((1, 1), slice_value, np.float32)
        # The correction that spreads to adjacent pixels is the distrust.
        return np.asarray(1 - self._spread_to_pixels(1 - self._verdicts.trust))

    @cached_property
    def is_denoised(self) -> bool:
        """Whether the network sees any pixel denoised."""
        return bool(self.denoised_weight().any())

    def inverts(self) -> bool:
        """Return whether most of the tissue has bright membranes, which the network then sees inverted."""
        if not (self.plan.by_cell and self.plan.verdict("inverted", self.z)):
            return self.plan.inverts(self.z)
        return mean_verdict(self._verdicts.inverted) > 0.5

    def _spread_to_pixels(self, verdicts: NDArray[np.float64]) -> WeightMap:
        """Return for each pixel the strongest correction that reaches it from any cell."""
        values = np.nan_to_num(verdicts).astype(np.float32)
        if not np.ptp(values):
            return values[:1, :1]
        # Each pass turns the first axis from cells into pixels and moves it to the end:
        # (row, column) becomes (column, y), and then (y, x).
        for edges, cells, side in zip(self._grid.edges, self._cells, self.yx_box, strict=True):
            weights = _cell_weights(edges, cells, side)
            values = np.max(values[:, :, None] * weights[:, None, :], axis=0)
        return values


def _cell_weights(edges: NDArray[np.intp], cells: slice, side: slice) -> WeightMap:
    """Return the weights (cell, pixel) of some cells along an axis."""
    # Positions are in cells. The weight is 1 up to one cell from a centre, and 0 from one and a half.
    position = np.interp(np.arange(side.start, side.stop), edges, np.arange(len(edges)))
    centres = np.arange(cells.start, cells.stop) + 0.5
    distance = np.abs(position - centres[:, None])
    return np.interp(distance, (1, 1.5), (1, 0)).astype(np.float32)
