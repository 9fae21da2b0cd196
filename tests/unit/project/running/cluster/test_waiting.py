"""What a run does about the jobs that it sees in SLURM's queue."""

import logging
import os
import signal
import threading
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from slurm_answers import answer

from emdiffuse.project.running.cluster import waiting
from emdiffuse.project.running.status.jobs import JobRecord, ScheduledJob
from emdiffuse.runtime.slurm.watch import NEVER_STARTS_MESSAGE

SNAKEMAKE = "1|RUNNING|main|None|/run|(null)"


@pytest.fixture
def jobs():
    return [
        ScheduledJob("acquire", {"dataset": name}, [], name, comment=f"rule_{name}", state="submitted")
        for name in "ab"
    ]


@pytest.fixture
def clock(monkeypatch):
    """The time that the watch sees, its `stuck_minutes`, what it has said, and what its wrappers know."""
    clock = SimpleNamespace(now=0, stuck_minutes=5, said=[], refusals=[], answers=["2", "3"], stops=[])
    monkeypatch.setattr(waiting, "time", SimpleNamespace(monotonic=lambda: clock.now))
    wrappers = SimpleNamespace(errors=lambda: clock.refusals, stop=lambda: clock.stops.append(1), close=bool)
    monkeypatch.setattr(waiting, "SlurmWrappers", lambda warn: wrappers)
    monkeypatch.setattr(waiting, "answered_words", lambda: clock.answers)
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
    answer(monkeypatch, {})
    watch = waiting.QueueWatch(SimpleNamespace(names_slurm=False))
    run = SimpleNamespace(jobs=dict(enumerate(jobs)), record=JobRecord(Path()))
    destinations = SimpleNamespace(run=run, clusters=lambda: {""}, site_routes_jobs=bool)
    destinations.stuck_minutes = lambda rule="": clock.stuck_minutes
    watch.add(destinations)
    return watch


def cancelled(calls):
    return [line.split()[1] for line in calls if line.startswith("scancel")]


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
    answer(monkeypatch, {"squeue": "3|RUNNING|main|None|/run|rule_of_the_user"})
    assert not watch.check_queue(), "a job of another rule is still running"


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
        (["2|PENDING|main|AssocMaxJobsLimit|/run|rule_a", "9|PENDING|main|Priority|/other|"], False),
        (["2|PENDING|main|AssocMaxJobsLimit|/run|rule_a", "9|RUNNING|main|AssocMaxJobsLimit|/other|"], False),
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


def destinations_in(*clusters, is_routed=False):
    return SimpleNamespace(
        run=SimpleNamespace(jobs={}, record=JobRecord(Path())),
        clusters=lambda: set(clusters),
        site_routes_jobs=lambda: is_routed,
    )


@pytest.fixture
def fresh_watch(watch, monkeypatch):
    """The watch of a later run in the same folder, to which nothing has been added yet."""
    monkeypatch.setattr(os, "environ", {})
    answer(monkeypatch, {})
    return waiting.QueueWatch(SimpleNamespace(names_slurm=False))


@pytest.mark.parametrize(
    ("clusters", "is_routed", "environment"),
    [
        ([""], True, {"SINFO_PARTITION": "left-to-the-site"}),
        (["annex"], False, {"SLURM_CLUSTERS": "annex"}),
        (["annex", "hpc"], False, {}),
    ],
)
def test_plugin_is_told_where_jobs_go(fresh_watch, clusters, is_routed, environment):
    os.environ.clear()
    fresh_watch.add(destinations_in(*clusters, is_routed=is_routed))
    assert os.environ == environment


def test_waiting_jobs_of_a_killed_run_are_cancelled_but_not_those_of_a_copy_or_another_workflow(
    watch, jobs, monkeypatch
):
    JobRecord(Path()).add(jobs)
    queue = [f"5|PENDING|main|None|{Path.cwd()}|rule_a", "6|PENDING|main|None|/copy|rule_b"]
    queue.append(f"7|PENDING|main|None|{Path.cwd()}|rule_other")
    calls = answer(monkeypatch, {"--states=PENDING": "\n".join(queue)})
    waiting.QueueWatch(SimpleNamespace(names_slurm=False)).add(destinations_in(""))
    assert [line for line in calls if "scancel" in line] == ["scancel 5"]


