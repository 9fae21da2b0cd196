"""What an evaluation stores, reuses and reports beside its scores; the slow measurements are left out."""

import json
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
from evaluating import tissue
from helpers import write_volume
from skimage.metrics import peak_signal_noise_ratio

from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation import comparison as comparing
from emdiffuse.evaluation import evaluate as evaluation
from emdiffuse.evaluation.blocks import BlockLayout
from emdiffuse.evaluation.comparison import Comparison
from emdiffuse.evaluation.evaluate import evaluate, measure_baselines
from emdiffuse.evaluation.metrics import ssim
from emdiffuse.evaluation.smoothing import Smoothing
from emdiffuse.evaluation.truth_alignment import TruthAlignment
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.stores.facts import RestoredMetadata, VolumeMetadata
from emdiffuse.stores.provenance import backup_path, read_provenance, stage_provenance
from emdiffuse.stores.volume import Volume

TRUTH = tissue((5, 8, 12))


@pytest.fixture(autouse=True)
def _few_costly_slices(monkeypatch):
    """Choosing half a million voxels from a tiny volume would take seconds."""
    monkeypatch.setattr("emdiffuse.evaluation.blocks.MIN_COSTLY_VOXELS", 1)


@pytest.fixture(scope="module")
def stores(tmp_path_factory):
    """A result, its input and its truth."""
    folder = tmp_path_factory.mktemp("stores")
    return (
        write_volume(folder / "restored", TRUTH, (5, 5, 5), model="m"),
        write_volume(folder / "input", TRUTH[::2], (10, 5, 5)),
        write_volume(folder / "truth", TRUTH, (5, 5, 5)),
    )


@pytest.fixture
def measured(monkeypatch):
    """The names of the methods that were measured, all of which get the same made-up scores."""
    names = []

    def measure(data, methods, lpips):
        names.extend(methods)
        columns = ("psnr", "ssim", "frc_resolution")
        return {
            name: {"xy": dict.fromkeys(columns, np.array([np.nan, 2, np.nan, np.inf, 4]))} for name in methods
        }

    monkeypatch.setattr(evaluation, "measure_methods", measure)
    monkeypatch.setattr(evaluation, "tune_smoothing", lambda data: Smoothing("cubic", 0.5, 0.7))
    return names


@pytest.fixture
def logger(monkeypatch):
    monkeypatch.setattr(evaluation, "logger", mock := Mock())
    return mock


def test_evaluation_and_baselines_are_measured_once(stores, tmp_path, measured, logger):
    baselines, out = tmp_path / "b.json", tmp_path / "e.json"
    results = []
    for _ in range(2):
        measure_baselines(*stores[1:], "vemdiffuse-i", baselines)
        results.append(evaluate(*stores, out, baselines))
        assert json.loads(out.read_text()) == results[0]
        assert out.with_suffix(".csv").read_text().count("restored") == 4
        out.unlink()
    assert measured == ["nearest", "linear", "cubic", "flow", "smoothed", "restored"]
    assert (logger.info.call_count, logger.warning.call_count) == (2, 0)
    first, second = results
    assert first == second and first["ground"] == read_provenance(baselines).hash
    assert read_provenance(baselines).name == "input"
    assert first["methods"]["linear"] == first["methods"]["restored"]
    assert first["parts"] == {"psnr": [None, 2, None, "identical", 4], "groups": [0, 0, 1, 1, 2]}
    assert first["estimator"] == "not stated"
    assert not {"resolution", "images", "trust", "truth_shifts"} & first.keys()


@pytest.mark.parametrize("change", ["methods", "measures", "sample", "lpips", "smoothing", "flow"])
def test_baselines_of_the_same_data_with_other_settings_are_measured_again(
    stores, tmp_path, measured, change
):
    known = tmp_path / "b.json"
    measure_baselines(*stores[1:], "vemdiffuse-i", known)
    made = other = read_provenance(known)
    content = json.loads(known.read_bytes())
    if change == "lpips":
        other = stage_provenance(
            "baselines", "", made.settings, *made.inputs, stage_provenance("raw", "", {})
        )
    elif change == "smoothing":
        del content["smoothing"], content["planes"]["smoothed"]
    elif change == "flow":
        del content["planes"]["flow"]
    else:
        assert change in made.settings
        other = made = stage_provenance("baselines", "", made.settings | {change: ["other"]}, *made.inputs)
    known.write_text(json.dumps(content | {"made": other.as_json()}))
    result = evaluate(*stores, tmp_path / "e.json", known)
    assert measured.count("flow") == measured.count("smoothed") == 2
    assert result["made"]["inputs"][1]["hash"] == made.hash, "or the workflow would repeat it for ever"


def test_damaged_baselines_are_refused_although_their_backup_is_current(stores, tmp_path, measured):
    measure_baselines(*stores[1:], "vemdiffuse-i", tmp_path / "b.json")
    content = json.loads((tmp_path / "b.json").read_text())
    (tmp_path / "b.json").write_text(json.dumps(content | {"planes": {"linear": 1}}))
    with pytest.raises(DataError, match="not a file of baselines"):
        measure_baselines(*stores[1:], "vemdiffuse-i", tmp_path / "b.json")


