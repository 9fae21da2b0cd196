"""Equalise the brightness and contrast of the slices around a gap before a network sees them.

A network mistakes drift, jumps and shading between slices for tissue. Each slice is therefore mapped to the
local mean and contrast midway between the two slices that bound the gap, and the mapping is undone on the
generated slices, interpolated by position. Differences within the natural variation of tissue are left alone.
A network that was trained on disturbed slices gains nothing from this, and does not get it.

Local statistics use a Gaussian over cells on a global grid, so all tiles agree. They are measured on the
host, and interpolated and applied on the network's device. Values are in network units, [-1, 1].
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache, partial
from math import log
from typing import NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.boxes import Box
from emdiffuse.models.filters import upsample
from emdiffuse.restoration.corrections.cells import (
    CELL,
    RADIUS,
    among_cells,
    cell_moments,
    cells_around,
    smooth_cells,
)
from emdiffuse.restoration.corrections.local_flicker import LocalFlicker
from emdiffuse.stores.volume import Volume

TOLERANCE = 0.06
"""Difference in local mean, or in log contrast, that is attributed to the tissue."""
MIN_CONTRAST = 0.02
"""Smallest contrast, so that empty slices are not enhanced."""


class Brightness(NamedTuple):
    """The brightness of a slice in a tile.

    `cells` (2, y, x) holds the mean and contrast of the cells, among which the tile has the position `sides`.
    `contrast` (H, W) is the logarithm of the contrast at its pixels.
    """

    cells: NDArray[np.float32]
    sides: Box
    contrast: Tensor


class BrightnessMatch(NamedTuple):
    """The local mean (H, W) of the matched slices, and what was done to the slice before the gap.

    Its mean changed by `offset` and its log contrast by `gain`; the slice after the gap got the opposite.
    """

    mean: Tensor
    offset: Tensor
    gain: Tensor

    def undo(self, positions: Iterable[float], values: Tensor, *deviations: Tensor) -> None:
        """Give restored slices (D, H, W), and any deviation, the brightness of their positions, in place."""
        power = cache(partial(_exp, self.gain))  # slices are evenly spaced, so their factors have one ratio
        factor = torch.ones_like(self.gain)
        previous = 0.0
        for n, (position, image) in enumerate(zip(positions, values, strict=True)):
            weight = 2 * min(max(position, 0), 1) - 1
            factor = factor.mul_(power(round(weight - previous, 6)))
            previous = weight
            torch.lerp(self.mean, image, factor, out=image).add_(self.offset, alpha=weight)
            for deviation in deviations:
                deviation[n].mul_(factor)


def match_brightness(
    slices: Sequence[Tensor], fields: Sequence[Brightness]
) -> tuple[Tensor, BrightnessMatch | None]:
    """Return the four slices around a gap (4, H, W) with equal local mean and contrast, and their match.

    The match is None if the two slices that bound the gap are left alone. Slices are processed one by one,
    so that the work stays in a CPU's cache.
    """
    before, after = fields[1:3]
    matched = slices[0].new_empty((len(slices), *slices[0].shape))
    means = (before.cells[0] + after.cells[0]) / 2
    to_pixels = partial(upsample, size=CELL, sides=before.sides, device=matched.device)
    mean = to_pixels(means)
    contrast = torch.lerp(before.contrast, after.contrast, 0.5)

    def correction(own: Brightness) -> tuple[Tensor, Tensor]:
        return _firm_threshold(to_pixels(means - own.cells[0])), _firm_threshold(contrast - own.contrast)

    def apply(n: int, offset: Tensor, gain: Tensor, sign: int = 1) -> None:
        shifted = torch.add(slices[n], offset, alpha=sign, out=matched[n])
        torch.lerp(mean, shifted, _exp(gain, sign), out=shifted)

    for outer in (0, 3):
        apply(outer, *correction(fields[outer]))
    if _alike(before.cells, after.cells):
        torch.stack(list(slices[1:3]), out=matched[1:3])
        return matched, None
    inner = correction(before)
    apply(1, *inner)
    apply(2, *inner, sign=-1)
    return matched, BrightnessMatch(mean, *inner)


def _alike(first: NDArray[np.float32], second: NDArray[np.float32]) -> bool:
    """Return whether all cells of two slices, and so all pixels, are within `TOLERANCE` of their middle."""
    return bool(np.abs([first[0] - second[0], np.log(first[1] / second[1])]).max() <= 2 * TOLERANCE)


def _exp(values: Tensor, weight: float) -> Tensor:
    """Return ``exp(weight * values)`` as a power of two, which a CPU computes twice as fast."""
    return (values * (weight / log(2))).exp2_()


def _firm_threshold(difference: Tensor) -> Tensor:
    """Set values within `TOLERANCE` to 0 in place, keep those beyond twice that, and ramp in between."""
    return difference.mul_(difference.abs().mul_(1 / TOLERANCE).sub_(1).clamp_(0, 1))


def local_brightness(
    volume: Volume,
    z: int,
    origin: tuple[int, int],
    shape: tuple[int, int],
    device: torch.device,
    local: LocalFlicker | None = None,
) -> Brightness:
    """Measure the brightness of a slice in the cells of a tile, and one more on each side."""
    rows, columns = cells_around(origin, shape, RADIUS)
    sums = smooth_cells(cell_moments(volume, z, rows, columns, local))
    weight = np.maximum(sums[0], 1e-6)
    mean = sums[1] / weight
    contrast = np.sqrt(np.maximum(sums[2] / weight - mean**2, MIN_CONTRAST**2))
    sides = among_cells(origin, shape)
    cells = np.stack([mean, contrast], dtype=np.float32)
    return Brightness(cells, sides, upsample(cells[1], CELL, sides, device).log_())
