"""The error of a denoiser is estimated from the neighbouring slices, if these show the same tissue."""

import numpy as np
import pytest
import simulated
from scipy.ndimage import gaussian_filter

from emdiffuse.evaluation.checks.stack_denoising import DenoisedStack, gain_over_gaussians

TISSUE = simulated.tissue()[[30, 29, 31, 28, 32], :96, :96]


def gain_of(slices, method):
    return gain_over_gaussians([DenoisedStack(slices, gaussian_filter(slices[0], 1.2), method)])


def test_gains_differ_as_the_true_errors_do():
    slices = np.random.default_rng(0).normal(TISSUE, 30)
    methods = [lambda stack: stack[0], lambda stack: gaussian_filter(stack[0], 0.6)]
    none, weak = (gain_of(slices, method) for method in methods)
    errors = [np.mean((method(slices) - TISSUE[0]) ** 2) for method in methods]
    assert none.decibels < weak.decibels < 0 and weak.dimensions == 3
    assert weak.decibels - none.decibels == pytest.approx(10 * np.log10(errors[0] / errors[1]), abs=0.6)


def test_unrelated_slices_give_no_gain():
    assert gain_of(np.random.default_rng(0).normal(size=(5, 96, 96)), lambda stack: stack[0]) is None
