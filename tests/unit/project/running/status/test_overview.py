"""`emdiffuse progress`: the state of every dataset and stage."""

import errno
import fcntl
import json
import os
import tempfile
import time
from pathlib import Path

import pytest
from restoring import plan_in_small_shards, run, shard_files
from slurm_answers import answer
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.project.running.configuration import ConfigOrigin
from emdiffuse.project.running.folder import hold_lock
from emdiffuse.project.running.status.jobs import Job, JobRecord
from emdiffuse.project.running.status.progress import read_stages
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.status import TRAINING_STATUS_FILE, Status, status_file


def progress(*options):
    result = CliRunner().invoke(app, ["progress", *options], catch_exceptions=False)
    return result.stdout


def write(path, text=""):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text, encoding="utf-8")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    write("Snakefile")


def test_progress_shows_each_state_with_its_reason(monkeypatch):
    queue = ["CLUSTER: hpc", f"1|RUNNING|cpu|None|{Path.cwd()}|rule_short-1_acquire"]
    queue += [f"2|PENDING|cpu|PartitionTimeLimit|{Path.cwd()}|of_c", "3|RUNNING|cpu|None|/another/run|of_d"]
    answer(monkeypatch, {"squeue": "\n".join(queue)})
    jobs = {
        name: Job("acquire", {"dataset": name}, [f"results/{name}"], f"logs/{name}.log", comment=f"of_{name}")
        for name in "abcde"
    }
    jobs["b"].group, jobs["b"].comment = "short-1", "rule_short-1_"
    record = JobRecord(Path())
    record.begin(ConfigOrigin([], {}))
    record.add(jobs.values())
    record.update([jobs[name] for name in "abcd"], state="submitted", since=record.now())
    record.update([jobs["e"]], state="failed", reason="e.tif is truncated")
    write("results/a", "12345")
    for log in ("logs/b.log", "logs/d.log"):
        write(log)
        Status("acquire b", 0.25, 720).write(status_file(Path(log)))
    assert progress().splitlines()[:6] == [
        "a: acquire done",
        "b: acquire running, 25 %, 12 min left (acquire b)",
        "c: acquire queued (job 2: PartitionTimeLimit)",
        "d: acquire stopped",
        "e: acquire failed: e.tif is truncated (see logs/e.log)",
        "The workflow is not running. Stages: 1 failed, 1 running, 1 queued, 1 stopped, 1 done.",
    ]
    running = json.loads(progress("--json"))["stages"][1]
    assert (running["state"], running["percent"], running["seconds_left"]) == ("running", 25, 720)


def test_progress_works_before_during_and_after_a_training():
    assert "Stages: none has begun" in progress()
    status = Path("experiments/gaps/run", TRAINING_STATUS_FILE)
    status.parent.mkdir(parents=True)
    Status("training", 0.1, 240).write(status)
    assert progress().startswith("gaps: train running, 10 %, 4 min left")
    os.utime(status, (0, 0))
    assert progress().startswith("gaps: train stopped, 10 % (training)")
    status.unlink()
    write("experiments/gaps/best/model.json", "x" * 2000)
    assert progress("--watch").startswith("gaps: train done") and "experiments 2.00kB" in progress()


@pytest.mark.slow
def test_progress_follows_a_restoration_outside_the_workflow(dataset, small_model, tmp_path):
    def state():
        (stage,) = read_stages(tmp_path, tmp_path / "results")
        return stage

    folder, now = tmp_path / "results/restored/a/m", time.time()
    plan = plan_in_small_shards(dataset, small_model, folder)
    restore(read_plan(folder / "plan.json"), 1, 1)
    for path in shard_files(plan)[2:]:
        path.unlink()
    os.utime(folder / "plan.json", (now - 100, now - 100))
    assert (state().name, state().stage, state().state, state().percent) == ("a/m", "restore", "running", 50)
    assert state().seconds_left == pytest.approx(time.time() - now + 100, rel=0.2)
    for path in (*shard_files(plan), folder / "plan.json"):
        if path.exists():
            os.utime(path, (now - 700, now - 700))
    assert state().state == "stopped"
    restore(read_plan(folder / "plan.json"), 1, 1)
    assert (state().stage, state().percent) == ("stitch", 0)
    run(dataset, small_model, folder)
    assert (state().state, state().detail) == ("done", "")
    write(plan.kept_file, "[0]")
    assert state().detail.endswith("% kept from the earlier result")


def test_active_run_is_seen_without_an_exclusive_lock(monkeypatch):
    """NFS refuses an exclusive lock on a file that is open for reading."""
    flock = fcntl.flock

    def as_on_nfs(descriptor, operation):
        if operation & fcntl.LOCK_EX and fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_RDONLY:
            raise OSError(errno.EBADF, "Bad file descriptor")
        flock(descriptor, operation)

    monkeypatch.setattr(fcntl, "flock", as_on_nfs)
    with hold_lock(Path.cwd()):
        assert "The workflow is running" in progress()
    assert "The workflow is not running" in progress()


def test_full_disk_is_named_as_the_cause_of_a_silent_failure(monkeypatch):
    def full(**_):
        raise OSError(errno.EDQUOT, "Disk quota exceeded")

    job = Job("acquire", {"dataset": "a"}, ["results/a"], "logs/a.log")
    assert "lack of memory" in job.cause_of_failure("")
    monkeypatch.setattr(tempfile, "TemporaryFile", full)
    assert "full" in job.cause_of_failure("")