@pytest.mark.parametrize("folder", ["e.json", "e.csv"])
def test_output_that_is_a_folder_is_refused_before_anything_is_measured(stores, tmp_path, measured, folder):
    (tmp_path / folder).mkdir()
    with pytest.raises(EmdiffuseError):
        evaluate(*stores, tmp_path / "e.json")
    with pytest.raises(EmdiffuseError):
        measure_baselines(*stores[1:], "vemdiffuse-i", tmp_path / folder)
    assert measured == []


def test_displaced_truth_is_reported_and_recorded(stores, tmp_path, monkeypatch, measured, logger):
    def warnings(out):
        logger.reset_mock()
        return evaluate(*stores, out), [call.args[-1] for call in logger.warning.call_args_list]

    earlier, _ = warnings(tmp_path / "earlier.json")
    alignment = TruthAlignment(np.tile([0.0, 1], (5, 1)), np.s_[0:8, 0:11], "Moved.", "Bent.")
    monkeypatch.setattr(comparing, "align_truth", lambda *_: alignment)
    result, logged = warnings(tmp_path / "e.json")
    assert logged == ["Moved.", "Bent."] == [result["notes"][0], result["warning"]]
    assert result["truth_shifts"] == [[0, 1]] * 5 and result["ground"] != earlier["ground"]
    assert warnings(tmp_path / "e.json") == (result, [])
    assert warnings(tmp_path / "earlier.json") == (earlier, [backup_path(tmp_path / "earlier.json").name])


def pairs(count, **facts):
    """Return a comparison of images whose first is restored perfectly."""
    truth = TRUTH[:count] // 2
    restored = truth + np.arange(count, dtype=np.uint8)[:, None, None] * (
        1 + np.arange(12, dtype=np.uint8) // 3
    )
    made = stage_provenance("test", "", {})
    volumes = {
        "input": Volume(Path("input"), truth + 7, (5, 5, 5), VolumeMetadata(made=made)),
        "truth": Volume(Path("truth"), truth, (5, 5, 5), VolumeMetadata(made=made, **facts)),
        "restored": Volume(Path("restored"), restored, (5, 5, 5), RestoredMetadata(made=made)),
    }
    return Comparison(**volumes, task="emdiffuse-n", grid=ImageStack(count), alignment=None, uncertainty=None)


def test_named_pairs_are_scored_one_by_one():
    comparison = pairs(2, alignment={"pairs": ["a", "b"]})
    first, second = evaluation._scores_by_image(comparison)
    truth, restored = comparison.truth.array[1], comparison.restored.array[1]
    assert (first["name"], first["restored_psnr"]) == ("a", None)
    assert second == {
        "name": "b",
        "input_psnr": pytest.approx(20 * np.log10(255 / 7)),
        "input_ssim": ssim(truth + 7, truth, 255),
        "restored_psnr": pytest.approx(peak_signal_noise_ratio(truth, restored)),
        "restored_ssim": ssim(restored, truth, 255),
    }


def test_fewer_than_five_images_are_compared_in_tiles():
    def parts(count):
        return evaluation._paired_psnr(
            pairs(count), np.ones(count), BlockLayout(ImageStack(count), (count, 8, 12))
        )

    assert parts(5) == {"psnr": [1] * 5, "groups": [0, 1, 2, 3, 4]}
    tiles = parts(4)
    assert tiles["groups"] == list(range(64)) and tiles["psnr"][:16] == ["identical"] * 16
    assert tiles["psnr"][16:32] == pytest.approx(np.tile(20 * np.log10(255 / np.arange(1, 5)), 4))


@pytest.mark.parametrize(
    ("side", "starts", "length"), [(2, [0, 0, 1, 1], 1), (2002, [0, 500, 1001, 1501], 256)]
)
def test_tiles_are_evenly_spaced_and_of_limited_size(side, starts, length):
    assert evaluation._tile_intervals(side) == [slice(start, start + length) for start in starts]


@pytest.mark.parametrize("name", ["restored", "input", "truth"])
def test_evaluation_has_no_provenance_if_a_volume_has_none(name):
    comparison = pairs(1)
    volume = getattr(comparison, name)
    foreign = replace(comparison, **{name: replace(volume, facts=VolumeMetadata())})
    assert evaluation._provenance_of_evaluation(foreign, volume.made) is None


@pytest.mark.parametrize(("dtype", "whole"), [(np.uint8, True), (np.float32, False)])
def test_metrics_run_with_the_pixel_size_and_one_thread_of_opencv(monkeypatch, dtype, whole):
    opencv = Mock(**{"getNumThreads.return_value": 7})
    metric = Mock(**{"return_value.score.return_value": {}})
    monkeypatch.setattr(evaluation, "cv2", opencv)
    monkeypatch.setattr(evaluation, "METRICS", [metric])
    truth = SimpleNamespace(array=TRUTH.astype(dtype), voxel_size=(9, 6, 4))
    data = SimpleNamespace(truth=truth, grid=ImageStack(5), shape=TRUTH.shape, low=0, data_range=255)
    evaluation.measure_methods(data, {"image": TRUTH.__getitem__})
    (setting,) = metric.call_args.args
    assert (setting.voxel, setting.whole) == (4, whole)
    assert [call.args for call in opencv.setNumThreads.call_args_list] == [(1,), (7,)]
