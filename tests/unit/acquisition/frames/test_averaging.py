"""Frames and detectors are combined into an image with less noise, and with nothing else changed."""

import numpy as np
import pytest
import simulated
from scipy import ndimage

from emdiffuse.acquisition.frames.averaging import average_frames
from emdiffuse.acquisition.frames.sources import open_combined
from emdiffuse.config.reading import Reading
from emdiffuse.runtime.errors import EmdiffuseError

VOLUME = simulated.tissue().astype(np.float32)
TISSUE, OTHER_TISSUE = VOLUME[5], VOLUME[55].T
DETECTORS = Reading(channel="all", axes="cyx")


def noisy(image, seed, sigma=16):
    return (image + np.random.default_rng(seed).normal(0, sigma, image.shape)).astype(np.float32)


def scan(number, sigma=16):
    """Simulate a frame with drift and a wavy distortion; frame 0 has neither."""
    y, x = np.indices(TISSUE.shape, dtype=float)
    positions = [y + 1.3 * number, x - 0.6 * number + np.sin(number) * np.sin(y / 40)]
    return noisy(ndimage.map_coordinates(TISSUE, positions, mode="reflect"), number, sigma)


def error(image, region=np.s_[10:-10, 10:-10], truth=TISSUE):
    return np.sqrt(np.mean((image - truth)[region] ** 2))


def average(frames):
    return average_frames(lambda number: frames[number].astype(np.float32), range(len(frames)))


def combine(data, reading):
    return open_combined(data, reading).read(0, 1)[0]


@pytest.mark.slow
@pytest.mark.parametrize("sigma", [8, 60])
def test_four_drifting_frames_halve_the_noise(sigma):
    result = average([scan(number, sigma) for number in range(4)])
    assert error(result.image) < 0.53 * sigma
    assert result.drift == pytest.approx(4.3, abs=0.5)


def test_frame_weights_follow_noise_regardless_of_contrast():
    result = average([scan(0, 24), 0.5 * scan(1, 12) + 70])
    assert result.weights[1] == pytest.approx(0.8, abs=0.08)
    assert error(result.image) < 11


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reason", "position"),
    [
        ("blank", 2),
        ("no match with the others", 0),
        ("blurred", 0),
        pytest.param("blurred", 2, marks=pytest.mark.exhaustive),
    ],
)
def test_outlier_frame_is_excluded(reason, position):
    outliers = {"blank": 0 * TISSUE, "blurred": noisy(ndimage.gaussian_filter(TISSUE, 2), 9)}
    frames = [scan(number) for number in range(3)]
    frames.insert(position, outliers.get(reason, noisy(OTHER_TISSUE, 9)))
    result = average(frames)
    assert result.rejected == {position: reason}
    assert error(result.image) < 9.5


@pytest.mark.parametrize("damaged", [0, 1])
def test_local_defects_do_not_reach_the_average(damaged):
    frames = [scan(number) for number in range(3)]
    frames[damaged][40:70, 40:70] += 90
    frames[2][120:] = 0
    image = average(frames).image
    assert error(image, np.s_[40:70, 40:70]) < 13 and error(image, np.s_[120:170, 10:170]) < 13


def test_scale_bars_and_data_bars_stay_in_place():
    frames = np.stack([scan(number) for number in range(3)]).clip(0, 255).astype(np.uint8)
    frames[:, 140:145, 20:80] = 255
    image = combine(frames, Reading(frames=True, data_bar=20))
    assert (image[140:145, 20:80] == 255).all() and (image[-20:] == frames[0, -20:]).all()
    assert error(image, np.s_[145:152, 20:80]) < 17


def drifting(image, count=5):
    return np.stack([ndimage.shift(image, (1.3 * k, -0.9 * k), mode="reflect") for k in range(count)])


@pytest.mark.slow
def test_bad_pixels_do_not_reach_the_average():
    frames = noisy(drifting(TISSUE), 0)
    frames[:, 50, 60], frames[:, 90:92, 30:32], frames[:, :, 120] = 65535, 9000, -3000
    result = average(frames)
    assert error(result.image) < 8.5 and result.bad_pixels == 5 + len(TISSUE)


@pytest.mark.parametrize("shape", [TISSUE.shape, TISSUE.shape[1:]], ids=["pixels", "columns"])
def test_frames_are_not_aligned_on_a_fixed_pattern(shape):
    frames = noisy(drifting(TISSUE) + noisy(np.zeros(shape), 1, 60), 0)
    result = average(frames)
    assert result.has_fixed_pattern and result.drift == pytest.approx(6.3, abs=0.4)
    assert error(result.image) < 0.3 * error(frames[0])


