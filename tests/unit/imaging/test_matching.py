"""A fine image is located in a coarse one, with the ratio of their pixel sizes."""

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.imaging import matching
from emdiffuse.imaging.matching import match_field, rescale_image
from emdiffuse.imaging.resampling import block_means

TISSUE = ndimage.gaussian_filter(np.random.default_rng(0).normal(size=(200, 240)), 3)
COARSE = block_means(TISSUE, 2)
FINE = TISSUE[24:164, 40:200]


def test_image_is_reduced_by_area_and_enlarged_by_cubic_interpolation():
    np.testing.assert_allclose(rescale_image(TISSUE, 1 / 4), block_means(TISSUE, 4), atol=1e-6)
    enlarged = rescale_image(np.array([[0, 0, 8, 0, 0, 0]] * 2), 1.5)
    assert enlarged.shape == (3, 9) and enlarged.min() < 0


@pytest.mark.parametrize("binned_side", [256, 50])
def test_field_is_located_in_the_pixels_of_the_coarse_image(monkeypatch, binned_side):
    monkeypatch.setattr(matching, "BINNED_SIDE", binned_side)
    match = match_field(COARSE, FINE, expected=2)
    assert (match.ratio, match.corner) == (2, (24 / 2, 40 / 2)) and match.correlation > 0.95


def test_ratio_is_found_if_another_one_was_expected():
    assert match_field(rescale_image(TISSUE, 1 / 2.5), FINE, 1).ratio == pytest.approx(2.5, rel=0.02)


@pytest.mark.parametrize(
    "fine",
    [0 * FINE, FINE[::-1], FINE[::-1][:50, :50], FINE[:20, :20]],
    ids=["blank", "unrelated", "alike by chance", "tiny"],
)
def test_image_without_enough_common_tissue_matches_nothing(fine):
    assert match_field(COARSE, fine, 2) is None


@pytest.mark.parametrize("expected", [2.01, 3])
def test_whole_ratio_is_preferred_to_similar_ones(expected):
    assert match_field(COARSE, FINE, expected).ratio == 2
