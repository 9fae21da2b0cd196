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


@pytest.mark.parametrize(("binned_side", "template"), [(256, 49 * 56), (51, 49 * 56), (50, 24 * 28)])
def test_field_is_found_at_the_expected_ratio_in_unbinned_pixels(monkeypatch, binned_side, template):
    monkeypatch.setattr(matching, "BINNED_SIDE", binned_side)
    match = match_field(COARSE, FINE, expected=2)
    assert (match.ratio, match.corner) == (2, (12, 20)) and 0.99 < match.correlation <= 0.999
    assert match.score == pytest.approx(np.arctanh(match.correlation) * np.sqrt(template / 14), rel=0.02)


@pytest.mark.parametrize(("ratio", "expected", "found"), [(2, 3, 2), (2.5, 1, 2.5), (2.5, 2.52, 2.52)])
def test_other_ratio_is_searched_for_and_the_expected_one_preferred(monkeypatch, ratio, expected, found):
    monkeypatch.setattr(matching, "CANDIDATE_RATIOS", [1.5, ratio / 1.015, 8])
    monkeypatch.setattr(matching, "CERTAIN_CORRELATION", 1)
    match = match_field(rescale_image(TISSUE, 1 / ratio), FINE, expected)
    assert match.ratio == pytest.approx(found, abs=0.013 if expected == 1 else 0)


@pytest.mark.parametrize(
    ("side", "correlation", "is_match"),
    [(100, 0.35, True), (100, 0.34, False), (23, 0.91, True), (23, 0.9, False), (22, 0.99, False)],
)
def test_match_needs_a_correlation_a_score_and_a_size(monkeypatch, side, correlation, is_match):
    monkeypatch.setattr(matching, "CANDIDATE_RATIOS", [8])
    monkeypatch.setattr("cv2.minMaxLoc", lambda surface: (0, correlation, None, (0, 0)))
    image = TISSUE[:side, :side]
    assert (match_field(image, image, 1) is not None) == is_match


def test_blank_image_matches_nothing(monkeypatch):
    monkeypatch.setattr(matching, "CANDIDATE_RATIOS", [8])
    assert match_field(COARSE, 0 * FINE, 2) is None


def test_image_is_reduced_by_area_and_enlarged_by_cubic_interpolation():
    np.testing.assert_allclose(rescale_image(TISSUE, 1 / 4), block_means(TISSUE, 4), atol=1e-6)
    enlarged = rescale_image(np.array([[0, 0, 8, 0, 0, 0]] * 2), 1.5)
    assert enlarged.shape == (3, 9) and enlarged.min() < 0


def test_band_lies_between_one_and_four_pixels():
    fine, coarse = (ndimage.gaussian_filter(COARSE, sigma, mode="mirror") for sigma in (1, 4))
    np.testing.assert_allclose(matching._band_pass(np.float32(COARSE + 9)), fine - coarse, atol=1e-5)
