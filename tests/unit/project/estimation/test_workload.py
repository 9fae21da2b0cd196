"""The sizes of the work of a project, and the workers, threads and time that follow from them."""

from pathlib import Path

import numpy as np
import pytest
import simulated
import tifffile
from estimating import CUBIC, DENOISER, SHIPPED, THICK, TRAINED, large_stack, restoring
from helpers import write_volume
from own_models import own

from emdiffuse.config import Config, Model, Restoration, Training, layout
from emdiffuse.config.shipped import model_folder
from emdiffuse.costs.work import WorkSize
from emdiffuse.project.completion import complete_config
from emdiffuse.project.estimation.workload import (
    Planned,
    Workload,
    measure_workload,
    requested_minutes,
    size_of_patches,
    training_minutes,
)
from emdiffuse.restoration.planning.planner import make_plan

JOB = {"dataset": "a", "model": "m"}
DATASET = {"dataset": "a"}
MOVED = {"alignment": {"method": "elastic"}}
DAY = 24 * 60


def workload(config, limits=None, paths=None, **fields):
    """Return the workload of a configuration, by default on a cluster without GPUs."""
    config = complete_config(config)
    sizes = measure_workload(config, Path(), paths or (lambda name: [Path(config.datasets[name].source)]))
    limits = {"convert": 1, "align": 1, "restore": 0, "stitch": 0} | (limits or {})
    return Workload(config.datasets, limits=limits, **sizes, **fields)


def large(limits=None, **fields):
    """Return the workload of 134 gigavoxels, which take days on one core."""
    return workload(restoring(large_stack(**MOVED)), limits, **fields)


def network_seconds(**keys):
    return workload(restoring(**keys)).sizes["a/m"].network


def test_sizes_follow_the_factor_the_thinning_and_the_enlargement():
    voxels = tifffile.imread("a.tif").size
    assert workload(restoring()).sizes["a/m"][:3] == (5, voxels, 3 * voxels)
    values = {
        "datasets": {"iso": CUBIC, "thin": {"keep_every": {"dataset": "iso", "factor": 4}}},
        "models": {"r": {"task": "emdiffuse-r", "weights": "emdiffuse-r"}},
        "restorations": [{"dataset": "thin", "model": "r"}],
    }
    kept = tifffile.imread("iso.tif")[::4].size
    assert workload(Config.model_validate(values)).sizes["thin/r"][:3] == (6, kept, 4 * kept)


def test_size_comes_from_the_converted_store_once_the_raw_data_are_archived():
    write_volume(layout.acquired_store(layout.RESULTS, "a"), np.ones((3, 5, 7), np.uint8), (30, 10, 10))
    assert workload(restoring(), paths=lambda name: []).sizes["a"][:2] == (3, 3 * 5 * 7)


def test_folder_is_measured_despite_a_missing_slice_and_listed_files_by_their_bytes():
    Path("stack").mkdir()
    for z in (0, 1, 2, 4, 5):
        tifffile.imwrite(f"stack/{z}.tif", np.ones((6, 7), np.uint8))
    config, files = restoring(THICK | {"source": "stack"}), list(Path("stack").iterdir())
    assert workload(config).sizes["a"][:2] == (6, 6 * 6 * 7)
    size = sum(file.stat().st_size for file in files)
    assert workload(config, paths=lambda name: files).sizes["a"][:2] == (5, size)


def test_each_network_sample_and_overlap_adds_to_the_time():
    alone = {"denoise_first": False}
    plain = network_seconds(sampler=alone)
    Path("published.pth").touch()
    assert network_seconds(model=SHIPPED | {"weights": "linear"}) == 0 < plain
    assert network_seconds(denoiser="n") > 1.2 * plain
    assert network_seconds(sampler=alone | {"steps": 4, "samples": 3}) == pytest.approx((1 + 4 * 3) * plain)
    assert plain < 0.8 * network_seconds(sampler=alone, tiling={"fit": False})
    assert 50 * plain < network_seconds(model=SHIPPED | {"weights": "published.pth"}) < 10**4 * plain


