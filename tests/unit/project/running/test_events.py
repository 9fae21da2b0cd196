"""What a run records and says when Snakemake logs its start, its jobs and its end.

Snakemake itself is played here. It really runs in `tests/workflow`.
"""

import json
import logging
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest
from direct_project import ACQUIRED, RESTORED, file_of, raw, save, settings
from snakemake.logging import DefaultFilter, logger
from snakemake.settings.enums import Quietness
from snakemake.settings.types import (
    ConfigSettings,
    DAGSettings,
    DeploymentSettings,
    OutputSettings,
    ResourceSettings,
)
from snakemake_interface_executor_plugins.settings import ExecMode
from snakemake_interface_logger_plugins.common import LogEvent

from emdiffuse.config import layout
from emdiffuse.config.shipped import SHIPPED_TASKS
from emdiffuse.project.jobs.orders import BLOCKED, FAILED, outcome, run_batch
from emdiffuse.project.rules import AUXILIARY_RULES, RULES
from emdiffuse.project.running import events
from emdiffuse.project.running.folder import hold_lock, is_running
from emdiffuse.project.running.status.jobs import JobRecord, ScheduledJob
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.runtime.journal import partial_store
from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.status import BRIEF_VARIABLE, SNAPSHOT_VARIABLE, earlier_log
from emdiffuse.writers import WRITING_ACTIVITY

OUTPUTS = {"results/restored/a/m/restored.ome.zarr/zarr.json", "experiments/m/best/model.json"}
OUTPUTS.add(layout.export_marker(layout.RESULTS, "a", "m").as_posix())


class SnakemakeJob:
    """A job as Snakemake describes it."""

    def __init__(self, number, rule, wildcards, marker, log):
        self.name, self.jobid, self.resources, self.container_img_path = rule, number, {}, None
        self.output, self.log = [marker], [log]
        self.get_target_spec = lambda: [SimpleNamespace(wildcards_dict=wildcards)]


class Snakemake:
    """The workflow of a project with the dataset `a` and the model `m`, and the events that it logs.

    Its jobs are numbered from 0 in the order of `rules`. Each is that rule's next due job, on the dataset
    that follows the rule, if any. A rule that is not one of ours is the user's.
    """

    def __init__(
        self,
        *rules,
        executor="local",
        quiet=(),
        targets=(),
        forced=(),
        mode=ExecMode.DEFAULT,
        workers=1,
        **keys,
    ):
        self.jobs = []
        if "short_jobs" in rules:
            Path("Snakefile").touch()  # it is searched for local rules
        our_rules = {
            name: SimpleNamespace(rule=SimpleNamespace(name=name, is_producer=OUTPUTS.__contains__))
            for name in (*RULES, *AUXILIARY_RULES, "folders")
        }
        flags = {
            "dryrun_exec": executor == "dryrun",
            "touch_exec": executor == "touch",
            "non_local_exec": False,
        }
        self.workflow = workflow = SimpleNamespace(
            main_snakefile="Snakefile",
            configfiles=[],
            rules=[entry.rule for entry in our_rules.values()],
            executor_plugin=SimpleNamespace(name=executor, common_settings=SimpleNamespace(**flags)),
            workflow_settings=SimpleNamespace(exec_mode=mode),
            config_settings=ConfigSettings(),
            execution_settings=SimpleNamespace(retries=0),
            dag_settings=DAGSettings(targets=targets, forcerun=forced),
            deployment_settings=DeploymentSettings(),
            output_settings=OutputSettings(quiet=quiet, dryrun=executor == "dryrun"),
            resource_settings=ResourceSettings(cores=1),
            group_settings=SimpleNamespace(overwrite_groups="short_jobs" not in rules),
            dag=SimpleNamespace(needrun_jobs=lambda: self.jobs),
        )
        logger.handlers[:] = [logging.StreamHandler(sys.stderr), logging.FileHandler("snakemake.log")]
        folders = map(Path, ("results", "experiments", "logs"))
        self.run, scheduling, self.agenda = events.scheduled_run(workflow, *folders)
        self.run.configure(settings() | keys)
        self.run.adopt(SimpleNamespace(**our_rules))
        scheduling.limits |= {"convert": 1, "align": 1, "restore": workers, "stitch": 1}
        if rules:
            self.agenda.everything()
        for rule in rules:
            self.add(*rule.split())

    def add(self, rule, dataset=None):
        taken = {job.output[0] for job in self.jobs}
        jobs = (job for job in self.agenda.scheduled.values() if job.rule == rule and job.marker not in taken)
        job = next((job for job in jobs if dataset in (None, job.wildcards.get("dataset"))), None)
        fields = (
            (job.wildcards, job.marker, job.log)
            if job
            else ({}, next(iter(self.agenda.batches), "own"), "own.log")
        )
        self.jobs.append(SnakemakeJob(len(self.jobs), rule, *fields))

    def as_cluster_job(self):
        """Return the process that executes the first job on a cluster."""
        remote = Snakemake(mode=ExecMode.REMOTE)
        remote.jobs = self.jobs[:1]
        return remote

    def log(self, event, message="", **fields):
        level = logging.ERROR if "error" in event else logging.INFO
        logger.log(level, message or event, extra={"event": LogEvent(event), **fields})

    def start(self):
        self.log("workflow_started", " ")
        self.log("run_info")
        return self

    def submit(self, number):
        job = self.jobs[number]
        self.log(
            "job_info", f"rule {job.name}:", jobid=number, output=job.output, log=job.log, rule_name=job.name
        )

    def finish(self, number):
        write(*self.jobs[number].output)
        self.log("job_finished", job_id=number)

    def end(self):
        while logger.handlers:
            logger.handlers.pop().close()


