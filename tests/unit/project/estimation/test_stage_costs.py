"""The time and the disk space of each stage, on a machine with known speeds."""

from pathlib import Path

import numpy as np
import pytest
import tifffile
from estimating import CUBIC, SHIPPED, THICK, large_stack, restoring, training

from emdiffuse.config import Config
from emdiffuse.config.shipped import model_folder
from emdiffuse.project.completion import complete_config
from emdiffuse.project.estimation.capacity import Capacity
from emdiffuse.project.estimation.estimate import estimate
from emdiffuse.project.estimation.speed import NetworkSpeed
from emdiffuse.project.estimation.stage_costs import stage_costs
from emdiffuse.project.estimation.workload import Workload, measure_workload

ONE = Capacity(1, 1)
VOXELS = 13 * 40 * 48
"""Those of the result: five slices, and two more in each of their four gaps."""
TRAINED_PIXELS = 100 * 4 * 32**2


class Machine:
    """Trials in which networks take `seconds` per pixel, and an A100 a hundredth; data shrink to a half."""

    def __init__(self, seconds=1.0, slowness=1.0, gpu_cores=0):
        self.speed = NetworkSpeed(seconds, seconds / 100)
        self.slowness = slowness
        self.gpu_cores = gpu_cores

    def ratio(self, extent):
        return 0.5

    def training(self, model, description):
        return self.speed

    def restoration(self, cost):
        return self.speed


def costs_of(config, capacity=ONE, **speeds):
    return stage_costs(estimate(config), Machine(**speeds), capacity)


def pixels_of(config):
    return estimate(config).restorations[0].pixels


def test_stages_are_listed_in_the_order_of_the_pipeline():
    stages = costs_of(restoring(THICK | {"alignment": {"method": "check"}}))
    order = "acquire register import_weights decide plan restore stitch pyramid check report"
    assert " ".join(stages) == order
    assert stages["register"].bytes == 0, "checking the alignment writes no store"


def test_workers_shorten_the_wall_time_until_each_has_one_of_the_four_tiles():
    one, two, many = (costs_of(restoring(), Capacity(count, count))["restore"] for count in (1, 2, 100))
    times = [one.cpu, two.cpu, one.wall, 2 * two.wall, 4 * many.wall]
    assert times == pytest.approx([pixels_of(restoring())] * 5, rel=0.01)
    assert one.gpu == 0 and one.modelled == pytest.approx(one.cpu / 100, rel=0.01)


def test_cores_of_a_cluster_job_share_its_work():
    stage = costs_of(restoring(), Capacity(100, 2, cores=4, on_cluster=True))["restore"]
    assert stage.wall == pytest.approx(stage.cpu / (2 * 4), rel=0.02)


def test_gpus_and_not_jobs_limit_a_restoration_on_gpus():
    stage = costs_of(restoring(), Capacity(16, 2), gpu_cores=3)["restore"]
    assert stage.gpu == pytest.approx(pixels_of(restoring()), rel=0.01)
    assert stage.wall == pytest.approx(stage.gpu / 2) and stage.cpu < stage.gpu / 100


def test_gpus_of_a_cluster_are_modelled_on_a_machine_without_one():
    cluster = Capacity(100, 8, 8, on_cluster=True, gpu_rules=("train", "restore"))
    for stage, config in (("restore", restoring()), ("train", training())):
        modelled = costs_of(config, seconds=100)[stage].modelled
        assert costs_of(config, cluster, seconds=100)[stage].gpu == pytest.approx(modelled, rel=0.01)


def test_gpu_hours_include_the_wait_for_too_few_cores():
    config = restoring(large_stack((200_000, 512, 512)))
    one, four = (costs_of(config, seconds=1e-15, gpu_cores=cores)["restore"].gpu for cores in (1, 4))
    assert one == pytest.approx(4 * four, rel=0.02)


