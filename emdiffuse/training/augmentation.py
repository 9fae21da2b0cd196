"""Augmentation: random changes to examples before the network sees them, on any device.

Conventions
-----------
* An example has a *condition*, which the network sees, and a *target*. For images, the condition is a single
  image. For volumes, an example is a *gap*: the condition is four consecutive *real* (measured) slices, and
  the target is the slices between the middle two, at `positions` in units of the slice spacing.
* The changes to an example depend on its row of `RANDOM_COLUMN_COUNT` uniform numbers (on the CPU): each
  setting has its own columns, so that it does not affect the others.
* Geometry and tone are changed in both condition and target; degradations affect only the condition.
* *Disturbances* are simulated imaging faults of real slices, such as noise, flicker and warps.
* Intensities are in [-1, 1].

Scan noise
----------
* A level is a standard deviation, as a fraction of the range of intensities. Levels are log-uniform,
  because a network that sees mostly heavy noise smooths everything.
* Each of these applies to a fraction of the examples: correlation along the scan lines (slow detectors),
  weaker correlation across them (registered images), dependence on brightness, and offsets of whole lines.
"""

from collections.abc import Callable
from enum import IntEnum, auto

import torch
from torch import Tensor

from emdiffuse.config import Augmentation
from emdiffuse.config.augmentation import ScanNoise
from emdiffuse.core.devices import to_device
from emdiffuse.core.process import Draws
from emdiffuse.core.slice_grid import CONDITION_OFFSETS
from emdiffuse.models.filters import reproducible_gaussian

MAX_NEIGHBOUR_WEIGHT_X = 0.6
"""Largest weight of the left and right neighbours of a pixel in correlated noise."""
MAX_NEIGHBOUR_WEIGHT_Y = 0.4
"""Largest weight of its neighbours above and below."""
SIGNAL_DEPENDENT_FRACTION = 0.5
"""Fraction of examples whose noise depends on brightness."""
STREAKED_FRACTION = 0.1
"""Fraction of examples whose scan lines get random brightness offsets."""
MAX_STREAK_RATIO = 0.4
"""Largest standard deviation of these offsets, relative to the noise."""


class RandomColumn(IntEnum):
    """The column of the uniform random numbers that controls each augmentation."""

    FLIP_Z = 0
    FLIP_Y = auto()
    FLIP_X = auto()
    TRANSPOSE = auto()
    NO_FIRST = auto()
    NO_LAST = auto()
    BLUR = auto()
    NOISE = auto()
    SLOPE = auto()
    OFFSET = auto()
    JUMP = auto()
    JUMPING = auto()
    GAIN = auto()
    SHIFT = auto()
    INVERT = auto()


RANDOM_COLUMN_COUNT = len(RandomColumn)
MISSING_SLICE_FRACTION = 0.08
"""Fraction of gaps without the outer real slice, on either side, as at the ends of a volume."""
BLUR_SIGMA = 3.0
"""Standard deviation of the Gaussian blur of conditions, in pixels, as published."""


def augment(
    condition: Tensor,
    target: Tensor,
    positions: Tensor,
    settings: Augmentation,
    choices: Tensor,
    noise: Callable[[], Tensor],
) -> tuple[Tensor, Tensor, Tensor]:
    """Return the augmented condition, target and positions.

    * condition: (N, C, H, H).
    * target, positions: (N, D, H, H) and (N, D); absent slices are NaN and come last.
    * choices: (N, `RANDOM_COLUMN_COUNT`), uniform in [0, 1).
    * noise: returns standard normal noise in the shape of the condition; called only if needed.
    """
    is_gap = condition.shape[1] == len(CONDITION_OFFSETS)
    # Find these rows on the CPU, since `nonzero` on a GPU would force a synchronisation.
    blurred_rows = (choices[:, RandomColumn.BLUR] < settings.blur).nonzero().flatten()
    # (column, N, 1, 1, 1), so that each column broadcasts against the images
    columns = to_device(choices, condition.device).T[:, :, None, None, None]
    coin_flips = columns < 0.5

    # Flips and the transposition, which together include all 90-degree rotations.
    condition = torch.where(coin_flips[RandomColumn.FLIP_Z], condition.flip(1), condition)
    if is_gap:
        target, positions = _flip_z(target, positions, coin_flips[RandomColumn.FLIP_Z].flatten(1))
    condition, target = (_flip_in_plane(images, settings, coin_flips) for images in (condition, target))

    # Degradations of the condition.
    if len(blurred_rows):
        blurred_rows = to_device(blurred_rows, condition.device)
        condition = condition.index_copy(
            0, blurred_rows, reproducible_gaussian(condition[blurred_rows], BLUR_SIGMA)
        )
    condition = _degrade(condition, is_gap, settings, columns, noise)
    return *_adjust_tone(condition, target, settings, columns), positions


