"""Calibration on synthetic data with known answers: the bound, the scale, the guarantee, and errors."""

import json
import math

import numpy as np
import pytest
from helpers import raw_file, write_volume
from scipy.stats import binom, norm

from emdiffuse.config import Calibration, Sampler
from emdiffuse.evaluation.calibration import (
    CANDIDATE_SCALES,
    calibrate,
    hoeffding_bentkus_p_value,
    miscoverage_by_scale,
    smallest_valid_scale,
    units_needed,
)
from emdiffuse.restoration.output.intervals import interval_bounds, read_calibration
from emdiffuse.runtime.errors import DataError, OutputError, StoreError
from emdiffuse.stores.array import Array
from emdiffuse.stores.provenance import SourceFile

SETTINGS = Calibration(dataset="held_out", block=32)
SAMPLER = {"name": "dpm++", "steps": 4, "samples": 4, "seed": 0}


def test_risk_bound_matches_hand_computed_values():
    # Without loss, Hoeffding's form is (1 - alpha)^n = 0.9^22; Bentkus's is e times that.
    assert hoeffding_bentkus_p_value(0, 0.1, 22) == pytest.approx(0.9**22)
    # One loss of 0.5 in 10 units, alpha 0.5: h(0.05, 0.5) = 0.05 log 0.1 + 0.95 log 1.9 = 0.494633.
    hoeffding = math.exp(-10 * (0.05 * math.log(0.1) + 0.95 * math.log(1.9)))
    bentkus = math.e * (1 + 10) / 2**10  # P(Binomial(10, 1/2) <= ceil(0.5) = 1)
    assert hoeffding_bentkus_p_value(0.05, 0.5, 10) == pytest.approx(min(hoeffding, bentkus))
    assert min(hoeffding, bentkus) == pytest.approx(0.00711, abs=1e-5)
    # Whole losses are those of a coin: ceil(100 * 0.07) is 7, though 100 * 0.07 is a little above it.
    assert hoeffding_bentkus_p_value(0.07, 0.3, 100) <= math.e * binom.cdf(7, 100, 0.3) * (1 + 1e-9)
    assert hoeffding_bentkus_p_value(0.1, 0.1, 50) == pytest.approx(1), "a risk of alpha rules nothing out"


def test_minimum_number_of_calibration_units():
    assert units_needed(0.1, 0.1) == 22
    nothing_lost = np.zeros((22, len(CANDIDATE_SCALES)))
    assert smallest_valid_scale(nothing_lost, 0.1, 0.1) == CANDIDATE_SCALES[0]
    assert smallest_valid_scale(nothing_lost[:21], 0.1, 0.1) is None


def test_loss_is_the_fraction_outside_the_interval():
    losses = miscoverage_by_scale(np.array([0.0, 0.5, 2.0, 50.0]))
    assert losses[CANDIDATE_SCALES < 0.5][-1] == 0.75
    assert losses[CANDIDATE_SCALES >= 50][0] == 0
    assert (np.diff(losses) <= 0).all()


def units(rng: np.random.Generator, count: int, understated: float) -> np.ndarray:
    """Return losses of units of heteroscedastic Gaussian errors with understated deviations."""
    rows = []
    for _ in range(count):
        deviation = rng.uniform(0.5, 4) * rng.uniform(0.5, 2, 100)  # units differ, and voxels within them
        error = rng.normal(0, deviation * rng.uniform(0.8, 1.25))
        rows.append(miscoverage_by_scale(np.abs(error) / (deviation / understated)))
    return np.stack(rows)


@pytest.mark.exhaustive
def test_scale_converges_to_the_gaussian_quantile():
    """Errors are twice the stated: 90 % are within 2 x 1.645 stated deviations, up to units' spread."""
    rng = np.random.default_rng(0)
    losses = np.stack([miscoverage_by_scale(2 * np.abs(rng.normal(size=500))) for _ in range(4000)])
    assert smallest_valid_scale(losses, 0.1, 0.1) == pytest.approx(2 * norm.ppf(0.95), rel=0.04)


