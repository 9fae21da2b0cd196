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

from emdiffuse.models.filters import fast_gaussian
from emdiffuse.models.neighbours.bands import FloatArray
from emdiffuse.models.neighbours.covariance import EPSILON
from emdiffuse.models.neighbours.networks import NEIGHBOUR_COUNT
from emdiffuse.models.neighbours.wiener import WienerFilter

AVERAGING_STRENGTH = 0.7
"""Strength of the average that the denoiser sees; at 1, what is left of the noise no longer looks like it."""
NONLINEAR_WEIGHT = 0.8
"""Weight of the nonlinear part of the denoiser's result."""
GAIN_RAMP_DB = (0.08, 0.2)
"""Expected gains in dB at which the weight of the neighbours starts to rise from 0, and reaches 1."""
EXCESS_POWER_RAMP = (2.0, 3.5)
"""Local power of the removed part, relative to that of noise, at which the weight of the neighbours starts to
fall, and reaches 0."""
DETAIL_SIGMA = 1.0
"""Sigma of the Gaussian that suppresses noise in the removed part, in pixels."""
POWER_WINDOW_SIGMA = 3.0
"""Sigma of the Gaussian that averages the power of that part, in pixels."""
ImageOperator = Callable[[Tensor], Tensor]
ImageType = TypeVar("ImageType", Tensor, FloatArray)


class FusedSlice(NamedTuple, Generic[ImageType]):
    """A slice that was denoised with its neighbours.

    * denoised: the result (y, x).
    * average: the average (y, x) of the slices that contributed to it.
    * share: the weight of the neighbours, from 0 (not used) to 1.
    """

    denoised: ImageType
    average: ImageType
    share: float


class DraftEstimate(NamedTuple):
    """An estimate of a slice, before a network corrects it.

    * estimate: (y, x).
    * average: the average (y, x) of the slices.
    * context: the input (channel, y, x) of that network.
    """

    estimate: Tensor
    average: Tensor
    context: Tensor


def fuse_by_refiner(
    wiener: WienerFilter, alone: Tensor, denoise: ImageOperator, refine: ImageOperator
) -> FusedSlice[Tensor]:
    """Denoise the first slice of a stack with a denoiser of images and the refiner.

    * wiener: the filter of the stack.
    * alone: the slice (y, x), denoised without its neighbours.
    * denoise: the denoiser of images.
    * refine: maps the context of a draft to its predicted error.
    """
    image = wiener.image
    neighbour_weight = float(np.interp(wiener.gain, GAIN_RAMP_DB, (0, 1)))
    if not neighbour_weight:
        return FusedSlice(alone, image, 0.0)
    estimate, average, context = make_draft(wiener, alone, denoise)
    fused = estimate - refine(context)
    weight = neighbour_weight * agreement_weight(image - fused, image - alone)
    return FusedSlice(torch.lerp(alone, fused, weight), torch.lerp(image, average, weight), neighbour_weight)


def make_draft(wiener: WienerFilter, alone: Tensor, denoise: ImageOperator) -> DraftEstimate:
    """Combine the linear estimate with the denoiser's, and assemble the input of the refiner."""
    linear, average = wiener.estimates(AVERAGING_STRENGTH)
    denoised = denoise(average)
    estimate = linear + NONLINEAR_WEIGHT * wiener.nonlinear_part(denoised - linear)
    tissue = linear - linear.mean()
    # the factors give all channels similar amplitudes
    slice_channels = torch.stack(
        [tissue / 2, torch.full_like(tissue, wiener.level / 2), wiener.image - linear]
    )
    estimate_channels = torch.stack([estimate, denoised, alone]).sub_(linear).mul_(3)
    return DraftEstimate(
        estimate, average, torch.cat([slice_channels, estimate_channels, _neighbour_channels(tissue, wiener)])
    )


def _neighbour_channels(tissue: Tensor, wiener: WienerFilter) -> Tensor:
    """Return how each of the nearest neighbours differs at equal contrast, and its noise.

    Both are weighted by the neighbour's correlation with the tissue, and are zero if it is missing.
    """
    pairs = tissue.new_zeros((NEIGHBOUR_COUNT, 2, *tissue.shape))
    count = min(len(wiener.slices) - 1, NEIGHBOUR_COUNT)
    if count:
        neighbours, noise = wiener.split(slice(1, count + 1))
        covariance = (neighbours * tissue).mean((1, 2), keepdim=True)
        variance = (neighbours * neighbours).mean((1, 2), keepdim=True)
        slope = covariance / (variance + EPSILON)
        correlation = covariance.abs() / ((variance * tissue.square().mean()).sqrt() + EPSILON)
        torch.addcmul(neighbours.mul_(slope), correlation, tissue, value=-1, out=pairs[:count, 0])
        torch.mul(noise, slope, out=pairs[:count, 1])
    return pairs.flatten(0, 1)


def agreement_weight(removed: Tensor, removed_alone: Tensor) -> Tensor:
    """Return 1 where no more than noise was removed, and 0 where the neighbours add or erase structure."""
    power, power_alone = fast_gaussian(
        fast_gaussian(torch.stack([removed, removed_alone]), DETAIL_SIGMA).square(), POWER_WINDOW_SIGMA
    )
    noise = torch.maximum(power.median(), power_alone) + EPSILON  # noise may vary with the brightness
    return ((EXCESS_POWER_RAMP[1] - power / noise) / (EXCESS_POWER_RAMP[1] - EXCESS_POWER_RAMP[0])).clamp(
        0, 1
    )
