"""`emdiffuse progress`: the state of every dataset and stage."""

import errno
import fcntl
import json
import os
import tempfile
import time
from pathlib import Path

import direct_project
import numpy as np
import pytest
import simulated
from helpers import write_volume
from restoring import plan_in_small_shards, run, shard_files
from slurm_answers import answer
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config.layout import RESULTS
from emdiffuse.config.shipped import model_folder
from emdiffuse.project.running.configuration import ConfigOrigin
from emdiffuse.project.running.folder import hold_lock
from emdiffuse.project.running.status.jobs import JobRecord, ScheduledJob
from emdiffuse.project.running.status.progress import StageStatus, format_progress, read_stages, run_folder
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.status import TRAINING_STATUS_FILE, Status, status_file


def progress(*options):
    result = CliRunner().invoke(app, ["progress", *options], catch_exceptions=False)
    return result.stdout


def write(*names, text=""):
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text, encoding="utf-8")


def job(rule, name, state, status=None, worker="", **fields):
    """Return a job whose output is named after it, with the status that it has reported."""
    wildcards = dict(zip(("dataset", "model"), name.split("/") if name else (), strict=False))
    log = f"{rule}{worker}.log"
    if status:
        status.write(status_file(Path(log)))
    return ScheduledJob(
        rule,
        wildcards,
        [f"{rule}{worker}.out"],
        log,
        marker=f"{rule}{worker}.out",
        state=state,
        comment=rule,
        **fields,
    )


def stages(*jobs):
    record = JobRecord(Path())
    record.begin(ConfigOrigin([], {}))
    record.add(jobs)
    record.update(list(jobs), since=1)
    return read_stages(Path(), RESULTS)


def shown(*jobs):
    return [f"{stage.name}: {stage}" for stage in stages(*jobs)]


@pytest.fixture(autouse=True)
def slurm(tmp_path, monkeypatch):
    """The answers of SLURM, to which a test may add, in an empty working directory."""
    monkeypatch.chdir(tmp_path)
    answers = {}
    answer(monkeypatch, answers)
    return answers


@pytest.mark.parametrize(
    ("existing", "given", "folder", "results"),
    [
        ("run/Snakefile", "run", "run", "run/results"),
        ("run/results/a", "run", "run", "run/results"),
        ("run/renamed/a", "run/renamed", "run", "run/renamed"),
        ("run/logs/a", "run/results", "run", "run/results"),
        ("a", ".", "..", "."),
        ("run/logs/a", "run/typo", None, None),
        ("run/a", "run/results", None, None),
    ],
)
def test_run_is_named_by_its_folder_or_by_its_results(existing, given, folder, results):
    write(existing)
    if folder:
        assert run_folder(Path(given)) == (Path(folder), Path(results))
    else:
        with pytest.raises(StoreError, match="there is no such folder"):
            run_folder(Path(given))


def test_states_are_listed_in_the_order_of_the_pipeline_with_the_report_last():
    write("stitch.out")
    assert shown(
        job("report", "", "waiting"),
        job("stitch", "z/m", "waiting"),
        job("plan", "z/m", "submitted", Status(error="no memory")),
        job("decide", "z/m", "failed", reason="was refused by SLURM"),
        job("register", "z", "waiting"),
        job("acquire", "z", "done"),
        job("convert", "z", "done"),
    ) == [
        "z: convert done",
        "z: acquire deleted",
        "z: register waiting",
        "z/m: decide failed: was refused by SLURM",
        "z/m: plan failed: no memory (see plan.log)",
        "z/m: stitch done",
        "report: report waiting",
    ]


def test_training_is_found_in_the_queue_by_its_number(slurm):
    write("experiments/own/run/job.json", text=json.dumps({"job": 8}))
    queue = [f"7|RUNNING|cpu|None|{Path.cwd()}|plan", f"8|PENDING|gpu|Priority|{Path.cwd().parent}|"]
    slurm["squeue"] = "\n".join(queue)
    assert shown(job("plan", "a", "submitted"), job("train", "own", "submitted")) == [
        "a: plan queued (in job 7)",
        "own: train queued (job 8: Priority)",
    ]


def test_workers_of_a_stage_are_averaged():
    hold_lock(Path.cwd())
    write("align0.out")
    statuses = [None, Status("x", 0.5, 60), Status("y", 0.1, 600), None]
    workers = [job("align", "a", "submitted", status, worker=str(n)) for n, status in enumerate(statuses)]
    assert shown(*workers) == ["a: align running, 40 %, 10 min left (workers: 3 running, 1 done)"]
    assert shown(workers[0], workers[3]) == ["a: align running, 50 % (workers: 1 running, 1 done)"]
    assert stages(workers[0], workers[3])[0].percent == 50
    workers[3].state, workers[3].reason = "failed", "broken"
    assert shown(*workers) == ["a: align failed: broken (see align3.log)"]


def test_work_outside_the_workflow_is_running_while_it_writes_files():
    write_volume(Path("results/acquired/a.ome.zarr"), simulated.tissue((2, 8, 8)), (1, 1, 1))
    write("results/acquired/unfinished.ome.zarr/0")
    write("results/acquired/.locked.ome.zarr.lock", "logs/register/a.log")
    works = [Path(f"results/registered/.{name}.ome.zarr.aligning") for name in ("a", "b.1")]
    write(*(work / "0" for work in works))
    for path in (*works, works[1] / "0"):
        os.utime(path, (1, 1))
    Status("aligning", 0.5, 60).write(status_file(Path("logs/register/a.log")))
    write("experiments/own/run/state", "experiments/given/best/model.json", "experiments/empty/notes")
    assert shown() == [
        "a: acquire done",
        "a: register running, 50 %, 60 s left (aligning)",
        "b.1: register stopped",
        "given: import_weights done",
        "own: train stopped",
    ]


