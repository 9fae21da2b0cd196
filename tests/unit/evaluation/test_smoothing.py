"""The tuned smoothing baseline of every task."""

from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import without_bm3d, write_volume
from scipy.ndimage import gaussian_filter

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation.comparison import EvaluationData
from emdiffuse.evaluation.evaluate import evaluate
from emdiffuse.evaluation.smoothing import Smoothing, tune_smoothing
from emdiffuse.stores.facts import VolumeMetadata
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


@pytest.mark.exhaustive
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


def data_of(source, truth, grid, **facts):
    volumes = (SimpleNamespace(array=array, facts=VolumeMetadata(**facts)) for array in (source, truth))
    return EvaluationData(*volumes, task="", grid=grid, alignment=None)


@pytest.mark.parametrize(
    ("facts", "scale", "is_stack"),
    [
        ({}, 1, True),
        ({"missing": (1,)}, 1, False),
        ({"kind": "images"}, 1, False),
        ({"kind": "images", "degraded": {"every": 1}}, 1, True),
        ({"kind": "images", "degraded": {"every": 1}}, 2, False),
    ],
)
def test_only_a_complete_stack_is_also_smoothed_along_z(facts, scale, is_stack):
    """The truth is flat, so every filter lowers the error."""
    noisy = np.random.default_rng(0).integers(50, 150, (3, 6, 8), np.uint8)
    truth = np.full((3, 6 * scale, 8 * scale), 100, np.uint8)
    tuned = tune_smoothing(data_of(noisy, truth, ImageStack(3), **facts))
    assert tuned.interpolation == ("input" if scale == 1 else "cubic")
    assert tuned.sigma_xy > 0 and (tuned.sigma_z > 0) == is_stack


@pytest.mark.parametrize("interpolation", ["linear", "cubic"])
def test_tuning_finds_the_filter_that_made_the_generated_slices(interpolation):
    source = np.random.default_rng(0).integers(0, 256, (4, 10, 14), np.uint8)
    grid = SliceGrid(4, Fraction(3))
    truth = Smoothing(interpolation, 1.0).compute(source, grid, np.s_[0:10, 0:10, 0:14], 1)
    truth[::3] = source  # the real slices would favour no filter at all, if they counted
    tuned = tune_smoothing(data_of(source, truth, grid))
    assert tuned.interpolation == interpolation
    assert tuned.sigma_xy == pytest.approx(1, abs=0.2) and tuned.sigma_z < 0.4


def test_sentence_names_the_steps_of_the_filter():
    assert "sigma = 1.5 pixels. It was" in Smoothing("input", 1.5).sentence
    assert (
        "pixels in the plane and 0.5 slices along z, followed by cubic" in Smoothing("cubic", 1, 0.5).sentence
    )
