"""Bad pixels and a fixed pattern of the camera are recognised, and the streaks of the pattern are removed."""

import numpy as np
import pytest
import simulated
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.frames import camera
from emdiffuse.acquisition.frames.camera import find_coarse_pattern

SHAPE = (64, 96)
SIDE = 128
DRIFT = [(0, 0), (1, 2), (3, 3), (4, 6), (6, 7), (7, 10)]


def noise(seed, shape=SHAPE):
    return np.random.default_rng(seed).normal(size=shape).astype(np.float32)


def test_pixels_without_data_or_without_any_spread_are_not_bad():
    image = np.zeros((20, 30), np.float32)
    image[9, 19] = 5
    assert not camera.find_bad_pixels(image, image).any()
    lowest, highest = image - 10, image + 10
    lowest[3, 3], highest[3, 3] = np.inf, -np.inf
    assert not camera.find_bad_pixels(lowest, highest).any()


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


@pytest.mark.parametrize(
    ("offsets", "is_bad"),
    [((90, 90, 90), True), ((-90, -90, -90), True), ((0, 90, 90), False), ((4, 4, 4), False)],
)
def test_bad_pixel_is_far_from_its_surroundings_in_every_frame(offsets, is_bad):
    frames = np.stack([100 + 3 * noise(seed) for seed in range(3)])
    frames[:, 9, 20] += offsets
    assert np.argwhere(camera.find_bad_pixels(frames.min(0), frames.max(0))).tolist() == [[9, 20]] * is_bad


@pytest.mark.parametrize(("amplitude", "is_pattern"), [(10, True), (0, False)])
def test_pattern_stands_still_while_the_specimen_moves(amplitude, is_pattern):
    specimen, pattern = 100 * gaussian_filter(noise(0), 1), amplitude * noise(1)
    first, second = specimen + pattern + noise(2), np.roll(specimen, (2, -3), (0, 1)) + pattern + noise(3)
    assert camera.have_common_pattern(first, second, np.ones(SHAPE, bool)) == is_pattern


def frames(drift, pattern_amplitude, brightening=0.0):
    random = np.random.default_rng(0)
    pattern = gaussian_filter(random.normal(size=(SIDE, SIDE)), 3)
    tissue = simulated.tissue()[30].astype(np.float32)
    fields = np.stack([tissue[20 - y :, 20 - x :][:SIDE, :SIDE] for y, x in drift])
    fields *= 1 + brightening * np.arange(len(drift))[:, None, None]
    return np.float32(random.normal(fields + pattern_amplitude * pattern / pattern.std(), 5))


def test_drift_is_found_beneath_a_stronger_pattern():
    fields = frames(DRIFT, pattern_amplitude=80)
    found = find_coarse_pattern(fields, aligned=fields, shape=(SIDE, SIDE))
    assert np.array([found.shift(fields[0], field) for field in fields]) == pytest.approx(
        np.array(DRIFT), abs=0.3
    )


def test_no_pattern_is_found_if_the_alignment_or_a_steady_change_explains_the_frames():
    still = [(0, 0)] * len(DRIFT)
    assert find_coarse_pattern(frames(DRIFT, 0), frames(still, 0), (SIDE, SIDE)) is None
    brightening = frames(still, 80, brightening=0.1)
    assert find_coarse_pattern(brightening, brightening, (SIDE, SIDE)) is None


@pytest.mark.parametrize("unit", [1e-3, 250])
def test_drift_beneath_a_pattern_is_independent_of_the_intensities(unit):
    fields = unit * (frames(DRIFT, pattern_amplitude=80) + 1000)
    found = find_coarse_pattern(fields, aligned=fields, shape=(SIDE, SIDE))
    assert found.shift(fields[1], fields[4]) == pytest.approx(np.subtract(DRIFT[4], DRIFT[1]), abs=0.3)


def test_fine_detail_of_a_specimen_that_stands_still_is_no_pattern():
    specimen = 100 * gaussian_filter(noise(0), 1) + 10 * noise(1)
    assert not camera.have_common_pattern(specimen + noise(2), specimen + noise(3), np.ones(SHAPE, bool))


@pytest.mark.parametrize(
    "quiet_columns", [slice(0, 70), slice(70, None)], ids=["mostly quiet", "mostly noisy"]
)
def test_uneven_noise_and_fine_texture_give_no_bad_pixels(quiet_columns):
    sigma = np.full(SHAPE, 20, np.float32)
    sigma[:, quiet_columns] = 1
    frames = np.stack([100 + sigma * (noise(seed) + 2 * noise(9)) for seed in range(3)])
    assert not camera.find_bad_pixels(frames.min(0), frames.max(0)).any()


def test_specimen_without_a_pattern_loses_nothing_to_the_removal_of_streaks():
    specimen = 100 + 100 * gaussian_filter(noise(0), 2)
    first, last = specimen + noise(1), np.roll(specimen, (3, 4), (0, 1)) + noise(2)
    result = camera.remove_streaks(specimen, first, last, [(0.5, (0, 0)), (0.5, (3, 4))])
    assert np.std(result - specimen) < 0.02 * specimen.std()
