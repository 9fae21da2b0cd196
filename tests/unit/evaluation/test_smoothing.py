"""The tuned smoothing baseline of every task."""

import json

import numpy as np
import pytest
from helpers import without_bm3d, write_volume
from scipy.ndimage import gaussian_filter

from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.evaluate import evaluate, measure_baselines
from emdiffuse.evaluation.smoothing import Smoothing
from emdiffuse.stores.intensity import cast_to


def write_case(folder, truth, task, **facts):
    """Write a perfect restoration, a noisy input for the task, and the truth."""
    scale, factor = 2 if task == "emdiffuse-r" else 1, 4 if task == "vemdiffuse-i" else 1
    kept = truth[::factor]
    binned = kept.reshape(len(kept), -1, scale, truth.shape[2] // scale, scale).mean((2, 4))
    noisy = cast_to(binned + np.random.default_rng(0).normal(0, 25, binned.shape), truth.dtype)
    return [
        write_volume(folder / "restored", truth, (5, 5, 5), task=task),
        write_volume(folder / "input", noisy, (5 * factor, 5 * scale, 5 * scale), **facts),
        write_volume(folder / "truth", truth, (5, 5, 5)),
    ]


@pytest.mark.parametrize(
    ("task", "kind"),
    [
        ("emdiffuse-n", "images"),
        ("emdiffuse-n", "volume"),
        ("emdiffuse-r", "images"),
        ("vemdiffuse-i", "volume"),
    ],
)
def test_smoothing_is_the_best_baseline_of_noisy_data(specimen, tmp_path, monkeypatch, task, kind):
    without_bm3d(monkeypatch)
    result = evaluate(*write_case(tmp_path, specimen[:5, :48, :48], task, kind=kind), tmp_path / "e.json")
    assert result["best"]["psnr"]["method"] == "smoothed"
    assert result["smoothing"]["sigma_xy"] > 0
    if task != "vemdiffuse-i":
        assert (result["smoothing"]["sigma_z"] > 0) == (kind == "volume")


def test_smoothing_of_a_box_equals_that_of_the_whole(specimen):
    volume, box = specimen[:12, :40, :40], np.s_[4:7, 0:9, 20:31]
    whole = cast_to(gaussian_filter(volume.astype(np.float32), (0.8, 1.5, 1.5)), volume.dtype)
    np.testing.assert_array_equal(
        Smoothing("input", 1.5, 0.8).compute(volume, ImageStack(12), box, 1), whole[box]
    )


def test_baselines_of_earlier_versions_gain_the_smoothing(specimen, tmp_path):
    restored, given, truth = write_case(tmp_path, specimen[:5, :24, :24], "vemdiffuse-i")
    file = tmp_path / "baselines.json"
    measure_baselines(given, truth, "vemdiffuse-i", file)
    content = json.loads(file.read_text())
    del content["smoothing"], content["planes"]["smoothed"]
    file.write_text(json.dumps(content))
    assert "smoothed" in evaluate(restored, given, truth, tmp_path / "e.json", file)["methods"]