def test_neighbours_save_time_only_if_they_are_close_and_the_denoiser_has_a_student():
    def ratio(model, spacing):
        dataset = THICK | {"voxel_size": {"z": spacing, "y": 10, "x": 10}}
        together, alone = (
            network_seconds(dataset=dataset, model=model, sampler={"neighbours": neighbours})
            for neighbours in (True, False)
        )
        return together / alone

    assert 0.5 < ratio(DENOISER, 10) < 1 == ratio(DENOISER, 100)
    assert 2 < ratio(DENOISER | {"weights": own("own-denoiser")}, 10) < 5  # it runs twice, and then a refiner


def test_model_that_is_still_to_be_trained_costs_as_much_as_its_start_or_its_settings():
    def from_scratch(channels):
        keys = {"training": {"init_from": None}, "network": {"channels": channels}}
        return network_seconds(model=TRAINED | keys)

    assert network_seconds(model=TRAINED | {"training": {"init_from": "vemdiffuse"}}) == network_seconds()
    # The denoiser's time stays the same, while that of the network grows with the square of its width.
    narrow, middle, wide = map(from_scratch, (16, 32, 64))
    assert wide - middle == pytest.approx(4 * (middle - narrow))


@pytest.mark.parametrize(
    ("limit", "fields", "workers"),
    [
        (0, {"max_jobs": 100}, 100),
        (0, {"max_jobs": 30}, 30),
        (0, {"max_jobs": 100, "gpu_cores": 8}, 8),
        (0, {"max_jobs": 3, "gpu_cores": 8}, 3),
        (12, {"max_jobs": 3}, 12),
        (12, {"gpu_cores": 8}, 12),
    ],
)
def test_large_restoration_gets_the_workers_that_are_set_or_that_the_site_runs(limit, fields, workers):
    config = restoring(large_stack((2000, 65536, 65536)))
    assert workload(config, {"restore": limit}, **fields).workers("restore", JOB) == workers


@pytest.mark.parametrize("rule", ["restore", "stitch"])
def test_small_restoration_gets_one_cluster_job_but_all_cores_of_a_machine(rule):
    assert workload(restoring(), {rule: 8}).workers(rule, JOB) == 1
    assert workload(restoring(), {rule: 8}, on_cluster=False).workers(rule, JOB) == 8


def test_only_large_datasets_get_helpers_unless_their_number_is_set():
    def helpers(work):
        return [work.helpers(rule, "a") for rule in ("convert", "motion", "align")]

    small = restoring(THICK | MOVED)
    assert helpers(workload(small)) == [0, 0, 0] and min(helpers(large())) > 5
    assert helpers(workload(small, {"convert": 3, "align": 4})) == [3, 4, 4]
    assert helpers(workload(restoring(large_stack(alignment={"method": "check"}))))[1:] == [0, 0]
    assert helpers(workload(small, paths=lambda name: [])) == [0, 0, 0], "a remote volume has no known size"


def test_motion_has_no_more_workers_than_tasks_of_64_slices():
    assert workload(restoring(large_stack((128, 32768, 32768), **MOVED))).helpers("motion", "a") == 2


@pytest.mark.parametrize("rule", ["acquire", "displacements", "register"])
def test_job_that_only_finishes_the_work_of_helpers_requests_little_time(rule):
    assert requested_minutes(large().seconds(rule, DATASET)) < 60


@pytest.mark.parametrize("rule", ["restore", "convert", "motion", "export_result"])
def test_time_of_a_job_is_divided_by_its_workers_and_its_threads(rule):
    def seconds(threads, workers):
        job = (JOB if rule in ("restore", "export_result") else DATASET) | {"scatteritem": f"1-of-{workers}"}
        return large(cores={rule: threads}).seconds(rule, job)

    assert 4 * seconds(4, 1) == 4 * seconds(2, 2) == pytest.approx(seconds(1, 1), rel=0.02)


def test_job_counts_the_threads_that_it_gets_by_default():
    threads = large().threads("restore", JOB)
    assert threads > 1
    assert large().seconds("restore", JOB) == large(cores={"restore": threads}).seconds("restore", JOB)
    assert large().seconds("stitch", JOB) == large(cores={"stitch": 16}).seconds("stitch", JOB)


