"""The Wiener filter of a stack, on slices that share a planted tissue under noise of a known level."""

import cv2
import numpy as np
import pytest
from numpy.testing import assert_allclose
from scipy.ndimage import gaussian_filter

from emdiffuse.models.neighbours.bands import FrequencyBands, as_tensor
from emdiffuse.models.neighbours.covariance import StackCovariance
from emdiffuse.models.neighbours.risk import error_estimator
from emdiffuse.models.neighbours.wiener import WienerFilter

LEVEL = 0.5
WHITE = np.random.default_rng(0).normal(size=(7, 128, 144))
NOISE = LEVEL * WHITE[:5]
TISSUE, OTHER_TISSUE = (field / field.std() for field in gaussian_filter(WHITE[5:], (0, 1, 1)))
STACK = np.float32(5 + TISSUE + NOISE)


def error_of(image):
    return np.mean((np.asarray(image) - 5 - TISSUE) ** 2)


@pytest.mark.parametrize("useless", [0 * TISSUE, (STACK[1] + STACK[2]) / 2], ids=["blank", "interpolated"])
def test_neighbour_without_noise_of_its_own_is_left_out(useless):
    assert_allclose(StackCovariance(np.concatenate([STACK, useless[None]])).slices, STACK, rtol=1e-6)


@pytest.mark.parametrize("image", [STACK[0], (STACK[0] + STACK[1]) / 2], ids=["a copy", "interpolated"])
def test_slice_is_not_compared_with_its_source(image):
    neighbours = StackCovariance(np.concatenate([image[None], STACK])).slices[1:]
    assert not any(np.allclose(neighbour, STACK[0]) for neighbour in neighbours)


def test_covariances_add_up_to_those_of_the_images():
    stack = StackCovariance(STACK)
    total = np.average(stack.covariance, axis=0, weights=stack.bands.sizes)
    assert_allclose(total, np.cov(STACK.reshape(5, -1)), rtol=0.02)
    assert_allclose(stack.shared(STACK[1]), stack.covariance[:, 1], rtol=1e-3, atol=1e-4)


def test_level_of_the_noise_is_found_at_any_contrast():
    assert WienerFilter(STACK).level == pytest.approx(LEVEL, rel=0.05)
    assert WienerFilter(30 * STACK).level == pytest.approx(30 * WienerFilter(STACK).level, rel=1e-3)


def test_average_of_equal_slices_has_their_share_of_the_noise():
    linear, average = WienerFilter(STACK).estimates(strength=1)
    assert error_of(average) == pytest.approx(LEVEL**2 / len(STACK), rel=0.1)
    assert error_of(linear) < 0.8 * error_of(average)
    assert_allclose(WienerFilter(STACK).estimates(strength=0)[1], STACK[0], atol=1e-4)


def test_neighbours_count_whatever_their_brightness_and_contrast():
    changed = STACK * np.float32([1, -1, 3, 0.5, 1])[:, None, None] + np.arange(5)[:, None, None]
    assert_allclose(WienerFilter(changed).estimates(1)[0], WienerFilter(STACK).estimates(1)[0], atol=0.02)


def test_only_neighbours_with_the_same_tissue_promise_a_gain():
    unrelated = np.concatenate([STACK[:1], OTHER_TISSUE + NOISE[1:]])
    assert WienerFilter(STACK).gain > 3
    assert WienerFilter(unrelated).gain < 0.1


def test_neighbours_are_split_into_their_tissue_and_their_noise():
    tissue, noise = (part.numpy() for part in WienerFilter(STACK).split(slice(1, 3)))
    assert np.mean((noise - NOISE[1:3]) ** 2) < 0.25 * LEVEL**2
    assert_allclose(tissue + noise + STACK[1:3].mean((1, 2), keepdims=True), STACK[1:3], atol=1e-4)


def test_nonlinear_part_is_what_no_mixture_of_the_slices_gives():
    part = WienerFilter(STACK).nonlinear_part(as_tensor(7 + 2 * STACK[1] - STACK[0] + OTHER_TISSUE))
    assert np.mean((part.numpy() - OTHER_TISSUE) ** 2) < 0.05


@pytest.mark.parametrize("sigma", [0, 0.6, 1.5])
def test_estimated_error_is_the_true_one(sigma):
    error = error_estimator(STACK, WienerFilter(STACK))
    true_error = error_of(gaussian_filter(STACK[0], sigma))
    assert error(lambda stack: gaussian_filter(stack[0], sigma)) == pytest.approx(true_error, abs=0.02)


def test_mixture_of_one_slice_in_all_bands_is_that_slice():
    bands = FrequencyBands(STACK.shape[1:])
    weights = np.tile(np.eye(len(STACK))[2], (1, len(bands.sizes), 1))
    assert_allclose(
        bands.mix(bands.spectra(as_tensor(STACK)), weights)[0], STACK[2] - STACK[2].mean(), atol=1e-4
    )


def test_copy_of_a_neighbour_counts_once():
    assert len(StackCovariance(np.concatenate([STACK, 2 * STACK[1:2]])).slices) == len(STACK)


def test_noise_features_ignore_the_contrast_and_the_order_of_the_neighbours():
    features = StackCovariance(STACK).noise_features(np.float32(5 + TISSUE)).features
    changed = StackCovariance(30 * STACK[[0, 4, 2, 1, 3]]).noise_features(np.float32(30 * (5 + TISSUE)))
    assert_allclose(changed.features, features, atol=1e-3)


@pytest.mark.parametrize("shift", [(0, 0), (0.5, 0), (0, 0.5)])
def test_noise_that_an_alignment_has_damped_gets_its_recorded_spectrum_back(shift):
    """White noise has the same power in every band, until it is interpolated between its pixels."""
    matrix = np.column_stack([np.eye(2), shift])
    moved = [cv2.warpAffine(image, matrix, image.shape[::-1], flags=cv2.INTER_LANCZOS4) for image in WHITE]
    covariance = StackCovariance(np.float32(moved))
    measured = np.einsum("bnn->b", covariance.covariance)
    damped, recorded = (
        power[-1] / np.median(power) for power in (measured, covariance.as_recorded(measured))
    )
    assert (damped < 0.5) == any(shift)
    assert recorded == pytest.approx(1, abs=0.3)