@pytest.fixture(autouse=True)
def _project(tmp_path, monkeypatch):
    """Work in a project, and undo afterwards what a run changes in its process."""
    monkeypatch.chdir(tmp_path)
    save(0, 1, 2)
    monkeypatch.setattr(sys, "argv", ["snakemake"])
    for name in (SNAPSHOT_VARIABLE, BRIEF_VARIABLE, events.WATCHED_VARIABLE, "SLURM_JOB_ID"):
        monkeypatch.setenv(name, "")
    for name, value in {"handlers": [], "filters": [], "propagate": False}.items():
        monkeypatch.setattr(logger, name, value)
    level = logger.level
    logger.setLevel(logging.INFO)
    yield
    while logger.handlers:
        logger.handlers.pop().close()
    logger.setLevel(level)
    hold_lock.cache_clear()


def write(*names):
    """Write files as a job would, after its submission."""
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text("text", encoding="utf-8")
        os.utime(name, (4e9, 4e9))


def states():
    return [job.state for job in JobRecord(Path()).read()]


def test_run_locks_its_folder_and_records_the_states_of_its_jobs():
    snakemake = Snakemake("plan", "restore", "stitch").start()
    snakemake.submit(0)
    snakemake.finish(0)
    snakemake.submit(1)
    assert states() == ["done", "submitted", "waiting"] and is_running(Path())
    assert JobRecord(Path()).read()[0].runs_in("rule_plan_wildcards_a_m")  # as SLURM's plugin comments it


def test_jobs_that_are_up_to_date_are_recorded_and_their_results_listed(finished_project, capsys):
    Snakemake("report").start().end()
    assert states() == [*["done"] * 8, "waiting"] and f"emdiffuse view {RESTORED}" in capsys.readouterr().err


@pytest.mark.parametrize(("executor", "adopts"), [("local", True), ("dryrun", False), ("touch", False)])
def test_only_a_real_run_adopts_finished_work(finished_project, executor, adopts):
    Snakemake("report", executor=executor).start().end()
    assert layout.receipts(layout.RESULTS).exists() == adopts


def test_run_does_not_begin_with_a_meaningless_resource_a_missing_library_or_a_locked_folder(monkeypatch):
    snakemake = Snakemake("plan")
    snakemake.workflow.resource_settings.resources = {"time_limit": "soon"}
    with pytest.raises(SystemExit, match="time_limit"):
        snakemake.start()
    monkeypatch.setitem(sys.modules, "h5py", None)
    with pytest.raises(SystemExit, match="h5py"):
        Snakemake("export_result", export="hdf5").start()
    hold_lock(Path.cwd()).close()
    hold_lock.cache_clear()
    with hold_lock(Path()), pytest.raises(SystemExit, match="another run"):
        Snakemake("plan").start()


def test_forced_job_discards_no_file_of_the_user():
    write(layout.alignment_quality(layout.RESULTS, "a"))
    Snakemake("register", forced=["register"]).start()
    assert [path.read_text() for path in layout.RESULTS.glob("registered/*.json")] == ["text"]


