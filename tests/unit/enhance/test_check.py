"""`check` chooses the test that suits the task, and runs it only on what was measured."""

import numpy as np
import pytest
import simulated

import emdiffuse
from emdiffuse.enhance.check import negative
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.enlargement import EnlargementCheck
from emdiffuse.evaluation.checks.gaps import GapCheck
from emdiffuse.runtime.errors import ConfigError, DataError

STACK = simulated.tissue()[:21:3, :48, :48]
CLOSE_SLICES = simulated.with_noise(simulated.tissue()[28:33, :48, :48], 30)
IMAGE = simulated.tissue()[30, :64, :64]


def noisy(seed):
    return simulated.with_noise(IMAGE, 20, seed)


def test_only_slices_between_two_measured_ones_are_left_out():
    result = emdiffuse.check(STACK, "linear", voxel_size=(30, 10, 10), without=[2])
    assert isinstance(result, GapCheck) and (result.factor, result.pixel_size) == (3, 10)
    assert {region.window.z for region in result.compared} == {4, 5}


def test_denoiser_is_tested_against_a_second_scan_and_knows_no_pixel_size():
    result = emdiffuse.check(noisy(1), "emdiffuse-n", second_scan=noisy(2))
    assert isinstance(result, NoiseCheck) and result.second_scans
    assert (result.pixel_size, result.shipped, result.adaptable) == (None, None, False)
    (removal,) = result.removals
    assert np.std(removal.restored - IMAGE) < np.std(removal.scan - IMAGE) / 1.5


def test_own_enlarger_is_compared_with_the_shipped_one(image_models):
    result = emdiffuse.check(IMAGE, image_models / "emdiffuse-r")
    assert isinstance(result, EnlargementCheck) and result.shipped.model == "emdiffuse-r"


@pytest.mark.parametrize(
    ("data", "model", "keys", "message"),
    [
        (STACK, "linear", {"factor": 3, "second_scan": STACK}, "models that denoise"),
        (STACK[:2], "linear", {"factor": 3}, "only 2"),
        (STACK, "vemdiffuse", {"factor": 1.5, "denoise_first": False}, "nothing to test"),
        (IMAGE, "emdiffuse-n", {"second_scan": IMAGE[:48]}, "does not match"),
        (IMAGE[:40], "emdiffuse-r", {}, "at least 48 pixels"),
    ],
)
def test_check_that_cannot_be_made_is_refused(data, model, keys, message):
    with pytest.raises((ConfigError, DataError), match=message):
        emdiffuse.check(data, model, **keys)


def test_result_shows_a_side_view_and_a_section_at_the_real_spacing():
    result = emdiffuse.check(STACK[:4], "linear", factor=3)
    assert result.side and result.section is not None and not result.wiped


def test_second_scan_that_is_displaced_is_refused():
    with pytest.raises(DataError, match="displaced by"):
        emdiffuse.check(noisy(1), "emdiffuse-n", second_scan=np.roll(noisy(2), 3, axis=1))


@pytest.mark.parametrize("dtype", [np.uint8, np.int16, np.float32])
def test_negative_reverses_the_order_of_the_values_and_undoes_itself(dtype):
    values = np.array([0, 1, 200, 255], dtype)
    assert (np.diff(negative(values).astype(float)) == -np.diff(values.astype(float))).all()
    np.testing.assert_array_equal(negative(negative(values)), values, strict=True)


def test_slices_whose_gaps_are_mostly_interpolated_are_tested_for_their_denoising():
    result = emdiffuse.check(CLOSE_SLICES[:3], "vemdiffuse", voxel_size=(12, 10, 10), strength=0.5)
    assert result.strength == 0.5
    assert isinstance(result, NoiseCheck) and (result.model, result.interpolator) == (
        "emdiffuse-n",
        "vemdiffuse",
    )


def test_close_slices_promise_a_gain_from_their_neighbours():
    result = emdiffuse.check(CLOSE_SLICES, "emdiffuse-n")
    assert result.gains["volume"] > max(0, result.gains["gaussian_3d"])
    assert result.gains["gaussian_3d"] > result.gains["gaussian_2d"]
    assert result.noise == pytest.approx(30, rel=0.2)
    assert not result.adaptable, "five slices are too few to hold some out"
