"""Frames are averaged into an image with less noise, and with nothing else changed."""

import numpy as np
import pytest
import simulated
from exhaustive import marked
from scipy import ndimage

from emdiffuse.acquisition.frames.averaging import average_frames
from emdiffuse.acquisition.frames.sources import open_combined
from emdiffuse.config.reading import Reading

VOLUME = simulated.tissue().astype(np.float32)
TISSUE, OTHER_TISSUE = VOLUME[5], VOLUME[55].T
SMALL = np.s_[:64, :80]
FIELD = TISSUE[:96, :112]


def noisy(image, seed, sigma=16):
    return (image + np.random.default_rng(seed).normal(0, sigma, image.shape)).astype(np.float32)


def scan(number, sigma=16):
    """Simulate a frame with drift and a wavy distortion; frame 0 has neither."""
    y, x = np.indices(FIELD.shape, dtype=float)
    positions = [y + 1.3 * number, x - 0.6 * number + np.sin(number) * np.sin(y / 40)]
    return noisy(ndimage.map_coordinates(TISSUE, positions, mode="reflect"), number, sigma)


def error(image, region=np.s_[10:-10, 10:-10], truth=TISSUE):
    height, width = image.shape
    return np.sqrt(np.mean((image - truth[:height, :width])[region] ** 2))


def average(frames):
    return average_frames(lambda number: frames[number].astype(np.float32), range(len(frames)))


def combine(data, reading):
    return open_combined(data, reading).read(0, 1)[0]


@pytest.mark.parametrize("sigma", marked([8, 60], 2))
def test_four_drifting_frames_halve_the_noise(sigma):
    result = average([scan(number, sigma) for number in range(4)])
    assert error(result.image) < 0.56 * sigma
    assert result.drift == pytest.approx(3 * np.hypot(1.3, 0.6), abs=0.5)


def test_frame_weights_follow_noise_regardless_of_contrast():
    result = average([scan(0, 24), 0.5 * scan(1, 12) + 70])
    assert result.weights[1] == pytest.approx(0.8, abs=0.08)
    assert error(result.image) < 1.1 * (24**-2 + 12**-2) ** -0.5


@pytest.mark.parametrize("damaged", [0, 1])
def test_local_defects_do_not_reach_the_average(damaged):
    frames = [scan(number) for number in range(3)]
    frames[damaged][20:40, 40:60] += 90
    frames[2][66:] = 0
    image = average(frames).image
    # The two intact frames leave a noise of 16 / sqrt(2) = 11.3.
    assert error(image, np.s_[20:40, 40:60]) < 15 and error(image, np.s_[66:90, 10:100]) < 15


def test_scale_bars_and_data_bars_stay_in_place():
    frames = np.stack([scan(number) for number in range(3)]).clip(0, 255).astype(np.uint8)
    frames[:, 50:55, 20:80] = 255
    image = combine(frames, Reading(frames=True, data_bar=20))
    assert (image[50:55, 20:80] == 255).all() and (image[-20:] == frames[0, -20:]).all()
    assert error(image, np.s_[55:62, 20:80]) < 18


def drifting(image, count=5):
    return np.stack([ndimage.shift(image, (1.3 * k, -0.9 * k), mode="reflect") for k in range(count)])


def test_bad_pixels_do_not_reach_the_average():
    frames = noisy(drifting(TISSUE[SMALL], 4), 0)
    frames[:, 30, 60], frames[:, 40:42, 30:32], frames[:, :, 20] = 65535, 9000, -3000
    result = average(frames)
    assert error(result.image) < 1.2 * 16 / 2 and result.bad_pixels == 1 + 4 + 64


@pytest.mark.parametrize("shape", [FIELD.shape, FIELD.shape[1:]], ids=["pixels", "columns"])
def test_frames_are_not_aligned_on_a_fixed_pattern(shape):
    frames = noisy(drifting(FIELD) + noisy(np.zeros(shape), 1, 40), 0)
    result = average(frames)
    assert result.has_fixed_pattern and result.drift == pytest.approx(4 * np.hypot(1.3, 0.9), abs=0.6)
    assert error(result.image) < 0.4 * error(frames[0]), "a plain mean of five would leave 0.45"


def test_frames_are_not_aligned_on_a_coarse_pattern():
    pattern = ndimage.gaussian_filter(noisy(0 * FIELD, 1, 300), 2)
    result = average(noisy(drifting(FIELD) + pattern, 0, sigma=4))
    assert result.has_fixed_pattern and result.drift == pytest.approx(4 * np.hypot(1.3, 0.9), abs=0.6)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["flash", "contamination"])