@pytest.mark.slow
def test_frames_are_not_aligned_on_a_coarse_pattern():
    pattern = ndimage.gaussian_filter(noisy(0 * TISSUE, 1, 300), 2)
    result = average(noisy(drifting(TISSUE, 6) + pattern, 0))
    assert result.has_fixed_pattern and result.drift == pytest.approx(7.9, abs=0.6)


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


@pytest.mark.parametrize(
    ("data", "settings", "message"),
    [
        (TISSUE, {"frames": True}, "`frames` needs"),
        ([], {"frames": True}, "empty"),
        ([TISSUE, OTHER_TISSUE], {"frames": True}, "without `frames`"),
        ([TISSUE, TISSUE], {"frames": True}, "without `frames`"),
        ([TISSUE, TISSUE[:100]], {"frames": True}, "100 x 184"),
        ([TISSUE, VOLUME], {"frames": True}, "61 images"),
        (VOLUME[:, :9, :9], {"frames": True}, "32 x 32"),
        (VOLUME[:3], {"frames": True, "without": "3"}, "`without`.* 3"),
        (TISSUE, {"channel": "all"}, "`channel`"),
    ],
)
def test_unusable_input_is_refused(data, settings, message):
    with pytest.raises(EmdiffuseError, match=message):
        open_combined(data, Reading(**settings))


@pytest.mark.parametrize(("gain", "sigma"), [(1, 16), (-0.4, 8), (3, 32)])
def test_detectors_are_weighted_by_their_noise(gain, sigma):
    image = combine(np.stack([noisy(TISSUE, 0), gain * noisy(TISSUE, 1, sigma) + 50]), DETECTORS)
    assert error(image) < 1.06 * (16**-2 + sigma**-2) ** -0.5


def test_detector_counts_only_where_it_agrees():
    second = np.hstack([TISSUE[:, :120], OTHER_TISSUE[:, 120:]])
    image = combine(np.stack([noisy(TISSUE, 0, 8), noisy(second, 1, 8)]), DETECTORS)
    assert error(image, np.s_[:, :110]) < 6 and error(image, np.s_[:, 130:]) < 8


@pytest.mark.parametrize("offset", [(0, 1.5), (-2.4, 4)])
def test_offset_between_detectors_is_corrected(offset):
    second = -noisy(ndimage.shift(TISSUE, offset, mode="nearest"), 1, 8)
    assert error(combine(np.stack([noisy(TISSUE, 0), second]), DETECTORS)) < 8


@pytest.mark.parametrize("channel", [0, 1])
def test_feature_of_one_detector_follows_the_first_detector(channel):
    channels = np.stack([noisy(TISSUE, 0), noisy(TISSUE, 1, 8)])
    channels[channel, 60:65, 60:65] += 40
    fused, feature, around = combine(channels, DETECTORS), np.s_[60:65, 60:65], np.s_[56:69, 56:69]
    assert (fused - channels[0])[feature].mean() == pytest.approx(0, abs=9)
    truth = TISSUE + channels[0] - noisy(TISSUE, 0)
    assert error(fused, around, truth) < 0.75 * error(channels[0], around, truth)


def test_blurred_detector_does_not_blur_the_result():
    second = noisy(ndimage.gaussian_filter(TISSUE, 2), 1, 4)
    assert error(combine(np.stack([noisy(TISSUE, 0, 4), second]), DETECTORS)) < 4


def test_dead_and_unrelated_detectors_are_left_out():
    channels = np.stack([noisy(0 * TISSUE, 0), noisy(TISSUE, 1), noisy(OTHER_TISSUE, 2), 0 * TISSUE])
    assert (combine(channels, DETECTORS) == channels[1]).all()


def test_any_region_of_fused_detectors_equals_the_whole():
    channels = np.stack([noisy(np.roll(VOLUME[:3], 3 * seed, 2), seed) for seed in (0, 1)])
    source = open_combined(channels, Reading(channel="all", axes="czyx", data_bar=40))
    whole = source.read(0, 3)
    assert (whole[:, -40:] == channels[0, :, -40:]).all()
    for y, x in (np.s_[50:71, 60:99], np.s_[130:160, :5], np.s_[180:, 170:]):
        assert (source.read(1, 2, y, x) == whole[1:2, y, x]).all()
