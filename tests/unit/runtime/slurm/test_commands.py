"""How SLURM's commands are run, and how their answers about jobs, trials and amounts are read."""

import os
import subprocess
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from slurm_answers import answer

from emdiffuse.runtime.errors import ConfigError, LaunchError
from emdiffuse.runtime.slurm import commands, jobs
from emdiffuse.runtime.slurm.jobs import JobState, QueuedJob
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import query_site
from emdiffuse.runtime.slurm.trials import TrialSubmitter, TrialVerdict, parse_verdict
from emdiffuse.runtime.slurm.watch import StuckJobMonitor


@pytest.fixture
def install(tmp_path, monkeypatch):
    """A function that makes a shell script one of the only commands."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def write(name, script=""):
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n", encoding="utf-8")
        (tmp_path / name).chmod(0o755)

    return write


@pytest.fixture
def run(monkeypatch):
    """A stand-in for all commands, which succeed without output."""
    run = Mock(return_value=subprocess.CompletedProcess([], 0, "", ""))
    monkeypatch.setattr(commands, "run", run)
    return run


def test_missing_command_is_named(install):
    for name in ("sbatch", "squeue"):
        with pytest.raises(ConfigError, match=f"command `{name}` is not found"):
            commands.require_slurm()
        install(name)
    commands.require_slurm()


def test_command_sees_its_cluster_but_not_the_users_filters(install, monkeypatch):
    install("sinfo", r'printf "%s %s \377" "$SLURM_CLUSTERS" "$SINFO_PARTITION"')
    monkeypatch.setenv("SINFO_PARTITION", "gpu")
    assert commands.output("sinfo", cluster="annex") == "annex  \ufffd"
    assert commands.output("squeue") is None and os.environ["SINFO_PARTITION"] == "gpu"
    install("sinfo", 'echo "$SLURM_CLUSTERS-main|30:00|"')
    assert list(query_site("annex").partitions) == ["annex-main"]


def test_command_never_waits_for_input_or_beyond_its_time(monkeypatch):
    start = Mock(side_effect=subprocess.TimeoutExpired("sinfo", 3))
    monkeypatch.setattr(subprocess, "run", start)
    assert commands.output("sinfo", seconds=3) is None
    assert (start.call_args.kwargs["timeout"], start.call_args.kwargs["stdin"]) == (3, subprocess.DEVNULL)


def test_busy_controller_is_asked_again_but_not_for_ever(install, monkeypatch, tmp_path):
    monkeypatch.setattr(commands, "time", SimpleNamespace(sleep=lambda seconds: None))
    install("scontrol", f"test -e {tmp_path}/asked && echo yes || {{ : > {tmp_path}/asked; exit 1; }}")
    install("squeue", "exit 1")
    assert commands.output_with_retries("scontrol").strip() == "yes"
    assert commands.output_with_retries("squeue") is None


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("2-12", 60 * 3600), ("1-2:03", 26 * 3600 + 180), ("45", 45), ("x-1:00", None), ("1:x", None)],
)
def test_short_notations_of_a_time(text, seconds):
    assert commands.parse_seconds(text) == seconds


def test_gpus_without_a_count_or_a_type_are_added_up():
    assert commands.parse_gpus("gpu,gpu:3,gpu:t4,gpu:t4:no_consume:2") == {"": 4, "t4": 3}


def test_job_is_read_with_all_its_fields():
    line = "JobName=a JobState=RUNNING Reason=None NodeList=c1 ExitCode=0:9 Restarts=2 PreemptTime=2026-01-01"
    line += " Partition=gpu TimeLimit=1:00:00 RunTime=2:03"
    assert jobs.parse_job(line) == JobState("a", "RUNNING", "None", "c1", "0:9", 2, True, "gpu", 3600, 123)
    assert jobs.parse_job("NodeList=(null)") == JobState("", "", "", "", "", 0)


def test_unknown_job_is_told_from_a_silent_controller(run):
    run.return_value = subprocess.CompletedProcess([], 1, "", "Invalid job id specified")
    assert jobs.query_job("7") is None
    for outcome in ((1, "JobState=RUNNING", "busy"), (0, "", "Invalid job id"), None):
        run.return_value = outcome and subprocess.CompletedProcess([], *outcome)
        with pytest.raises(LaunchError, match="does not respond about job 7"):
            jobs.query_job("7")


def test_queue_of_another_cluster_is_read_with_bars_in_its_comments(run):
    run.return_value.stdout = "CLUSTER: annex\n7|PENDING|gpu|Priority|/run|a|b"
    assert jobs.queued_jobs("annex") == [QueuedJob("7", "PENDING", "gpu", "Priority", "/run", "a|b")]
    assert run.call_args.kwargs["cluster"] == "annex"


@pytest.mark.parametrize(
    ("job", "state", "time", "is_requeued"),
    [
        ("7", "SIGNALING", "2026", True),
        ("7", "RUNNING", "None", False),
        ("7", "CANCELLED", "2026", False),
        ("", "RUNNING", "2026", False),
    ],
)
def test_job_requeues_itself_only_in_its_grace_period(monkeypatch, job, state, time, is_requeued):
    monkeypatch.setenv("SLURM_JOB_ID", job)
    calls = answer(monkeypatch, {"show job": f"JobState={state} PreemptTime={time}", "requeue": ""})
    jobs.requeue_if_preempted()
    assert calls[1:] == ["scontrol requeue 7"] * is_requeued


def test_no_further_trial_is_made_once_slurm_is_silent(run):
    run.return_value = None
    trials = TrialSubmitter()
    assert trials.verdict(JobRequest("a")) == trials.verdict(JobRequest("b")) == TrialVerdict("unknown")
    assert run.call_count == 1


def test_refusal_keeps_the_words_of_slurm_in_one_line():
    assert parse_verdict(1, "sbatch: error: no\n\n sbatch: way ") == TrialVerdict("refused", "no; way")
    assert parse_verdict(1, "allocation failure: Unspecified error") == TrialVerdict("unknown")


@pytest.mark.parametrize("minutes", [1, 0])
def test_stuck_job_gets_one_warning_and_is_given_up_after_the_stated_time(minutes):
    said = []
    monitor = StuckJobMonitor(said.append)
    outcomes = [monitor.warn_and_check_timeout("It waits", "act", seconds, minutes) for seconds in (59, 60)]
    assert outcomes == [False, minutes > 0]
    assert ["cancelled" in warning for warning in said] == [minutes > 0]
