"""Where a training runs, without a cluster: local processes, signals, and SLURM's messages."""

import json
import os
import pickle
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pytest
import submitit
import torch
from dying import fork_server
from submitit.core.utils import DelayedSubmission

from emdiffuse.cli import main
from emdiffuse.config import Model
from emdiffuse.config.settings import parse
from emdiffuse.runtime.errors import ConfigError, DataError, ModelError
from emdiffuse.runtime.interruption import Interrupted
from emdiffuse.runtime.progress import setup_logging
from emdiffuse.runtime.slurm.jobs import JobState, is_preempted, parse_job, requeue_if_preempted
from emdiffuse.training import launch
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.parallel import ProcessRank
from emdiffuse.training.slurm import JobLog, failure_reason, sbatch_options
from emdiffuse.training.submission import Resources

SETTINGS = {
    "task": "vemdiffuse-i",
    "datasets": ["a"],
    "factor": 3,
    "patches": {"size": 32, "validation": 0.25},
    "network": {"channels": 8, "multipliers": [1, 2], "blocks": 1},
    "training": {"steps": 20, "batch": 4, "warmup": 2, "validate_every": 10, "checkpoint_minutes": 1e-6},
}


def arguments(store: Path, experiment: Path, processes: int, **training) -> list[str]:
    settings = json.dumps({**SETTINGS, "training": {**SETTINGS["training"], **training}})
    options = ["--settings", settings, "--device", "cpu", "--processes", str(processes)]
    return ["--threads", "1", "train", str(store), "m", str(experiment), *options]


def run_with_forked_ranks(arguments: list[str], log: Path) -> None:
    """Run the command; forked ranks save seconds of imports each. One test below spawns them as usual."""
    start = torch.multiprocessing.start_processes

    def fork(*positional, **options):
        ranks = start(*positional, **options | {"start_method": "fork"})
        log.with_suffix(".pid").write_text(str(ranks.pids()[-1]))
        return ranks

    torch.multiprocessing.start_processes = fork
    os.dup2(os.open(log, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), 2)
    sys.argv = ["emdiffuse", *arguments]
    main()


class Command:
    """`emdiffuse train`, forked from a server process that has done the imports."""

    def __init__(self, store: Path, experiment: Path, processes: int, **training) -> None:
        context = fork_server()
        self.experiment, self.log = experiment, experiment.with_suffix(".log")
        command = arguments(store, experiment, processes, **training)
        self.process = context.Process(target=run_with_forked_ranks, args=(command, self.log))
        self.process.start()

    def wait_for(self, file: str) -> None:
        while not (self.experiment / file).exists():
            assert self.process.is_alive(), self.log.read_text()
            time.sleep(0.01)

    def output(self, exit_code: int) -> str:
        self.process.join(300)
        text = self.log.read_text()
        assert self.process.exitcode == exit_code and "Traceback" not in text, text
        return text


def losses(experiment: Path) -> list[float]:
    return [e["loss"] for e in json.loads((experiment / "best/metrics.json").read_text())["history"]]


@pytest.mark.slow
@pytest.mark.parametrize("batch", [2, 4])
def test_processes_need_not_divide_the_batch(store, tmp_path, batch):
    for processes in (1, 3):
        Command(store, tmp_path / str(processes), processes, batch=batch, checkpoint_minutes=60).output(0)
    assert losses(tmp_path / "3") == pytest.approx(losses(tmp_path / "1"), rel=1e-4)


@pytest.mark.slow
def test_two_processes_equal_one_and_resume_after_a_kill(store, tmp_path):
    Command(store, tmp_path / "one", 1, checkpoint_minutes=60).output(0)
    command = Command(store, tmp_path / "killed", 2)
    command.wait_for("run/state.pt")
    os.kill(int((tmp_path / "killed.pid").read_text()), signal.SIGKILL)
    assert re.search(r"error: .*process 2 of 2.*SIGKILL", command.output(1))
    resumed = Command(store, tmp_path / "killed", 2, checkpoint_minutes=60)
    assert re.search(r"resumes from step [1-9]", resumed.output(0))
    assert losses(tmp_path / "killed") == pytest.approx(losses(tmp_path / "one"), rel=1e-5)


