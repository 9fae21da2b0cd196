"""Every restoration of a stack is compared with its measured slices, and a loss reaches the user."""

import json
import logging
import shutil
from unittest.mock import patch

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from reporting import report
from scipy.ndimage import gaussian_filter
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import Config, Restoration, layout
from emdiffuse.config.shipped import model_folder
from emdiffuse.evaluation import own_result
from emdiffuse.evaluation.own_result import compare_result, load_or_compare
from emdiffuse.evaluation.result_warnings import result_warnings
from emdiffuse.restoration.output.stitch import pyramid
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.array import Array

RESULTS = layout.RESULTS
STORES = (layout.acquired_store(RESULTS, "a"), layout.registered_store(RESULTS, "a"))
PLAN = layout.plan(RESULTS, "a", "m")
SAVED = layout.comparison(layout.restored_store(RESULTS, "a", "m"))
DATASET = {"source": "a.tif", "voxel_size": {"z": 30, "y": 10, "x": 10}, "slice_thickness": 1, "without": [1]}


def fine_tissue(shape):
    """Return slices that share no fine detail, and are nearly free of it in their first rows."""
    random = np.random.default_rng(0)
    detail = 90 * gaussian_filter(random.normal(size=shape), (0, 1.5, 1.5))
    detail[:, :64] = 0
    coarse = 1000 * gaussian_filter(random.normal(size=shape[1:]), 10)
    return 128 + coarse + detail + 2 * random.normal(size=shape)


def restored_copy(folder, measured, mask=None, **facts):
    """Return the plan of a stack whose slices lie two pixels apart, and are each repeated in its result."""
    volume = write_volume(folder / "a.ome.zarr", np.float32(measured), (20, 10, 10), thickness=1, **facts)
    settings = Restoration(dataset="a", model="m", sampler={"denoise_first": False})
    plan = make_plan(
        volume, model_folder("linear"), settings, folder / "restored/plan.json", tissue_mask=mask
    )
    put_result(plan, measured)
    return plan


def put_result(plan, averages):
    """Write a result whose thin slices differ from the given ones, but average to them."""
    halves = np.stack([0.5 * averages, 1.5 * averages], 1)
    Array(plan.finest_level)[:, :, :] = np.float32(halves.reshape(plan.shape))


def logged(comparison, caplog):
    """Return the level and the text of the comparison's message."""
    with patch.object(logger, "propagate", True), caplog.at_level(logging.INFO, logger.name):
        comparison.log("a")
    return caplog.records[-1].levelname, caplog.records[-1].getMessage()


def test_slice_that_has_lost_its_detail_is_reported(tmp_path, caplog):
    measured = fine_tissue((4, 128, 128))
    plan = restored_copy(tmp_path, measured, missing=(1,))
    sound = compare_result(plan)
    np.testing.assert_allclose(sound.kept, [1, np.nan, 1, 1], atol=0.01)
    level, text = logged(sound, caplog)
    assert level == "INFO" and "no slice was smoothed" in text and "compared" not in text

    blurred = measured.copy()
    blurred[2] = gaussian_filter(measured[2], 3)
    put_result(plan, blurred)
    comparison = compare_result(plan)
    assert comparison.wiped.tolist() == [2]
    np.testing.assert_allclose(comparison.pictures, [measured[2], blurred[2]], atol=1e-3)
    level, text = logged(comparison, caplog)
    assert level == "WARNING" and "slice 2 " in text
    summary = comparison.as_json()
    assert (summary["wiped"], summary["compared_fraction"]) == ([2], 1) and summary["least_kept"] < 0.5

    # The saved comparison outlasts the input.
    pyramid(plan)
    assert load_or_compare(plan).warning == comparison.warning
    shutil.rmtree(plan.input)
    assert load_or_compare(plan).as_json() == summary


def test_result_is_compared_only_within_its_tissue_mask(tmp_path):
    measured = fine_tissue((3, 128, 256))
    mask = np.indices(measured.shape)[2] < 128
    plan = restored_copy(tmp_path, measured, mask)
    put_result(plan, measured * mask)
    np.testing.assert_allclose(compare_result(plan).kept, 1, atol=0.01)


