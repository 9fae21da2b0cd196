"""Keep very bright or dark objects from spoiling the ground around them.

A network spreads about 0.1 % of any object over its field of view. Beside a *particle*, whose contrast is
dozens of times the spread of its *ground*, that shows as a square of weave. A tile with particles is
therefore restored twice: as it is, and with the particles clipped to a little beyond the ground. The
particles come from the first pass, and all else from the second.

The rule compares a particle only with its surroundings, so neither the intensity range of the slice nor the
number of particles matters. Images are (y, x), and divide into square *cells*. They are searched on the CPU
as they are read, so that a GPU need not wait for the answer.
"""

from collections.abc import Iterable
from functools import reduce
from itertools import product
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.networks.mean import binomial_filter
from emdiffuse.models.devices import upload

CELL_SIZE = 16
"""Side of a cell, in pixels."""
SAMPLE_POSITIONS = (4, 6, 8, 10)
"""The rows and columns that are sampled in a cell. They lie close, so as to fit between dense particles."""
GROUND_RADIUS = 4
"""Distance in cells up to which the ground is measured."""
SPREAD_QUANTILE = 0.25
"""Quantile of the spreads of these cells that counts as the ground's; the others may hold edges."""
MIN_GROUND_CELLS = 6
"""Number of cells that make up that quantile in a corner."""
MAX_GROUND_SPREAD = 3
"""Multiple of that spread up to which a cell helps to measure the level of the ground."""
LEVEL_QUANTILE = 0.1
"""Quantile of their medians that counts as this level. It is low, so that wide bright objects stand out."""
MIN_SPREAD = 1e-5
"""Spread below which a cell is blank, in units of half the intensity range."""
MIN_CONTRAST = 60
"""Multiple of the ground's spread from which an object is a particle."""
SHOWN_CONTRAST = 10
"""The multiple to which particles are clipped."""
GRAIN_SHIFTS = (17, 37, 79)
"""Distances in pixels from which the grain of the ground is copied into them."""
REACH_CELLS = 3
"""Distance in cells up to which a particle spoils the ground."""
Values = NDArray[np.float32]


class Particles(NamedTuple):
    """The particles of an image, as maps (row, column) of its cells.

    * low, high: the values to which they are clipped.
    * is_near: 1 within their reach, and else 0. Nothing is clipped elsewhere.
    * is_clear: 1 where clipping leaves no particle within reach, and else 0.
    """

    low: Tensor
    high: Tensor
    is_near: Tensor
    is_clear: Tensor

    def hide(self, image: Tensor) -> Tensor:
        """Return the image with its particles clipped, and covered with the grain of the ground.

        Without that grain, a network would take the noise beside them for structure, and leave it.
        """
        clipped = image.clamp(_to_pixels(self.low, image), _to_pixels(self.high, image))
        is_ground = (clipped == image) | (_to_pixels(self.is_near, image) < 0.5)
        ground = image.where(is_ground, torch.nan)
        grain = ground - binomial_filter(binomial_filter(ground[None], 1), 2)[0]
        for distance, axis, sign in product(GRAIN_SHIFTS, (0, 1), (1, -1)):
            grain = grain.where(grain.isfinite(), grain.roll(sign * distance, axis))
        return image.where(is_ground, clipped + grain.nan_to_num(0))


def find_particles(image: Values, device: torch.device, scale: int = 1) -> Particles | None:
    """Return the particles of an image that was enlarged by `scale`, on a device; None if it has none."""
    side = CELL_SIZE * scale
    rows, columns = (-length % side for length in image.shape)
    if rows or columns:
        image = np.pad(image, ((0, rows), (0, columns)), "symmetric")
    medians, spreads = _cell_statistics(image, scale)
    if np.count_nonzero(MIN_CONTRAST * spreads < np.ptp(image)) < MIN_GROUND_CELLS:  # true of most images
        return None
    level, spread = _ground(medians, spreads)

    # The first axis holds the bright side, and the negated dark side.
    extremes = np.stack([_cell_extremes(np.maximum, image, side), -_cell_extremes(np.minimum, image, side)])
    levels = np.stack([level, -level])
    contrast = _contrast_within_reach(extremes, levels)
    is_near = contrast > MIN_CONTRAST * spread
    if not is_near.any():
        return None

    # Deep within a wide object, the ground is that object. Clipping then only moves its edge inwards.
    limits = levels + SHOWN_CONTRAST * spread
    lower_limits = -limits[::-1]
    within_limits = extremes.clip(lower_limits, limits)
    clipped = np.where(is_near, within_limits, extremes)
    is_clear = _contrast_within_reach(clipped, levels) <= np.maximum(MIN_CONTRAST * spread, contrast / 2)
    return Particles(*upload(np.stack([-limits[1], limits[0], is_near, is_clear]), device))


