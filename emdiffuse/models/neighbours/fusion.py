"""Denoise a slice with its neighbours where they agree with it, and alone where they do not.

1. The Wiener filter along z (`wiener`) gives the best linear estimate, but knows nothing of membranes.
2. A denoiser of single images, which does know them, is applied to the average of the slices. The part of
   its result that no linear filter can give is added to the Wiener estimate. The sum is the *draft*.
3. A small network, the *refiner*, corrects the draft pixel by pixel. Its input, the *context*, shows how
   structures move from slice to slice. It was trained on drafts made with the constants below.

The *removed part* is the noisy slice minus a denoised version of it. Ideally it contains only noise.
"""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from emdiffuse.models.filters import fast_gaussian
from emdiffuse.models.neighbours.bands import FloatArray
from emdiffuse.models.neighbours.covariance import EPSILON
from emdiffuse.models.neighbours.networks import NEIGHBOUR_COUNT
from emdiffuse.models.neighbours.wiener import WienerFilter

AVERAGING_STRENGTH = 0.7
"""Blend between the slice (0) and the average of the slices (1) that the denoiser gets. At 1, the remaining
noise would no longer look like noise."""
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


class FusedSlice[ImageType: (Tensor, FloatArray)](NamedTuple):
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
    # Use the neighbours only as far as the Wiener filter expects to gain from them.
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

    # The context describes the slice, the three estimates, and the neighbours. The factors 1/2 and 3 give all
    # channels similar amplitudes.
    slice_channels = torch.stack(
        [tissue / 2, torch.full_like(tissue, wiener.level / 2), wiener.image - linear]
    )
    estimate_channels = torch.stack([estimate, denoised, alone]).sub_(linear).mul_(3)
    return DraftEstimate(
        estimate, average, torch.cat([slice_channels, estimate_channels, _neighbour_channels(tissue, wiener)])
    )


def _neighbour_channels(tissue: Tensor, wiener: WienerFilter) -> Tensor:
    """Return two channels (y, x) for each of the nearest neighbours: how its tissue differs, and its noise.

    `tissue` is the linear estimate of the slice, without its mean. A neighbour is scaled to the same
    contrast, and weighted by its correlation with `tissue`. The channels of a missing neighbour are zero.
    """
    pairs = tissue.new_zeros((NEIGHBOUR_COUNT, 2, *tissue.shape))
    count = min(len(wiener.slices) - 1, NEIGHBOUR_COUNT)
    if count:
        neighbours, noise = wiener.split(slice(1, count + 1))
        covariance = (neighbours * tissue).mean((1, 2), keepdim=True)
        variance = (neighbours * neighbours).mean((1, 2), keepdim=True)
        slope = covariance / (variance + EPSILON)
        correlation = covariance.abs() / ((variance * tissue.square().mean()).sqrt() + EPSILON)
        # The difference is `slope * neighbours - correlation * tissue`, computed in place.
        torch.addcmul(neighbours.mul_(slope), correlation, tissue, value=-1, out=pairs[:count, 0])
        torch.mul(noise, slope, out=pairs[:count, 1])
    return pairs.flatten(0, 1)


def agreement_weight(removed: Tensor, removed_by_other: Tensor) -> Tensor:
    """Return 1 where a method has removed no more than noise, and 0 where it adds or erases structure.

    Both images (y, x) are removed parts: of that method, and of the one that would take its place.
    """
    # Smoothing suppresses noise more than structure, so removed structure stands out in the local power.
    power, other_power = fast_gaussian(
        fast_gaussian(torch.stack([removed, removed_by_other]), DETAIL_SIGMA).square(), POWER_WINDOW_SIGMA
    )
    noise = torch.maximum(power.median(), other_power) + EPSILON  # noise may vary with the brightness
    ramp_start, ramp_end = EXCESS_POWER_RAMP
    return ((ramp_end - power / noise) / (ramp_end - ramp_start)).clamp(0, 1)
