"""The commands of the stages, on a small real volume. `tests/workflow` runs them as jobs."""

import json
import os
from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
from helpers import write_volume
from learning import tiny_model
from project_stages import run, run_stages

import emdiffuse
from emdiffuse.models.description import read_description
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.written import discard_chunks
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError, StoreError

DATASET = json.dumps({"source": "a.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}, "auto_correct": False})
RESTORATION = "{dataset: thin, model: linear}"


@pytest.fixture
def volume(specimen, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("a.tif", specimen[:7, :32, :32])
    return specimen[:7, :32, :32]


def run_shared(*words):
    """Run a stage as two workers, of which each marks its share as done."""
    for number in (2, 1):
        marker = Path(f"{words[0]}-{number}.done")
        run(*words, "--worker", f"{number}-of-2", "--done", marker)
        assert marker.exists()


def test_workers_convert_thin_out_and_restore_a_volume(volume):
    for stage in (
        ["acquire", "a", "a.ome.zarr", "--settings", DATASET],
        ["keep-every", "a.ome.zarr/zarr.json", 3, "thin", "thin.ome.zarr"],
    ):
        run_shared(*stage)
        run(*stage)
    run("plan", "thin.ome.zarr", "linear", "out/plan.json", "--settings", RESTORATION)
    run_shared("restore", "out/plan.json")
    run_shared("stitch", "out/plan.json")
    run("pyramid", "out/plan.json")
    run("export-result", "out/restored.ome.zarr", "b.tif", "--format", "tiff", "--done", "exported")

    np.testing.assert_array_equal(emdiffuse.open("a.ome.zarr"), volume)
    np.testing.assert_array_equal(tifffile.imread("b.tif")[::3], volume[::3])

    stores = ["out/restored.ome.zarr", "thin.ome.zarr", "a.ome.zarr"]
    run("baselines", *stores[1:], "baselines.json", "--task", "vemdiffuse-i")
    run("evaluate", *stores, "scores.json", "--baselines", "baselines.json")
    assert "linear" in Path("scores.json").read_text(encoding="utf-8")


@pytest.mark.skipif(os.name == "nt", reason="Windows has no modes")
def test_result_that_is_restored_again_keeps_its_permissions(volume):
    def restore():
        run("plan", "thin.ome.zarr", "linear", "out/plan.json", "--settings", RESTORATION)
        for stage in ("restore", "stitch", "pyramid"):
            run(stage, "out/plan.json")

    run("acquire", "a", "a.ome.zarr", "--settings", DATASET)
    run("keep-every", "a.ome.zarr", 3, "thin", "thin.ome.zarr")
    restore()
    store = Path("out/restored.ome.zarr")
    for path in (store, *store.rglob("*")):
        path.chmod(0o750 if path.is_dir() else 0o640)
    notes = store / "notes.txt"
    notes.touch(0o600)
    discard_chunks(read_plan(Path("out/plan.json")))  # as a forced run does
    restore()
    assert {path.stat().st_mode & 0o777 for path in store.rglob("*") if path != notes} == {0o750, 0o640}
    assert notes.stat().st_mode & 0o777 == 0o600


def test_derived_volumes_have_thicker_slices_or_larger_pixels(volume):
    run("acquire", "a", "a.ome.zarr", "--settings", DATASET)
    run("keep-every", "a.ome.zarr", 3, "thick", "thick.ome.zarr", "--thickness", 1)
    thick = emdiffuse.open("thick.ome.zarr")
    assert thick.voxel_size == (30, 10, 10)
    np.testing.assert_allclose(thick, volume[:6].reshape(2, 3, 32, 32).mean(1), atol=0.5)

    run(
        "degrade",
        "a.ome.zarr",
        "coarse",
        "coarse.ome.zarr",
        "--images",
        "--settings",
        "{dataset: a, every: 2, bin: 2}",
    )
    assert emdiffuse.open("coarse.ome.zarr").shape == (4, 16, 16)


def test_stage_does_not_replace_its_own_input(volume):
    run("acquire", "a", "a.ome.zarr", "--settings", DATASET)
    with pytest.raises(EmdiffuseError, match="input"):
        run("acquire", "a", "a.ome.zarr", "--settings", DATASET.replace("a.tif", "a.ome.zarr"))


def test_stages_of_a_project_give_the_voxels_of_enhance(specimen, volume):
    tifffile.imwrite("a.tif", simulated.with_noise(specimen[:6:2, :48, :48], 25), photometric="minisblack")
    options = ["--instrument", "sbf-sem", "--voxel-size", "20,10,10", "--repair", "brightness"]
    run("init", "run", "--yes", "--raw", "a.tif", *options)
    run("enhance", "a.tif", "b.tif", *options)
    np.testing.assert_array_equal(emdiffuse.open(run_stages(Path("run"))), tifffile.imread("b.tif"))


@pytest.mark.parametrize("has_nan", [False, True])
def test_project_and_enhance_agree_on_masked_slices_that_move_far(specimen, volume, has_nan):
    slices = specimen[:12:2, :128, 24:152].astype(np.float32)
    slices[2] = specimen[4, :128, 2:130]
    if has_nan:
        slices[:, :8] = slices[4, 50:80, 50:80] = np.nan
    tifffile.imwrite("a.tif", slices, photometric="minisblack")
    options = ["--instrument", "serial-sections", "--voxel-size", "20,10,10", "--nan", "mask"]
    run("init", "run", "--yes", "--raw", "a.tif", *options)
    run("enhance", "a.tif", "b.tif", *options)
    restored = np.asarray(emdiffuse.open(run_stages(Path("run")), nan="mask"))
    np.testing.assert_array_equal(restored, tifffile.imread("b.tif"))
    assert np.isnan(restored[:, :7]).all() == np.isnan(restored).any() == has_nan
    assert np.isfinite(restored[:, 16:]).all()


def test_slices_that_count_as_images_are_aligned_as_by_enhance(specimen, volume):
    slices = specimen[:4, :96, :96].copy()
    slices[2] = np.roll(slices[2], 7, axis=1)
    tifffile.imwrite("a.tif", slices, photometric="minisblack")
    keys = {"instrument": "serial-sections", "voxel_size": "10,10,10"}
    run("acquire", "a", "a.ome.zarr", "--settings", json.dumps({"source": "a.tif", "images": True, **keys}))
    aligned = np.asarray(emdiffuse.open("a.ome.zarr"))
    np.testing.assert_array_equal(aligned, emdiffuse.restore("a.tif", **keys).scan)
    assert np.corrcoef(aligned[2].ravel(), specimen[2, :96, :96].ravel())[0, 1] > 0.8
    assert not list(Path().glob(".*aligning"))


def test_verify_reports_a_lost_chunk_and_changes_nothing(volume):
    run("acquire", "a", "a.ome.zarr", "--settings", DATASET)
    run("verify", "a.ome.zarr")
    next(path for path in Path("a.ome.zarr/0/c").rglob("*") if path.is_file()).unlink()
    for _ in range(2):
        with pytest.raises(StoreError, match="--repair"):
            run("verify", "a.ome.zarr")


@pytest.mark.parametrize(
    ("words", "settings", "problem"),
    [
        ("acquire a out --worker 1-of-2", "{pairs: {folder: p}, voxel_size: '10,10,10'}", "by one job"),
        ("acquire a out", "{keep_every: {dataset: b, factor: 2}}", "only raw data"),
        (
            "patches a --out b --tissue-mask z=m",
            "{task: vemdiffuse-i, datasets: [a], factor: 2}",
            "DATASET=FILE",
        ),
    ],
)
def test_stage_refuses_what_it_cannot_do(words, settings, problem, volume):
    with pytest.raises(ConfigError, match=problem):
        run(*words.split(), "--settings", settings)


def test_workers_align_slices_in_three_phases(specimen, volume):
    slices = specimen[:4, :96, :96].copy()
    slices[2] = np.roll(slices[2], 7, axis=1)
    write_volume(Path("a.ome.zarr"), slices, (10, 10, 10), stage="acquire")
    settings = ["--settings", "{method: shift}"]
    run_shared("move-slices", "a.ome.zarr", "b.ome.zarr", *settings, "--measure")
    run("move-slices", "a.ome.zarr", "b.ome.zarr", *settings)
    run_shared("move-slices", "a.ome.zarr", "b.ome.zarr", *settings)
    run("register", "a.ome.zarr", "b.ome.zarr", "b.quality.json", "b.png", *settings)
    assert np.corrcoef(emdiffuse.open("b.ome.zarr")[2].ravel(), specimen[2, :96, :96].ravel())[0, 1] > 0.8


def test_model_is_trained_on_the_patches_of_a_volume(specimen, volume):
    write_volume(Path("a.ome.zarr"), specimen[:40, :24, :24], (10, 10, 10))
    settings = ["--settings", tiny_model("vemdiffuse-i", training={"steps": 1}).canonical()]
    run("patches", "a.ome.zarr", "--out", "patches.zarr", *settings)
    run("train", "patches.zarr/zarr.json", "mine", "experiment", *settings, "--device", "cpu")
    trained = read_description(Path("experiment/best"))
    assert (trained.name, trained.task) == ("mine", "vemdiffuse-i")
