"""Errors that are estimated from a second scan or from neighbouring slices agree with the true ones."""

from types import SimpleNamespace

import numpy as np
import pytest
import simulated
from helpers import write_volume
from scipy.ndimage import gaussian_filter

from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation import second_scan
from emdiffuse.evaluation.checks import stack_denoising
from emdiffuse.evaluation.checks.stack_denoising import _gaussian_denoise, compare_denoisers
from emdiffuse.models.inference import RestorationModel
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.volume import open_volume


def test_second_scan_gives_the_error_although_the_noise_is_larger_and_uneven(tmp_path):
    random = np.random.default_rng(0)
    clean = np.broadcast_to(np.linspace(30, 220, 256), (2, 256, 256))
    noise = clean / 20 * np.array([1, 2])[:, None, None]
    uncertainty = np.float32(noise)
    images = {
        "input": random.normal(clean, noise),
        "truth": random.normal(clean, noise),
        "restored": random.normal(clean, uncertainty * np.array([0.5, 0.2])[:, None, None]),
    }
    volumes = {
        name: open_volume(write_volume(tmp_path / name, np.float32(values), (10, 10, 10)))
        for name, values in images.items()
    }
    comparison = SimpleNamespace(**volumes, floored_uncertainty=lambda box: uncertainty[box])
    boxes = [np.s_[z : z + 1, 0:256, 0:256] for z in (0, 1)]
    errors, noise_std = second_scan.estimate_squared_errors(comparison, boxes)
    assert errors == pytest.approx([0.5**2, 0.2**2], abs=0.04)
    assert noise_std == pytest.approx(np.sqrt(np.mean(noise**2)), rel=0.02)


def test_limits_follow_student_and_gauss():
    assert second_scan.upper_confidence_limit(np.array([1.0, 2, 3]), 0.05) == pytest.approx(
        2 + 2.92 / 3**0.5, 1e-3
    )
    factors = [second_scan.gauss_inequality_factor(alpha) for alpha in (0.1, 0.3, 0.5)]
    assert factors == pytest.approx([2.108, 1.217, 0.866], abs=1e-3)


def test_gaussian_weights_slices_by_their_distance_and_keeps_the_brightness():
    stack = np.zeros((5, 1, 2)) + np.arange(7, 12)[:, None, None]
    stack[3] += [1, -1]
    weights = np.exp(-0.5 * np.array([0, 1, 1, 2, 2]) ** 2 / 1.5**2)
    share = weights[3] / weights.sum()
    assert _gaussian_denoise(0, 1.5, stack)[0] == pytest.approx([7 + share, 7 - share])


@pytest.mark.exhaustive
def test_neighbours_help_only_if_they_show_the_same_tissue():
    model = RestorationModel.load(model_folder("emdiffuse-n"))
    tissue = simulated.tissue()[:, :64, :64]

    def stack(slices):
        return (simulated.with_noise(tissue[slices], 30) - 128.0) / 128

    gains = compare_denoisers([stack([30, 29, 31, 28, 32])], model)
    assert gains["volume"] > gains["gaussian_3d"] > gains["gaussian_2d"] and gains["volume"] > 0.5
    assert -3 < gains["gaussian_2d"] < 0
    unrelated = compare_denoisers([stack([30, 0, 60, 15, 45])], model)
    assert unrelated is None or abs(unrelated["volume"]) < 0.1


@pytest.fixture
def made_up_errors(monkeypatch):
    """Let the first pixel of a stack be its Wiener gain, and let each method return its own error."""
    replacements = {
        "posterior_mean": lambda model, image: model.alone if image.any() else 0,
        "fuse_array": lambda model, stack: SimpleNamespace(denoised=model.as_volume),
        "WienerFilter": lambda stack, denoised: SimpleNamespace(gain=stack[0, 0, 0]),
        "error_estimator": lambda stack, wiener: lambda method: method(stack),
        "_gaussian_denoise": lambda in_plane, along_z, stack: 2 + abs(in_plane - 0.5) + 6 * abs(along_z - 1),
    }
    for name, replacement in replacements.items():
        monkeypatch.setattr(stack_denoising, name, replacement)


@pytest.mark.parametrize(
    ("gains", "as_volume", "is_compared"),
    [([0.09, 0.08], 0.3, True), ([0.09, 0.08, 0.08], 0.3, False), ([1], 0, False), ([1, 1, 0.01], 0.3, True)],
)
def test_denoisers_are_compared_if_neighbours_help_in_half_of_the_stacks(
    made_up_errors, gains, as_volume, is_compared
):
    stacks = [np.array([gain, 0])[:, None, None] for gain in gains]
    result = compare_denoisers(stacks, SimpleNamespace(alone=4, as_volume=as_volume))
    assert result == ({"volume": 11.25, "gaussian_2d": -3.01, "gaussian_3d": 3.01} if is_compared else None)


def test_gaussian_smooths_the_first_slice_in_the_plane():
    stack = np.random.default_rng(0).normal(5, 1, (3, 4, 6))
    assert _gaussian_denoise(0.7, 0, stack) == pytest.approx(gaussian_filter(stack[0], 0.7))


def test_noise_is_measured_in_each_bin_of_intensity_that_has_enough_voxels():
    """The scans differ by 2, 6 and 4 in the bins 0, 8 and 15, of which the second has too few voxels."""
    counts = [500, 499, 501]
    restored = np.repeat([-50.0, 85, 400], counts)[None, None]
    difference = np.repeat([2, 6, 4], counts)
    scaling = Intensity(low=0, high=160)
    comparison = SimpleNamespace(
        input=SimpleNamespace(array=restored + 3 + difference),
        truth=SimpleNamespace(array=restored + 3),
        restored=SimpleNamespace(array=restored, intensity=scaling),
        floored_uncertainty=lambda box: np.repeat([1.0, 2, 4], counts),
    )
    boxes = [np.s_[0:1, :, :]]
    overall = np.mean(difference**2 / 2)
    variances, _ = second_scan._noise_variances(comparison, boxes)
    assert variances == pytest.approx([2, *[overall] * 14, 8])
    assert np.unique(second_scan._read_scans(comparison, boxes[0])[-1]).tolist() == [0, 8, 15]
    predicted = np.array([2, overall, 8])
    errors = (9 - predicted * overall / np.average(predicted, weights=counts)) / [1, 4, 16]
    estimate, _ = second_scan.estimate_squared_errors(comparison, boxes)
    assert estimate == pytest.approx([np.average(errors, weights=counts)])