@pytest.mark.parametrize(("sigma", "unjudged"), [(0.5, []), (2.5, [0, 1, 2])])
def test_noisy_slices_are_in_doubt_only_if_they_may_be_blurred(tmp_path, caplog, sigma, unjudged):
    measured = np.random.default_rng(0).normal(128, 30, (3, 128, 128))
    plan = restored_copy(tmp_path, measured)
    put_result(plan, gaussian_filter(measured, (0, sigma, sigma)))
    comparison = compare_result(plan)
    assert not comparison.warning and comparison.as_json()["unjudged"] == unjudged
    level, text = logged(comparison, caplog)
    assert (level == "WARNING") == ("too noisy" in text) == ("no slice" not in text) == bool(unjudged)


@pytest.mark.parametrize("is_copy", [False, True])
def test_tissue_of_adjacent_slices_is_missed_but_not_the_noise_of_a_copy(tmp_path, is_copy):
    random = np.random.default_rng(0)
    grain = 70 * gaussian_filter(random.normal(size=(2, 256, 256)), (0, 1, 1))
    tissue = fine_tissue((1, 256, 256)).repeat(2, 0)
    plan = restored_copy(tmp_path, tissue + (1.5 * grain[0] if is_copy else grain))
    put_result(plan, tissue if is_copy else gaussian_filter(tissue + grain, (0, 2.5, 2.5)))
    assert ("the adjacent slices show" in compare_result(plan).warning) != is_copy


def test_windows_of_a_large_stack_take_turns_and_their_fraction_is_stated(tmp_path, monkeypatch, caplog):
    """Only one of two windows is compared, and the second slab of two slices takes the other."""
    for name, value in {"FULLY_COMPARED_PIXELS": 1, "WINDOW_SIDE": 128, "SLAB_DEPTH": 4}.items():
        monkeypatch.setattr(own_result, name, value)
    measured = fine_tissue((4, 128, 256))
    plan = restored_copy(tmp_path, measured)
    measured[..., 128:] = gaussian_filter(measured[..., 128:], (0, 3, 3))
    put_result(plan, measured)
    comparison = compare_result(plan)
    assert np.isfinite(comparison.kept).all() and comparison.wiped.tolist() in ([0, 1], [2, 3])
    assert "50 % of each slice" in logged(comparison, caplog)[1]


def run(*command):
    done = CliRunner().invoke(app, list(map(str, command)), catch_exceptions=False)
    assert done.exit_code == 0, done.output


def restore(sampler, *options):
    """Restore the stack by an interpolation, which blurs thick slices unless it is consistent."""
    restoration = {"dataset": "a", "model": "m", "sampler": {"denoise_first": False, **sampler}}
    run("plan", STORES[1], "experiments/m/best", PLAN, "--settings", json.dumps(restoration), *options)
    for stage in ("restore", "stitch", "pyramid"):
        run(stage, PLAN)
    models = {"m": {"task": "vemdiffuse-i", "weights": "linear"}}
    return {"datasets": {"a": DATASET}, "models": models, "restorations": [restoration]}


def warnings_of(config):
    config = Config.model_validate(config)
    return result_warnings(config, config.restorations[0], RESULTS)


@pytest.fixture(scope="module")
def converted(tmp_path_factory):
    folder = tmp_path_factory.mktemp("own_result")
    tifffile.imwrite(folder / "a.tif", np.uint8(fine_tissue((6, 160, 160)).clip(0, 255)))
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.chdir(folder)
        run("acquire", "a", STORES[0], "--settings", json.dumps(DATASET))
        quality = layout.alignment_quality(RESULTS, "a")
        run("register", *STORES, quality, quality.with_suffix(".png"), "--settings", '{"tolerance": 9}')
        run("import-weights", "linear", "--task", "vemdiffuse-i", "--out", "experiments/m/best")
    return folder


