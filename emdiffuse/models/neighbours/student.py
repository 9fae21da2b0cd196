"""Denoise a slice with its neighbours by the Wiener filter along z and one small network.

The network, the *student*, corrects the Wiener estimate. It was trained to give the result of `fusion`, which
takes three larger networks. It suits only close slices, as it takes for noise what they do not share.

`wiener` is the filter of a stack: `wiener.image` is the slice to denoise, `wiener.slices` are that slice and
its neighbours, and `wiener.level` is the standard deviation of its noise.
"""

import numpy as np
import torch
from torch import Tensor

from emdiffuse.core.networks.periodic import periodic_part
from emdiffuse.models.neighbours.fusion import AVERAGING_STRENGTH, DraftEstimate, FusedSlice, ImageOperator
from emdiffuse.models.neighbours.networks import NEIGHBOUR_COUNT
from emdiffuse.models.neighbours.wiener import WienerFilter


def fuse_by_student(
    wiener: WienerFilter, denoise: ImageOperator, student: ImageOperator
) -> FusedSlice[Tensor]:
    """Correct the Wiener estimate by the student, and put back periodic structure.

    The denoiser of images, `denoise`, runs only if all neighbours are blank or copies.
    """
    image = wiener.image
    if len(wiener.slices) == 1:
        return FusedSlice(denoise(image), average=image, share=0.0)
    linear, average, context = linear_draft(wiener)
    denoised = linear - student(context)
    # Find periodic structure in the removed part, with the less noisy average as a guide to its peaks.
    denoised += periodic_part((image - denoised)[None, None], (average - denoised)[None, None])[0, 0]
    return FusedSlice(denoised, average, share=1.0)


def linear_draft(wiener: WienerFilter) -> DraftEstimate:
    """Return the Wiener estimate, the average of the slices, and the student's input.

    The nearest neighbours are compared with the estimate at equal contrast. Each difference is weighted by
    the neighbour's correlation with the slice, and is zero if the neighbour is missing.
    """
    linear, average = wiener.estimates(AVERAGING_STRENGTH)
    context = linear.new_zeros((4 + NEIGHBOUR_COUNT, *linear.shape))
    tissue = linear - linear.mean()

    # Four channels describe the slice itself. Halving the first two gives all similar amplitudes.
    torch.mul(tissue, 0.5, out=context[0])
    context[1].fill_(wiener.level / 2)
    torch.sub(wiener.image, linear, out=context[2])
    torch.sub(average, linear, out=context[3])

    # One channel for each neighbour holds `slope * (neighbour - its mean) - correlation * tissue`.
    covariance = np.average(wiener.covariance, axis=0, weights=wiener.bands.sizes)
    for n, neighbour in enumerate(wiener.slices[1 : NEIGHBOUR_COUNT + 1], 1):
        slope = covariance[0, n] / covariance[n, n]
        correlation = abs(covariance[0, n]) / np.sqrt(covariance[0, 0] * covariance[n, n])
        difference = torch.sub(neighbour, neighbour.mean(), out=context[3 + n])
        difference.mul_(slope).sub_(tissue, alpha=correlation)
    return DraftEstimate(linear, average, context)
