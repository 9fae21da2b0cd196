"""The number of workers that convert and align a dataset."""

import pytest

from emdiffuse.config import Dataset
from emdiffuse.evaluation import blocks
from emdiffuse.project.estimation.workload import Workload, requested_minutes
from emdiffuse.project.rules import SAMPLED_VOXELS

MOVED = {"alignment": {"method": "elastic"}}


def helpers(voxels, settings, scatter=1):
    workload = Workload(
        {"a": voxels}, {}, [], {"convert": scatter, "align": scatter}, gpu=False, on_cluster=True
    )
    dataset = Dataset.model_validate({"source": "a.tif", **settings})
    return [workload.helpers(rule, "a", dataset) for rule in ("convert", "motion", "align")]


@pytest.mark.parametrize(
    ("voxels", "settings", "scatter", "expected"),
    [
        (9 * 10**8, MOVED, 1, [0, 0, 0]),
        (10**12, MOVED, 1, [100, 100, 100]),
        (10**12, {}, 1, [100, 0, 0]),
        (10**12, MOVED, 200, [200, 200, 200]),
        (10**6, {"alignment": {"method": "shift", "transforms": "a.json"}}, 3, [3, 0, 3]),
    ],
)
def test_only_large_datasets_get_workers_unless_requested(voxels, settings, scatter, expected):
    assert helpers(voxels, settings, scatter) == expected


def test_only_long_jobs_get_a_second_thread():
    workload = Workload({"small": 10**6, "large": 10**10}, {}, [], {}, gpu=False, on_cluster=False)
    assert [workload.threads("acquire", {"dataset": name}) for name in ("small", "large")] == [1, 2]


@pytest.mark.parametrize("rule", ["calibrate", "baselines", "evaluate"])
def test_time_of_an_evaluation_is_that_of_its_sample(rule):
    assert blocks.BLOCKS * blocks.DEPTH * blocks.TILE**2 == SAMPLED_VOXELS
    workload = Workload({"sample": SAMPLED_VOXELS, "huge": 10**13}, {}, [], {}, gpu=False, on_cluster=True)
    sample, huge = (
        requested_minutes(workload.seconds(rule, {"dataset": name})) for name in ("sample", "huge")
    )
    assert sample == huge < 90


def test_plan_and_pyramid_request_more_time_for_more_work():
    voxels = {"small/m": 10**9, "huge/m": 10**13, "old/m": 10**11}
    workload = Workload(voxels, {}, [], {}, gpu=False, on_cluster=True, unmeasured={"old/m": 10**10})

    def minutes(rule, dataset):
        return requested_minutes(workload.seconds(rule, {"dataset": dataset, "model": "m"}))

    for rule in ("plan", "pyramid"):
        assert minutes(rule, "small") == 11 and minutes(rule, "huge") > 120
    assert minutes("plan", "old") > 3 * minutes("pyramid", "old")


def large_workload(slices=2048):
    limits = {"convert": 1, "align": 1}
    return Workload({"a": slices * 8192**2}, {}, [], limits, gpu=False, on_cluster=True, slices={"a": slices})


@pytest.mark.parametrize(("slices", "workers"), [(2048, 32), (100, 2), (64, 0)])
def test_motion_has_no_more_workers_than_tasks(slices, workers):
    dataset = Dataset.model_validate({"source": "a.tif", **MOVED})
    assert large_workload(slices).helpers("motion", "a", dataset) == workers


@pytest.mark.parametrize(
    ("rule", "settings"), [("acquire", {}), ("displacements", MOVED), ("register", MOVED), ("register", {})]
)
def test_job_that_only_finishes_requests_little_time(rule, settings):
    dataset = Dataset.model_validate({"source": "a.tif", **settings})
    assert requested_minutes(large_workload().finishing_seconds(rule, "a", dataset)) < 60


def test_job_without_helpers_requests_the_time_of_all_work():
    dataset = Dataset.model_validate({"source": "a.tif", **MOVED})
    assert large_workload(64).finishing_seconds("displacements", "a", dataset) is None
