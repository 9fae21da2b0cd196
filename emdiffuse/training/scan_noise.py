"""Synthetic scan noise, drawn afresh for every example.

Conventions
-----------
* Images are in [-1, 1]; a level is a standard deviation as a fraction of that range. Levels are log-uniform,
  because a network that sees mostly heavy noise smooths everything.
* Each of these applies to a fraction of the examples: correlation along the scan lines (slow detectors),
  weaker correlation across them (registered images), dependence on brightness, and offsets of whole lines.
"""

from __future__ import annotations

import torch
from torch import Tensor

from emdiffuse.config.augmentation import ScanNoise
from emdiffuse.core.process import Draws

MAX_WEIGHT_X, MAX_WEIGHT_Y = 0.6, 0.4
"""Largest weight of the pixels on both sides, and above and below, in correlated noise."""
SIGNAL_DEPENDENT = 0.5
"""Fraction of examples whose noise depends on brightness."""
STREAKED, STREAK = 0.1, 0.4
"""Fraction of examples with shifted lines, and the largest shift relative to the noise."""


def add_scan_noise(condition: Tensor, settings: ScanNoise, draws: Draws) -> Tensor:
    """Add noise to images (N, C, H, W)."""
    _, channels, height, width = condition.shape
    level, kind, weight_x, weight_y, shaded, shade, streaked, streak = (
        draws.uniform(8).T[:, :, None, None, None].to(condition.device)
    )
    white = draws.normal(channels, height + 2, width + 2).to(condition.device)
    weight_x = MAX_WEIGHT_X * weight_x * (kind < settings.correlated)
    weight_y = MAX_WEIGHT_Y * weight_y * (kind < settings.correlated / 2)
    noise = white[..., 1:-1] + weight_x * (white[..., 2:] + white[..., :-2])
    noise = noise[..., 1:-1, :] + weight_y * (noise[..., 2:, :] + noise[..., :-2, :])
    noise = noise / ((1 + 2 * weight_x**2) * (1 + 2 * weight_y**2)).sqrt()
    slope = torch.where(shaded < SIGNAL_DEPENDENT, 1.5 * shade - 0.5, 0.0)
    mean = condition.mean((2, 3), keepdim=True)
    noise = noise * (1 + slope * (condition - mean)).clamp(0.25, 4).sqrt()
    lines = draws.normal(channels, height, 1).to(condition.device)
    noise = noise + torch.where(streaked < STREAKED, STREAK * streak, 0.0) * lines
    low, high = settings.level
    return condition + 2 * low * (high / low) ** level * noise
