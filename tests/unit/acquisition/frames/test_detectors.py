"""The formulas by which two detectors are matched, and their bands are weighted."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.frames import detectors
from emdiffuse.acquisition.frames.detectors import DetectorMatch, fuse_detectors, match_detector

Y, X = np.indices((48, 64), np.float32)
CHECKS = 1 - 2 * ((Y + X) % 2)
"""A pattern that lies wholly in the finest band."""
CENTRE = np.s_[20:28, 28:36]


def noise(seed):
    return np.random.default_rng(seed).normal(size=X.shape).astype(np.float32)


def match(primary_noise, difference_noise, gain=1):
    return DetectorMatch((0, 0), gain, np.full(3, primary_noise, float), np.full(3, difference_noise, float))


@pytest.mark.parametrize("offset", [(0, 2.25), (-3.5, 0), (1, -0.75)])
def test_shift_is_exact_for_a_quadratic_surface_and_repeats_the_edge(offset):
    shifted = detectors._shift_image(Y**2 + X**2 + X * Y, offset)
    y, x = Y + offset[0], X + offset[1]
    np.testing.assert_allclose(shifted[6:-6, 6:-6], (y**2 + x**2 + x * y)[6:-6, 6:-6], rtol=1e-3)
    assert detectors._shift_image(X, (0, -3))[0, :5].tolist() == [0, 0, 0, 0, 1]


def test_negligible_offset_is_not_corrected(monkeypatch):
    monkeypatch.setattr(detectors, "subpixel_peak", lambda surface: np.array([0.19, -0.2]))
    assert detectors._find_offset([noise(0)], [noise(0)]) == (0, -0.2)


@pytest.mark.parametrize(
    ("offset", "shape"), [((0.5, -8), (32, 48)), ((0, 1.2), (44, 60)), ((0, 0), (48, 64)), ((8.1, 0), None)]
)
def test_margin_that_the_offset_leaves_unknown_is_cropped(monkeypatch, offset, shape):
    shapes = []
    monkeypatch.setattr(detectors, "_find_offset", lambda *patches: offset)
    monkeypatch.setattr(detectors, "correlation", lambda first, second: shapes.append(second.shape) or 0)
    assert match_detector([noise(0)], [noise(1)]) is None
    assert shapes == ([shape] if shape else [])


@pytest.mark.parametrize(
    ("correlations", "gain"),
    [([1, 1, 0.8, 0.79], 2), ([-1, -1, -0.8, 0.9], 2), ([0.25, 0.25, 0, 0], 1.5), ([0.24, 0.24, 0, 0], None)],
)
def test_gain_is_measured_in_the_patches_that_correlate_best(monkeypatch, correlations, gain):
    scores = iter(correlations)
    monkeypatch.setattr(detectors, "correlation", lambda *bands: next(scores))
    patch = gaussian_filter(noise(0), 2)
    found = match_detector([patch] * 4, [factor * patch for factor in (1, 2, 3, 4)], align=False)
    assert (found and found.gain) == pytest.approx(gain)


def test_noise_of_the_primary_detector_is_bounded_in_each_band(monkeypatch):
    """The finest detail of the primary detector has four times the variance of the secondary one's."""
    monkeypatch.setattr(detectors, "correlation", lambda *bands: 1)
    monkeypatch.setattr(detectors, "relative_gain", lambda *images: 3)
    monkeypatch.setattr(detectors, "_independent_variances", lambda *images: [(4, 1), (9, 1), (-1, 3)])
    found = match_detector([2 * noise(0)], [3 * noise(0)], align=False)
    assert found.primary_noise == pytest.approx([4, 5.2, 0], rel=1e-4)
    assert found.difference_noise.tolist() == [5, 10, 2]
    assert match_detector([2 * noise(0)], [0.03 * noise(0)], align=False).primary_noise[1] == pytest.approx(9)
    monkeypatch.setattr(detectors, "_independent_variances", lambda *images: [(100, 1)] * 3)
    assert match_detector([2 * noise(0)], [0.03 * noise(0)], align=False).weights == pytest.approx([49] * 3)


@pytest.mark.parametrize(("energy", "agreement"), [(2, 1), (3, 2 / 3), (5, 0)])
def test_agreement_falls_with_the_energy_of_the_worst_band(energy, agreement):
    bands = [0 * X, (4 * energy) ** 0.5 * CHECKS, CHECKS]
    np.testing.assert_allclose(detectors._agreement_map(bands, match(1, 4)), agreement, atol=1e-5)


def test_disagreement_reaches_three_pixels_beyond_its_window():
    spot = 1e4 * ((Y == 20) & (X == 30))
    agreement = detectors._agreement_map([spot, 0 * X, 0 * X], match(1, 4))
    np.testing.assert_array_equal(agreement, (abs(Y - 20) > 9) | (abs(X - 30) > 9))


@pytest.mark.parametrize(("amplitude", "removed"), [(2, 1), (6, 0.5)])
def test_primary_image_is_smoothed_at_most_as_much_as_fusion_would(amplitude, removed):
    """The weights add up to 1 + 1 + 2, which would halve the noise."""
    excess = detectors._excess_noise(amplitude * CHECKS, [match(3, 6), match(2, 3)])
    np.testing.assert_allclose(excess[CENTRE], removed * CHECKS[CENTRE], atol=0.01)


@pytest.mark.parametrize(
    ("differences", "change"),
    [([1], 1 / 4), ([1, -2], -1 / 5), ([3], 1 / 3), ([9], -1 / 10), ([9, 1], 1 / 4), ([], 0)],
)
def test_detectors_that_agree_are_averaged_and_the_primary_image_is_smoothed_without_them(
    differences, change
):
    secondaries = [-2 * (10 + difference) * CHECKS for difference in differences]
    fused = fuse_detectors(10 * CHECKS, secondaries, [match(1, 4, gain=-2)] * len(differences))
    np.testing.assert_allclose(fused[CENTRE], (10 + change) * CHECKS[CENTRE], atol=0.005)


def test_weights_do_not_depend_on_the_unit_of_the_intensities():
    fused = fuse_detectors(30 * CHECKS, [33 * CHECKS], [match(9, 36)])
    np.testing.assert_allclose(fused[CENTRE], 30.75 * CHECKS[CENTRE], atol=0.02)


def test_offset_is_found_from_all_patches_together():
    moved = np.roll(noise(1), (2, -3), (0, 1))
    assert detectors._find_offset([0 * X, noise(1)], [0 * X, moved]) == pytest.approx((2, -3), abs=0.2)
