"""Add to the uncertainty where a part of a slice was filled in from its neighbours, and not measured.

Such a part is smooth, so a network takes it for especially clean. It is recognised by lacking the grain that
both neighbours have at the same place; no mask is needed, and it may have been cropped or aligned since. Its
error is that of an interpolation, which grows with the difference between the neighbours, and with their
noise.
"""

from __future__ import annotations

import torch
import torch.nn.functional as F
from torch import Tensor

from emdiffuse.models.filters import blur

SIGMA = 2.5
"""Standard deviation of the window in which differences are measured, in pixels."""
NOISE_SIGMA = 1.0
"""Standard deviation of the Gaussian that removes the noise from a difference, in pixels."""
WINDOWS = {SIGMA: (0.3, 0.5), 6.0: (0.6, 0.7)}
"""Windows in which grain is measured, each with the range of grain, relative to that of the neighbours, over
which a pixel goes from filled in to measured. The narrow one finds a fold. The wide one is precise enough for
clean slices, which are hardly smoothed when they are filled in."""
ERROR = 0.6
"""Error of an interpolated slice, relative to the difference between its neighbours. It is 0.5 if the tissue
changes like a random walk, and 0.87 if the slices are unrelated."""
NOISE_OF_MEAN = 8**-0.5
"""Noise of the mean of two slices, relative to their grain, which is twice the noise of each."""
TINY = 1e-6


def filling_error(before: Tensor, image: Tensor, after: Tensor) -> Tensor:
    """Return the standard deviation (y, x) of an image where it was filled in, and 0 elsewhere."""
    slices = torch.stack([before, image, after])
    error = interpolation_error(before, after)
    largest = torch.zeros_like(image)
    for sigma, (filled, measured) in WINDOWS.items():
        grain = _grain(slices, sigma)
        of_neighbours = torch.minimum(grain[0], grain[2])
        ratio = (grain[1] + TINY) / (of_neighbours + TINY)
        share = ((measured - ratio) / (measured - filled)).clamp(0, 1)
        largest = largest.maximum(share * error.hypot(NOISE_OF_MEAN * of_neighbours))
    return largest


def interpolation_error(before: Tensor, after: Tensor) -> Tensor:
    """Return the standard deviation (y, x) of the error of a slice that is interpolated between two."""
    difference = blur((after - before)[None], NOISE_SIGMA)
    return ERROR * _local_amplitude(difference, SIGMA)[0]


def _grain(images: Tensor, sigma: float) -> Tensor:
    """Return the local amplitude of the finest diagonal detail of images (n, y, x)."""
    detail = images.diff(dim=1).diff(dim=2)
    return _local_amplitude(F.pad(detail, (0, 1, 0, 1)), sigma)


def _local_amplitude(images: Tensor, sigma: float) -> Tensor:
    return blur(images * images, sigma).clamp(min=0).sqrt()