@pytest.mark.slow
@pytest.mark.parametrize("processes", [1, 2])
def test_terminated_training_saves_its_state_and_resumes(store, tmp_path, processes):
    endless = {"steps": 10**6, "patience": None}
    command = Command(store, tmp_path / "stopped", processes, **endless, checkpoint_minutes=60)
    command.wait_for("run/best.pt")
    command.process.terminate()
    text = command.output(143)
    assert len(re.findall("^error: ", text, re.MULTILINE)) == 1 and "resume" in text
    assert torch.load(tmp_path / "stopped/run/state.pt", weights_only=True)["step"] >= 10
    assert not (tmp_path / "stopped/best").exists()


@pytest.mark.slow
def test_error_in_a_spawned_process_reaches_the_parent(store, tmp_path, monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "2")
    model = Model.model_validate({**SETTINGS, "training": {"steps": 1, "init_from": "vemdiffuse@5"}})
    with pytest.raises(ModelError, match="retired"):
        launch.train_locally(TrainingJob(store, model, "m", tmp_path, "cpu"), 2)


def test_rank_parts_partition_the_batch():
    parts = [ProcessRank(torch.device("cpu"), rank, 3).part(12) for rank in range(3)]
    assert sorted(np.concatenate(parts)) == list(range(12)) and {len(part) for part in parts} == {4}


def job(state: str, why: str = "None", code: str = "0:0") -> JobState:
    return JobState("emdiffuse-train-m", state, why, "n1", code, 0)


def test_slurm_job_state_is_parsed():
    line = (
        "JobId=7 JobName=emdiffuse-train-m UserId=r(0) JobState=PENDING Reason=BeginTime Dependency=(null) "
        "Requeue=1 Restarts=2 BatchFlag=1 ExitCode=0:9 ReqNodeList=(null) ExcNodeList=(null) NodeList=n[1-2] "
        "BatchHost=n1 NumNodes=2 StdErr=/x/NodeList=y"
    )
    assert parse_job(line) == JobState("emdiffuse-train-m", "PENDING", "BeginTime", "n[1-2]", "0:9", 2)


@pytest.mark.parametrize(
    ("state", "said"),
    [
        (None, "no longer"),
        (job("FAILED", "NonZeroExitCode", "3:0"), "exit code 3"),
        (job("FAILED", "NonZeroExitCode", "137:0"), "signal 9.*memory"),
        (job("FAILED", "RaisedSignal:15", "0:15"), "signal 15$"),
        (job("OUT_OF_MEMORY", "OutOfMemory", "0:125"), "`mem_mb`"),
        (job("NODE_FAIL", "NodeDown", "1:0"), "node.*lost"),
        (job("TIMEOUT", "TimeLimit", "0:15"), "`runtime`"),
    ],
)
def test_job_outcome_is_described(state, said):
    assert re.search(said, failure_reason(state))


@pytest.mark.parametrize(
    "state", ["PENDING", "CONFIGURING", "RUNNING", "COMPLETING", "SUSPENDED", "REQUEUED"]
)
def test_running_job_is_not_reported_as_failed(state):
    assert failure_reason(job(state, "Resources")) is None


class Waiting(Exception):
    """Raised instead of waiting for the end."""


