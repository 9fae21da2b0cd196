"""Rescale each region of a wide slice to its own intensity range before gaps are filled.

Under shading, a region fills only a part of its slice's range. With half the contrast and far from the
middle, `vemdiffuse` loses 1.4 dB. The denoisers lose nothing, and need no such step.

Each *cell* (a square of `imaging.cell_grid`) gets its own range, and interpolating between the centres of the
cells leaves no seam. Pooling the ranges of adjacent cells cost up to 1.2 dB beside a brighter tile. Values
are in *network units*, in which the range of a slice is [-1, 1].
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.boxes import Box
from emdiffuse.imaging.measures import CellMeasures
from emdiffuse.models.devices import upload
from emdiffuse.stores.cells import MIN_TISSUE_FRACTION
from emdiffuse.stores.intensity import to_network_units
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.volume import Volume

STRETCH_FADE_RANGE = (0.65, 0.85)
"""The contrast stretch fades out as a cell's range grows between these fractions of its slice's range."""
MIN_RANGE_FRACTION = 0.15
"""Smallest fraction of the slice's range that is stretched to the whole range."""


class LocalExposure(NamedTuple):
    """The local intensity range at each pixel (y, x): its `middle`, and half its width (`radius`)."""

    middle: Tensor
    radius: Tensor

    def stretch(self, condition: Tensor, slices: int) -> Tensor:
        """Map a network input to the local range.

        Its first `slices` channels are slices. The others are differences, which are only scaled.
        """
        return torch.cat([condition[:slices] - self.middle, condition[slices:]]).div_(self.radius)

    def followed_by(self, other: LocalExposure | None) -> LocalExposure:
        """Return the range that results if the stretched values are stretched again."""
        return LocalExposure(*self.undo(*other)) if other else self

    def undo(self, values: Tensor, deviation: Tensor) -> tuple[Tensor, Tensor]:
        """Map restored slices and their standard deviation back."""
        return values * self.radius + self.middle, deviation * self.radius


def local_exposure(
    volume: Volume, slices: Sequence[int], yx_box: Box, device: torch.device
) -> LocalExposure | None:
    """Return the local intensity range in a tile, or None if the tile fills the range of its slices."""
    statistics = cell_statistics(volume)
    cells = statistics.grid.cells(yx_box, margin=1)
    # Each measure is (slice, row, column).
    measures = CellMeasures(*np.concatenate([statistics.read(range(z, z + 1), cells) for z in slices], 1))

    # Find the range of each cell over all the slices.
    extremes = np.concatenate(
        [to_network_units(end, volume.intensity.at(slices)) for end in (measures.low, measures.high)]
    )
    low = np.fmin.reduce(extremes)
    high = np.fmax.reduce(extremes)
    radius = np.maximum((high - low) / 2, MIN_RANGE_FRACTION)

    # Stretch only cells with tissue whose range is narrow. A weight of 0 leaves the middle 0 and radius 1.
    has_tissue = np.fmax.reduce(measures.tissue) >= MIN_TISSUE_FRACTION
    weight = np.interp(radius, STRETCH_FADE_RANGE, (1, 0)) * has_tissue

    def interpolate_to_pixels(change: NDArray[Any]) -> NDArray[Any]:
        cell_values = np.nan_to_num(weight * change).astype(np.float32)
        return statistics.grid.interpolate(cell_values, cells, *(np.r_[side] for side in yx_box))

    if not (weight > 0).any():
        return None
    return LocalExposure(
        upload(interpolate_to_pixels((low + high) / 2), device),
        upload(1 + interpolate_to_pixels(radius - 1), device),
    )
