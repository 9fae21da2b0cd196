"""Two scans of a field resemble each other, whatever their contrast and shift."""

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.imaging.resemblance import resemblance

TISSUE = 100 + 50 * ndimage.gaussian_filter(np.random.default_rng(0).normal(size=(60, 90)), 1.5)


def test_contrast_and_its_sign_make_no_difference_and_a_blank_image_resembles_nothing():
    assert resemblance(TISSUE, 900 - 3 * TISSUE) == pytest.approx(1)
    assert resemblance(TISSUE, np.full(TISSUE.shape, 0.7)) == 0
    assert resemblance(TISSUE[:, :45], TISSUE[:, 45:]) < 0.3


def test_shifted_scan_resembles_the_other_as_far_as_they_overlap():
    assert resemblance(TISSUE[:, :60], TISSUE[:, 15:75]) == pytest.approx(45 / 60, abs=0.1)


def test_values_that_are_not_finite_and_padding_do_not_hide_the_resemblance():
    damaged = TISSUE.copy()
    damaged[30, [10, 40, 70]] = np.nan, np.inf, -np.inf
    assert resemblance(TISSUE, damaged) > 0.7
    padded = [np.pad(half, ((0, 0), (0, 200)), constant_values=100) for half in np.hsplit(TISSUE, 2)]
    assert resemblance(*padded) < 0.3
