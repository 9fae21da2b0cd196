"""Estimates, requested times and progress count only the tiles that are computed."""

from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
from helpers import write_volume
from restoring import plan_in_small_shards, settings, shard_files

from emdiffuse.config import Config
from emdiffuse.config.shipped import model_folder
from emdiffuse.project.estimation.costs import WorkSize
from emdiffuse.project.estimation.estimate import estimate
from emdiffuse.project.estimation.workload import Workload
from emdiffuse.project.running.status.progress import read_stages
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.restoration.running.worker import restore

MEAN = {"name": None, "steps": 1, "samples": 1, "texture": None}


@pytest.fixture
def values(tmp_path, monkeypatch):
    """Slices of 3 x 20 tiles, of which 3 x 3 hold tissue."""
    monkeypatch.chdir(tmp_path)
    values = np.zeros((3, 128, 672), np.uint8)
    values[:, :, :90] = simulated.tissue((3, 128, 90))
    return values


@pytest.mark.parametrize("case", ["raw", "converted", "masked"])
def test_estimate_counts_the_tiles_with_tissue(values, case):
    dataset = {"source": "a.tif", "voxel_size": {"z": 30, "y": 10, "x": 10}}
    if case == "masked":
        tifffile.imwrite("mask.tif", values[0, ::8, ::8] * (np.arange(84) < 8))
        dataset["tissue_mask"], values = "mask.tif", np.random.default_rng(0).integers(256, size=values.shape)
    if case == "converted":
        write_volume(Path("results/acquired/a.ome.zarr"), values, (30, 10, 10))
    tifffile.imwrite("a.tif", values.astype(np.uint8), photometric="minisblack")
    models = {"m": {"task": "vemdiffuse-i", "weights": "linear"}}
    config = Config.model_validate(
        {"datasets": {"a": dataset}, "models": models, "restorations": [settings(**MEAN)]}
    )
    (cost,) = estimate(config).restorations
    assert (cost.grid.y.count, cost.grid.x.count) == (3, 20)
    assert cost.tiles == 2 * 3 * (4 if case == "converted" else 3), (
        "a store is counted in chunks of 64 pixels"
    )


def test_requested_time_leaves_out_skipped_tiles():
    workload = Workload({}, {"a/m": WorkSize(network=1e5)}, {})
    seconds = workload.seconds("restore", {"dataset": "a", "model": "m"}, skipped=0.9)
    assert seconds == pytest.approx(1e4, rel=0.01)


def test_progress_does_not_count_blank_shards(values, tmp_path):
    volume, folder = (
        write_volume(tmp_path / "a.zarr", values, (30, 10, 10)),
        tmp_path / "results/restored/a/m",
    )
    plan = plan_in_small_shards(volume, model_folder("linear"), folder, **MEAN)
    restore(read_plan(folder / "plan.json"), 1, 1)
    for path in shard_files(plan):
        if int(path.name) < 3:
            path.unlink()
    (stage,) = read_stages(tmp_path, tmp_path / "results")
    assert stage.stage == "restore" and stage.percent < 1