@pytest.mark.parametrize("executor", ["dryrun", "touch"])
def test_dry_run_and_touch_write_nothing(executor, capsys):
    Snakemake("acquire", executor=executor).start().end()
    assert {path.name for path in Path().iterdir()} == {"stack", "snakemake.log"}
    assert ("--touch" in capsys.readouterr().err) == (executor == "touch")


def test_job_gets_the_configuration_with_which_the_run_started():
    Snakemake("acquire", title="at the start").start()
    assert Snakemake(mode=ExecMode.REMOTE, title="edited meanwhile").run.config.title == "at the start"


def test_changed_setting_is_named(finished_project, capsys):
    Snakemake("acquire", **settings(invert=True)).start()
    assert "a: invert changed" in capsys.readouterr().err


LOG = "logs/restore/a-m-1-of-1.log"
STORE = str(ACQUIRED / "zarr.json")


@pytest.mark.parametrize(
    ("forced", "is_raw_file_lost", "is_result_kept"),
    [
        (["plan"], False, True),
        (["restore"], False, False),
        (["acquire"], True, True),
        (["acquire", "restore", STORE], True, False),  # naming the store accepts the loss
    ],
)
def test_forcing_discards_a_result_unless_its_raw_data_are_lost(
    finished_project, forced, is_raw_file_lost, is_result_kept
):
    if is_raw_file_lost:
        file_of(3).unlink()
    Snakemake("acquire", "plan", "restore", forced=forced).start()
    plan = read_plan(RESTORED.with_name("plan.json"))
    assert (plan.finest_level / "c").exists() == is_result_kept
    assert (RESTORED / "restored/0/c").exists(), "the earlier result stays until the new one is complete"
    assert bool(raw().refusal) == (is_raw_file_lost and is_result_kept)


@pytest.mark.parametrize(
    ("executor", "error"), [("local", "new files are left out"), ("dryrun", "another name$")]
)
def test_run_fails_at_its_end_if_a_loss_keeps_it_from_new_files(finished_project, executor, error, capsys):
    shutil.rmtree(ACQUIRED)
    file_of(3).rename(file_of(9)).write_bytes(file_of(4).read_bytes())
    snakemake = Snakemake("acquire", executor=executor, forced=["acquire"]).start()
    assert "03.tif is gone" in capsys.readouterr().err
    assert snakemake.run.raw.left_out == {"a": [str(file_of(9))]}
    with pytest.raises(SystemExit, match=error):
        snakemake.end()


def test_missing_raw_data_are_named_by_their_key_unless_a_rule_makes_them():
    shutil.rmtree("stack")
    with pytest.raises(SystemExit, match=r"datasets\.a\.source"):
        Snakemake("acquire")
    snakemake = Snakemake(executor="dryrun")
    snakemake.workflow.rules.append(SimpleNamespace(name="download", is_producer="stack".__eq__))
    snakemake.agenda.everything()
    snakemake.add("acquire")
    assert snakemake.agenda.before(*snakemake.jobs[0].output) == ["stack"]


def test_restorations_that_finished_get_a_report_although_another_failed(monkeypatch):
    launched = []
    monkeypatch.setattr(subprocess, "run", lambda command, **options: launched.append(command))
    datasets = dict.fromkeys("ab", settings()["datasets"]["a"])
    restorations = [{"dataset": name, "model": "m"} for name in datasets]
    snakemake = Snakemake("plan b", "plan a", "report", datasets=datasets, restorations=restorations).start()
    snakemake.submit(0)
    snakemake.submit(1)
    snakemake.log("job_error", jobid=0, rule_msg=None)
    snakemake.finish(1)
    snakemake.end()
    options = dict(pairwise(launched[-1]))
    assert [item["dataset"] for item in json.loads(options["--settings"])["restorations"]] == ["a"]
    assert [(job["name"], job["stage"]) for job in json.loads(options["--failures"])] == [("b/m", "plan")]


@pytest.mark.parametrize(
    ("weights", "check", "is_checked"),
    [
        ("vemdiffuse", None, True),
        ("vemdiffuse", False, False),
        ("linear", None, False),
        ("emdiffuse-n", None, False),
        ("emdiffuse-n", True, True),
    ],
)
def test_stacks_with_gaps_are_checked_by_default(weights, check, is_checked):
    models = {"m": {"task": SHIPPED_TASKS[weights], "weights": weights}}
    assert ("check/a/m" in Snakemake(models=models, check=check).agenda.jobs) == is_checked


