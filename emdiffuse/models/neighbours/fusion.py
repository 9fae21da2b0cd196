"""Denoise a slice with its neighbours where they agree with it, and alone where they do not.

The Wiener filter along z (`wiener`) is the best linear estimate, but knows nothing of membranes. A denoiser
of images does. It is shown the average of the slices, and the part of its result that no linear filter
gives is added to the estimate. A small network then corrects this draft pixel by pixel, as it sees how
structures move from slice to slice. It was trained on drafts made with these constants.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, NamedTuple, TypeVar

import numpy as np
import torch
from torch import Tensor

from emdiffuse.models.filters import blur
from emdiffuse.models.neighbours.bands import Floats
from emdiffuse.models.neighbours.covariance import TINY
from emdiffuse.models.neighbours.networks import NEAREST
from emdiffuse.models.neighbours.wiener import WienerFilter

AVERAGING = 0.7
"""Strength of the average that the denoiser sees; at 1, what is left of the noise no longer looks like it."""
NONLINEAR = 0.8
"""Weight of the nonlinear part of the denoiser's result."""
GAINS = (0.08, 0.2)
"""Expected gains in dB from which neighbours are used at all, and in full."""
EXCESS = (2.0, 3.5)
"""Local power of the removed part, relative to that of noise, at which neighbours fade out, and are gone."""
DETAIL, WINDOW = 1.0, 3.0
"""Gaussians that suppress noise in the removed part, and that average its power, in pixels."""
Operator = Callable[[Tensor], Tensor]
Image = TypeVar("Image", Tensor, Floats)


class Fusion(NamedTuple, Generic[Image]):
    """A denoised slice (y, x), the average of the slices that went into it, and the neighbours' share."""

    denoised: Image
    average: Image
    share: float


class Draft(NamedTuple):
    """An estimate of a slice (y, x), the average of the slices, and a network's input (channel, y, x)."""

    estimate: Tensor
    average: Tensor
    context: Tensor


def fuse_by_refiner(
    wiener: WienerFilter, alone: Tensor, denoise: Operator, refine: Operator
) -> Fusion[Tensor]:
    """Denoise the first slice of a stack, given its filter, the slice denoised `alone`, and two networks."""
    image = wiener.image
    share = float(np.interp(wiener.gain, GAINS, (0, 1)))
    if not share:
        return Fusion(alone, image, 0.0)
    estimate, average, context = draft(wiener, alone, denoise)
    together = estimate - refine(context)
    weight = share * agreement(image - together, image - alone)
    return Fusion(torch.lerp(alone, together, weight), torch.lerp(image, average, weight), share)


def draft(wiener: WienerFilter, alone: Tensor, denoise: Operator) -> Draft:
    """Combine the linear estimate with the denoiser's, and collect what shows where the result is wrong."""
    linear, average = wiener.estimates(AVERAGING)
    denoised = denoise(average)
    estimate = linear + NONLINEAR * wiener.unexplained(denoised - linear)
    tissue = linear - linear.mean()
    # the factors give all channels similar amplitudes
    own = torch.stack([tissue / 2, torch.full_like(tissue, wiener.level / 2), wiener.image - linear])
    results = torch.stack([estimate, denoised, alone]).sub_(linear).mul_(3)
    return Draft(estimate, average, torch.cat([own, results, _compare(tissue, wiener)]))


def _compare(tissue: Tensor, wiener: WienerFilter) -> Tensor:
    """Return how each of the nearest neighbours differs at equal contrast, and its noise.

    Both are weighted by the neighbour's correlation with the tissue, and are zero if it is missing.
    """
    pairs = tissue.new_zeros((NEAREST, 2, *tissue.shape))
    count = min(len(wiener.slices) - 1, NEAREST)
    if count:
        neighbours, noise = wiener.split(slice(1, count + 1))
        covariance, variance = ((neighbours * each).mean((1, 2), True) for each in (tissue, neighbours))
        slope = covariance / (variance + TINY)
        correlation = covariance.abs() / ((variance * tissue.square().mean()).sqrt() + TINY)
        torch.addcmul(neighbours.mul_(slope), correlation, tissue, value=-1, out=pairs[:count, 0])
        torch.mul(noise, slope, out=pairs[:count, 1])
    return pairs.flatten(0, 1)


def agreement(removed: Tensor, removed_alone: Tensor) -> Tensor:
    """Return 1 where no more than noise was removed, and 0 where the neighbours add or erase structure."""
    power, power_alone = blur(blur(torch.stack([removed, removed_alone]), DETAIL).square(), WINDOW)
    noise = torch.maximum(power.median(), power_alone) + TINY  # noise may vary with the brightness
    return ((EXCESS[1] - power / noise) / (EXCESS[1] - EXCESS[0])).clamp(0, 1)
