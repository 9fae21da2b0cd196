"""The state of each stage follows from the record of the jobs, from SLURM's queue and from the results."""

import json
import os
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from slurm_answers import answer

from emdiffuse.config import layout
from emdiffuse.config.layout import RESULTS
from emdiffuse.project.running.configuration import ConfigOrigin
from emdiffuse.project.running.status import progress
from emdiffuse.project.running.status.jobs import Job, JobRecord
from emdiffuse.project.running.status.progress import StageStatus, format_progress, read_stages, run_folder
from emdiffuse.restoration.planning.plan import WORK_PREFIX
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.status import Status, status_file


@pytest.fixture(autouse=True)
def world(tmp_path, monkeypatch):
    """Whether the run is active, the lines of SLURM's queue, and why stages are stale, by rule and name."""
    monkeypatch.chdir(tmp_path)
    world = SimpleNamespace(is_active=False, stale={}, judged=[], answers={})
    world.calls = answer(monkeypatch, world.answers)

    def reason(rule, wildcards, outputs):
        world.judged.append((rule, wildcards, outputs))
        return world.stale.get((rule, *wildcards.values()))

    restoration = SimpleNamespace(dataset="a", label="m")
    config = SimpleNamespace(datasets=["a", "b"], models=["own"], restorations=[restoration])
    monkeypatch.setattr(progress, "is_running", lambda folder: world.is_active)
    monkeypatch.setattr(progress, "enter_run_folder", lambda folder: nullcontext((config, folder)))
    monkeypatch.setattr(progress, "StalenessChecker", lambda *_: SimpleNamespace(reason=reason))
    monkeypatch.setattr(progress, "is_finished", lambda store: (store / "zarr.json").exists())
    monkeypatch.setattr(progress, "read_plan", lambda plan: SimpleNamespace(restored=plan.with_name("out")))
    monkeypatch.setattr(progress, "measure_progress", lambda plan, window: ("restore", 0.25, 120, True))
    monkeypatch.setattr(progress, "describe_kept", lambda plan: "half kept")
    monkeypatch.setattr(progress, "latest_validation", lambda run: "loss 2")
    return world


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
    return Job(rule, wildcards, [f"{rule}{worker}.out"], log, state=state, comment=rule, **fields)


def stages(*jobs):
    record = JobRecord(Path())
    record.begin(ConfigOrigin([], {}))
    record.add(jobs)
    record.update(list(jobs), since=1)
    return read_stages(Path(), RESULTS)


def shown(*jobs):
    return [f"{stage.name}: {stage}" for stage in stages(*jobs)]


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


def test_states_are_listed_in_the_order_of_the_pipeline_with_the_report_last(world):
    write("report.out", "stitch.out")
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


def test_slurm_is_asked_only_about_submitted_jobs_and_knows_a_training_by_its_number(world):
    assert shown(job("plan", "a", "waiting")) == ["a: plan waiting"] and world.calls == []
    write("experiments/own/run/job.json", text=json.dumps({"job": 8}))
    queue = [f"7|RUNNING|cpu|None|{Path.cwd()}|plan", f"8|PENDING|gpu|Priority|{Path.cwd().parent}|"]
    world.answers["squeue"] = "\n".join(queue)
    assert shown(job("plan", "a", "submitted"), job("train", "own", "submitted")) == [
        "a: plan queued (in job 7)",
        "own: train queued (job 8: Priority)",
    ]


def test_workers_of_a_stage_are_averaged(world):
    world.is_active = True
    write("align0.out")
    statuses = [None, Status("x", 0.5, 60), Status("y", 0.1, 600), None]
    workers = [job("align", "a", "submitted", status, worker=str(n)) for n, status in enumerate(statuses)]
    assert shown(*workers) == ["a: align running, 40 %, 10 min left (workers: 3 running, 1 done)"]
    assert shown(workers[0], workers[3]) == ["a: align running, 50 % (workers: 1 running, 1 done)"]
    assert stages(workers[0], workers[3])[0].percent == 50
    workers[3].state, workers[3].reason = "failed", "broken"
    assert shown(*workers) == ["a: align failed: broken (see align3.log)"]


