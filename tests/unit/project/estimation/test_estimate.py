"""The shapes, the time and the disk space that `estimate` gives, on a machine with known speeds."""

import json
from pathlib import Path

import numpy as np
import pytest
import tifffile
from estimating import CUBIC, SHIPPED, THICK, large_stack, restoring, training
from helpers import ROOT, write_pairs, write_volume

from emdiffuse.config import Config, layout, read_config
from emdiffuse.config.shipped import model_folder
from emdiffuse.costs.rates import COMPRESSION
from emdiffuse.costs.work import Speed
from emdiffuse.project.completion import complete_config
from emdiffuse.project.creation.write import write_folder
from emdiffuse.project.estimation.estimate import Estimate
from emdiffuse.project.estimation.workload import DEFAULT_LIMITS, Workload, measure_workload
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.atomic import write_json

STORE = layout.acquired_store(layout.RESULTS, "a")
VOXELS = 13 * 40 * 48
"""Those of the result: five slices, and two more in each of their four gaps."""
SMALL_TILES = {"tile": 64, "halo": 8, "blend": 8}


def extent(name, **datasets):
    return Estimate(Config.model_validate({"datasets": datasets})).extents[name]


def shape_of(*arguments, **keys):
    return Estimate(restoring(*arguments, **keys)).grids["a/m"].volume


def costs_of(config, workers=1, **speeds):
    return Estimate(config, speed=Speed(**speeds), workers=workers).stages()


def test_counts_match_the_plan(specimen):
    tifffile.imwrite("a.tif", specimen[:15:3, :100, :84])
    config = restoring(tiling=SMALL_TILES, sampler={"steps": 2, "samples": 3, "denoise_first": False})
    estimate = Estimate(config)
    volume = write_volume(Path("a.zarr"), tifffile.imread("a.tif"), (30, 10, 10))
    plan = make_plan(volume, model_folder("vemdiffuse"), config.restorations[0], Path("out/plan.json"))
    grid = estimate.grids["a/m"]
    assert (grid.volume, grid.y.count, grid.x.count) == (plan.shape, plan.grid.y.count, plan.grid.x.count)
    memory = json.loads(Path("out/plan.json").read_bytes())["memory_mb"]
    assert estimate.memory(config.restorations[0]) == memory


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


def test_grid_follows_the_thickness_and_the_zoom_and_needs_a_voxel_size():
    assert shape_of(THICK | {"slice_thickness": 1}) == (5 * 3, 40, 48)
    assert shape_of(model={"task": "emdiffuse-r", "weights": "emdiffuse-r"}) == (5, 80, 96)
    with pytest.raises(ConfigError, match="`voxel_size`"):
        shape_of({"source": "a.tif"})


def test_stages_are_listed_in_the_order_of_the_pipeline():
    stages = costs_of(restoring(THICK | {"alignment": {"method": "check"}}))
    order = "acquire register import_weights decide plan restore stitch pyramid check report"
    assert " ".join(stages) == order
    assert stages["register"].bytes == 0, "checking the alignment writes no store"


def test_short_jobs_cost_less_unless_the_profile_gives_each_a_process():
    batched = costs_of(restoring())["plan"].cpu
    write_folder(Path("profiles/local"), {"profile.yaml": "resources: {group_minutes: 0}"})
    assert costs_of(restoring())["plan"].cpu > 2 * batched


def test_workers_shorten_the_wall_time_but_not_the_work():
    one, four = (costs_of(restoring(large_stack()), workers)["restore"] for workers in (1, 4))
    assert [one.wall, four.cpu, 4 * four.wall] == pytest.approx([one.cpu] * 3, rel=0.01)
    assert one.bytes == pytest.approx(four.bytes) and one.gpu == 0


def test_tiles_that_a_plan_skips_take_no_time():
    config = restoring(large_stack())
    whole = costs_of(config, network=1000)["restore"].cpu
    write_json(layout.plan(layout.RESULTS, "a", "m"), {"skipped": 0.75, "denoiser": "n"})
    assert costs_of(config, network=1000)["restore"].cpu == pytest.approx(whole / 4, rel=0.01)


@pytest.mark.parametrize(("stage", "config"), [("restore", restoring), ("train", training)])
def test_networks_take_the_time_of_the_device_that_was_timed(stage, config):
    on_cpu = costs_of(config(), network=1e6)[stage]
    on_gpu = costs_of(config(), gpu=1e5, has_gpu=True)[stage]
    assert on_cpu.gpu == 0 and on_gpu.gpu == pytest.approx(on_cpu.cpu / 10, rel=0.01)


def test_minutes_end_a_training():
    assert costs_of(training(minutes=100), network=1e6)["train"].wall == pytest.approx(100 * 60, rel=0.01)


def test_patches_need_room():
    volume = tifffile.imread("iso.tif").size
    assert 2 * volume < costs_of(training())["patches"].bytes < 100 * volume  # overlapping, in float16


def test_restoration_with_a_truth_is_evaluated_and_its_baselines_are_measured_once():
    datasets = {"iso": CUBIC, "thin": {"keep_every": {"dataset": "iso", "factor": 3}}}
    restorations = [{"dataset": "thin", "model": "m", "name": name} for name in "bc"]
    values = {"datasets": datasets, "models": {"m": SHIPPED}}
    one, two = (costs_of(Config(**values, restorations=restorations[:count])) for count in (1, 2))
    assert two["evaluate"].cpu == pytest.approx(2 * one["evaluate"].cpu)
    assert two["baselines"] == one["baselines"] and "keep_every" in one


def test_estimate_has_the_times_that_jobs_request_and_these_grow_on_a_slow_machine():
    config = restoring(THICK | {"alignment": {"method": "elastic"}}, export="tiff")
    fields = measure_workload(complete_config(config), Path(), lambda name: [Path("a.tif")])
    work = Workload(config.datasets, limits=DEFAULT_LIMITS, on_cluster=False, batches=True, **fields)
    stages, slow = (costs_of(config, host=slowness, network=slowness) for slowness in (1, 3))
    for rule in ("acquire", "register", "restore", "stitch", "check", "export_result"):
        job = {"dataset": "a"} | ({} if rule in ("acquire", "register") else {"model": "m"})
        assert stages[rule].cpu == pytest.approx(work.seconds(rule, job)), rule
        assert slow[rule].cpu == pytest.approx(3 * stages[rule].cpu)


@pytest.mark.parametrize("dtype", [np.uint8, np.uint16])
def test_disk_holds_the_result_with_its_pyramid_and_the_export_with_the_measured_slices(dtype):
    measured = tifffile.imread("a.tif").astype(dtype)
    tifffile.imwrite("a.tif", measured)
    stages = costs_of(restoring(export="tiff"))
    plain = VOXELS * measured.itemsize
    # Each level has an eighth of the voxels of the one before, and 1 + 1/8 + 1/64 + ... is 8/7.
    assert stages["restore"].bytes + stages["stitch"].bytes == pytest.approx(8 / 7 * plain * COMPRESSION)
    assert stages["export_result"].bytes == plain + measured.nbytes


def test_map_of_floats_needs_room():
    plain = costs_of(restoring())["restore"].bytes
    assert costs_of(restoring(sampler={"uncertainty": True}))["restore"].bytes == pytest.approx(5 * plain)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "depth"), [("four-tasks", 60), ("demo-train", 61)])
def test_demos_with_all_four_tasks_are_shape_of(name, depth, samples):
    Path("samples").symlink_to(samples)
    work = Estimate(read_config(ROOT / f"config/{name}.yaml"))
    assert next(iter(work.grids.values())).volume == (depth, 184, 184)
