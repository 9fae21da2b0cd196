"""A background that the detector clipped gets the noise of the tissue."""

import numpy as np
import pytest
from numpy.testing import assert_allclose, assert_array_equal

from emdiffuse.imaging import ground
from emdiffuse.imaging.ground import add_background_noise

Y, X = np.indices((64, 100))
NOTHING = np.zeros(X.shape, bool)
TISSUE = 100 + 3.0 * (-1) ** (Y + X)
SIGMA = 4 * 3 / 2 / 0.6745
"""The noise that the diagonal detail of `TISSUE` shows."""


@pytest.mark.parametrize(("level", "shown"), [(250, 106), (10, 94), (104, 104)])
def test_background_gets_seeded_noise_near_the_range_of_the_tissue(level, shown):
    plane = np.where(X < 30, level, TISSUE)
    plane[-1, -1] = 0 if level > 100 else 200
    noisy, background = add_background_noise(plane, NOTHING, seed=5)
    noise = SIGMA * np.random.default_rng(5).standard_normal((64, 30), np.float32)
    assert_array_equal(background[:, :38], X[:, :38] < 30)
    assert_allclose(noisy[:, :30], (shown + noise).clip(plane.min(), plane.max()), rtol=1e-5)
    assert_array_equal(noisy[:, 30:], plane[:, 30:])
    assert (plane[:, :30] == level).all()


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize(("distance", "width"), [(0.49, 30), (0.51, 26)])
def test_background_stays_within_half_a_sigma_of_the_clipped_value(sign, distance, width):
    plane = np.select([X < 26, X < 30], [250, 250 - distance * SIGMA], TISSUE)
    plane[-1, -1] = 0
    assert_array_equal(add_background_noise(sign * plane, NOTHING, 0)[1], width > X)


def test_ignored_pixels_are_neither_background_nor_the_extremes():
    plane = np.where(X < 30, 250, TISSUE)
    plane[0, 80], plane[-1, -1] = 999, 0
    assert_array_equal(add_background_noise(plane, Y < 5, 0)[1], (X < 30) & (Y >= 5))
    plane[-1, -1] = -np.inf
    assert add_background_noise(plane, Y < 5, 0) is None


@pytest.mark.parametrize(("width", "is_found"), [(15, True), (14, False)])
def test_background_holds_a_square_of_fifteen_pixels(width, is_found):
    plane = np.where((X >= 20) & (20 + width > X), 250, TISSUE)
    plane[-1, -1] = 0
    assert (add_background_noise(plane, NOTHING, 0) is not None) == is_found


@pytest.mark.parametrize(("width", "is_found"), [(56, True), (55, False)])
def test_noise_is_measured_in_at_least_64_blocks(width, is_found):
    plane = np.where(X < 22, 250, TISSUE)[:, :width]
    plane[-1, -1] = 0
    assert (add_background_noise(plane, NOTHING[:, :width], 0) is not None) == is_found


@pytest.mark.parametrize(("coarse", "sigma"), [(1.5 * SIGMA, 1.5 * SIGMA), (9 * SIGMA, 2 * SIGMA)])
def test_correlated_noise_counts_up_to_twice_the_finest(monkeypatch, coarse, sigma):
    monkeypatch.setattr(ground, "two_scale_haar_noise", lambda tissue: coarse)
    plane = np.where(X < 30, 250, TISSUE)
    plane[-1, -1] = 0
    noisy, background = add_background_noise(plane, NOTHING, 0)
    assert noisy[background].std() == pytest.approx(sigma, rel=0.05)


def test_region_needs_a_tenth_of_a_square_clipped_but_not_nearly_the_whole_image():
    clipped = np.zeros((60, 70), bool)
    clipped[20, 30:45] = clipped[34, 30:37] = True
    assert ground._clipped_regions(clipped) is None
    clipped[34, 44] = True
    assert_array_equal(ground._clipped_regions(clipped), np.pad(np.ones((15, 15)), ((20, 25), (30, 25))))
    assert ground._clipped_regions(X < 90).all(0)[:90].all() and ground._clipped_regions(X < 91) is None
    assert ground._clipped_regions((X % 8 == 0) & (Y % 8 == 0)) is None


@pytest.mark.parametrize(("limit", "corners"), [(6, [4, 8, 52, 56, 60]), (5, [4, 52, 60]), (2, [4, 56])])
def test_whole_blocks_are_sampled_evenly(monkeypatch, limit, corners):
    monkeypatch.setattr(ground, "MAX_BLOCKS", limit)
    plane = np.arange(9 * 13).reshape(9, 13)
    expected = np.vstack([corner + plane[:4, :4] for corner in corners])
    assert_array_equal(ground._sample_blocks(plane, plane > 0), expected)
