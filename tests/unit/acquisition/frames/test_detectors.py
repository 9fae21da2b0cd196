"""Detectors are fused into an image with less noise, and with nothing else changed."""

import numpy as np
import pytest
import simulated
from scipy import ndimage

from emdiffuse.acquisition.frames.sources import open_combined
from emdiffuse.config.reading import Reading

VOLUME = simulated.tissue().astype(np.float32)
TISSUE, OTHER_TISSUE = VOLUME[5], VOLUME[55].T
DETECTORS = Reading(channel="all", axes="cyx")


def noisy(image, seed, sigma=16):
    return (image + np.random.default_rng(seed).normal(0, sigma, image.shape)).astype(np.float32)


def error(image, region=np.s_[10:-10, 10:-10], truth=TISSUE):
    return np.sqrt(np.mean((image - truth)[region] ** 2))


def combine(data, reading):
    return open_combined(data, reading).read(0, 1)[0]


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
    channels = np.stack([noisy(np.roll(VOLUME[:2, :, :128], 3 * seed, 2), seed) for seed in (0, 1)])
    source = open_combined(channels, Reading(channel="all", axes="czyx", data_bar=40))
    whole = source.read(0, 2)
    assert (whole[:, -40:] == channels[0, :, -40:]).all()
    for y, x in (np.s_[50:71, 60:99], np.s_[130:160, :5], np.s_[180:, 110:]):
        assert (source.read(1, 2, y, x) == whole[1:2, y, x]).all()


def test_detector_that_is_displaced_too_far_is_left_out():
    channels = np.stack([noisy(TISSUE, 0), noisy(np.roll(TISSUE, 14, axis=0), 1)])
    assert (combine(channels, DETECTORS) == channels[0]).all()