def test_derived_dataset_is_not_listed_as_converted():
    write_volume(Path("results/acquired/b.ome.zarr"), simulated.tissue((2, 8, 8)), (1, 1, 1))
    write("keep_every.out")
    assert shown(job("keep_every", "b", "done")) == ["b: keep_every done"]


def test_submitted_training_shows_the_progress_in_its_own_folder():
    hold_lock(Path.cwd())
    write("experiments/own/run/state")
    Status("training", 0.25, 120).write(Path("experiments/own/run", TRAINING_STATUS_FILE))
    assert shown(job("train", "own", "submitted")) == ["own: train running, 25 %, 2 min left"]


def test_changed_setting_makes_its_stage_and_the_later_ones_stale(finished_project):
    outputs = {"acquire": direct_project.ACQUIRED, "register": direct_project.REGISTERED}
    acquire, register = (
        ScheduledJob(rule, {"dataset": "a"}, [str(store / "zarr.json")], rule, state="done")
        for rule, store in outputs.items()
    )

    def states(**keys):
        record = JobRecord(Path())
        record.begin(ConfigOrigin([], direct_project.settings(**keys)))
        record.add([acquire, register])
        return {stage.stage: stage for stage in read_stages(Path(), RESULTS)}

    assert {stage.state for stage in states().values()} == {"done"}
    changed = states(invert=True)
    assert changed["acquire"].state == changed["register"].state == "stale"
    assert "invert" in changed["acquire"].detail
    assert changed["restore"].state == "stale", "also outside the latest run"


@pytest.mark.parametrize(("count", "lines"), [(30, 30), (31, 1)])
def test_many_datasets_in_the_same_state_share_a_line(count, lines):
    states = {"acquire": "done", "register": "done", "plan": "waiting"}
    rows = [StageStatus(f"s{n}", rule, state) for n in range(count) for rule, state in states.items()]
    *listed, totals, disk = format_progress(rows, {"free": 5000}, active=True).splitlines()
    name = "s0" if lines > 1 else "s0 and 30 more"
    assert len(listed) == lines and listed[0] == f"{name}: acquire, register done; plan waiting"
    assert totals == f"The workflow is running. Stages: {count} waiting, {2 * count} done."
    assert disk == "Disk: nothing used; 5.00kB free."


def test_progress_shows_each_state_with_its_reason(slurm):
    queue = ["CLUSTER: hpc", f"1|RUNNING|cpu|None|{Path.cwd()}|rule_short_jobs_wildcards_1"]
    queue += [f"2|PENDING|cpu|PartitionTimeLimit|{Path.cwd()}|of_c", "3|RUNNING|cpu|None|/another/run|of_d"]
    slurm["squeue"] = "\n".join(queue)
    jobs = {
        name: ScheduledJob(
            "acquire",
            {"dataset": name},
            [f"results/{name}"],
            f"logs/{name}.log",
            marker=f"results/{name}",
            comment=f"of_{name}",
        )
        for name in "abcde"
    }
    jobs["b"].group, jobs["b"].comment = "short_jobs/1.done", "rule_short_jobs_wildcards_1"
    record = JobRecord(Path())
    record.begin(ConfigOrigin([], {}))
    record.add(jobs.values())
    record.update([jobs[name] for name in "abcd"], state="submitted", since=record.now())
    record.update([jobs["e"]], state="failed", reason="e.tif is truncated")
    write("results/a")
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
    write("Snakefile")
    assert "Stages: none has begun" in progress()
    status = Path("experiments/gaps/run", TRAINING_STATUS_FILE)
    status.parent.mkdir(parents=True)
    Status("training", 0.1, 240).write(status)
    assert progress().startswith("gaps: train running, 10 %, 4 min left")
    os.utime(status, (0, 0))
    assert progress().startswith("gaps: train stopped, 10 % (training)")
    status.unlink()
    write("experiments/gaps/best/model.json", text="x" * 2000)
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
    write(plan.kept_file, text="[0]")
    assert state().detail.endswith("% kept from the earlier result")


def test_blank_shards_do_not_count_as_progress(tmp_path):
    values = np.zeros((3, 128, 672), np.uint8)
    values[:, :, :90] = simulated.tissue((3, 128, 90))
    volume = write_volume(tmp_path / "a.zarr", values, (30, 10, 10))
    folder = tmp_path / "results/restored/a/m"
    mean = {"name": None, "steps": 1, "samples": 1, "texture": None}
    plan = plan_in_small_shards(volume, model_folder("linear"), folder, **mean)
    restore(read_plan(folder / "plan.json"), 1, 1)
    for path in shard_files(plan):
        if int(path.name) < 3:  # the columns that hold tissue
            path.unlink()
    (stage,) = read_stages(tmp_path, tmp_path / "results")
    assert stage.stage == "restore" and stage.percent < 1


def test_active_run_is_seen_without_an_exclusive_lock(monkeypatch):
    """NFS refuses an exclusive lock on a file that is open for reading."""
    write("Snakefile")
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

    job = ScheduledJob("acquire", {"dataset": "a"}, ["results/a"], "logs/a.log")
    assert "lack of memory" in job.cause_of_failure("")
    monkeypatch.setattr(tempfile, "TemporaryFile", full)
    assert "full" in job.cause_of_failure("")
