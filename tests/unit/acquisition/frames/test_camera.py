"""Bad pixels and a fixed pattern of the camera are recognised, and the streaks of the pattern are removed."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.frames import camera
from emdiffuse.imaging.phase_correlation import windowed_spectrum

SHAPE = (64, 96)


def noise(seed, shape=SHAPE):
    return np.random.default_rng(seed).normal(size=shape).astype(np.float32)


@pytest.mark.parametrize(
    ("low", "high", "is_bad"), [(116, 116, True), (115, 200, False), (87, 87, True), (0, 88, False)]
)
def test_bad_pixel_is_four_spreads_from_its_surroundings_in_every_frame(low, high, is_bad):
    lowest, highest = np.full((2, 20, 30), [[[100]], [[103]]], np.float32)
    lowest[:, :8] = 103  # a quiet region gets the spread of the whole frame
    lowest[9, 3] = highest[9, 3] = 114
    lowest[9, 20], highest[9, 20] = low, high
    assert np.argwhere(camera.find_bad_pixels(lowest, highest)).tolist() == [[9, 20]] * is_bad


@pytest.mark.parametrize(("value", "is_bad"), [(125, True), (123, False)])
def test_texture_raises_the_tolerance_for_bad_pixels(value, is_bad):
    image = np.float32(100 + 3 * (np.indices((20, 30))[1] % 3 - 1))
    image[9, 19] = value
    assert np.argwhere(camera.find_bad_pixels(image, image)).tolist() == [[9, 19]] * is_bad


def test_pixels_without_data_or_without_any_spread_are_not_bad():
    image = np.zeros((20, 30), np.float32)
    image[9, 19] = 5
    assert not camera.find_bad_pixels(image, image).any()
    lowest, highest = image - 10, image + 10
    lowest[3, 3], highest[3, 3] = np.inf, -np.inf
    assert not camera.find_bad_pixels(lowest, highest).any()


@pytest.mark.parametrize("axis", [0, 1])
def test_finest_detail_is_the_clipped_fourth_difference(axis):
    line = np.float32([50, 50, 50, 50, 50, 51, 50, 50, 50, 50, 50, 50])
    detail = camera._finest_detail(np.expand_dims(line, 1 - axis), axis)
    assert detail.ravel().tolist() == [0, 0, 0, 1, -4, 4, -4, 1, 0, 0, 0, 0]
    line[5] = 49
    assert camera._finest_detail(line[None], 1).min() == -4


@pytest.mark.parametrize(
    ("static", "shift", "aligned", "is_pattern"),
    [
        ((0.1, 0), (2.2, -3), 0.04, True),
        ((0, 0.09), (2.2, -3), 0, False),
        ((0, 0.3), (2.2, -3), 0.24, True),
        ((0, 0.3), (2.2, -3), 0.26, False),
        ((0.3, 0.3), None, 0, False),
    ],
)
def test_pattern_correlates_better_before_the_alignment_than_after_it(
    monkeypatch, static, shift, aligned, is_pattern
):
    calls, correlations = [], iter([*static, aligned])
    monkeypatch.setattr(camera, "correlation", lambda *images: calls.append(images) or next(correlations))
    monkeypatch.setattr(camera, "find_shift_ignoring_pattern", lambda *images: shift)
    measured = np.indices(SHAPE)[0] > 4
    assert camera.have_common_pattern(noise(0), np.roll(noise(0), (2, -3), (0, 1)), measured) == is_pattern
    for fixed, moving, mask in calls[2:]:
        np.testing.assert_array_equal(fixed, camera._finest_detail(noise(0), np.argmax(static)))
        np.testing.assert_allclose(moving[5:-5, 6:-6], fixed[5:-5, 6:-6], atol=0.1)
        assert mask[5:-2, 3:].all() and mask.sum() == 57 * 93


@pytest.mark.parametrize("shape", [(90, 100), (1, 9000), (9000, 1)])
def test_shared_variance_is_that_of_the_white_noise_in_both_images(shape):
    pattern = 3 * noise(0, shape) + np.indices(shape).sum(0)
    assert camera._shared_variance(pattern + noise(1, shape), pattern + noise(2, shape)) == pytest.approx(
        9, rel=0.08
    )
    assert camera._shared_variance(pattern, -pattern) == 0


@pytest.mark.parametrize("shape", [SHAPE, (1, 96), (64, 1)], ids=["pixels", "columns", "rows"])
def test_streaks_are_removed_and_the_specimen_and_missing_pixels_stay(shape):
    y, x = np.indices(SHAPE)
    specimen, pattern = 100 + 30 * np.sin(y / 9 + x / 12), 8 * noise(0, shape) + np.zeros(SHAPE)
    motion = [(0.5, (0, 0)), (0.3, (1, 2)), (0.2, (3, 4))]
    average = specimen + sum(
        weight * np.roll(pattern, np.negative(shift), (0, 1)) for weight, shift in motion
    )
    average[5, 7] = np.nan
    result = camera.remove_streaks(average, specimen + pattern, specimen + pattern, motion)
    assert np.argwhere(np.isnan(result)).tolist() == [[5, 7]]
    assert np.nanmean((result - specimen) ** 2) < 0.5 * np.nanmean((average - specimen) ** 2)


@pytest.mark.parametrize(("variance", "fraction"), [(1, 1 / 4), (50, 1)])
def test_streaks_are_the_fraction_of_the_power_that_the_pattern_explains(variance, fraction):
    image = 2 * noise(0)
    streaks = camera._estimate_streaks(image, variance, [(0.5, (1, 2)), (0.5, (1, 2))])
    assert np.mean(streaks * image) / np.mean(image**2) == pytest.approx(fraction, rel=0.05)
    assert np.corrcoef(streaks.ravel(), image.ravel())[0, 1] > 0.95


@pytest.mark.parametrize(
    ("motion", "fraction"), [([(0.5, (0, 0)), (0.5, (1, 1))], 0), ([(0.5, (0, 0)), (0.5, (1, -1))], 1)]
)
def test_streaks_lack_the_frequencies_that_the_drift_cancels(monkeypatch, motion, fraction):
    monkeypatch.setattr(camera, "MIRROR_MARGIN", 0)
    wave = np.cos(np.indices(SHAPE).sum(0) * np.pi / 2)
    np.testing.assert_allclose(camera._estimate_streaks(wave, 1e4, motion), fraction * wave, atol=1e-3)


def test_band_holds_the_periods_between_7_and_40_pixels_of_the_central_field():
    band = camera._FrequencyBand((280, 500))
    assert (band.box, band.shape) == (np.s_[0:280, 58:442], (280, 384))
    assert np.flatnonzero(band.mask[:140, 0]).tolist() == list(range(8, 40))
    assert band.frequencies[:, 0] == pytest.approx([0, 2 * np.pi * 10 / 384])


def test_frequencies_are_weighted_by_how_much_more_the_frames_differ_there_than_at_the_quietest():
    band = camera._FrequencyBand(SHAPE)
    band.spectrum = lambda fields: fields
    radii = np.hypot(*band.frequencies)
    band.suppress_noise(np.array([[9], [11]]) * np.where(radii < 0.5, 6, 3))
    np.testing.assert_allclose(band.weights**2, np.where(radii < 0.5, 1 - 0.95 / 4, 0.05), rtol=1e-4)
    expected = windowed_spectrum(noise(0), taper=0.5).values[band.mask] * band.weights
    np.testing.assert_allclose(camera._FrequencyBand.spectrum(band, noise(0)), expected)


def test_shift_between_two_frames_is_measured_without_the_pattern():
    band = camera._FrequencyBand(SHAPE)
    specimen, pattern = gaussian_filter(noise(0), 1.5, mode="wrap"), 5 * noise(1)
    model = camera.CoarsePattern(band, band.spectrum(specimen), band.spectrum(pattern))
    first, second = (np.roll(specimen, shift, (0, 1)) + pattern for shift in ((1, -2), (4, 3)))
    assert model.shift(first, second) == pytest.approx((3, 5), abs=0.2)


def test_regression_is_damped_and_its_error_is_that_of_the_worst_predicted_frame():
    spectra, regressor = np.array([[1.0, 5], [2, 5], [6, 5]]), np.array([[4], [5], [6]])
    slope, residuals, leverages = camera._regress(spectra, regressor)
    assert slope == pytest.approx([5 / 2.05, 0])
    assert residuals[:, 0] == pytest.approx([-2 + 5 / 2.05, -1, 3 - 5 / 2.05])
    assert leverages[:, 0] == pytest.approx([1 / 3 + 1 / 2.05, 1 / 3, 1 / 3 + 1 / 2.05])
    assert camera._prediction_error(spectra, regressor) == pytest.approx(
        ((3 - 5 / 2.05) / (2 / 3 - 1 / 2.05)) ** 2
    )
