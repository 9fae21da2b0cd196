"""Turn the verdicts on cells (`trust`) into shares for each pixel, without seams.

A cell is judged by most of its area, so the edge of a noisy tile may lie half a cell inside a clean one.
Correcting clean tissue costs far less than keeping noise. A correction therefore holds in full for half a
cell around its own, and fades over the next half. A pixel gets the same bits in every box.
"""

from __future__ import annotations

from functools import cached_property

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box
from emdiffuse.imaging.cell_grid import CellGrid
from emdiffuse.restoration.corrections.trust import Verdicts, judge, mean_verdict
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.stores.volume import Volume

Share = NDArray[np.float32]
"""Values from 0 to 1 for each pixel (y, x), or a single one (1, 1) if they are equal."""


class Shares:
    """The verdicts on some rows and columns of slice z; see the methods of `Plan` with the same names."""

    def __init__(self, plan: Plan, volume: Volume, z: int, sides: Box) -> None:
        self.plan = plan
        self.volume = volume
        self.z = z
        self.sides = sides
        self._grid = CellGrid(volume.valid)
        self._cells = self._grid.cells(sides, 1)

    @cached_property
    def _verdicts(self) -> Verdicts:
        return judge(self.plan, self.volume, self.z, self._cells)

    def denoised_share(self) -> Share:
        """Return the share of the denoiser's result in what the network sees."""
        of_slice = self.plan.denoised_share(self.z)
        if not (self.plan.by_cell and of_slice):
            return np.full((1, 1), of_slice, np.float32)
        return self._spread(self.plan.denoiser_strength * self._verdicts.denoised)

    def replaced_share(self) -> Share:
        """Return how far the result goes from the measured slice to what the network sees of it."""
        of_slice = self.plan.replaced_share(self.z)
        if not (self.plan.by_cell and of_slice):
            return np.full((1, 1), of_slice, np.float32)
        return self._spread(self._verdicts.replaced)

    def consistency(self) -> Share:
        """Return the share of the difference between the result and a thick slice that is put back."""
        of_slice = self.plan.consistency(self.z)
        if not self.plan.by_cell or of_slice in (0, 1):
            return np.full((1, 1), of_slice, np.float32)
        return np.asarray(1 - self._spread(1 - self._verdicts.trust))

    @cached_property
    def is_denoised(self) -> bool:
        """Whether the network sees any pixel denoised."""
        return bool(self.denoised_share().any())

    @cached_property
    def corrects(self) -> bool:
        """Whether the result may depart from a thick slice anywhere."""
        return self.plan.corrects(self.z) and bool(self.consistency().min() < 1)

    def inverts(self) -> bool:
        """Return whether most of the tissue has bright membranes, which the network then sees inverted."""
        if not (self.plan.by_cell and self.plan.verdict("inverted", self.z)):
            return self.plan.inverts(self.z)
        return mean_verdict(self._verdicts.inverted) > 0.5

    def _spread(self, verdicts: NDArray[np.float64]) -> Share:
        """Return for each pixel the strongest correction that reaches it from any cell."""
        values = np.nan_to_num(verdicts).astype(np.float32)
        if not np.ptp(values):
            return values[:1, :1]
        for edges, cells, side in zip(self._grid.edges, self._cells, self.sides, strict=True):
            reach = _reach(edges, cells, side)
            values = np.max(values[:, :, None] * reach[:, None, :], 0)  # which also swaps the axes
        return values


def _reach(edges: NDArray[np.intp], cells: slice, side: slice) -> Share:
    """Return the weights (cell, pixel) of some cells along an axis."""
    position = np.interp(np.arange(side.start, side.stop), edges, np.arange(len(edges)))
    centres = np.arange(cells.start, cells.stop) + 0.5
    distance = np.abs(position - centres[:, None])
    return np.interp(distance, (1, 1.5), (1, 0)).astype(np.float32)
