"""Compare a denoiser with Gaussian filters by their errors, which are estimated from neighbouring slices.

Here a *stack* is one slice followed by its neighbours in order of distance: the two adjacent slices, then the
two beyond them, and so on. A method denoises the first slice. An *estimator* belongs to one stack, and
estimates the squared error of any method on it without a clean image.
"""

from collections.abc import Callable, Sequence
from functools import partial
from math import log10
from typing import NamedTuple

import numpy as np

from emdiffuse.imaging.tuning import best_sigmas
from emdiffuse.imaging.warping import precise_blur
from emdiffuse.models.neighbours.bands import FloatArray
from emdiffuse.models.neighbours.fusion import GAIN_RAMP_DB
from emdiffuse.models.neighbours.risk import StackDenoiser, error_estimator
from emdiffuse.models.neighbours.wiener import WienerFilter

ErrorEstimator = Callable[[StackDenoiser], float]


class DenoisedStack(NamedTuple):
    """A stack, its first slice as a reference denoiser gives it `alone`, and the tested `method` for it."""

    slices: FloatArray
    alone: FloatArray
    method: StackDenoiser


class StackGain(NamedTuple):
    """The gain of a method over the best Gaussian filter, which has 2 or 3 `dimensions`."""

    decibels: float
    dimensions: int


def gain_over_gaussians(stacks: Sequence[DenoisedStack]) -> StackGain | None:
    """Return the gain of a method; None if the slices differ too much to tell their noise from tissue."""
    # Use only the stacks whose neighbours help a Wiener filter, and give up if they are fewer than half.
    estimators = []
    methods = []
    for stack in stacks:
        wiener = WienerFilter(stack.slices, stack.alone)
        if wiener.gain > GAIN_RAMP_DB[0]:
            estimators.append(error_estimator(stack.slices, wiener))
            methods.append(stack.method)
    if 2 * len(estimators) < len(stacks):
        return None

    def gaussian_error(in_plane: float, along_z: float = 0) -> float:
        return _total_error(estimators, partial(_gaussian_denoise, in_plane, along_z))

    error = sum(estimate(method) for estimate, method in zip(estimators, methods, strict=True))
    flat, deep = (gaussian_error(*best_sigmas(gaussian_error, count)) for count in (1, 2))
    if min(error, flat, deep) <= 0:
        return None
    return StackGain(10 * log10(min(flat, deep) / error), dimensions=3 if deep < flat else 2)


def _total_error(estimators: Sequence[ErrorEstimator], method: StackDenoiser) -> float:
    return sum(error(method) for error in estimators)


def _gaussian_denoise(in_plane: float, along_z: float, stack: FloatArray) -> FloatArray:
    """Return the first slice of a stack after a Gaussian filter with the sigmas `in_plane` and `along_z`."""
    distances = (np.arange(len(stack)) + 1) // 2  # 0, 1, 1, 2, 2, ...
    weights = np.exp(-0.5 * (distances / max(along_z, 0.01)) ** 2)
    average = np.einsum("z,zyx->yx", weights / weights.sum(), stack)
    average += stack[0].mean() - average.mean()  # as if all slices had the brightness of the first
    return precise_blur(average, in_plane)