def test_jobs_after_a_checkpoint_join_the_record():
    snakemake = Snakemake("acquire").start()
    snakemake.submit(0)
    snakemake.add("register")
    snakemake.submit(1)
    assert states() == ["submitted", "submitted"]


def test_job_whose_end_was_not_logged_counts_as_done():
    snakemake = Snakemake("plan", "restore").start()
    for number in (0, 1):
        snakemake.submit(number)
    write(*snakemake.jobs[0].output)  # with --quiet, Snakemake logs no event for this
    snakemake.end()
    assert states() == ["done", "submitted"]


@pytest.mark.parametrize("rule", ["restore", "short_jobs"])
def test_retry_keeps_the_log_of_its_first_attempt_but_not_that_of_an_earlier_run(rule):
    snakemake = Snakemake(rule).start()
    (log,) = snakemake.jobs[0].log
    write(log)
    snakemake.submit(0)
    assert not Path(log).exists()
    write(log)
    snakemake.log("job_error", jobid=0, rule_msg=None)
    assert states()[0] == "failed"
    snakemake.submit(0)
    assert states()[0] == "submitted" and Path(log).exists()


@pytest.mark.parametrize(
    ("message", "cause"),
    [
        (None, "crashed or was killed"),
        ("failed with status OUT_OF_MEMORY", "`mem_mb`"),
        ("sbatch failed. The error message was 'no such\n  account'.\n", "refused by SLURM: no such account"),
        ("Job submission failed with exception: no such\n  account", "refused by SLURM: no such account"),
    ],
)
def test_run_ends_with_the_cause_of_a_failure_once_for_all_workers(message, cause, capsys):
    snakemake = Snakemake("restore", "restore", workers=2).start()
    for number in (0, 1):
        snakemake.submit(number)
        write(*snakemake.jobs[number].log)
        snakemake.log("job_error", jobid=number, rule_msg=message)
    snakemake.end()
    count, error = capsys.readouterr().err.splitlines()[-2:]
    assert count.startswith("1 failed") and error.startswith("error: a/m:")
    assert cause in error and "2-of-2.log" in error


AFTER_CTRL_C = "Terminating processes on user request, this might take some time."
AFTER_SIGTERM = "Will exit after finishing currently running jobs (scheduler)."


@pytest.mark.parametrize("message", [AFTER_CTRL_C, AFTER_SIGTERM])
def test_job_that_ends_because_the_run_is_stopped_has_not_failed(message, capsys):
    snakemake = Snakemake("restore").start()
    snakemake.submit(0)
    snakemake.log("job_error", jobid=0, rule_msg=None)
    logger.info(message)
    snakemake.end()
    shown = capsys.readouterr().err
    assert "was stopped" in shown and "memory" not in shown and "failed" not in shown


@pytest.mark.parametrize(
    ("outcomes", "event", "expected"),
    [
        (["", FAILED, BLOCKED], "job_finished", ["done", "failed", "waiting"]),
        ([""], "job_error", ["done", "failed", "waiting"]),  # the process has died in its second job
        ([], "job_error", ["failed", "waiting", "waiting"]),
    ],
)
def test_batch_reports_each_of_its_members(outcomes, event, expected):
    snakemake = Snakemake("short_jobs").start()
    snakemake.submit(0)
    (members,) = snakemake.agenda.batches.values()
    for job, text in zip(members, outcomes, strict=False):
        Path(job.marker).write_text(text, encoding="utf-8")
    snakemake.log(event, jobid=0, job_id=0, rule_msg=None)
    assert states()[:3] == expected


def test_member_that_succeeds_after_a_requeue_has_not_failed():
    snakemake = Snakemake("short_jobs").start()
    snakemake.submit(0)
    (members,) = snakemake.agenda.batches.values()
    for outcomes in ([FAILED, BLOCKED], ["", ""]):
        for job, text in zip(members, outcomes, strict=False):
            Path(job.marker).write_text(text, encoding="utf-8")
        snakemake.log("job_finished", job_id=0)
    assert states()[:2] == ["done", "done"]


