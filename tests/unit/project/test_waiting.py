"""What a run does about the jobs that it sees in SLURM's queue."""

import logging
from pathlib import Path
from types import SimpleNamespace

import pytest
from slurm_answers import answer

from emdiffuse.project.running import waiting
from emdiffuse.project.running.jobs import Job, JobRecord

SNAKEMAKE = "1|RUNNING|main|None|/run|(null)"


@pytest.fixture
def jobs():
    return [
        Job("acquire", {"dataset": name}, [], name, comment=f"rule_{name}", state="submitted")
        for name in "ab"
    ]


@pytest.fixture
def watch(jobs, tmp_path, monkeypatch):
    """The watch of a Snakemake that runs as job 1, and has submitted the `jobs` as 2 and 3."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SLURM_JOB_ID", "1")
    monkeypatch.setattr(waiting, "logger", logging.Logger("snakemake"))
    monkeypatch.setattr(
        waiting.threading, "main_thread", object
    )  # so it starts no thread, and handles no signal
    watch = waiting.QueueWatch(SimpleNamespace())
    run = SimpleNamespace(jobs=dict(enumerate(jobs)), record=JobRecord(Path()))
    watch.add(run, SimpleNamespace(clusters=lambda: {""}, limits_the_queue=bool))
    for number in (2, 3):
        waiting.logger.info(f"Job 0 has been submitted with SLURM jobid {number} (log: a.log).")
    return watch


def cancelled(calls):
    return [call.split()[1] for call in calls if call.startswith("scancel")]


@pytest.mark.parametrize(("state", "reason"), [("PENDING", "QOSMinGRES"), ("PREEMPTED", "None")])
def test_stuck_job_is_given_up_and_the_run_ends_after_the_others(watch, jobs, monkeypatch, state, reason):
    queue = [f"2|{state}|main|{reason}|/run|rule_a", "3|RUNNING|main|None|/run|rule_b"]
    queue.append("4|PENDING|main|QOSMinGRES|/run|rule_a")  # of another run
    calls = answer(monkeypatch, {"squeue": "\n".join(queue)})
    assert not watch.look() and not cancelled(calls), "one sighting may be a passing state"
    assert not watch.look() and cancelled(calls) == ["2"]
    assert [job.state for job in jobs] == ["failed", "submitted"]
    assert jobs[0].cause_of_failure("CANCELLED") == jobs[0].reason
    answer(monkeypatch, {"squeue": SNAKEMAKE})
    assert not watch.look(), "Snakemake has yet to notice the end of the other job"
    jobs[1].state = "done"
    assert watch.look()


@pytest.mark.parametrize(
    ("others", "ends"),
    [
        (["2|PENDING|main|QOSMaxJobsPerUserLimit|/run|rule_a"], True),
        (["2|PENDING|main|QOSMaxJobsPerUserLimit|/run|rule_a", "9|RUNNING|main|None|/other|"], False),
        (["2|PENDING|main|Priority|/run|rule_a"], False),
        ([], False),
    ],
)
def test_snakemake_ends_if_its_own_job_uses_up_the_users_limit(watch, monkeypatch, others, ends):
    monkeypatch.setattr(waiting, "OWN_JOB_SECONDS", -1)
    calls = answer(monkeypatch, {"squeue": "\n".join([SNAKEMAKE, *others])})
    watch.look()
    watch.look()
    assert cancelled(calls) == (["1"] if ends else [])
