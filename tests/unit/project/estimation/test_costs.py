"""The arithmetic behind `estimate` and the jobs' requests, with made-up speeds in place of trials."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile

from emdiffuse.config import Config, Dataset, Model, Training
from emdiffuse.config.shipped import model_folder
from emdiffuse.project.completion import complete_config
from emdiffuse.project.estimation import costs, stage_costs, workload
from emdiffuse.project.estimation.costs import WorkSize, work_seconds
from emdiffuse.project.estimation.estimate import DatasetExtent, Estimate, estimate
from emdiffuse.project.estimation.speed import NetworkSpeed, SpeedTrials, compression_ratio
from emdiffuse.project.estimation.stage_costs import StageCost
from emdiffuse.project.estimation.summary import format_estimate
from emdiffuse.project.rules import RULES

THICK = {"source": "a.tif", "voxel_size": {"z": 30, "y": 10, "x": 10}, "alignment": {"method": "check"}}
CUBIC = {"source": "iso.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}}
SHIPPED = {"task": "vemdiffuse-i", "weights": "vemdiffuse"}
TRAINED = {"task": "vemdiffuse-i", "datasets": ["iso"], "factor": 3, "patches": {"size": 32}}
SLICE = 40 * 48


class KnownSpeeds:
    """Stands in for `SpeedTrials`."""

    def __init__(self, slowness=2.0, gpu_cores=0, seconds=1e-3):
        self.slowness = slowness
        self.gpu_cores = gpu_cores
        self.speed = NetworkSpeed(seconds, seconds / 100)

    def ratio(self, extent):
        return 0.5

    def training(self, model, description):
        return self.speed

    def restoration(self, cost):
        return self.speed


@pytest.fixture(autouse=True)
def _raw_files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    values = np.random.default_rng(0).integers(256, size=(24, 40, 48), dtype=np.uint8)
    tifffile.imwrite("a.tif", values[:5])
    tifffile.imwrite("iso.tif", values)


def restoring(item=None, model=SHIPPED, **keys):
    restoration = {"dataset": "a", "model": "m", **(item or {})}
    settings = {"datasets": {"a": THICK}, "models": {"m": model}, "restorations": [restoration]}
    return Config.model_validate(settings | keys)


def training(**keys):
    model = TRAINED | {"training": {"steps": 100, "batch": 4, "init_from": None, **keys}}
    return Config.model_validate({"datasets": {"iso": CUBIC}, "models": {"m": model}})


def costs_of(config, workers=1, gpus=0, **speeds):
    return stage_costs.stage_costs(estimate(config), KnownSpeeds(**speeds), workers, gpus)


def start(stage):
    return 2 * RULES[stage].start


def test_restoration_counts_its_voxels_tiles_and_outputs():
    [cost] = estimate(restoring({"sampler": {"uncertainty": True}})).restorations
    assert (cost.voxels, cost.tiles, cost.slices, cost.shards) == (13 * SLICE, 4, 2, 1)
    assert (cost.outputs, cost.pyramid) == ((1, 1), 8 / 7)
    assert cost.work(0.5) == WorkSize(0, 5 * SLICE, 13 * SLICE, 0.5 * 4 * cost.grid.y.tile * cost.grid.x.tile)


def test_stages_take_their_work_and_their_start_on_a_slow_machine():
    config = restoring()
    [cost] = estimate(config).restorations
    stages = costs_of(config)
    assert " ".join(stages) == "acquire register import_weights plan restore stitch pyramid report"

    converting = 2 * work_seconds("acquire", WorkSize(5, 5 * SLICE)) + start("acquire")
    assert stages["acquire"] == pytest.approx(StageCost(converting, 0, converting, 5 * SLICE / 2, 0))
    assert stages["register"].bytes == 0, "checking the alignment writes no store"
    host = 2 * work_seconds("restore", cost.work())
    assert stages["restore"].cpu == pytest.approx(1e-3 * cost.pixels + host + start("restore"))
    assert stages["restore"].modelled == pytest.approx(1e-5 * cost.pixels)
    assert stages["report"].bytes == stage_costs.REPORT_BYTES


def test_disk_holds_the_result_with_its_pyramid_and_float32_weights():
    stages = costs_of(restoring())
    stored = 13 * SLICE / 2
    assert stages["restore"].bytes == pytest.approx(1.1 * stored)
    assert stages["restore"].bytes + stages["stitch"].bytes == pytest.approx(8 / 7 * stored)
    weights = (model_folder("vemdiffuse") / "model.safetensors").stat().st_size
    assert stages["import_weights"].bytes == 2 * weights

    with_map = costs_of(restoring({"sampler": {"uncertainty": True}}))
    assert with_map["restore"].bytes == pytest.approx(1.1 * (stored + 13 * SLICE * 4 * 0.85))
    assert costs_of(restoring(export="tiff"))["export_result"].bytes == 13 * SLICE


def test_slow_networks_need_room_for_checkpoints():
    assert costs_of(restoring(), seconds=1)["restore"].bytes == pytest.approx(13 * SLICE * (0.5 + 1.3))


@pytest.mark.parametrize(("workers", "sharing"), [(2, 2), (9, 4)])
def test_workers_share_the_tiles_and_each_has_to_start(workers, sharing):
    alone, shared = (costs_of(restoring(), count)["restore"] for count in (1, workers))
    work = alone.cpu - start("restore")
    assert shared.cpu == pytest.approx(work + sharing * start("restore"))
    assert shared.wall == pytest.approx(work / sharing + start("restore"))


def test_gpus_and_not_workers_limit_a_restoration_on_gpus():
    [cost] = estimate(restoring()).restorations
    stage = costs_of(restoring(), workers=4, gpus=2, gpu_cores=3)["restore"]
    assert stage.gpu == pytest.approx(1e-3 * cost.pixels + 2 * start("restore"))
    assert stage.wall == pytest.approx(stage.gpu / 2)
    assert not stage.modelled


def test_training_costs_its_pixels_unless_the_minutes_end_it(monkeypatch):
    monkeypatch.setattr(stage_costs, "available_cores", lambda: 3)
    network = SimpleNamespace(parameters=lambda: [np.zeros(5, np.float32)])
    monkeypatch.setattr(stage_costs, "build_network", lambda settings: network)
    work = 100 * 4 * 32**2 * 1e-3
    stage = costs_of(training(), workers=2)["train"]
    assert (stage.cpu, stage.wall) == pytest.approx((work + start("train"), work / 2 + start("train")))
    assert stage.bytes == 6 * 20
    assert stage.modelled == pytest.approx(work / 100 + 100 * costs.STEP_LAUNCH_SECONDS)

    assert costs_of(training(minutes=1))["train"].cpu == pytest.approx(3 * 60 + start("train"))
    assert costs_of(training(minutes=1), gpus=1, gpu_cores=2)["train"].gpu == 60 + start("train")
    tuned = costs_of(training(init_from="vemdiffuse"))["train"]
    assert tuned.cpu == pytest.approx(stage.cpu + 2 * stage_costs.COMPARISON_SECONDS)


def test_patches_are_stored_with_the_slices_around_their_gap():
    config = training()
    patches = costs.size_of_patches(config.models["m"], 24 * SLICE).items
    assert costs_of(config)["patches"].bytes == pytest.approx(patches * (4 + 2) * 32**2 * 2 * 0.85)


@pytest.mark.parametrize(
    ("keys", "copies"),
    [
        ({"task": "emdiffuse-n"}, 1.4**2),
        ({"task": "vemdiffuse-i", "factor": [3, 5]}, 1.4**3 * 2 / 8),
        ({"task": "vemdiffuse-a", "factor": 4}, 1.4**3 * 8 / 7),
    ],
)
def test_patches_grow_with_the_data_up_to_their_limit(keys, copies):
    model = Model.model_validate({"datasets": ["a"], "patches": {"size": 32, "limit": 5000}, **keys})
    axes = len(model.patches.axes) if keys["task"] == "vemdiffuse-i" else 1
    assert costs.size_of_patches(model, 10**5).items == np.ceil(axes * copies * 10**5 / 32**2)
    assert costs.size_of_patches(model, 10**9).items == 5000


def test_summary_adds_up_the_stages():
    stages = {"acquire": StageCost(1800, 0, 600, 2e9, 0), "restore": StageCost(7200, 0, 3000, 1e9, 5400)}
    text = format_estimate(estimate(restoring()), stages, 3, cards=["H100"])
    assert "about 2.5 CPU hours, 0 GPU hours and 3.00GB of disk space" in text
    assert "With 3 workers" in text
    assert "the modelled GPU hours are 1.50 for restore;" in text
    assert "H100: unknown" in text and "`align`" not in text

    on_gpu = format_estimate(estimate(training()), {"train": StageCost(60, 4444, 60, 0, 0)}, 1, gpu_cores=4)
    assert "1.23 GPU hours" in on_gpu and "the 4 cores that each GPU has" in on_gpu
    assert "modelled" not in on_gpu


def test_noise_compresses_less_than_flat_tissue():
    tifffile.imwrite("a.tif", np.random.default_rng(0).integers(256, size=(5, 128, 128), dtype=np.uint8))
    assert 0.98 < compression_ratio(estimate(restoring()).extents["a"]) < 1.1
    tifffile.imwrite("a.tif", np.ones((5, 128, 128), np.uint16).cumsum(2, np.uint16))
    assert 0 < compression_ratio(estimate(restoring()).extents["a"]) < 0.1


def measured(config):
    config = complete_config(config)
    return workload.measure_workload(config, Path(), lambda name: [Path(config.datasets[name].source)])


@pytest.mark.parametrize(
    ("model", "sampler", "evaluations"),
    [
        (SHIPPED, {}, 1),
        (SHIPPED | {"weights": "linear"}, {}, 0),
        (SHIPPED | {"weights": "published.pth"}, {"steps": 5, "samples": 2}, 5 * 2 * 10 * 3),
    ],
)
def test_workload_counts_the_evaluations_of_a_model(model, sampler, evaluations):
    Path("published.pth").touch()
    sizes = measured(restoring({"sampler": sampler}, model))["sizes"]
    assert sizes["a/m"] == WorkSize(5, 5 * SLICE, 15 * SLICE, costs.network_seconds(5 * SLICE * evaluations))
    assert sizes["a"] == WorkSize(5, 5 * SLICE, 15 * SLICE)
    assert sizes[""] == WorkSize(1, restored=15 * SLICE)


def test_workload_follows_thinning_and_enlarging():
    settings = {
        "datasets": {"iso": CUBIC, "thin": {"keep_every": {"dataset": "iso", "factor": 4}}},
        "models": {"r": {"task": "emdiffuse-r", "weights": "emdiffuse-r"}},
        "restorations": [{"dataset": "thin", "model": "r"}],
    }
    found = measured(Config.model_validate(settings))
    assert found["sizes"]["thin/r"][:3] == (6, 6 * SLICE, 4 * 6 * SLICE)
    assert found["unmeasured"] == found["compared"] == []


def test_files_that_are_not_opened_count_one_voxel_per_byte():
    config = complete_config(restoring())
    files = [Path("a.tif"), Path("iso.tif")]
    size = sum(file.stat().st_size for file in files)
    assert workload.measure_workload(config, Path(), lambda name: files)["sizes"]["a"][:2] == (2, size)
    remote = workload.measure_workload(config, Path(), lambda name: [])
    assert remote["sizes"]["a"][:2] == (0, workload.ASSUMED_REMOTE_VOXELS)


@pytest.mark.parametrize(
    ("keys", "minutes"), [({"steps": 101}, 71), ({"steps": 101, "minutes": 7}, 27), ({"steps": 10**5}, 1440)]
)
def test_training_job_requests_its_time_with_a_margin(keys, minutes):
    assert workload.training_minutes(Training.model_validate(keys)) == minutes


@pytest.mark.slow
def test_trials_give_a_speed_per_pixel(monkeypatch):
    monkeypatch.setattr("emdiffuse.project.estimation.speed.MIN_TRIAL_SECONDS", 0)
    plain, sampled = (
        SpeedTrials("cpu").restoration(estimate(restoring({"sampler": sampler})).restorations[0])
        for sampler in ({}, {"texture": 1, "steps": 4, "samples": 1})
    )
    assert plain.seconds > 0
    assert 1e4 < plain.modelled * costs.GPU_FLOPS < 1e6, "the shipped network's operations per pixel"
    assert 3 < sampled.modelled / plain.modelled < 8


def test_stage_of_several_works_lasts_as_long_as_the_longest_or_all_together(monkeypatch):
    works = [stage_costs.StageWork("acquire", seconds, bytes=3, modelled=2) for seconds in (90, 30, 20)]
    monkeypatch.setattr(stage_costs._WorkCounter, "works", lambda self: works)
    one, two = (stage_costs.stage_costs(None, KnownSpeeds(), workers, 0)["acquire"] for workers in (1, 2))
    assert (one, two) == (StageCost(170, 0, 170, 9, 6), StageCost(170, 0, 100, 9, 6))


def works_of_dataset(keys):
    config = SimpleNamespace(datasets={"a": Dataset.model_validate(keys)})
    extent = DatasetExtent((10, 10**5, 10**4), SimpleNamespace(dtype=np.dtype("uint16")), None)
    counter = stage_costs._WorkCounter(Estimate(config, {"a": extent}, (), {}), KnownSpeeds(), 1)
    return [(work.stage, work.max_workers, work.bytes) for work in counter._dataset("a")]


def test_conversion_and_alignment_write_a_store_each_and_pairs_two():
    moved = works_of_dataset({"source": "a.tif", "alignment": {"method": "elastic"}})
    assert moved == [("acquire", 3, 1e10), ("motion", 1, 0), ("align", 5, 1e10)]
    pairs = works_of_dataset({"pairs": {"folder": "p"}, "voxel_size": 4})
    assert pairs == [("acquire", 1, 2e10), ("register", 1, 2e10)]


def test_sixteen_bits_take_twice_the_space_and_checkpoints_hold_the_map():
    tifffile.imwrite("a.tif", tifffile.imread("a.tif").astype(np.uint16))
    stages = costs_of(restoring({"sampler": {"uncertainty": True}}, export="tiff"), seconds=1)
    assert stages["restore"].bytes == pytest.approx(13 * SLICE * (1 + 3.4 + 2 + 0.3 + 4))
    assert (stages["stitch"].bytes, stages["export_result"].bytes) == (0, 2 * 13 * SLICE)


@pytest.mark.parametrize(("limit", "threads"), [(0, 8), (30, 1)])
def test_only_a_long_export_is_shared_by_threads(limit, threads, monkeypatch):
    monkeypatch.setattr(stage_costs, "LOCAL_WORKER_SECONDS", limit)
    works = stage_costs._WorkCounter(estimate(restoring(export="tiff")), KnownSpeeds(), 1).works()
    assert [work.max_workers for work in works if work.stage == "export_result"] == [threads]


def test_imported_weights_keep_their_size_unless_they_are_shipped():
    Path("own.pth").write_bytes(bytes(7))
    assert stage_costs._import_work("own.pth") == stage_costs.StageWork("import_weights", 0, bytes=7)


def test_patches_have_room_for_the_largest_factor():
    model = TRAINED | {"factor": [2, 5], "patches": {"size": 32, "limit": 10}}
    config = Config.model_validate({"datasets": {"iso": CUBIC}, "models": {"m": model}})
    assert costs_of(config)["patches"].bytes == pytest.approx(10 * (4 + 4) * 32**2 * 2 * 0.85)