def test_retried_batch_is_not_judged_by_the_markers_of_its_first_attempt():
    snakemake = Snakemake("short_jobs").start()
    snakemake.submit(0)
    (members,) = snakemake.agenda.batches.values()
    for job, text in zip(members, ["", FAILED, BLOCKED], strict=False):
        Path(job.marker).write_text(text, encoding="utf-8")
    snakemake.log("job_error", jobid=0, rule_msg=None)
    snakemake.submit(0)
    assert [outcome(job.marker) for job in members[:3]] == ["", None, None]


def test_batch_ends_after_its_present_job_if_snakemake_gets_sigterm():
    snakemake = Snakemake("short_jobs").start()
    snakemake.submit(0)
    ((batch, members),) = snakemake.agenda.batches.items()

    def run_command(arguments):
        logger.info(AFTER_SIGTERM)
        Path(dict(pairwise(arguments))["--job"]).touch()

    run_batch(Path(batch), run_command)
    assert [job.has_finished() for job in members[:3]] == [True, False, False]


@pytest.mark.parametrize("is_brief", [True, False])
def test_terminal_shows_stages_and_the_log_shows_jobs(is_brief, capsys):
    quiet = {Quietness.HOST} if is_brief else ()
    snakemake = Snakemake("acquire", "plan", "stitch", "mine", quiet=quiet).start()
    for number in range(4):
        snakemake.submit(number)
        snakemake.finish(number)
    logger.info("Waiting at most 60 seconds for missing files")
    snakemake.log("job_error", "Error in rule mine", jobid=3, rule_msg=None)
    snakemake.end()
    terminal = capsys.readouterr().err
    assert ("rule acquire:" not in terminal) == ("Restore: 2 of 2" in terminal) == is_brief
    assert all(text in terminal for text in ("rule mine:", "Waiting at most", "Error in rule mine"))
    assert "rule acquire:" in Path("snakemake.log").read_text(encoding="utf-8")
    assert bool(os.environ[BRIEF_VARIABLE]) == is_brief


def test_log_keeps_the_header_that_the_quiet_terminal_hides(capsys):
    snakemake = Snakemake("acquire", quiet={Quietness.HOST})
    for handler in logger.handlers[:2]:
        handler.addFilter(DefaultFilter({Quietness.HOST}, False, False, False, False))
    snakemake.log("workflow_started", "Command: snakemake", quietness=Quietness.HOST)
    assert "Command" in Path("snakemake.log").read_text(encoding="utf-8")
    assert "Command" not in capsys.readouterr().err


@pytest.mark.parametrize("quiet", [(), {Quietness.HOST}])
def test_dry_run_shows_every_job_unless_the_profile_is_quiet(quiet, capsys):
    Snakemake("acquire", executor="dryrun", quiet=quiet).start().submit(0)
    assert ("rule acquire:" in capsys.readouterr().err) == (not quiet)


@pytest.mark.parametrize(("executor", "is_shown"), [("dryrun", True), ("local", False)])
def test_dry_run_ends_with_the_steps_that_are_left_the_jobs_and_their_time(executor, is_shown, capsys):
    Snakemake("plan", "restore", "stitch", "pyramid", "check", executor=executor, check=True).start().end()
    steps = r"a/m +fill any gaps with linear, check\nIts 5 jobs would take roughly \d+ s;.*\n$"
    assert bool(re.search(steps, capsys.readouterr().err)) == is_shown


def test_long_stage_shows_its_progress_now_and_then(capsys, monkeypatch):
    clock = Counter()
    monkeypatch.setattr(time, "monotonic", lambda: clock["seconds"])
    snakemake = Snakemake(*["restore"] * 4, quiet={Quietness.HOST}, workers=4).start()
    for number, seconds in enumerate((1, 3600, 1, 1)):
        clock["seconds"] += seconds
        snakemake.submit(number)
        snakemake.finish(number)
    lines = [line.split() for line in capsys.readouterr().err.splitlines() if "Restore" in line]
    assert [(line[0], line[2]) for line in lines] == [("1:00:01", "2"), ("1:00:03", "4")]