def test_work_outside_the_workflow_is_running_while_it_writes_files():
    write("results/acquired/a.ome.zarr/zarr.json", "results/acquired/unfinished.ome.zarr/0")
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
        "own: train stopped (loss 2)",
    ]


def test_derived_dataset_is_not_listed_as_converted():
    write("results/acquired/b.ome.zarr/zarr.json", "keep_every.out")
    assert shown(job("keep_every", "b", "done")) == ["b: keep_every done"]


@pytest.mark.parametrize(
    ("rule", "state", "status", "is_active", "expected"),
    [
        ("restore", "submitted", None, True, ["restore running, 25 %, 2 min left (half kept)"]),
        ("restore", "submitted", Status("tiles", 0.5), True, ["restore running, 50 % (tiles; half kept)"]),
        ("restore", "submitted", None, False, ["restore stopped, 25 % (half kept)"]),
        ("restore", "waiting", None, True, ["restore waiting"]),
        (
            "pyramid",
            "waiting",
            None,
            True,
            ["restore running, 25 %, 2 min left (half kept)", "pyramid waiting"],
        ),
        ("pyramid", "done", None, True, ["pyramid done"]),
    ],
)
def test_store_shows_how_far_a_restoration_has_come(world, rule, state, status, is_active, expected):
    world.is_active = is_active
    plan = layout.plan(RESULTS, "a", "m")
    write(plan, plan.parent / f"{WORK_PREFIX}1/kept.json")
    if state == "done":
        write(f"{rule}.out")
    assert list(map(str, stages(job(rule, "a/m", state, status)))) == expected


def test_stale_stage_makes_the_finished_ones_after_it_stale(world):
    write("acquire.out", "register.out", "plan.out", "degrade.out")
    jobs = [
        job("acquire", "a", "done"),
        job("register", "a", "done", needs=["acquire.log"]),
        job("plan", "a/m", "done", needs=["register.log"]),
        job("restore", "a/m", "waiting", needs=["plan.log"]),
        job("degrade", "removed", "done"),
    ]
    world.stale = {("register", "a"): "method changed", ("degrade", "removed"): "unknown"}
    assert shown(*jobs) == [
        "a: acquire done",
        "a: register stale (method changed)",
        "a/m: plan stale (an earlier stage is stale)",
        "a/m: restore waiting",
        "removed: degrade done",
    ]
    assert world.judged[-1] == ("plan", {"dataset": "a", "model": "m"}, [Path("plan.out").absolute()])
    world.is_active = True
    assert "stale" not in str(shown(*jobs))


def test_results_of_earlier_runs_are_judged_too(world):
    plan = layout.plan(RESULTS, "a", "m")
    write("results/acquired/b.ome.zarr/zarr.json", "experiments/own/best/model.json")
    write(plan, plan.parent / "out/zarr.json")
    assert shown() == ["a/m: restore done", "b: acquire done", "own: import_weights done"]
    assert world.judged == [
        ("acquire", {"dataset": "b"}, []),
        ("import_weights", {"model": "own"}, []),
        ("plan", {"dataset": "a", "model": "m"}, []),
    ]


@pytest.mark.parametrize(("count", "lines"), [(30, 30), (31, 1)])
def test_many_datasets_in_the_same_state_share_a_line(count, lines):
    states = {"acquire": "done", "register": "done", "plan": "waiting"}
    rows = [StageStatus(f"s{n}", rule, state) for n in range(count) for rule, state in states.items()]
    *listed, totals, disk = format_progress(rows, {"free": 5000}, active=True).splitlines()
    name = "s0" if lines > 1 else "s0 and 30 more"
    assert len(listed) == lines and listed[0] == f"{name}: acquire, register done; plan waiting"
    assert totals == f"The workflow is running. Stages: {count} waiting, {2 * count} done."
    assert disk == "Disk: nothing used; 5.00kB free."
