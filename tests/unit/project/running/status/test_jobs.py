"""The record of a run's jobs, what a job has left behind, and the protection of the run's folder."""

import json
import os
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest
from direct_project import ACQUIRED, REGISTERED, RESTORED, settings

from emdiffuse.compat import run_folders
from emdiffuse.config import layout
from emdiffuse.models import backups
from emdiffuse.project.running import folder
from emdiffuse.project.running.cluster.job_warnings import JobWarnings
from emdiffuse.project.running.configuration import ConfigOrigin, merge_configs
from emdiffuse.project.running.status.jobs import Job, JobRecord, is_newer
from emdiffuse.restoration.planning import plan as plans
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.status import earlier_log, warnings_file
from emdiffuse.stores.provenance import backup_path


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(*names, text=""):
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text, encoding="utf-8")


def test_record_of_a_module_is_read_from_a_moved_folder():
    record = JobRecord(Path("work/em"))
    job = Job("plan", {}, ["work/em/out", "/elsewhere"], "work/em/plan.log", ["work/em/earlier.log"])
    record.add([Job("report", {}, [], "of an earlier run")])
    record.begin(ConfigOrigin([str(Path("a.yaml").absolute()), "/b.yaml"], {"folder": Path("raw")}))
    record.add([job])
    record.update([job, Job("report", {}, [], "never added")], state="done", since=3)
    with record.path.open("a", encoding="utf-8") as file:
        file.write('{"log": "work/em/plan.log", "sta')
    moved = JobRecord(Path("work").rename("moved") / "em")
    paths = (["moved/em/out", "/elsewhere"], "moved/em/plan.log", ["moved/em/earlier.log"])
    assert list(map(vars, moved.read())) == [vars(Job("plan", {}, *paths, state="done", since=3))]
    assert moved.origin() == (ConfigOrigin(["a.yaml", "/b.yaml"], {"folder": "raw"}), Path("work/em"))


def test_folder_of_a_module_is_entered_from_the_working_directory_of_its_run():
    write("config.yaml", text=json.dumps(settings()))
    JobRecord(Path("deep/em")).begin(ConfigOrigin(["config.yaml"], {"export": "mrc"}))
    workdir = Path.cwd()
    os.chdir("deep")
    with folder.enter_run_folder(Path("em")) as (config, prefix):
        assert (Path.cwd(), prefix, config.export) == (workdir, Path("deep/em"), "mrc")


def test_configurations_are_merged_key_by_key():
    base = {"a": {"b": 1, "c": 2}, "d": {"e": 3}, "f": 4}
    assert merge_configs(base, {"a": {"c": 5}, "d": 6, "f": {"g": 7}}) == {
        "a": {"b": 1, "c": 5},
        "d": 6,
        "f": {"g": 7},
    }


def test_job_has_finished_once_all_its_outputs_are_as_new_as_its_submission():
    job = Job("register", {}, ["a", "b"], "log", since=1000)
    write("a", "b")
    os.utime("b", (999, 999))
    assert not job.has_finished() and not is_newer(Path("gone"), 0)
    os.utime("b", (1000, 1000))
    assert job.has_finished() and not job.runs_in("")


def test_empty_log_is_not_cited_and_an_old_one_is_removed_with_its_companions():
    job = Job("plan", {}, [], "logs/a.log")
    write(job.log, earlier_log(Path(job.log)), warnings_file(Path(job.log)))
    assert not job.has_log()
    write(job.log, text="x")
    assert job.has_log()
    job.remove_log()
    assert not any(Path("logs").iterdir())


@pytest.mark.parametrize(
    ("rule", "wildcards", "work"),
    [
        ("convert", {"dataset": "a", "scatteritem": "1-of-2"}, "results/acquired/.a.ome.zarr.work"),
        ("align", {"dataset": "a"}, "results/registered/.a.ome.zarr.work"),
        ("stitch", {"dataset": "a", "model": "m"}, "results/restored/a/m/tiles"),
        ("train", {"model": "m"}, "experiments/m/run"),
        ("check", {"dataset": "a", "model": "m"}, None),
    ],
)
def test_each_job_has_its_own_work_folders(rule, wildcards, work):
    stores = [f"{stage}/.{name}.ome.zarr.work" for stage in ("acquired", "registered") for name in "ab"]
    write(
        *(f"results/{name}/0" for name in (*stores, "restored/a/m/tiles")), "results/restored/a/m/plan.json"
    )
    assert list(Job(rule, wildcards, [], "").work_folders(Path())) == ([Path(work)] if work else [])


def test_complete_lines_of_warnings_are_repeated_while_a_job_runs():
    said = []
    watcher = JobWarnings(said.append)
    watcher._thread = Mock(ident=None)
    watcher._has_ended = Mock(**{"wait.side_effect": [False, True]})
    jobs = [Job(rule, {}, [], f"{rule}.log") for rule in ("restore", "plan", "train")]
    for job in jobs[:2]:
        warnings_file(Path(job.log)).write_bytes(b"no GPU \xff\nbeing writ")
        watcher.follow(job)
    watcher._thread.ident = 1
    watcher.follow(jobs[2])
    jobs[0].state = "done"
    watcher._poll_until_ended()
    assert said == ["warning: rule restore: no GPU \ufffd"] and watcher._thread.mock_calls == [call.start()]
    for job in jobs:
        write(warnings_file(Path(job.log)), text="late\n")
    watcher.end()
    assert said[1:] == ["warning: rule train: late"] and watcher._has_ended.set.called


def test_second_run_is_refused_while_the_first_holds_the_lock():
    Path(".snakemake").mkdir()
    assert not folder.is_running(Path())
    with folder.hold_lock(Path.cwd()):
        assert folder.is_running(Path("module"))
        with pytest.raises(ConfigError, match="another run is active in this folder"):
            folder.hold_lock(Path.cwd() / ".snakemake/..")


@pytest.mark.parametrize(
    ("present", "backup", "expected"), [(None, "same", "same"), (None, "other", None), ("new", "same", "new")]
)
def test_removed_plan_comes_back_only_if_it_is_that_of_the_result(monkeypatch, present, backup, expected):
    plan = RESTORED.with_name("plan.json")
    write(backup_path(plan), text=backup)
    if present:
        write(plan, text=present)
    monkeypatch.setattr(plans, "read_plan", lambda file: SimpleNamespace(hash=file.read_text("utf-8")))
    hashes = {RESTORED / "zarr.json": SimpleNamespace(hash="same")}
    monkeypatch.setattr(folder, "read_provenance", hashes.get)
    folder.restore_plan_file(layout.RESULTS, "a", "m")
    assert (plan.read_text("utf-8") if plan.exists() else None) == expected


def test_plans_models_and_attributes_of_users_are_backed_up(monkeypatch):
    calls = Mock()
    monkeypatch.setattr(run_folders, "back_up_plans", calls.plans)
    monkeypatch.setattr(backups, "back_up_model", calls.model)
    for store, key in ((ACQUIRED, "emdiffuse"), (REGISTERED, "mine")):
        write(store / "zarr.json", text=json.dumps({"node_type": "group", "attributes": {key: {}}}))
    write("experiments/m/best/model.json")
    folder.back_up_records(Path())
    assert calls.mock_calls == [call.plans(Path()), call.model(Path("experiments/m/best"))]
    assert list(Path().rglob("*.kept")) == [backup_path(REGISTERED / "zarr.json")]
