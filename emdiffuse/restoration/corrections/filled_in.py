"""Add to the uncertainty where a part of a slice was filled in from its neighbours, and not measured.

Such a part is smooth, so a network takes it for especially clean. It is recognised because it has less
*grain* (local amplitude of the finest diagonal detail) than both neighbours have at the same position. No
mask is needed, so the stack may have been cropped or aligned since. The error of the part is that of an
interpolation, which grows with the difference between the neighbours, and with their noise.
"""

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.models.filters import fast_gaussian

WINDOW_SIGMA = 2.5
"""Standard deviation of the window in which differences are measured, in pixels."""
NOISE_SIGMA = 1.0
"""Standard deviation of the Gaussian that removes the noise from a difference, in pixels."""
GRAIN_WINDOWS = {WINDOW_SIGMA: (0.3, 0.5), 6.0: (0.6, 0.7)}
"""Maps the sigma of each window in which grain is measured to two ratios.

A pixel counts as filled in if its grain, relative to that of the neighbours, is below the first ratio, and as
measured above the second. The narrow window finds a fold. The wide one is precise enough for clean slices,
which are hardly smoothed when they are filled in.
"""
INTERPOLATION_ERROR_RATIO = 0.6
"""Error of an interpolated slice, relative to the difference between its neighbours. It is 0.5 if the tissue
changes like a random walk, and 0.87 if the slices are unrelated."""
MEAN_NOISE_RATIO = 8**-0.5
"""Noise of the mean of two slices, relative to their grain, which is twice the noise of each."""
EPSILON = 1e-6
"""Prevents a division by zero in blank regions."""


def filling_error(before: Tensor, image: Tensor, after: Tensor) -> Tensor:
    """Return the standard deviation (y, x) of an image where it was filled in, and 0 elsewhere."""
    slices = torch.stack([before, image, after])
    error = interpolation_error(before, after)
    max_error = torch.zeros_like(image)
    for sigma, (filled_ratio, measured_ratio) in GRAIN_WINDOWS.items():
        grain = _grain(slices, sigma)
        neighbour_grain = torch.minimum(grain[0], grain[2])
        ratio = (grain[1] + EPSILON) / (neighbour_grain + EPSILON)
        filled_weight = ((measured_ratio - ratio) / (measured_ratio - filled_ratio)).clamp(0, 1)
        max_error = max_error.maximum(filled_weight * error.hypot(MEAN_NOISE_RATIO * neighbour_grain))
    return max_error


def interpolation_error(before: Tensor, after: Tensor) -> Tensor:
    """Return the standard deviation (y, x) of the error of a slice that is interpolated between two."""
    difference = fast_gaussian((after - before)[None], NOISE_SIGMA)
    return INTERPOLATION_ERROR_RATIO * _local_amplitude(difference, WINDOW_SIGMA)[0]


def _grain(images: Tensor, sigma: float) -> Tensor:
    """Return the local amplitude of the finest diagonal detail of images (n, y, x)."""
    detail = images.diff(dim=1).diff(dim=2)
    return _local_amplitude(F.pad(detail, (0, 1, 0, 1)), sigma)


def _local_amplitude(images: Tensor, sigma: float) -> Tensor:
    return fast_gaussian(images * images, sigma).clamp(min=0).sqrt()