def _flip_z(target: Tensor, positions: Tensor, flip: Tensor) -> tuple[Tensor, Tensor]:
    """Reverse the slices of the targets that `flip` (N, 1) marks; absent slices stay last."""
    count = (~positions.isnan()).sum(1, keepdim=True)
    index = torch.arange(positions.shape[1], device=positions.device)[None]
    # Reverse the first `count` indices of each flipped example, and keep the others.
    order = torch.where(flip & (index < count), count - 1 - index, index)
    reordered = positions.gather(1, order)
    target = target.gather(1, order[:, :, None, None].expand_as(target))
    return target, torch.where(flip, 1 - reordered, reordered)


def _flip_in_plane(images: Tensor, settings: Augmentation, coin_flips: Tensor) -> Tensor:
    """Flip along y and x, and transpose, each example whose coin flip for that operation is true."""
    images = torch.where(coin_flips[RandomColumn.FLIP_Y], images.flip(2), images)
    images = torch.where(coin_flips[RandomColumn.FLIP_X], images.flip(3), images)
    if settings.transposition:
        images = torch.where(coin_flips[RandomColumn.TRANSPOSE], images.mT, images)
    return images.contiguous()


def _degrade(
    condition: Tensor, is_gap: bool, settings: Augmentation, columns: Tensor, noise: Callable[[], Tensor]
) -> Tensor:
    """Change contrast and add noise; in gaps also brighten one real slice and drop outer ones."""
    signed = 2 * columns - 1  # uniform in [-1, 1)
    if contrast := settings.contrast:
        condition = (
            condition * (1 + contrast * signed[RandomColumn.SLOPE]) + contrast * signed[RandomColumn.OFFSET]
        )
    if settings.noise:
        condition = condition + settings.noise * columns[RandomColumn.NOISE] * noise()
    if not is_gap:
        return condition
    if settings.brightness_jump:
        count = len(CONDITION_OFFSETS)
        slices = torch.arange(count, device=condition.device)[:, None, None]
        # Pick one of the slices of each example at random: (N, C, 1, 1).
        is_jumping = (count * columns[RandomColumn.JUMPING]).long() == slices
        condition = condition + settings.brightness_jump * signed[RandomColumn.JUMP] * is_jumping
    # Imitate the ends of a volume, where an outer slice is a copy of its inner neighbour.
    first, before, after, last = condition.split(1, dim=1)
    first = torch.where(columns[RandomColumn.NO_FIRST] < MISSING_SLICE_FRACTION, before, first)
    last = torch.where(columns[RandomColumn.NO_LAST] < MISSING_SLICE_FRACTION, after, last)
    return torch.cat([first, before, after, last], 1)


def _adjust_tone(
    condition: Tensor, target: Tensor, settings: Augmentation, columns: Tensor
) -> tuple[Tensor, Tensor]:
    """Change gain and offset of both condition and target, and optionally invert their contrast."""
    if not (settings.gain or settings.inversion):
        return condition, target
    changes = settings.gain * (2 * columns - 1)
    sign = torch.where(columns[RandomColumn.INVERT] < settings.inversion, -1.0, 1.0)
    slope = sign * (1 + changes[RandomColumn.GAIN])
    offset = changes[RandomColumn.SHIFT] / 2
    return slope * condition + offset, slope * target + offset


def add_scan_noise(condition: Tensor, settings: ScanNoise, draws: Draws) -> Tensor:
    """Add noise to images (N, C, H, W)."""
    _, channels, height, width = condition.shape
    # Eight uniform random numbers per example, each of shape (N, 1, 1, 1).
    level, correlation_draw, weight_x, weight_y, dependence_draw, slope_draw, streak_draw, streak_strength = (
        draws.uniform(8).T[:, :, None, None, None].to(condition.device)
    )
    # Correlate white noise with its neighbours, and scale it back to unit variance.
    white = draws.normal(channels, height + 2, width + 2).to(condition.device)
    weight_x = MAX_NEIGHBOUR_WEIGHT_X * weight_x * (correlation_draw < settings.correlated)
    weight_y = MAX_NEIGHBOUR_WEIGHT_Y * weight_y * (correlation_draw < settings.correlated / 2)
    noise = white[..., 1:-1] + weight_x * (white[..., 2:] + white[..., :-2])
    noise = noise[..., 1:-1, :] + weight_y * (noise[..., 2:, :] + noise[..., :-2, :])
    noise = noise / ((1 + 2 * weight_x**2) * (1 + 2 * weight_y**2)).sqrt()
    # Let the variance depend linearly on the brightness, with a slope between -0.5 and 1.
    slope = torch.where(dependence_draw < SIGNAL_DEPENDENT_FRACTION, 1.5 * slope_draw - 0.5, 0.0)
    mean = condition.mean((2, 3), keepdim=True)
    noise = noise * (1 + slope * (condition - mean)).clamp(0.25, 4).sqrt()
    # Offset whole scan lines.
    line_offsets = draws.normal(channels, height, 1).to(condition.device)
    streak_std = torch.where(streak_draw < STREAKED_FRACTION, MAX_STREAK_RATIO * streak_strength, 0.0)
    noise = noise + streak_std * line_offsets
    # Scale to a log-uniform level; the range of intensities is 2.
    low, high = settings.level
    return condition + 2 * low * (high / low) ** level * noise
