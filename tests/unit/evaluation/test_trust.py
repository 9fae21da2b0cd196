"""Coverage, sparsification and flagged regions on data with known errors."""

import itertools
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import INTENSITY, write_volume

from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation import trust
from emdiffuse.evaluation.comparison import open_comparison
from emdiffuse.evaluation.trust import assess_uncertainty, sparsification


@pytest.mark.parametrize("right", [True, False])
def test_sparsification_error_is_zero_for_an_oracle_and_large_for_its_reverse(right):
    error = np.abs(np.random.default_rng(0).normal(size=5000))
    result = sparsification(error, error**3 if right else -error)
    curve = [row["uncertainty"] for row in result["sparsification"]]
    assert curve[0] == pytest.approx(1)
    if right:
        assert result["ause"] == 0
        assert all(b < a for a, b in itertools.pairwise(curve))
    else:
        assert result["ause"] > result["ause_random"] > 0.4
        assert all(b > a for a, b in itertools.pairwise(curve))


def test_zero_error_does_not_divide_by_zero():
    assert sparsification(np.zeros(10), np.ones(10))["ause"] == 0


def test_restoration_without_uncertainty_is_not_assessed(tmp_path):
    image = np.random.default_rng(0).integers(0, 256, (1, 64, 64), np.uint8)
    paths = [write_volume(tmp_path / n, image, (5, 5, 5), task="emdiffuse-n") for n in ("a", "b", "c")]
    assert assess_uncertainty(open_comparison(*paths)) is None


def assessed(folder, calibration, right_half=1.0):
    """Assess images with Gaussian errors as stated, `right_half` times as large in the right half."""
    rng = np.random.default_rng(1)
    truth = rng.uniform(60, 190, (2, 128, 128)).astype(np.float32)
    deviation = np.where(np.arange(128) < 64, 3.0, 6.0) * np.ones_like(truth)
    error = rng.normal(size=truth.shape) * deviation * np.where(np.arange(128) < 64, 1, right_half)
    paths = [
        write_volume(folder / name, values.astype(np.float32), (5, 5, 5), **facts)
        for name, values, facts in (
            ("restored", truth + error, {"task": "emdiffuse-n", "calibration": calibration}),
            ("input", truth, {}),
            ("truth", truth, {}),
        )
    ]
    write_volume(
        folder / "restored/uncertainty", deviation.astype(np.float32), (5, 5, 5), intensity=INTENSITY
    )
    result = assess_uncertainty(open_comparison(*paths))
    assert result is not None
    return result


CALIBRATION = {"scale": 1.6449, "alpha": 0.1, "levels": [{"alpha": 0.5, "scale": 0.6745}]}
CALIBRATION |= {"sampler": {"name": "dpm++", "steps": 2}, "weights": "w"}


def test_gaussian_errors_are_covered_as_stated(tmp_path):
    result = assessed(tmp_path, CALIBRATION)
    for row in result["diagram"]:
        assert row["gaussian"] == pytest.approx(row["nominal"], abs=0.015)
    assert result["diagram"][0]["calibrated"] == pytest.approx(0.5, abs=0.015)
    assert "calibrated" not in result["diagram"][1]
    coverage = {row["group"]: row for row in result["coverage"]}
    assert coverage["all voxels"]["mean"] == pytest.approx(0.9, abs=0.01)
    assert coverage["all voxels"]["voxels"] == 2 * 128 * 128
    assert {"at structure edges", "away from edges"} < coverage.keys()
    assert all(row["low"] <= row["mean"] <= row["high"] for row in coverage.values())
    assert result["width"] == pytest.approx(2 * 1.6449 * 4.5, rel=0.01)
    assert result["doubtful"] == []
    assert 0 < result["ause"] < 0.6


def test_regions_with_underestimated_errors_are_flagged(tmp_path):
    """Twice the stated error in the right half: only voxels of large uncertainty are reported."""
    result = assessed(tmp_path, CALIBRATION, right_half=2)
    assert result["doubtful"][0] == "all voxels"
    named = [group for group in result["doubtful"] if group.startswith("uncertainty")]
    assert named == ["uncertainty 3 to 6"] or all(group.split()[-1] == "6" for group in named)


def test_gaussian_intervals_are_judged_without_a_calibration(tmp_path):
    result = assessed(tmp_path, None)
    assert "coverage" not in result
    assert result["diagram"][-1]["gaussian"] == pytest.approx(0.95, abs=0.01)


def test_sparsification_keeps_at_least_one_voxel_and_integrates_the_curves():
    """Both voxels remain up to a fraction of 0.25; the less uncertain one has 7/5 of their error."""
    result = sparsification(np.array([7, 1]), np.array([1, 2]))
    assert [row["uncertainty"] for row in result["sparsification"]] == pytest.approx([1] * 6 + [1.4] * 14)
    assert (result["ause"], result["ause_random"]) == pytest.approx((1.2 * 0.675, 0.8 * 0.675))


def test_coverage_is_given_by_edge_intensity_and_uncertainty():
    values = np.arange(10.0)
    error = np.where(values < 8, (-1) ** values, 1.5)
    sample = trust.VoxelSample(values, np.ones(10), values + error, np.zeros(10), values, np.zeros(10, int))
    rows = trust.coverage_by_group(sample, sample.covered(1))
    assert [(row["group"], row["voxels"], row["mean"]) for row in rows] == [
        ("all voxels", 10, 0.8),
        ("at structure edges", 2, 0),
        ("away from edges", 8, 1),
        *((f"intensity {low:g} to {low + 1.8:g}", 2, 1) for low in (0, 1.8, 3.6, 5.4)),
        ("intensity 7.2 to 9", 2, 0),
    ]


def test_large_comparison_is_thinned_and_its_units_are_grouped(monkeypatch):
    monkeypatch.setattr(trust, "MAX_VOXELS", 16)
    monkeypatch.setattr(trust, "MAX_BOOTSTRAP_GROUPS", 2)
    volume = SimpleNamespace(array=np.arange(40.0).reshape(5, 2, 4))
    comparison = SimpleNamespace(
        grid=ImageStack(5), shape=(5, 2, 4), truth=volume, restored=volume, floor=lambda box: 1
    )
    sample = trust.sample_voxels(comparison, volume)
    assert sample.truth.tolist() == [8 * z + offset for z in range(5) for offset in (0, 3, 6)]
    assert sample.unit.tolist() == [0] * 9 + [1] * 6
