"""Groups of short jobs, and the number of workers."""

import random
from graphlib import TopologicalSorter

import pytest

from emdiffuse.costs.work import WorkSize
from emdiffuse.project.estimation.workload import Workload
from emdiffuse.project.running.cluster.groups import (
    MAX_JOBS_PER_GROUP,
    ShortJob,
    form_groups,
)


@pytest.mark.parametrize("seed", range(20))
def test_groups_never_wait_for_each_other(seed):
    rng = random.Random(seed)
    needs = {job: rng.sample(range(job), rng.randint(0, min(job, 2))) for job in range(80)}
    kinds = {job: rng.choice(["cpu", "cpu", "gpu"]) for job in needs if rng.random() < 0.9}
    rows = [None, *"abcdefghij"[: rng.randint(1, 10)]]
    groups = form_groups(needs, {job: ShortJob(rng.choice(rows), kinds[job], 10) for job in kinds}, 200)
    assert groups and all(len({kinds[job] for job in group}) == 1 for group in groups)
    assert all(set(needs[job]).isdisjoint(group[i:]) for group in groups for i, job in enumerate(group))
    owner = {job: job for job in needs} | {job: group[0] for group in groups for job in group}
    order = TopologicalSorter()
    for job, earlier_jobs in needs.items():
        order.add(owner[job], *{owner[earlier] for earlier in earlier_jobs} - {owner[job]})
    order.prepare()  # raises if there is a cycle


@pytest.mark.exhaustive
def test_thousand_rows_need_tens_of_groups():
    needs = {job: [job - 1] if job % 6 else [] for job in range(6000)}
    short = {job: ShortJob(str(job // 6), "gpu" if job % 6 == 3 else "cpu", 6) for job in needs}
    needs[6000], short[6000] = list(range(5, 6000, 6)), ShortJob(None, "cpu", 6)  # the report
    groups = form_groups(needs, short, 3600)
    assert len(groups) == 60 and sum(map(len, groups)) == 6000 and max(map(len, groups)) <= MAX_JOBS_PER_GROUP
    rows = {frozenset(job // 6 for job in group) for group in groups}
    assert sum(map(len, rows)) == 1000, "all stages divide the rows alike, so a failure stays in its part"


def test_long_job_holds_up_only_what_needs_it():
    needs = {0: [], 1: [0], 2: [1], 3: [2], 4: [3], 5: [1]}  # 2 is a training
    groups = form_groups(needs, {job: ShortJob("a", "cpu", 1) for job in needs if job != 2}, 60)
    assert groups == [[0, 1, 5], [3, 4]]


@pytest.mark.parametrize(
    ("seconds", "percent_of_all_voxels", "on_cluster", "workers"),
    [
        (1, 100, True, 1),
        (1500, 100, True, 3),
        (1e6, 100, True, 8),
        (1, 100, False, 8),
        (1, 75, False, 6),
        (1, 1, False, 1),
        (100, 1, False, 4),
    ],
)
def test_workers_follow_from_the_size_of_the_work(seconds, percent_of_all_voxels, on_cluster, workers):
    sizes = {
        "0/m": WorkSize(network=seconds, restored=percent_of_all_voxels),
        "": WorkSize(items=4, restored=100),
    }
    work = Workload({}, sizes, {"restore": 8}, on_cluster=on_cluster)
    assert work.workers("restore", {"dataset": "0", "model": "m"}) == workers


@pytest.mark.parametrize(("rows", "seconds"), [(3, 1), (41, 1), (8, 25)])
def test_groups_fit_their_time_and_hold_each_short_job_once(rows, seconds):
    needs = {job: [] for job in range(rows)}
    short = {job: ShortJob(f"{job:02}", "cpu", seconds) for job in range(rows)}
    groups = form_groups(needs, short, max_seconds=100)
    assert sorted(job for group in groups for job in group) == list(range(rows))
    assert all(len(group) <= 100 / seconds for group in groups)


@pytest.mark.parametrize(
    ("jobs", "sizes"), [(MAX_JOBS_PER_GROUP, [MAX_JOBS_PER_GROUP]), (2 * MAX_JOBS_PER_GROUP, [])]
)
def test_row_with_too_many_jobs_is_not_grouped(jobs, sizes):
    needs = {job: [] for job in range(jobs)}
    assert list(map(len, form_groups(needs, dict.fromkeys(needs, ShortJob("a", "cpu", 0)), 1))) == sizes


def test_each_core_of_one_machine_gets_a_group():
    short = {job: ShortJob(str(job // 2), "cpu", 1) for job in range(8)}
    assert [len(form_groups(dict.fromkeys(short, ()), short, 100, cores)) for cores in (1, 2, 9)] == [1, 2, 4]