def test_guarantee_holds_over_repeated_calibrations():
    """In at least 90 % of calibrations the true risk is at most alpha, and over a tenth of it."""
    rng = np.random.default_rng(1)
    truth = units(rng, 1000, 1.7).mean(axis=0)
    risks = []
    for _ in range(40):
        scale = smallest_valid_scale(units(rng, 60, 1.7), 0.1, 0.1)
        risks.append(truth[np.searchsorted(CANDIDATE_SCALES, scale)])
    assert np.mean(np.array(risks) <= 0.1) >= 0.9
    assert 0.01 < np.mean(risks) < 0.09


def test_bounds_are_rounded_outwards_and_clipped():
    restored, uncertainty = np.array([2, 100, 250], np.uint8), np.array([0.0, 1.3, 10.0], np.float32)
    lower, upper = interval_bounds(restored, uncertainty, 1.5, 2.0)
    assert (lower.tolist(), upper.tolist()) == ([0, 97, 235], [5, 103, 255])
    assert lower.dtype == np.uint8
    lower, upper = interval_bounds(restored.astype(np.float32), uncertainty, 1.5, 0.1)
    np.testing.assert_allclose(upper - lower, [0.3, 3.9, 30], rtol=1e-5)


def held_out(folder, shape=(3, 128, 128), **facts):
    """Write images with Gaussian errors three times as large as their uncertainty."""
    rng = np.random.default_rng(2)
    truth = np.full(shape, 128.0)
    deviation = 1 + 4 * (np.indices(truth.shape)[2] // 16 % 2)
    restored = truth + rng.normal(size=truth.shape) * 3 * deviation
    known = {"task": "emdiffuse-n", "model": "m", "weights": "w", "sampler": SAMPLER, "dataset": "held_out"}
    path = write_volume(folder / "restored", np.rint(restored).astype(np.uint8), (5, 5, 5), **known | facts)
    write_volume(path / "uncertainty", deviation.astype(np.float32), (5, 5, 5))
    given = write_volume(folder / "input", truth.astype(np.uint8), (5, 5, 5), sources=[raw_file("a")])
    return path, given, write_volume(folder / "truth", truth.astype(np.uint8), (5, 5, 5))


def test_calibration_finds_the_scale_and_counts_blocks(tmp_path):
    calibration = calibrate(*held_out(tmp_path), tmp_path / "c.json", SETTINGS)
    assert calibration.as_json() == json.loads((tmp_path / "c.json").read_text())
    assert (calibration.units, calibration.unit) == (3 * 4 * 4, "block of 32 x 32 pixels")
    exact = 3 * norm.ppf(0.95)
    assert exact < calibration.scale < 1.5 * exact
    assert 0.01 < calibration.risk < 0.1
    scales = [row.scale for row in calibration.levels]
    assert scales == sorted(scales), "the fewer may lie outside, the wider"
    assert calibration.levels[4].scale == calibration.scale


@pytest.mark.parametrize(
    ("settings", "facts", "words"),
    [
        ({}, {"training_sources": [raw_file("a")]}, "input: .*trained"),
        ({"block": 16}, {}, "restored: 3 blocks .* 22"),
    ],
)
def test_unsuitable_calibration_data_are_refused(tmp_path, settings, facts, words):
    paths = held_out(tmp_path, (3, 16, 16), **facts)
    with pytest.raises(DataError, match=words) as caught:
        calibrate(*paths, tmp_path / "c.json", SETTINGS.model_copy(update=settings))
    assert "\n" not in str(caught.value)
    assert not (tmp_path / "c.json").exists()


def test_calibration_requires_samples(tmp_path):
    paths = held_out(tmp_path, (1, 4, 4))
    (paths[0] / "uncertainty/zarr.json").unlink()
    with pytest.raises(DataError, match=r"restored: .*`samples`"):
        calibrate(*paths, tmp_path / "c.json", SETTINGS)


def test_calibration_must_match_model_and_sampler_and_use_other_data(tmp_path):
    path, matching = tmp_path / "c.json", Sampler.model_validate(SAMPLER)
    same, other = (SourceFile.model_validate(raw_file(name)) for name in ("b", "c"))
    with pytest.raises(StoreError, match="`calibrate`"):
        read_calibration(path, "w", matching, [])
    calibrate(*held_out(tmp_path, (22, 4, 4), sources=[raw_file("b")]), path, SETTINGS)
    assert read_calibration(path, "w", matching.model_copy(update={"seed": 5}), [other]).scale > 0
    for weights, sampler in (("other", matching), ("w", matching.model_copy(update={"steps": 2}))):
        with pytest.raises(StoreError, match=r"c\.json.*sampler"):
            read_calibration(path, weights, sampler, [])
    with pytest.raises(DataError, match=r"c\.json"):
        read_calibration(path, "w", matching, [same])
    path.write_text("{}")
    with pytest.raises(StoreError, match=r"c\.json: scale"):
        read_calibration(path, "w", matching, [])


def scanned_twice(folder, noise, seed=2, shape=(3, 128, 128), heavy=False):
    """Write images restored from a first noisy scan, the second scan, and the clean images.

    Uncertainties differ from pixel to pixel, and the errors are twice as large, Gaussian or heavy-tailed.
    """
    rng = np.random.default_rng(seed)
    clean = 128 + 60 * np.sin(np.indices(shape)[2] / 9)
    deviation = 2 + 2 * (np.indices(shape)[1] // 16 % 2)
    strength = noise * (0.5 + clean / 256)  # the noise follows the intensity
    error = rng.laplace(size=shape) / np.sqrt(2) if heavy else rng.normal(size=shape)
    first, second = (clean + rng.normal(size=shape) * strength for _ in range(2))
    known = {"task": "emdiffuse-n", "model": "m", "weights": "w", "sampler": SAMPLER, "dataset": "held_out"}
    restored = clean + 2 * deviation * error
    path = write_volume(folder / "restored", restored.astype(np.float32), (5, 5, 5), **known)
    write_volume(path / "uncertainty", deviation.astype(np.float32), (5, 5, 5))
    given, again, truth = (
        write_volume(folder / name, values.astype(np.float32), (5, 5, 5))
        for name, values in (("first", first), ("second", second), ("clean", clean))
    )
    inside = np.abs(restored - clean) / deviation
    return path, given, again, truth, inside


@pytest.mark.slow
@pytest.mark.each_value_once
@pytest.mark.parametrize("heavy", [False, True])
@pytest.mark.parametrize("noise", [2.0, 30.0])
def test_second_noisy_scan_stands_in_for_the_truth(tmp_path, noise, heavy):
    """The coverage holds for the clean images even if the noise is many times the error."""
    path, given, again, truth, ratios = scanned_twice(tmp_path, noise, heavy=heavy)
    calibration = calibrate(path, given, again, tmp_path / "c.json", SETTINGS, second_scan=True)
    assert calibration.noise == pytest.approx(noise * np.sqrt(1 + (60 / 256) ** 2 / 2), rel=0.05)
    assert (ratios <= calibration.scale).mean() >= 0.9
    for row in calibration.levels:
        assert (ratios <= row.scale).mean() >= 1 - row.alpha
    by_truth = calibrate(path, given, truth, tmp_path / "d.json", SETTINGS)
    assert by_truth.noise is None and calibration.made.hash != by_truth.made.hash
    assert calibration.scale < (1.5 if noise < 10 else 2.5) * by_truth.scale, "no wider than it has to be"
    if noise > 10:
        naive = calibrate(path, given, again, tmp_path / "e.json", SETTINGS)
        assert naive.scale > 2 * calibration.scale, "noise taken for error widens them more"


@pytest.mark.slow
def test_second_scan_guarantee_holds_over_repeated_calibrations(tmp_path):
    """In at least 90 % of small calibrations, with noise ten times the error, 90 % of the clean voxels are
    inside."""
    kept = []
    for seed in range(10):
        path, given, again, _, ratios = scanned_twice(tmp_path, 40.0, seed, (2, 128, 128))
        calibration = calibrate(path, given, again, tmp_path / "c.json", SETTINGS, second_scan=True)
        kept.append((ratios <= calibration.scale).mean() >= 0.9)
    assert np.mean(kept) >= 0.9


def test_bentkus_bound_decides_for_many_units():
    assert hoeffding_bentkus_p_value(0.07, 0.3, 100) == pytest.approx(math.e * binom.cdf(7, 100, 0.3))
    assert hoeffding_bentkus_p_value(0.4, 0.1, 50) == 1


def test_error_that_equals_the_scale_is_inside():
    assert miscoverage_by_scale(CANDIDATE_SCALES[:4][::-1].reshape(2, 2))[:4].tolist() == [0.75, 0.5, 0.25, 0]


@pytest.mark.parametrize(("count", "units", "unit"), [(22, 22, "image"), (21, 21 * 3, "block of 32")])
def test_units_are_whole_images_if_there_are_enough(tmp_path, count, units, unit):
    """An alpha of 0.1 needs 22 units, and an image of 10 x 90 pixels has three blocks."""
    calibration = calibrate(*held_out(tmp_path, (count, 10, 90)), tmp_path / "c.json", SETTINGS)
    assert calibration.units == units and calibration.unit.startswith(unit)


def test_second_scan_gives_the_scale_by_the_inequality_of_gauss(tmp_path):
    """The errors are twice the uncertainty, and Gauss's factor is 2 / (3 sqrt(alpha))."""
    *paths, _, _ = scanned_twice(tmp_path, noise=4, shape=(1, 128, 128))
    result = calibrate(*paths, tmp_path / "c.json", SETTINGS.but(alpha=0.2), second_scan=True)
    assert result.scale == pytest.approx(2 * 2 / (3 * np.sqrt(0.2)), rel=0.1)
    assert {level.alpha: level.scale for level in result.levels}[0.2] == result.scale
    assert result.noise == pytest.approx(4, rel=0.1)


@pytest.mark.parametrize("second_scan", [False, True])
def test_errors_far_beyond_any_interval_are_refused(tmp_path, second_scan):
    restored, *others, _, _ = scanned_twice(tmp_path, noise=4, shape=(4, 8, 8))
    Array(restored / "0")[:, :, :] = np.full((4, 8, 8), 1e6, np.float32)
    with pytest.raises(DataError, match="the same fields"):
        calibrate(restored, *others, tmp_path / "c.json", SETTINGS.but(alpha=0.5), second_scan)


def test_calibration_is_reused_until_its_data_or_its_settings_change(tmp_path):
    restored, source, truth = held_out(tmp_path, (12, 4, 4))
    out, settings = tmp_path / "c.json", SETTINGS.but(alpha=0.2)
    first = calibrate(restored, source, truth, out, settings)
    assert (first.alpha, first.dataset, first.model, first.truth) == (0.2, "held_out", "m", "truth")
    assert (first.delta, first.floor, first.made.name) == (0.1, 1 / 255, "held_out")
    assert calibrate(restored, source, truth, out, settings.but(alpha=0.5)).scale < first.scale
    assert calibrate(restored, source, truth, out, settings) == first

    # Changed voxels show that the truth is not read again, as long as its provenance is the same.
    out.unlink()
    Array(truth / "0")[:, :, :] = np.zeros((12, 4, 4), np.uint8)
    renamed = truth.rename(tmp_path / "renamed")
    again = calibrate(restored, source, renamed, out, settings)
    assert (again.scale, again.truth) == (first.scale, "renamed") and out.exists()
    write_volume(truth, np.zeros((12, 4, 4), np.uint8), (5, 5, 5))
    assert calibrate(restored, source, truth, out, settings).scale > first.scale


def test_calibration_needs_known_weights_and_a_file_to_write(tmp_path):
    paths = held_out(tmp_path, (1, 2, 2), weights=None)
    with pytest.raises(DataError, match="do not state how it was restored"):
        calibrate(*paths, tmp_path / "c.json", SETTINGS)
    with pytest.raises(OutputError):
        calibrate(*paths, tmp_path, SETTINGS)