def hide_particles(stack: Values, device: torch.device, scale: int = 1) -> tuple[Tensor, list[Particles]]:
    """Return slices (n, y, x) on a device with their particles hidden, and the particles that were found."""
    images = upload(stack, device)
    found = [find_particles(image, device, scale) for image in stack]
    if any(found):
        pairs = zip(found, images, strict=True)
        images = torch.stack([particles.hide(image) if particles else image for particles, image in pairs])
    return images, [particles for particles in found if particles]


def ground_weight(particles: Iterable[Particles], shown: Iterable[tuple[Tensor, Tensor]]) -> Tensor:
    """Return the weight (y, x) of the pass that hides the particles.

    * particles: those of all slices that take part in a result.
    * shown: the slices that the result consists of, each as it is and with its particles hidden.
    """
    is_clear = torch.stack([each.is_clear for each in particles]).amin(0)
    is_clipped = torch.stack([image != hidden for image, hidden in shown]).any(0)
    return _to_pixels(is_clear, is_clipped) * ~is_clipped


def _to_pixels(cells: Tensor, like: Tensor) -> Tensor:
    return F.interpolate(cells[None, None], like.shape, mode="bilinear")[0, 0]


def _cell_statistics(image: Values, scale: int) -> tuple[Values, Values]:
    """Return the median and the spread of each cell; a blank cell is no ground, and has an infinite spread.

    The spread is the narrowest range that holds more than half of the samples, so that it ignores small
    particles. For noise, it is about the standard deviation.
    """
    side = CELL_SIZE * scale
    positions = product(SAMPLE_POSITIONS, repeat=2)
    samples = np.sort(np.stack([image[y * scale :: side, x * scale :: side] for y, x in positions], -1))
    half = samples.shape[-1] // 2
    spreads = reduce(np.minimum, (samples[..., n + half] - samples[..., n] for n in range(half)))
    spreads = np.where(spreads > MIN_SPREAD, spreads, samples[..., -1] - samples[..., 0])  # for few counts
    return samples[..., half], np.where(spreads > MIN_SPREAD, spreads, np.inf)


def _ground(medians: Values, spreads: Values) -> tuple[Values, Values]:
    """Return the level and the spread of the ground around each cell."""
    side = 2 * GROUND_RADIUS + 1
    padded = np.pad([medians, spreads], [(0, 0), *[(GROUND_RADIUS, GROUND_RADIUS)] * 2], "symmetric")
    medians, spreads = sliding_window_view(padded, (side, side), (1, 2)).reshape(2, *medians.shape, -1)
    spread = np.sort(spreads)[..., int(SPREAD_QUANTILE * side**2), None]
    is_ground = spreads <= MAX_GROUND_SPREAD * spread
    rank = (LEVEL_QUANTILE * np.count_nonzero(is_ground, -1, keepdims=True)).astype(int)
    level = np.take_along_axis(np.sort(np.where(is_ground, medians, np.inf)), rank, -1)
    return level[..., 0], spread[..., 0].clip(max=1)  # the spread of a blank region is infinite


def _cell_extremes(extreme: np.ufunc, image: Values, side: int) -> Values:
    strips = extreme.reduce(image.reshape(-1, side, image.shape[1]), axis=1)
    return reduce(extreme, (strips[:, x::side] for x in range(side)))


def _contrast_within_reach(extremes: Values, levels: Values) -> Values:
    """Return how far the extremes (side, row, column) within reach of each cell lie beyond its level."""
    nearby = F.max_pool2d(torch.from_numpy(extremes), 2 * REACH_CELLS + 1, stride=1, padding=REACH_CELLS)
    contrast: Values = (nearby.numpy() - levels).max(0)
    return contrast
