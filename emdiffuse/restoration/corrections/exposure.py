"""Show the network for gaps each region of a wide slice in the range that a crop of it would have.

Under shading, a region fills only a part of its slice's range. With half the contrast and far from the
middle, `vemdiffuse` loses 1.4 dB. The denoisers lose nothing, and need no such step.

Each cell gets its own range, and interpolating between their centres leaves no seam. Pooling the ranges of
adjacent cells cost up to 1.2 dB beside a brighter tile. Values are in network units.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.boxes import Box
from emdiffuse.imaging.measures import Measures
from emdiffuse.models.devices import upload
from emdiffuse.stores.cells import LEAST_TISSUE
from emdiffuse.stores.intensity import to_unit
from emdiffuse.stores.record import record_of
from emdiffuse.stores.volume import Volume

FILLED = (0.65, 0.85)
"""Fractions of the range of its slice over which a region is stretched less and less."""
NARROWEST = 0.15
"""Smallest fraction that is stretched to the whole range."""


class Exposure(NamedTuple):
    """The `middle` of the local range at each pixel (y, x), and half its width."""

    middle: Tensor
    radius: Tensor

    def stretch(self, condition: Tensor, slices: int) -> Tensor:
        """Map a condition to the local range; the channels after its `slices` hold differences."""
        return torch.cat([condition[:slices] - self.middle, condition[slices:]]).div_(self.radius)

    def undo(self, values: Tensor, deviation: Tensor) -> tuple[Tensor, Tensor]:
        """Map restored slices and their standard deviation back."""
        return values * self.radius + self.middle, deviation * self.radius


def local_exposure(
    volume: Volume, slices: Sequence[int], sides: Box, device: torch.device
) -> Exposure | None:
    """Return the exposure of a tile of some slices, or None if it fills their range."""
    record = record_of(volume)
    cells = record.grid.cells(sides, 1)
    measures = Measures(*np.concatenate([record.read(range(z, z + 1), cells) for z in slices], 1))
    ends = np.concatenate(
        [to_unit(end, volume.intensity.at(slices)) for end in (measures.low, measures.high)]
    )
    low = np.fmin.reduce(ends)
    high = np.fmax.reduce(ends)
    radius = np.maximum((high - low) / 2, NARROWEST)
    share = np.interp(radius, FILLED, (1, 0)) * (np.fmax.reduce(measures.tissue) >= LEAST_TISSUE)

    def at_pixels(change: NDArray[Any]) -> NDArray[Any]:
        of_cells = np.nan_to_num(share * change).astype(np.float32)
        return record.grid.between_centres(of_cells, cells, *(np.r_[side] for side in sides))

    if not (share > 0).any():
        return None
    return Exposure(upload(at_pixels((low + high) / 2), device), upload(1 + at_pixels(radius - 1), device))
