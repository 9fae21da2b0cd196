"""The workers that convert and align a dataset, and the time that jobs request."""

import pytest

from emdiffuse.config import Dataset
from emdiffuse.evaluation import blocks
from emdiffuse.project.estimation.costs import SAMPLED_VOXELS, WorkSize
from emdiffuse.project.estimation.workload import Workload, requested_minutes

MOVED = {"alignment": {"method": "elastic"}}


def workload(settings, voxels, slices=0, scatter=1):
    dataset = Dataset.model_validate({"source": "a.tif", **settings})
    return Workload({"a": dataset}, {"a": WorkSize(slices, voxels)}, {"convert": scatter, "align": scatter})


def stack(settings, slices):
    return workload(settings, slices * 8192**2, slices)


def minutes(work, rule, **wildcards):
    return requested_minutes(work.seconds(rule, {"dataset": "a", **wildcards}))


@pytest.mark.parametrize(
    ("voxels", "settings", "scatter", "expected"),
    [
        (9 * 10**8, MOVED, 1, [0, 0, 0]),
        (10**13, MOVED, 1, [100, 100, 100]),
        (10**13, {}, 1, [100, 0, 0]),
        (10**13, MOVED, 200, [200, 200, 200]),
        (10**6, {"alignment": {"method": "shift", "transforms": "a.json"}}, 3, [3, 0, 3]),
    ],
)
def test_only_large_datasets_get_workers_unless_requested(voxels, settings, scatter, expected):
    work = workload(settings, voxels, scatter=scatter)
    assert [work.helpers(rule, "a") for rule in ("convert", "motion", "align")] == expected


def test_only_long_jobs_get_a_second_thread():
    assert [workload({}, voxels).threads("acquire", {"dataset": "a"}) for voxels in (10**6, 10**9)] == [1, 2]


@pytest.mark.parametrize("rule", ["calibrate", "baselines", "evaluate"])
def test_time_of_an_evaluation_is_that_of_its_sample(rule):
    assert blocks.MAX_BLOCKS * blocks.MAX_BLOCK_DEPTH * blocks.MAX_BLOCK_SIDE**2 == SAMPLED_VOXELS
    work = Workload(
        {}, {"a/sample": WorkSize(restored=SAMPLED_VOXELS), "a/huge": WorkSize(restored=10**13)}, {}
    )
    assert 11 < minutes(work, rule, model="sample") == minutes(work, rule, model="huge") < 90


def test_plan_and_pyramid_request_more_time_for_more_work():
    voxels = {"a/small": 10**9, "a/huge": 10**13, "a/old": 10**11}
    sizes = {name: WorkSize(0, count // 10, count) for name, count in voxels.items()}
    work = Workload({}, sizes, {}, unmeasured=["a/old"])
    for rule in ("plan", "pyramid"):
        assert minutes(work, rule, model="small") == 11 and minutes(work, rule, model="huge") > 120
    assert minutes(work, "plan", model="old") > 3 * minutes(work, "pyramid", model="old")


def test_gpu_job_requests_less_time_with_more_cores():
    sizes = {"a/m": WorkSize(0, 10**11, 5 * 10**11)}
    one, eight = (minutes(Workload({}, sizes, {}, cores), "restore", model="m") for cores in (1, 8))
    assert one > 5 * eight


@pytest.mark.parametrize(("slices", "workers"), [(6400, 100), (128, 2), (64, 0)])
def test_motion_has_no_more_workers_than_tasks(slices, workers):
    assert workload(MOVED, slices * 32768**2, slices).helpers("motion", "a") == workers


@pytest.mark.parametrize(
    ("rule", "settings"), [("acquire", {}), ("displacements", MOVED), ("register", MOVED), ("register", {})]
)
def test_job_that_only_finishes_requests_little_time(rule, settings):
    assert minutes(stack(settings, 2048), rule) < 60


def test_job_without_helpers_requests_the_time_of_all_work():
    work = stack(MOVED, 16)
    assert not work.helpers("align", "a")
    seconds = {rule: work.seconds(rule, {"dataset": "a"}) for rule in ("motion", "align", "register")}
    assert seconds["register"] == pytest.approx(seconds["motion"] + seconds["align"], rel=0.05)


def restoration(voxels, stitch=0, **fields):
    sizes = {"a/m": WorkSize(0, voxels // 5, voxels), "": WorkSize(1, restored=voxels)}
    return Workload({}, sizes, {"stitch": stitch}, **fields)


@pytest.mark.parametrize(
    ("voxels", "fields", "workers"),
    [
        (10**9, {}, 1),
        (67 * 10**10, {}, 14),
        (67 * 10**11, {}, 100),
        (67 * 10**11, {"stitch": 8}, 8),
        (67 * 10**11, {"on_cluster": False}, 2),
    ],
)
def test_stitch_has_as_many_workers_as_its_work_calls_for(voxels, fields, workers):
    assert restoration(voxels, **fields).workers("stitch", {"dataset": "a", "model": "m"}) == workers


@pytest.mark.parametrize(("voxels", "threads"), [(10**8, 1), (10**10, 2), (10**12, 6)])
def test_long_export_gets_the_cores_that_the_nodes_offer(voxels, threads):
    work = restoration(voxels, export_cores=6)
    assert work.threads("export_result", {"dataset": "a", "model": "m"}) == threads
