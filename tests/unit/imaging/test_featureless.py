"""Featureless regions are found with their rims."""

import numpy as np
import pytest

from emdiffuse.imaging.featureless import featureless_mask


def chequered(contrasts, level=100):
    """Return an image whose bins of 4 x 4 pixels alternate around a level."""
    signs = (-1.0) ** np.indices(contrasts.shape).sum(0)
    return np.kron(level + contrasts * signs, np.ones((4, 4)))


@pytest.mark.parametrize(("contrast", "is_found"), [(0.5, True), (4, False)])
@pytest.mark.parametrize("level", [100, 1e9])
def test_region_with_a_small_part_of_the_contrast_is_featureless(contrast, is_found, level):
    contrasts = np.full((24, 30), 10.0)
    contrasts[4:11, 9:17] = contrast
    expected = np.zeros((96, 120), bool)
    expected[8:52, 28:76] = is_found
    np.testing.assert_array_equal(featureless_mask(chequered(contrasts, level)), expected)


def test_region_of_nan_may_fill_most_of_the_image_and_reach_into_its_remainder():
    contrasts = np.full((8, 40), np.nan)
    contrasts[:, :8] = 10
    mask = featureless_mask(chequered(contrasts)[:30, :159])
    np.testing.assert_array_equal(mask, np.indices((30, 159))[1] >= 24)


def test_contrast_of_less_than_a_quarter_of_the_image_sets_no_standard():
    contrasts = np.ones((7, 40))
    contrasts[:, :6] = 100
    assert not featureless_mask(chequered(contrasts)).any()


def test_noise_within_the_bins_is_no_feature():
    contrasts = np.full((7, 40), 10.0)
    contrasts[:, 30:] = 0
    noise = np.kron(np.random.default_rng(0).normal(0, 20, (7, 40)), np.outer([1, -1, -1, 1], [1, -1, -1, 1]))
    image = chequered(contrasts) + noise
    np.testing.assert_array_equal(featureless_mask(image), np.indices(image.shape)[1] >= 112)
    assert not featureless_mask(image[:27]).any()


def test_blank_image_has_no_region_that_stands_out():
    assert not featureless_mask(np.zeros((28, 32))).any()
