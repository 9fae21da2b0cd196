"""`check` chooses the test that suits the task, and runs it only on what was measured."""

import json
import shutil

import numpy as np
import pytest
import simulated
import tifffile

import emdiffuse
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.check import negative, restored_slices
from emdiffuse.evaluation.checks.denoising import NoiseCheck
from emdiffuse.evaluation.checks.enlargement import EnlargementCheck
from emdiffuse.evaluation.checks.gaps import GapCheck
from emdiffuse.runtime.errors import ConfigError, DataError

STACK = simulated.tissue()[:21:3, :48, :48]
CLOSE_SLICES = simulated.with_noise(simulated.tissue()[28:33, :48, :48], 30)
IMAGE = simulated.tissue()[30, :64, :64]


def noisy(seed):
    return simulated.with_noise(IMAGE, 20, seed)


@pytest.mark.parametrize("is_large", [False, True])
def test_only_slices_between_two_measured_ones_are_left_out(is_large, monkeypatch, caplog):
    caplog.set_level("INFO", "emdiffuse")
    monkeypatch.setattr("emdiffuse.enhance.check.MAX_SCREENED_VOXELS", 0 if is_large else STACK.size)
    result = emdiffuse.check(STACK, "linear", voxel_size=(30, 10, 10), without=[2])
    assert isinstance(result, GapCheck) and (result.factor, result.pixel_size) == (3, 10)
    assert {region.window.z for region in result.compared} == {4, 5}
    assert caplog.text.count("Name your instrument") == 1


def test_a_few_masked_pixels_hardly_change_the_errors():
    masked = STACK.astype(np.float32)
    masked[:, 20, 30] = np.nan
    results = (emdiffuse.check(stack, "linear", factor=3, nan="mask") for stack in (STACK, masked))
    expected, found = ([region.errors["restored"].mean() for region in each.compared] for each in results)
    assert found == pytest.approx(expected, rel=0.05)


def test_denoiser_is_tested_against_a_second_scan_and_knows_no_pixel_size():
    result = emdiffuse.check(noisy(1), "emdiffuse-n", second_scan=noisy(2))
    assert isinstance(result, NoiseCheck) and result.second_scans
    assert (result.pixel_size, result.shipped) == (None, None)
    (removal,) = result.removals
    np.testing.assert_array_equal(removal.scan, noisy(1))
    np.testing.assert_allclose(removal.restored, emdiffuse.restore(noisy(1)), atol=1)
    assert removal.invention is not None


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
        (IMAGE, "emdiffuse-r", {"second_scan": IMAGE}, "models that denoise"),
        (IMAGE[:40], "emdiffuse-r", {}, "at least 48 pixels"),
    ],
)
def test_check_that_cannot_be_made_is_refused(data, model, keys, message):
    with pytest.raises((ConfigError, DataError), match=message):
        emdiffuse.check(data, model, **keys)


def test_side_view_is_the_restoration_at_the_real_spacing():
    stack, keys = simulated.tissue()[:12:3, :48, :56], {"factor": 3, "thickness": 1}
    result = emdiffuse.check(stack, "linear", **keys)
    middle_row = emdiffuse.restore(stack, "linear", **keys)[:, 24]
    np.testing.assert_array_equal(result.side["restored"], middle_row)
    np.testing.assert_array_equal(result.side["input"], stack[:, 24].repeat(3, 0))
    assert result.section is not None and not result.wiped and result.shipped is None


def test_own_gap_filler_is_compared_with_the_shipped_one_on_the_same_slices(small_model):
    own = emdiffuse.check(STACK[:3], small_model, factor=3)
    shipped = emdiffuse.check(STACK[:3], "vemdiffuse", factor=3)
    assert own.shipped.model == "vemdiffuse" and own.shipped.gain == pytest.approx(shipped.gain)
    assert own.gain < shipped.gain


@pytest.mark.parametrize(
    ("spacing", "axes", "size", "has_neighbours"),
    [(1, "ZYX", (10, 10, 10), True), (12, "ZYX", None, False), (0, "TYX", None, False)],
    ids=["cubic voxels", "distant slices without a size", "time series"],
)
def test_renamed_copy_of_the_denoiser_ties_with_the_original(spacing, axes, size, has_neighbours, tmp_path):
    own = shutil.copytree(model_folder("emdiffuse-n"), tmp_path / "own")
    description = json.loads((own / "model.json").read_text())
    (own / "model.json").write_text(json.dumps(description | {"name": "own"}))
    stack = simulated.with_noise(simulated.tissue()[[20, 20 + spacing], :56, :56], 10)
    tifffile.imwrite(tmp_path / "a.tif", stack, imagej=True, metadata={"axes": axes})
    result = emdiffuse.check(tmp_path / "a.tif", denoiser=own, voxel_size=size)
    assert result.neighbours == result.shipped.neighbours == has_neighbours
    assert result.over_shipped.mean == pytest.approx(0, abs=0.01)


def test_second_scan_that_is_displaced_is_refused():
    with pytest.raises(DataError, match=r"displaced by (2\.[89]|3\.[012])"):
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
    with_blank_slice = np.insert(CLOSE_SLICES, 0, 0, axis=0)
    result = emdiffuse.check(with_blank_slice, without=[0])
    assert 0 not in [removal.window.z for removal in result.removals]
    assert result.stack_gain.decibels > 0 and result.stack_gain.dimensions == 3
    assert result.noise == pytest.approx(30, rel=0.2)


def test_distant_slices_get_no_gain_and_no_advice_to_use_their_neighbours():
    result = emdiffuse.check(CLOSE_SLICES, "emdiffuse-n", voxel_size=(80, 10, 10))
    assert result.stack_gain is None and "neighbours" not in result.advice


@pytest.mark.slow
def test_stated_gain_follows_the_true_gain_of_each_setting():
    truth = simulated.tissue()[26:35, :64, :64]
    scan = simulated.with_noise(truth, 30).astype(np.float32)

    def stated_and_true(**settings):
        restored = emdiffuse.restore(scan, **settings)
        (gain,) = emdiffuse.check(restored).comparisons
        return gain.mean, -10 * np.log10(np.mean((np.asarray(restored) - truth) ** 2))

    default = stated_and_true()
    for settings in ({"strength": 0.1}, {"strength": 0.6}, {"neighbours": False}, {"texture": 1}):
        stated, true = np.subtract(stated_and_true(**settings), default)
        assert true < -0.5 and stated == pytest.approx(true, rel=0.4, abs=0.5), settings


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [{"strength": 0.3}, {"consistent": True}, {"denoise_first": False}], ids=str
)
def test_gaps_are_filled_with_the_given_settings(settings):
    stack = simulated.with_noise(simulated.tissue()[:16, :64, :64].reshape(4, 4, 64, 64).mean(1), 20)
    options = {"instrument": "serial-sections", "voxel_size": (40, 10, 10), "align": False}
    restored = emdiffuse.restore(stack, **options, **settings)
    np.testing.assert_allclose(emdiffuse.check(restored).side["restored"], restored[:, 32], atol=1)


def test_network_sees_inverted_data_with_the_usual_contrast():
    images, decision = noisy(1)[None, :32, :32], emdiffuse.restore(IMAGE).decision
    usual = restored_slices(images, decision, slice(0, 1), invert=False)
    np.testing.assert_array_equal(
        restored_slices(255 - images, decision, slice(0, 1), invert=True), 255 - usual
    )
