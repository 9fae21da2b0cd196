"""Denoise a slice with its neighbours by the Wiener filter along z and one small network.

The network, the *student*, corrects the Wiener estimate. It was trained to give the result of `fusion`, which
takes three larger networks. The denoiser of images runs only if the neighbours are of no use.

`wiener` is the filter of a stack: `wiener.image` is the slice to denoise, `wiener.slices` are that slice and
its neighbours, and `wiener.level` is the standard deviation of its noise. The *removed part* is the noisy
slice minus a denoised version of it, and ideally contains only noise.
"""

from __future__ import annotations

import numpy as np
import torch
from torch import Tensor

from emdiffuse.core.networks.periodic import periodic_part
from emdiffuse.models.neighbours.fusion import (
    AVERAGING_STRENGTH,
    DraftEstimate,
    FusedSlice,
    ImageOperator,
    agreement_weight,
)
from emdiffuse.models.neighbours.networks import NEIGHBOUR_COUNT
from emdiffuse.models.neighbours.wiener import WienerFilter

MIN_GAIN_DB = 0.03
"""Expected gain in dB below which a slice may be denoised alone."""
TRUSTED_REMOVED_FRACTION = 0.63
"""Fraction of the noise power that the denoiser of images must remove to be trusted."""
MIN_REMOVED_RATIO = 0.75
"""Power that the denoiser of images must otherwise remove, relative to what the student removes. It usually
reaches 0.85 or more."""


def fuse_by_student(
    wiener: WienerFilter, denoise: ImageOperator, student: ImageOperator
) -> FusedSlice[Tensor]:
    """Denoise the first slice of a stack, given its filter, a denoiser of images and the student.

    The denoiser of images mistakes noise for tissue if an alignment has resampled the slice, and then loses
    up to 9 dB. Its result is therefore dropped if it removes much less than the student. It also mistakes
    dense tissue for noise, such as chromatin or a cloud of vesicles, and gives way to the student there.
    """
    image = wiener.image
    if len(wiener.slices) == 1:
        return FusedSlice(denoise(image), average=image, share=0.0)
    fused = _denoise_with_student(wiener, student)
    if wiener.gain >= MIN_GAIN_DB:
        return fused

    # The neighbours promise little, so use them only where the denoiser of images has failed.
    alone = denoise(image)
    removed, removed_by_student = image - alone, image - fused.denoised
    expected_variance = min(
        TRUSTED_REMOVED_FRACTION * wiener.level**2, MIN_REMOVED_RATIO * float(removed_by_student.var())
    )
    if removed.var() < expected_variance or _erases_tissue(wiener, removed):
        return fused
    weight = agreement_weight(removed, removed_by_student)
    return FusedSlice(torch.lerp(fused.denoised, alone, weight), average=image, share=0.0)


def _erases_tissue(wiener: WienerFilter, removed: Tensor) -> bool:
    """Return whether the removed part (y, x) covaries with a neighbour by more than the noise variance."""
    shared = np.average(wiener.shared(removed), axis=0, weights=wiener.bands.sizes)
    return bool(shared[1:].max() > wiener.level**2)


def _denoise_with_student(wiener: WienerFilter, student: ImageOperator) -> FusedSlice[Tensor]:
    """Correct the Wiener estimate by the student, and put back periodic structure."""
    image = wiener.image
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