@pytest.mark.parametrize(
    ("path", "target"),
    [
        ("results/restored/a/m/restored.ome.zarr/", "restored.ome.zarr/zarr.json"),
        ("results/restored/a/m", "restored.ome.zarr/zarr.json"),
        ("experiments/m/best", "experiments/m/best/model.json"),
        ("{link}/experiments/m/best", " experiments/m/best/model.json"),
        ("{link}/experiments/m/best/model.json", " experiments/m/best/model.json"),
        ("results/exported/a-m.tif", layout.export_marker(layout.RESULTS, "a", "m").name),
    ],
)
def test_result_that_is_asked_for_by_its_path_names_the_target_that_makes_it(path, target, tmp_path_factory):
    (link := tmp_path_factory.mktemp("home") / "project").symlink_to(Path.cwd())
    path = path.format(link=link)
    with pytest.raises(SystemExit, match=f"^error: {path} .*{target}$"):
        Snakemake(targets={path}, export="tiff").start()
    Snakemake(targets={*OUTPUTS, "all", "unknown"}).start()


def test_cluster_job_keeps_the_log_of_its_earlier_attempt():
    snakemake = Snakemake("restore").start().as_cluster_job()
    write(LOG)
    snakemake.log("job_started")
    snakemake.submit(0)
    assert not Path(LOG).exists() and earlier_log(Path(LOG)).exists()


def test_cluster_job_of_an_earlier_run_exits_before_snakemake_removes_its_outputs(monkeypatch, capsys):
    snakemake = Snakemake("restore").start().as_cluster_job()
    monkeypatch.setenv(SNAPSHOT_VARIABLE, "removed.json")
    monkeypatch.setattr(os, "_exit", sys.exit)
    with pytest.raises(SystemExit, match=r"^1$"):
        snakemake.submit(0)
    assert "started again" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("limit", "restarts", "file", "requeued"),
    [
        ("01:00:00", 0, "results/acquired/.a.ome.zarr.acquiring/store/0/c/0", True),
        ("1-00:00:00", 3, "results/acquired/.a.ome.zarr.acquiring/store/0/c/0", True),
        ("01:00:00", 0, "results/acquired/.a.ome.zarr.acquiring/store/.0.partial-1", False),
        ("01:00:00", 0, "results/acquired/.b.ome.zarr.acquiring/store/0/c/0", False),
        ("01:00:00", events.MAX_REQUEUES, "results/acquired/.a.ome.zarr.acquiring/0", False),
        ("UNLIMITED", 0, "results/acquired/.a.ome.zarr.acquiring/0", False),
    ],
)
def test_job_is_requeued_a_minute_before_its_limit(limit, restarts, file, requeued, monkeypatch):
    pauses, requeues = [], []

    def slurm(*command):
        if "requeue" in command:
            requeues.append(sum(pauses))
        minutes, seconds = divmod(int(sum(pauses)), 60)
        return (
            f"JobId=7 Restarts={restarts} RunTime={minutes // 60}:{minutes % 60}:{seconds} TimeLimit={limit}"
        )

    monkeypatch.setattr(commands, "output_with_retries", slurm)
    monkeypatch.setattr(time, "sleep", pauses.append)
    monkeypatch.setattr(threading.Thread, "start", threading.Thread.run)
    monkeypatch.setenv("SLURM_JOB_ID", "7")
    write(file)
    snakemake = Snakemake("acquire").start().as_cluster_job()
    for _ in range(2):  # several jobs share one watch
        snakemake.log("job_started")
    assert requeues == ([commands.parse_seconds(limit) - 60] if requeued else [])


def test_export_has_saved_work_once_it_has_recorded_a_band():
    run = Snakemake(export="hdf5").run
    job = ScheduledJob("export_result", {"dataset": "a", "model": "m"}, [], "")
    out = layout.export_folder(run.results, "a", "m") / "a-m.h5"
    with partial_store(out, WRITING_ACTIVITY, "key") as store:
        (store.path / "output.h5").touch()
        assert not events.has_saved_work(run, job, since=0)
        store.journal.map("bands", list, 1, "writing", "part")
        assert events.has_saved_work(run, job, since=0)
        assert not events.has_saved_work(run, job, since=time.time() + 60)


def test_training_may_requeue_itself_without_end_as_long_as_it_advances():
    run = Snakemake().run
    training, restoring = (ScheduledJob(rule, {"model": "own"}, [], "") for rule in ("train", "restore"))
    assert events.requeue_limit(run, [restoring]) < events.requeue_limit(run, [training]) == float("inf")
    assert not events.has_saved_work(run, training, since=0)
    write("experiments/own/run/progress.json")
    assert events.has_saved_work(run, training, since=0)
