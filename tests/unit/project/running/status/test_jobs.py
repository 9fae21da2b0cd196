"""The record of a run's jobs, what a job has left behind, and the protection of the run's folder."""

import json
import os
from pathlib import Path

import pytest
from direct_project import settings

from emdiffuse.project.running import folder
from emdiffuse.project.running.cluster.job_messages import JobMessages
from emdiffuse.project.running.configuration import ConfigOrigin, merge_configs
from emdiffuse.project.running.status.jobs import JobRecord, ScheduledJob, is_newer
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.mentions import announce
from emdiffuse.runtime.progress import logger, preserve_logger, setup_logging
from emdiffuse.runtime.status import REPEAT_IN_WORKFLOW_LOG, SNAPSHOT_VARIABLE, earlier_log, messages_file


@pytest.fixture(autouse=True)
def _in_an_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(*names, text=""):
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text, encoding="utf-8")


def test_record_of_a_module_is_read_from_a_moved_folder():
    record = JobRecord(Path("work/em"))
    job = ScheduledJob("plan", {}, ["work/em/out", "/elsewhere"], "work/em/plan.log", ["work/em/earlier.log"])
    record.add([ScheduledJob("report", {}, [], "of an earlier run")])
    record.begin(ConfigOrigin([str(Path("a.yaml").absolute()), "/b.yaml"], {"folder": Path("raw")}))
    record.add([job])
    record.update([job, ScheduledJob("report", {}, [], "never added")], state="done", since=3)
    with record.path.open("a", encoding="utf-8") as file:
        file.write('{"log": "work/em/plan.log", "sta')
    moved = JobRecord(Path("work").rename("moved") / "em")
    paths = (["moved/em/out", "/elsewhere"], "moved/em/plan.log", ["moved/em/earlier.log"])
    assert list(map(vars, moved.read())) == [vars(ScheduledJob("plan", {}, *paths, state="done", since=3))]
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


def test_job_has_finished_once_its_marker_holds_no_failure():
    job = ScheduledJob("register", {}, [], "log", marker="a.done")
    assert not job.has_finished() and not is_newer(Path("gone"), 0) and not job.runs_in("")
    for text, has_finished in (("failed", False), ("blocked", False), ("", True), ("token", True)):
        write("a.done", text=text)
        assert job.has_finished() == has_finished


def test_empty_log_is_not_cited_and_an_old_one_is_removed_with_its_companions():
    job = ScheduledJob("plan", {}, [], "logs/a.log")
    write(job.log, earlier_log(Path(job.log)), messages_file(Path(job.log)))
    assert not job.has_log()
    write(job.log, text="x")
    assert job.has_log()
    job.remove_log()
    assert not any(Path("logs").iterdir())


def test_messages_of_cluster_jobs_are_repeated_once_by_the_end_of_the_run(monkeypatch):
    monkeypatch.setenv(SNAPSHOT_VARIABLE, __file__)
    said = []
    watcher = JobMessages(lambda level, text: said.append(text))
    for worker in "12":
        watcher.follow(ScheduledJob("convert", {}, [], f"{worker}.log"))
        with preserve_logger():
            setup_logging(Path(f"{worker}.log"))
            logger.info("routine")
            announce("the steps are\n  1. align")
            logger.warning("a doubt \udcff", extra=REPEAT_IN_WORKFLOW_LOG)
    with messages_file(Path("1.log")).open("a") as file:
        file.write('[20, "being writ')
    watcher.repeat()
    assert said == ["the steps are\n  1. align", "warning: rule convert: a doubt \\udcff"]


def test_second_run_is_refused_while_the_first_holds_the_lock():
    Path(".snakemake").mkdir()
    assert not folder.is_running(Path())
    with folder.hold_lock(Path.cwd()):
        assert folder.is_running(Path("module"))
        with pytest.raises(ConfigError, match="another run is active in this folder"):
            folder.hold_lock(Path.cwd() / ".snakemake/..")