def test_snakemake_ends_if_its_own_job_fills_the_queue(watch, clock, monkeypatch):
    clock.refusals.append("QOSMaxSubmitJobPerUserLimit")
    calls = answer(monkeypatch, {"squeue": SNAKEMAKE})
    for clock.now in (0, 300):
        watch.check_queue()
    assert cancelled(calls) == ["1"]


@pytest.mark.parametrize("submits", [True, False])
def test_run_within_a_job_keeps_only_the_way_to_the_controller(monkeypatch, submits):
    site = {"SLURM_CONF": "/apps/slurm.conf", "SLURM_JWT": "token"}
    job = {"SLURM_JOB_ID": "1", "SLURM_MEM_PER_NODE": "2000"}
    monkeypatch.setattr(os, "environ", site | job)
    waiting.QueueWatch(SimpleNamespace(names_slurm=submits))
    assert os.environ == (site if submits else site | job)


def test_ordinary_reasons_to_wait_are_mentioned_once(watch, clock, monkeypatch):
    reasons = ["PENDING|main|BeginTime", "RUNNING|main|Other", "PENDING|main|ReqNodeNotAvail, Nodes:c1"]
    for reason in reasons * 2:
        answer(monkeypatch, {"squeue": f"2|{reason}|/run|rule_of_the_user"})
        assert not watch.check_queue()
    (message,) = clock.said
    assert "main" in message and "ReqNodeNotAvail" in message


@pytest.mark.parametrize("is_a_job", [True, False])
def test_sigterm_cancels_the_jobs_if_snakemake_is_itself_a_job(watch, clock, monkeypatch, is_a_job):
    handlers, passed_on = [], []

    def install(number, handler):
        handlers.append(handler)
        return lambda number, frame: passed_on.append(number)  # Snakemake's own handler

    monkeypatch.setenv("SLURM_JOB_ID", "1" if is_a_job else "")
    monkeypatch.setattr(waiting.threading, "main_thread", threading.current_thread)
    monkeypatch.setattr(signal, "signal", install)
    calls = answer(monkeypatch, {"squeue": f"{SNAKEMAKE}\n4|RUNNING|main|None|/run|rule_b"})
    later_watch = waiting.QueueWatch(SimpleNamespace(names_slurm=False))
    later_watch.add(destinations_in(""))
    clock.answers = ["4"]
    with suppress(KeyboardInterrupt):
        handlers[0](signal.SIGTERM, None)
    later_watch.end()
    assert (cancelled(calls), passed_on) == ((["4"], []) if is_a_job else ([], [signal.SIGTERM]))
    assert clock.stops, "nothing more is submitted"


@pytest.mark.parametrize("other_state", ["done", "submitted"])
def test_snakemake_is_stopped_once_only_a_stuck_job_is_left(watch, jobs, clock, monkeypatch, other_state):
    def wait(event, seconds):
        clock.now += seconds
        return clock.now > 600  # the run ends by itself after ten minutes

    signals = []
    jobs[1].state = other_state
    monkeypatch.setattr(threading, "main_thread", threading.current_thread)
    monkeypatch.setattr(threading.Event, "wait", wait)
    monkeypatch.setattr(threading.Thread, "start", threading.Thread.run)
    monkeypatch.setattr(signal, "signal", lambda number, handler: None)
    monkeypatch.setattr(signal, "pthread_kill", lambda thread, number: signals.append(number))
    jobs[0].state, jobs[0].reason = "failed", NEVER_STARTS_MESSAGE
    calls = answer(monkeypatch, {"squeue": ""})
    destinations = destinations_in("")
    destinations.run.jobs = dict(enumerate(jobs))
    waiting.QueueWatch(SimpleNamespace(names_slurm=False)).add(destinations)
    assert signals == [signal.SIGTERM] * (other_state == "done")
    assert 2 <= len(calls) < 60, "one sighting is not enough, and SLURM is spared frequent queries"


def test_stuck_group_is_blamed_on_its_first_stage(watch, jobs, clock, monkeypatch):
    jobs[0].rule = "register"
    for job in jobs:
        job.group, job.comment = "short_jobs/1.done", "rule_short_jobs_wildcards_1"
    calls = answer(monkeypatch, {"squeue": "2|PENDING|main|QOSMinCpu|/run|rule_short_jobs_wildcards_1"})
    for clock.now in (0, 300):
        watch.check_queue()
    assert [job.state for job in jobs] == ["waiting", "failed"] and cancelled(calls) == ["2"]
    assert "`acquire`" in jobs[1].reason and "QOSMinCpu" in jobs[1].reason