def test_training_costs_its_pixels_unless_the_minutes_end_it():
    assert costs_of(training())["train"].cpu == pytest.approx(TRAINED_PIXELS, rel=0.01)
    assert costs_of(training(minutes=100), gpu_cores=2)["train"].gpu == pytest.approx(100 * 60, rel=0.01)
    assert 100 * 60 <= costs_of(training(minutes=100))["train"].cpu < TRAINED_PIXELS / 2


def test_patches_and_weights_need_room():
    volume = tifffile.imread("iso.tif").size
    assert 2 * volume < costs_of(training())["patches"].bytes < 100 * volume  # overlapping, in float16
    weights = sum(file.stat().st_size for file in model_folder("vemdiffuse").glob("*.safetensors"))
    only_filling = restoring(sampler={"denoise_first": False})
    assert costs_of(only_filling)["import_weights"].bytes == 2 * weights  # from float16 to float32


@pytest.mark.parametrize(("format", "threads"), [("tiff", 8), ("ome-zarr", 1)])
def test_only_a_long_export_in_bands_is_shared_by_threads(format, threads):
    config = restoring(large_stack((200_000, 512, 512)), export=format)
    export = costs_of(config, Capacity(64, 1))["export_result"]
    assert export.cpu > 600 and export.wall == pytest.approx(export.cpu / threads, rel=0.1)


def test_restoration_with_a_truth_is_evaluated_and_its_baselines_are_measured_once():
    datasets = {"iso": CUBIC, "thin": {"keep_every": {"dataset": "iso", "factor": 3}}}
    restorations = [{"dataset": "thin", "model": "m", "name": name} for name in "bc"]
    values = {"datasets": datasets, "models": {"m": SHIPPED}}
    one, two = (costs_of(Config(**values, restorations=restorations[:count])) for count in (1, 2))
    assert two["evaluate"].cpu == pytest.approx(2 * one["evaluate"].cpu)
    assert two["baselines"] == one["baselines"] and "keep_every" in one


def test_requests_and_estimates_have_the_same_costs_which_grow_on_a_slow_machine():
    tifffile.imwrite("a.tif", np.random.default_rng(0).integers(256, size=(40, 200, 200), dtype=np.uint8))
    moved = THICK | {"alignment": {"method": "elastic"}}
    config = restoring(moved, SHIPPED | {"weights": "linear"}, export="tiff")
    fields = measure_workload(complete_config(config), Path(), lambda name: [Path("a.tif")])
    work = Workload(config.datasets, limits={"convert": 1, "align": 1}, on_cluster=False, **fields)
    stages, slow = (costs_of(config, seconds=0, slowness=slowness) for slowness in (1, 3))
    for rule in ("acquire", "motion", "align", "restore", "stitch", "export_result"):
        job = {"dataset": "a"} | ({"model": "m"} if rule in ("restore", "stitch", "export_result") else {})
        assert stages[rule].cpu == pytest.approx(work.seconds(rule, job), rel=0.01), rule
        assert slow[rule].cpu == pytest.approx(3 * stages[rule].cpu)


@pytest.mark.parametrize("dtype", [np.uint8, np.uint16])
def test_disk_holds_the_compressed_result_with_its_pyramid_and_the_plain_export(dtype):
    tifffile.imwrite("a.tif", tifffile.imread("a.tif").astype(dtype))
    stages = costs_of(restoring(export="tiff"), seconds=1e-9)
    plain = VOXELS * np.dtype(dtype).itemsize
    # Each level has an eighth of the voxels of the one before, and 1 + 1/8 + 1/64 + ... is 8/7.
    assert stages["restore"].bytes + stages["stitch"].bytes == pytest.approx(8 / 7 * plain / 2)
    assert stages["export_result"].bytes == plain


def test_map_of_floats_and_the_checkpoints_of_slow_networks_need_room():
    plain = costs_of(restoring(), seconds=1e-9)["restore"].bytes
    assert costs_of(restoring(sampler={"uncertainty": True}), seconds=1e-9)["restore"].bytes > 5 * plain
    assert plain < costs_of(restoring(), seconds=1)["restore"].bytes < plain + 2 * VOXELS
