"""The corrections that fade the network's result into a cheaper estimate: empty regions and tissue masks.

A *fade* gives the network's result a weight from 0 to 1 on a coarse grid of cells. The weight is the same in
all slices of a gap between two input slices. `output.assembly` blends the two estimates by these weights, so
the tiles that `running.strips` saves must keep full precision at the blended pixels.
"""

from collections.abc import Sequence
from typing import NamedTuple

import torch
from torch import Tensor

from emdiffuse.core.boxes import Box
from emdiffuse.models.filters import upsample_cells
from emdiffuse.restoration.corrections.empty import EmptyRegions
from emdiffuse.restoration.corrections.tissue_border import TissueBorder
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.stores.volume import Volume

Fade = EmptyRegions | TissueBorder


class Fades(NamedTuple):
    """The fades that a plan applies in a box (y, x) of the output; each is None if it is not applied."""

    empty: EmptyRegions | None
    border: TissueBorder | None

    @classmethod
    def of(cls, plan: Plan, volume: Volume, yx_box: Box) -> Fades:
        """Return the fades of a plan, whose input is `volume`."""
        empty = EmptyRegions(plan, volume, yx_box) if plan.sampler.empty == "plain" else None
        border = TissueBorder(plan, volume.tissue_mask, yx_box) if volume.tissue_mask else None
        return cls(empty, border)

    def blended_mask(self, slices: Sequence[int]) -> Tensor:
        """Return the mask of pixels between the given input slices at which a fade blends the result.

        These must be computed from unrounded values.
        """
        mixed = torch.tensor(False)
        cpu = torch.device("cpu")
        weights = pixel_weights(self.empty, slices, cpu)
        if weights is not None:
            mixed = mixed | (weights != 1)
        weights = pixel_weights(self.border, slices, cpu)
        if weights is not None:
            mixed = mixed | ((weights > 0) & (weights < 1))
        return mixed


def pixel_weights(fade: Fade | None, slices: Sequence[int], device: torch.device) -> Tensor | None:
    """Return the weights (y, x) of the result between some input slices, or None if they are all 1."""
    if fade is None:
        return None
    cells = fade.weights(slices)
    if cells.min() >= 1:
        return None
    return upsample_cells(cells, fade.size, fade.yx_box, device)
