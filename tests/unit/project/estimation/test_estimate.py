"""The shapes, tiles and networks that `estimate` counts."""

import json
from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
from estimating import CUBIC, SHIPPED, THICK, TRAINED, restoring
from helpers import ROOT, write_pairs, write_volume
from restoring import settings

from emdiffuse.config import Config, layout, read_config
from emdiffuse.config.shipped import model_folder
from emdiffuse.project.estimation.costs import network_seconds
from emdiffuse.project.estimation.estimate import estimate
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.runtime.errors import ConfigError

STORE = layout.acquired_store(layout.RESULTS, "a")
MEAN = {"name": None, "steps": 1, "samples": 1, "texture": None}
SMALL_TILES = {"tile": 64, "halo": 8, "blend": 8}


def extent(name, **datasets):
    return estimate(Config.model_validate({"datasets": datasets})).extents[name]


def counted(*arguments, **keys):
    return estimate(restoring(*arguments, **keys)).restorations[0]


def test_counts_match_the_plan(specimen):
    tifffile.imwrite("a.tif", specimen[:15:3, :100, :84])
    config = restoring(tiling=SMALL_TILES, sampler={"steps": 2, "samples": 3, "denoise_first": False})
    (cost,) = estimate(config).restorations
    volume = write_volume(Path("a.zarr"), tifffile.imread("a.tif"), (30, 10, 10))
    plan = make_plan(volume, model_folder("vemdiffuse"), config.restorations[0], Path("out/plan.json"))
    assert cost.grid.volume == plan.shape and (cost.slices, cost.shards) == (2, 1)
    assert cost.tiles == plan.grid.z.gaps * plan.grid.y.count * plan.grid.x.count > plan.grid.z.gaps
    assert cost.evaluations == cost.tiles * (1 + 2 * 3), "the mean, and three samples of two steps"
    assert cost.memory == json.loads(Path("out/plan.json").read_bytes())["memory_mb"]


def test_derived_datasets_are_smaller_than_their_origin():
    thin = extent("b", a=CUBIC, b={"keep_every": {"dataset": "a", "factor": 5, "thickness": 1}})
    assert (thin.shape, thin.size, thin.thickness) == ((5, 40, 48), (50, 10, 10), 1)
    assert extent("b", a=CUBIC, b={"degrade": {"dataset": "a", "every": 5, "bin": 2}}).shape == (5, 20, 24)


def test_archived_data_are_measured_in_their_store(caplog):
    write_volume(STORE, np.ones((4, 5, 6), np.uint8), (8, 8, 8))
    thin = extent("b", a={"source": "gone.tif"}, b={"keep_every": {"dataset": "a", "factor": 2}})
    assert (thin.shape, thin.size) == ((2, 5, 6), (16, 8, 8)) and "gone.tif" in caplog.text


def test_pairs_are_measured_by_their_inputs_or_else_in_their_store():
    pairs = {"pairs": {"folder": "p", "roles": ["noisy", "clean"]}, "voxel_size": 4}
    write_pairs(STORE, [(np.ones((5, 6), np.uint8), np.ones((10, 12), np.uint8))], 2)
    assert extent("a", a=pairs).shape == (1, 5, 6)
    for role in ("noisy", "clean"):
        Path("p", role).mkdir(parents=True)
        for name in "ab":
            tifffile.imwrite(f"p/{role}/{name}.tif", np.ones((8, 9), np.uint8))
    assert extent("a", a=pairs).shape == (2, 8, 9)


def test_fine_tuned_model_has_the_network_of_its_start_and_a_checkpoint_the_published_one():
    tuned = counted(model=TRAINED | {"training": {"init_from": "vemdiffuse"}}).description
    assert network_seconds(tuned.network) == network_seconds(counted().description.network)
    assert not counted(model=SHIPPED | {"weights": "published.pth"}).description.native


def test_grid_follows_the_thickness_and_the_zoom_and_needs_a_voxel_size():
    assert counted(THICK | {"slice_thickness": 1}).grid.volume == (5 * 3, 40, 48)
    assert counted(model={"task": "emdiffuse-r", "weights": "emdiffuse-r"}).grid.volume == (5, 80, 96)
    with pytest.raises(ConfigError, match="`voxel_size`"):
        counted({"source": "a.tif"})


@pytest.fixture
def values():
    """Slices of 3 x 20 tiles, of which 3 x 3 hold tissue."""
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


def test_blank_slices_are_found_throughout_the_volume():
    values = simulated.tissue()[:40, :128, :96].copy()
    values[30:] = 0
    tifffile.imwrite("a.tif", values)
    cost = counted(tiling=SMALL_TILES)
    assert cost.computed == pytest.approx(30 / 40, abs=0.1)
    assert cost.work().voxels == pytest.approx(values[:30].size, rel=0.15)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "depth"), [("four-tasks", 60), ("demo-train", 61)])
def test_demos_with_all_four_tasks_are_counted(name, depth, samples):
    Path("samples").symlink_to(samples)
    work = estimate(read_config(ROOT / f"config/{name}.yaml"))
    assert work.restorations[0].grid.volume == (depth, 184, 184)