@pytest.fixture
def folder(converted, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(converted, tmp_path / "run"))
    return tmp_path / "run"


@pytest.mark.slow
def test_project_warns_of_a_loss_until_its_remedy_is_taken(folder):
    config = restore({"consistent": False})
    (warning,) = warnings_of(config)
    assert "slices 2-5 than noise can explain" in warning and "`sampler.consistent: true`" in warning

    # The result of an earlier version is compared for the report, and that outlasts the input.
    SAVED.unlink()
    report(folder, config)
    for store in STORES:
        shutil.move(store, store.with_suffix(".away"))
    report(folder, config)
    page = (folder / "report.html").read_text()
    assert "slices 2-5 than noise" in page and "No defect" not in page and "harmless." not in page
    assert page.count('class="worst-region"') == 2 and 'class="along shallow"' in page
    assert json.loads((folder / "report.json").read_text())["kept_detail"][0]["wiped"] == [2, 3, 4, 5]

    for store in STORES:
        shutil.move(store.with_suffix(".away"), store)
    restore({"consistent": True})
    assert not warnings_of(config)
    kept = load_or_compare(read_plan(PLAN)).kept
    np.testing.assert_allclose(kept, [1, np.nan, 1, 1, 1, 1], atol=0.01)


@pytest.mark.slow
def test_comparisons_that_earlier_versions_saved_are_still_reported(folder):
    config = restore({"consistent": True})
    with np.load(SAVED) as saved:
        earlier = {name: saved[name] for name in ("hash", "wiped", "pictures", "worst", "warning")}
    earlier |= {"kept": [1, np.nan, 1, 0.9, 0.4, 1], "explained": [0.05, np.nan, 0.05, 0.8, 0.8, 0.05]}
    np.savez(SAVED, **earlier)
    assert "are hard to tell apart" in report(folder, config)
    np.savez(SAVED, **earlier, unjudged=[3], is_doubtful=False, fraction=1.0)
    assert "are hard to tell apart" not in report(folder, config)


@pytest.mark.slow
def test_stack_that_a_model_of_images_restores_is_compared(folder, image_models):
    command = ["enhance", "a.tif", "--model", str(image_models / "emdiffuse-r")]
    assert "fine detail" in CliRunner().invoke(app, command, catch_exceptions=False).output


@pytest.mark.slow
@pytest.mark.parametrize(("options", "warns"), [("--no-consistent", True), ("--consistent", False)])
def test_enhance_warns_of_a_loss(folder, options, warns):
    command = f"enhance a.tif --model linear --factor 3 --thickness 1 --no-denoise-first {options}"
    done = CliRunner().invoke(app, command.split(), catch_exceptions=False)
    assert ("than noise can explain" in done.output) == warns == ("use `--consistent`" in done.output)
    assert ("no slice was smoothed" in done.output) != warns


@pytest.mark.slow
@pytest.mark.parametrize("is_contradicted", [False, True])
def test_report_names_a_spacing_that_the_images_contradict(tmp_path, monkeypatch, is_contradicted):
    monkeypatch.chdir(tmp_path)
    tissue = gaussian_filter(np.random.default_rng(0).standard_normal((48, 160, 160)), 4)
    slices = tissue[:6] if is_contradicted else tissue[::8]
    tifffile.imwrite("a.tif", np.uint8(128 + 25 * slices / tissue.std()))
    dataset = DATASET | {"voxel_size": {"z": 80, "y": 10, "x": 10}}
    run("acquire", "a", STORES[0], "--settings", json.dumps(dataset))
    quality = layout.alignment_quality(RESULTS, "a")
    run("register", *STORES, quality, quality.with_suffix(".png"), "--settings", '{"tolerance": 9}')
    run("import-weights", "linear", "--task", "vemdiffuse-i", "--out", "experiments/m/best")
    report(tmp_path, restore({}) | {"datasets": {"a": dataset}})
    page = (tmp_path / "report.html").read_text()
    assert ("because the slices are stated to be 80 nm apart, but" in page) == is_contradicted
