"""The tuned smoothing baseline of every task."""

from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import without_bm3d, write_volume
from scipy.ndimage import gaussian_filter

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation import smoothing
from emdiffuse.evaluation.comparison import EvaluationData
from emdiffuse.evaluation.evaluate import evaluate
from emdiffuse.evaluation.smoothing import Smoothing, tune_smoothing
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.intensity import cast_to


@pytest.fixture(autouse=True)
def _few_costly_slices(monkeypatch):
    """Choosing half a million voxels from a tiny volume would take seconds."""
    monkeypatch.setattr("emdiffuse.evaluation.blocks.MIN_COSTLY_VOXELS", 1)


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
    ("facts", "scale", "count"),
    [
        ({}, 1, 2),
        ({"missing": (1,)}, 1, 1),
        ({"kind": "images"}, 1, 1),
        ({"kind": "images", "degraded": {"every": 1}}, 1, 2),
        ({"kind": "images", "degraded": {"every": 1}}, 2, 1),
    ],
)
def test_only_a_complete_stack_is_also_smoothed_along_z(monkeypatch, facts, scale, count):
    monkeypatch.setattr(smoothing, "best_sigmas", lambda error, count: (0.5,) * count)
    data = data_of(
        np.ones((2, 4, 6), np.uint8), np.ones((2, 4 * scale, 6 * scale), np.uint8), ImageStack(2), **facts
    )
    assert tune_smoothing(data) == Smoothing("input" if scale == 1 else "cubic", *(0.5,) * count)


def test_tuning_minimises_the_mean_logarithm_of_the_errors_of_the_generated_slices(monkeypatch):
    """The real slices are 0, 80, 160 and 0; cubic interpolation gives 35, 135 and 85 between them."""
    errors = {}

    def best_sigmas(error, count):
        errors[error.args[0]] = error(0, 0)
        return 0, 0

    monkeypatch.setattr(smoothing, "best_sigmas", best_sigmas)
    truth = np.uint8([0, 34, 80, 133, 160, 88, 0])[:, None, None].repeat(3, axis=2)
    assert tune_smoothing(data_of(truth[::2], truth, SliceGrid(4, Fraction(2)))) == Smoothing("cubic")
    expected = {"linear": [6, 13, 8], "cubic": [1, 2, 3]}
    assert errors == pytest.approx(
        {name: 2 * np.log(np.divide(e, 255)).mean() for name, e in expected.items()}
    )


def test_filter_is_tuned_on_twelve_generated_slices_of_four_blocks():
    data = SimpleNamespace(grid=SliceGrid(65, Fraction(4)), shape=(257, 3, 5))
    boxes, scored = zip(*smoothing._tuning_boxes(data), strict=True)
    assert boxes == tuple(np.s_[z + 1 : z + 16, 0:3, 0:5] for z in (0, 64, 128, 192))
    assert scored[1].tolist() == [0, 1, 2, 4, 5, 6, 8, 9, 10, 12, 13, 14]


def test_sentence_names_the_steps_of_the_filter():
    assert "sigma = 1.5 pixels. It was" in Smoothing("input", 1.5).sentence
    assert (
        "pixels in the plane and 0.5 slices along z, followed by cubic" in Smoothing("cubic", 1, 0.5).sentence
    )
