"""Equalise the brightness and contrast of the slices around a gap before a network sees them.

A network mistakes drift, jumps and shading between slices for tissue. Each slice is therefore mapped to the
local mean and contrast midway between the two slices that bound the gap, and the mapping is undone on the
generated slices, interpolated by position. Differences within the natural variation of tissue are left alone.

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

from emdiffuse.imaging.boxes import Box, intersect, overlaps, relative_to, shape_of
from emdiffuse.models.filters import upsample
from emdiffuse.stores.intensity import to_unit
from emdiffuse.stores.volume import Volume

CELL = 32
"""Side of a cell, in pixels."""
SIGMA, RADIUS = 1.5, 4
"""Standard deviation and cut-off of the Gaussian, in cells: wide enough for tissue to average out."""
STRIDE = 4
"""Every n-th row and column is measured."""
CLIP = 1.5
"""Values are clipped to this before measuring, so that bright particles do not dominate."""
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
        factor, previous = torch.ones_like(self.gain), 0.0
        for n, (position, image) in enumerate(zip(positions, values, strict=True)):
            weight = 2 * min(max(position, 0), 1) - 1
            factor, previous = factor.mul_(power(round(weight - previous, 6))), weight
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
    mean, contrast = to_pixels(means), torch.lerp(before.contrast, after.contrast, 0.5)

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
    volume: Volume, z: int, origin: tuple[int, int], shape: tuple[int, int], device: torch.device
) -> Brightness:
    """Measure the brightness of a slice in a tile."""
    sides = tuple(slice(CELL + o % CELL, CELL + o % CELL + n) for o, n in zip(origin, shape, strict=True))
    cells = _cell_statistics(volume, z, origin, shape)
    return Brightness(cells, sides, upsample(cells[1], CELL, sides, device).log_())


def _cell_statistics(
    volume: Volume, z: int, origin: tuple[int, int], shape: tuple[int, int]
) -> NDArray[np.float32]:
    """Return the local mean and contrast (2, y, x) of a slice, in the cells of a tile and one more around."""
    rows, columns = (
        range(o // CELL - 1 - RADIUS, -(-(o + n) // CELL) + 1 + RADIUS)
        for o, n in zip(origin, shape, strict=True)
    )
    sums = _smooth(_cell_moments(volume, z, rows, columns))
    weight = np.maximum(sums[0], 1e-6)
    mean = sums[1] / weight
    contrast = np.sqrt(np.maximum(sums[2] / weight - mean**2, MIN_CONTRAST**2))
    return np.stack([mean, contrast], dtype=np.float32)


def _cell_moments(volume: Volume, z: int, rows: range, columns: range) -> NDArray[np.float64]:
    """Return number, sum and sum of squares of the pixels of cells, (3, rows, columns); 0 outside."""
    side = CELL // STRIDE
    grid = tuple(slice(side * cells.start, side * cells.stop) for cells in (rows, columns))
    inside = intersect(grid, tuple(slice(-(-v.start // STRIDE), -(-v.stop // STRIDE)) for v in volume.valid))
    moments = np.zeros((2, *shape_of(grid)), np.float32)
    if overlaps(grid, inside):
        box = (slice(STRIDE * part.start, STRIDE * (part.stop - 1) + 1) for part in inside)
        samples = volume.array[(slice(z, z + 1), *box)][0, ::STRIDE, ::STRIDE]
        unit = to_unit(samples, volume.intensity.at(z))
        known, values = moments[:, *relative_to(inside, grid)]
        known[:] = ~np.isnan(unit)
        np.clip(np.nan_to_num(unit) if samples.dtype.kind == "f" else unit, -CLIP, CLIP, out=values)
    known, values = moments.reshape(2, len(rows), side, -1)
    values = values.astype(np.float64)
    strips = np.stack([known.sum(1), values.sum(1), np.einsum("rsx,rsx->rx", values, values)])
    return np.asarray(sum(strips[..., first::side] for first in range(side)))


def _smooth(sums: NDArray[np.float64]) -> NDArray[np.float64]:
    """Smooth by a Gaussian along rows and columns, without the outermost `RADIUS` cells."""
    weights = np.exp(-((np.arange(-RADIUS, RADIUS + 1) / SIGMA) ** 2) / 2)
    for _ in range(2):
        length = sums.shape[1] - 2 * RADIUS
        sums = np.ascontiguousarray(sum(w * sums[:, i : i + length] for i, w in enumerate(weights)).mT)
    return sums
