"""Two scans of a field resemble each other, whatever their contrast and shift."""

import numpy as np
import pytest
from scipy import ndimage, signal

from emdiffuse.imaging import resemblance as module
from emdiffuse.imaging.resemblance import resemblance

TISSUE = 100 + 50 * ndimage.gaussian_filter(np.random.default_rng(0).normal(size=(60, 90)), 1.5)


def test_resemblance_is_the_highest_correlation_without_wrapping_around():
    first = TISSUE[:40, :50]
    second = np.roll(first, 20, axis=1)
    surface = signal.correlate(module._structure(first), module._structure(second), method="fft")
    assert resemblance(first, second) == pytest.approx(surface.max())
    assert 0.5 < surface.max() < 0.65


def test_contrast_and_its_sign_make_no_difference_and_a_blank_image_resembles_nothing():
    assert resemblance(TISSUE, 900 - 3 * TISSUE) == pytest.approx(1)
    assert resemblance(TISSUE, np.full(TISSUE.shape, 0.7)) == 0
    assert resemblance(TISSUE[:, :45], TISSUE[:, 45:]) < 0.3


def test_values_that_are_not_finite_count_as_zero():
    damaged, zeroed = TISSUE.copy(), TISSUE.copy()
    damaged[30, [10, 40, 70]] = np.nan, np.inf, -np.inf
    zeroed[30, [10, 40, 70]] = 0
    np.testing.assert_array_equal(module._structure(damaged), module._structure(zeroed))


def test_structure_is_clipped_at_twice_its_median_without_the_padding():
    image = np.pad(TISSUE, ((0, 0), (0, 200)), constant_values=100)
    strength = np.abs(module._structure(image))
    assert strength.max() == pytest.approx(2 * np.median(strength[:, :98]), rel=0.05)
