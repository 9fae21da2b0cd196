"""What a run does about the jobs that it sees in SLURM's queue."""

import logging
from pathlib import Path
from types import SimpleNamespace

import pytest
from slurm_answers import answer

from emdiffuse.project.running.cluster import waiting
from emdiffuse.project.running.status.jobs import Job, JobRecord

SNAKEMAKE = "1|RUNNING|main|None|/run|(null)"


@pytest.fixture
def jobs():
    return [
        Job("acquire", {"dataset": name}, [], name, comment=f"rule_{name}", state="submitted")
        for name in "ab"
    ]


@pytest.fixture
def clock(monkeypatch):
    """The time in seconds that the watch sees, its setting `stuck_minutes`, and what it has said."""
    clock = SimpleNamespace(now=0, stuck_minutes=5, said=[])
    monkeypatch.setattr(waiting, "time", SimpleNamespace(monotonic=lambda: clock.now))
    return clock


@pytest.fixture
def watch(jobs, clock, tmp_path, monkeypatch):
    """The watch of a Snakemake that runs as job 1, and has submitted the `jobs` as 2 and 3."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SLURM_JOB_ID", "1")
    monkeypatch.setattr(waiting, "logger", logging.Logger("snakemake"))
    monkeypatch.setattr(
        waiting.threading, "main_thread", object
    )  # so it starts no thread, and handles no signal
    monkeypatch.setattr(waiting.logger, "warning", clock.said.append)
    watch = waiting.QueueWatch(SimpleNamespace())
    run = SimpleNamespace(jobs=dict(enumerate(jobs)), record=JobRecord(Path()))
    destinations = SimpleNamespace(
        run=run, clusters=lambda: {""}, limits_the_queue=bool, site_routes_jobs=bool
    )
    destinations.stuck_minutes = lambda rule="": clock.stuck_minutes
    watch.add(destinations)
    for number in (2, 3):
        waiting.logger.info(f"Job 0 has been submitted with SLURM jobid {number} (log: a.log).")
    return watch


def cancelled(calls):
    return [call.split()[1] for call in calls if call.startswith("scancel")]


@pytest.mark.parametrize(("state", "reason"), [("PENDING", "QOSMinGRES"), ("PREEMPTED", "None")])
def test_stuck_job_is_given_up_and_the_run_ends_after_the_others(
    watch, jobs, clock, monkeypatch, state, reason
):
    queue = [f"2|{state}|main|{reason}|/run|rule_a", "3|RUNNING|main|None|/run|rule_b"]
    queue.append("4|PENDING|main|QOSMinGRES|/run|rule_a")  # of another run
    calls = answer(monkeypatch, {"squeue": "\n".join(queue)})
    assert not watch.check_queue() and not cancelled(calls), "one sighting may be a passing state"
    clock.now = 300
    assert not watch.check_queue() and cancelled(calls) == ["2"]
    assert [job.state for job in jobs] == ["failed", "submitted"]
    assert jobs[0].cause_of_failure("CANCELLED") == jobs[0].reason
    answer(monkeypatch, {"squeue": SNAKEMAKE})
    assert not watch.check_queue(), "Snakemake has yet to notice the end of the other job"
    jobs[1].state = "done"
    assert watch.check_queue()


@pytest.mark.parametrize(
    ("reasons", "minutes", "enforced", "is_cancelled"),
    [
        ({0: "BadConstraints", 299: "BadConstraints"}, 5, "none", False),
        ({0: "BadConstraints", 200: "BadConstraints", 300: "BadConstraints"}, 5, "none", True),
        ({0: "BadConstraints", 200: "Priority", 400: "BadConstraints"}, 5, "none", False),
        ({0: "BadConstraints", 400: "InvalidQOS"}, 5, "none", False),
        ({0: "BadConstraints", 10**6: "BadConstraints"}, 0, "none", False),
        ({0: "InvalidAccount", 10**6: "InvalidAccount"}, 5, "none", False),
        ({0: "InvalidAccount", 300: "InvalidAccount"}, 5, "associations,limits", True),
    ],
)
def test_reason_is_reported_at_once_and_must_last(
    watch, clock, monkeypatch, reasons, minutes, enforced, is_cancelled
):
    clock.stuck_minutes = minutes
    answers = {"show config": f"AccountingStorageEnforce = {enforced}"}
    calls = answer(monkeypatch, answers)
    for now, reason in reasons.items():
        clock.now = now
        answers["squeue"] = f"2|PENDING|main|{reason}|/run|rule_a"
        watch.check_queue()
        assert f"({reasons[0]}); if this lasts" in clock.said[0]
    assert bool(cancelled(calls)) == is_cancelled


@pytest.mark.parametrize(
    ("others", "ends"),
    [
        (["2|PENDING|main|QOSMaxJobsPerUserLimit|/run|rule_a"], True),
        (["2|PENDING|main|QOSMaxJobsPerUserLimit|/run|rule_a", "9|RUNNING|main|None|/other|"], False),
        (["2|PENDING|main|Priority|/run|rule_a"], False),
        ([], False),
    ],
)
def test_snakemake_ends_if_its_own_job_uses_up_the_users_limit(watch, clock, monkeypatch, others, ends):
    calls = answer(monkeypatch, {"squeue": "\n".join([SNAKEMAKE, *others])})
    watch.check_queue()
    assert not cancelled(calls)
    clock.now = 300
    watch.check_queue()
    assert cancelled(calls) == (["1"] if ends else [])