def test_gpu_shortens_a_job_and_more_cores_shorten_it_further():
    sizes = {"a/m": WorkSize(0, 1e11, 5e11, network=2e5)}
    cpu, starved, fed = (Workload({}, sizes, {}, cores).seconds("restore", JOB) for cores in (0, 1, 8))
    assert cpu > 2 * starved > 4 * fed


def test_skipped_tiles_take_no_time():
    work = Workload({}, {"a/m": WorkSize(network=1e6)}, {})
    seconds = work.seconds("restore", JOB, Planned(skipped=0.9))
    assert seconds == pytest.approx(0.1 * work.seconds("restore", JOB), rel=0.01)


@pytest.mark.parametrize("denoiser", [None, "emdiffuse-n"], ids=["its own denoiser", "a named one"])
def test_only_a_stack_that_its_plan_finds_noisy_gets_time_for_denoising(denoiser, tmp_path):
    work = workload(restoring(large_stack()))
    seconds = []
    for noise in (0, 30):
        slices = simulated.with_noise(simulated.tissue()[:16, :64, :64].reshape(4, 4, 64, 64).mean(1), noise)
        volume = write_volume(tmp_path / f"{noise}.zarr", slices, (40, 10, 10))
        settings = Restoration(dataset="a", model="m", denoiser=denoiser)
        path = tmp_path / str(noise) / "plan.json"
        make_plan(
            volume, model_folder("vemdiffuse"), settings, path, denoiser=denoiser and model_folder(denoiser)
        )
        seconds.append(work.seconds("restore", JOB, Planned.read(path)))
    assert 1.5 * seconds[0] < seconds[1] == work.seconds("restore", JOB)


def test_decide_takes_longer_if_it_must_compare():
    sizes = {"a/m": WorkSize(0, 1e10, 5e10, network=1e6)}
    plain, busy = Workload({}, sizes, {}), Workload({}, sizes, {}, compared=["a/m"])
    assert busy.seconds("decide", JOB) > 3 * plain.seconds("decide", JOB)


def test_export_has_time_to_align_the_measured_slices():
    plain = workload(restoring(large_stack(alignment={"method": "check"})))
    assert large().seconds("export_result", JOB) > 2 * plain.seconds("export_result", JOB)


def test_only_long_jobs_get_more_threads_and_a_gpu_job_has_the_cores_of_its_card():
    assert workload(restoring()).threads("acquire", DATASET) == 1 < large().threads("acquire", DATASET)
    assert large(export_cores=6).threads("export_result", JOB) == 6
    assert large(gpu_cores=5).threads("restore", JOB) == 5
    assert large(on_cluster=False).threads("restore", JOB) == 1


def test_job_requests_twice_its_estimate_between_ten_minutes_and_a_day():
    assert [requested_minutes(seconds) for seconds in (1, 3600, 1e6)] == [10, 120, DAY]


def test_training_requests_more_than_its_minutes_but_at_most_a_day():
    assert 90 + 5 < training_minutes(Training(steps=10**5, minutes=90)) < 180
    assert training_minutes(Training(steps=10**5)) == DAY


@pytest.mark.parametrize("task", ["emdiffuse-n", "vemdiffuse-i", "vemdiffuse-a"])
def test_patches_grow_with_the_data_up_to_their_limit(task):
    factor = {} if task == "emdiffuse-n" else {"factor": 4}
    model = Model(task=task, datasets=["a"], patches={"size": 32, "limit": 5000}, **factor)
    few, more, many = (size_of_patches(model, voxels).items for voxels in (1e5, 2e5, 1e9))
    assert more == pytest.approx(2 * few, rel=0.02) and many == 5000


def test_patches_include_the_blocks_that_are_restored_for_them():
    def restoring(voxels, limit):
        patches = {"limit": limit, "restored_planes": True}
        model = Model(task="vemdiffuse-a", datasets=["a"], factor=6, patches=patches)
        return size_of_patches(model, voxels).network

    assert 0 < restoring(10**6, 6000) < restoring(10**10, 6000) < restoring(10**10, 60000) / 5
    assert restoring(10**12, 6000) == pytest.approx(restoring(10**10, 6000))
