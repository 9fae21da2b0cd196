"""The commands of the stages, on a small real volume. `tests/workflow` runs them as jobs."""

import json
from pathlib import Path

import numpy as np
import pytest
import tifffile
from project_stages import run

import emdiffuse
from emdiffuse.runtime.errors import ConfigError, StoreError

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


@pytest.mark.slow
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


def test_verify_reports_a_lost_chunk_and_changes_nothing(volume):
    run("acquire", "a", "a.ome.zarr", "--settings", DATASET)
    run("verify", "a.ome.zarr")
    next(path for path in Path("a.ome.zarr/0/c").rglob("*") if path.is_file()).unlink()
    for _ in range(2):
        with pytest.raises(StoreError, match="--repair"):
            run("verify", "a.ome.zarr")


def test_obsolete_option_is_accepted_with_a_warning(volume):
    assert "--workers has no effect" in run(
        "acquire", "a", "a.ome.zarr", "--settings", DATASET, "--workers", 2
    )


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