@pytest.mark.parametrize(
    ("scontrol", "outcome"),
    [("kill -TERM $$", Waiting), ("exit 1", subprocess.CalledProcessError), ("exit 0", SystemExit)],
)
def test_requeue_that_kills_scontrol_is_awaited(tmp_path, monkeypatch, scontrol, outcome):
    """SLURM ends the whole job that it requeues, including the requesting scontrol."""
    (tmp_path / "scontrol").write_text(f"#!/bin/sh\n{scontrol}\n")
    (tmp_path / "scontrol").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    for name, value in (
        ("SUBMITIT_EXECUTOR", "slurm"),
        ("SUBMITIT_FOLDER", str(tmp_path)),
        ("SLURM_JOB_ID", "7"),
    ):
        monkeypatch.setenv(name, value)
    handlers = {
        number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGCONT, signal.SIGUSR2)
    }

    def stopped(*_):
        raise Interrupted(signal.SIGUSR2, "saved")

    def pause():
        raise Waiting

    monkeypatch.setattr(launch, "train", stopped)
    monkeypatch.setattr(signal, "pause", pause)
    work = TrainingJob(tmp_path, Model.model_validate(SETTINGS), "m", tmp_path, requeues=1)
    submission = DelayedSubmission(work)
    submission.set_timeout(60, 1)
    environment = submitit.JobEnvironment()
    environment._handle_signals(environment.paths, submission)
    try:
        with pytest.raises(outcome):
            work()
        assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL  # by which SLURM ends the job
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)
        setup_logging()


def test_error_keeps_its_details_across_processes():
    mistake = DataError("p.zarr is empty; cut it again", Path("p.zarr"))
    other = pickle.loads(pickle.dumps(mistake))
    assert (type(other), str(other), vars(other)) == (type(mistake), str(mistake), vars(mistake))


@pytest.fixture
def stand_in(tmp_path, monkeypatch):
    """A stand-in for `scontrol`, which reports a state."""

    def report(state, more):
        line = f"JobId=7 JobName=m JobState={state} Reason=None ExitCode=0:15 NodeList=n1{more}"
        (tmp_path / "scontrol").write_text(f"#!/bin/sh\necho '{line}'\n")
        (tmp_path / "scontrol").chmod(0o755)

    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    return report


def test_preemption_grace_time_is_distinguished_from_other_signals(stand_in):
    for state, more, preempted in (
        ("RUNNING", " PreemptTime=2026-01-01T00:00:00", True),
        ("SIGNALING", " PreemptTime=2026-01-01T00:00:00", True),
        ("RUNNING", " PreemptTime=None", False),
        ("RUNNING", "", False),
        ("COMPLETING", " PreemptTime=2026-01-01T00:00:00", False),
    ):
        stand_in(state, more)
        assert is_preempted("7") is preempted


def test_requeue_is_retried_when_the_controller_refuses(stand_in, tmp_path, monkeypatch):
    """Each request is refused once; a job that ended without being requeued would count as failed."""
    stand_in("RUNNING", " PreemptTime=2026-01-01T00:00:00")
    script = (tmp_path / "scontrol").read_text().removeprefix("#!/bin/sh")
    refusal = f'case "$*" in *requeue*) kind=requeue;; *) kind=show;; esac\ncd {tmp_path}\n'
    refusal += "[ -e $kind.refused ] || { touch $kind.refused; exit 1; }\ntouch $kind.done"
    (tmp_path / "scontrol").write_text(f"#!/bin/sh\n{refusal}{script}")
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    monkeypatch.setattr(time, "sleep", lambda seconds: None)
    requeue_if_preempted()
    assert (tmp_path / "requeue.done").exists()


def test_extra_sbatch_options_are_passed_on():
    assert sbatch_options("--mail-type=END --exclusive '--comment=a b'") == {
        "mail-type": "END", "exclusive": True, "comment": "a b",
    }  # fmt: skip
    with pytest.raises(ConfigError, match="slurm_extra: '-w'"):
        sbatch_options("-w n1")


def test_unknown_resource_is_refused_by_name():
    with pytest.raises(ConfigError, match=r"--resources: partitoin: .*'partition'"):
        parse(Resources, {"partitoin": "gpu"}, "--resources")


def test_log_is_forwarded_once_in_whole_lines(tmp_path):
    source, copy = tmp_path / "job.out", tmp_path / "rule.log"
    setup_logging(copy)
    log = JobLog(source, whole=True)
    log.drain()
    for text, expected in (("one\ntw", ["one"]), ("o\n", ["one", "two"]), ("", ["one", "two"])):
        with source.open("a") as file:
            file.write(text)
        log.drain()
        assert copy.read_text().splitlines()[1:] == expected
    setup_logging()