def test_changing_specimen_is_no_coarse_pattern(change):
    frames = noisy(np.stack([TISSUE] * 5), 0, 4)
    if change == "flash":
        frames[3, 50:110, 50:110] += 120
    else:
        frames += np.arange(5)[:, None, None] * ndimage.gaussian_filter(noisy(0 * TISSUE, 1, 40), 2)
    assert not average(frames).has_fixed_pattern


@pytest.mark.slow
def test_corrections_of_frames_are_logged_and_can_be_switched_off(caplog):
    frames = noisy(drifting(TISSUE, 3), 0)[[0, 1, 2, 2]]
    frames[:, 50, 60] = 400
    with caplog.at_level("INFO"):
        assert combine(frames, Reading(frames=True))[50, 60] < TISSUE[50, 60] + 25
        assert caplog.text.count("`auto_correct: false`") == 2
        caplog.clear()
        assert combine(frames, Reading(frames=True, auto_correct=False))[50, 60] > TISSUE[50, 60] + 25
        assert "averaged 4 of 4" in caplog.text and "auto_correct" not in caplog.text


@pytest.mark.slow
def test_frames_of_sharp_tissue_show_no_camera_defect():
    for frames in (drifting(TISSUE, 3), np.stack([TISSUE] * 3)):
        result = average(noisy(frames, 0, 2))
        assert not result.has_fixed_pattern and not result.bad_pixels


@pytest.mark.slow
@pytest.mark.parametrize("period", [7, 24])
def test_frames_of_a_crystal_follow_its_drift(period):
    y, x = 2 * np.pi / period * np.indices(TISSUE.shape)
    crystal = 100 * np.exp(np.cos(0.98 * x + 0.2 * y) + np.cos(0.98 * y - 0.2 * x) - 2)
    result = average(noisy(drifting(crystal), 0))
    assert result.drift == pytest.approx(6.3, abs=0.4) and error(result.image, truth=crystal) < 8.5


@pytest.mark.slow
def test_electron_counts_are_not_rounded():
    dose = (TISSUE[:128, :128] / TISSUE.mean()) ** 3
    counts = np.random.default_rng(0).poisson(dose, (9, *dose.shape)).astype(np.uint8)
    assert error(combine(counts, Reading(frames=True)), truth=dose) < 1.05 * error(counts.mean(0), truth=dose)


def still_frames(count, sigma=4):
    return [noisy(TISSUE[SMALL], seed, sigma) for seed in range(count)]


@pytest.mark.parametrize(
    ("reason", "position"), [("blank", 2), ("blurred", 0), ("no match with the others", 0)]
)
def test_unusable_frame_is_named_and_the_others_are_averaged(reason, position):
    unusable = {
        "blank": np.full_like(TISSUE[SMALL], 5),
        "blurred": noisy(ndimage.gaussian_filter(TISSUE, 2)[SMALL], 9, sigma=4),
        "no match with the others": OTHER_TISSUE[SMALL],
    }
    frames = still_frames(2)
    frames.insert(position, unusable[reason])
    result = average(frames)
    assert result.rejected == {position: reason}
    assert error(result.image, truth=TISSUE[SMALL]) == pytest.approx(4 / np.sqrt(2), rel=0.15)


@pytest.mark.parametrize("correct", [True, False])
def test_duplicates_and_hot_pixels_are_corrected_unless_that_is_switched_off(correct):
    frames = still_frames(2)
    for frame in frames:
        frame[5, 6] += 900
    frames.append(frames[1])
    result = average_frames(frames.__getitem__, range(3), correct)
    assert (result.rejected, result.bad_pixels) == (({2: "duplicate"}, 1) if correct else ({}, 0))


def test_frames_after_one_that_matches_no_other_are_used():
    first, second = still_frames(2)
    assert list(average([first, OTHER_TISSUE[SMALL], second]).weights) == [0, 2]


def test_weights_are_the_inverse_variances_of_the_noise():
    sigmas = np.array([6, 9, 18])
    result = average([noisy(TISSUE[SMALL], sigma, sigma) for sigma in sigmas])
    assert list(result.weights.values()) == pytest.approx(sigmas**-2.0 / np.sum(sigmas**-2.0), abs=0.05)
