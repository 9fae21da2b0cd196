"""What a run does when Snakemake logs its start, its jobs and its end. Snakemake itself does not run here."""

import json
import logging
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import ANY, Mock, call

import pytest
from direct_project import settings
from slurm_answers import answer
from snakemake_interface_logger_plugins.common import LogEvent

from emdiffuse.compat import run_folders
from emdiffuse.config import Config, layout
from emdiffuse.project.running import events, forcing
from emdiffuse.project.running.configuration import ConfigOrigin
from emdiffuse.project.running.invocation import PlannedJob
from emdiffuse.project.running.status.jobs import Job, JobRecord
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE, SUPERSEDED_MESSAGE, earlier_log

STAND_INS = {
    events: (
        *("logger", "queue_watch", "JobWarnings", "hold_lock", "back_up_records", "restore_plan_file"),
        *("require_slurm", "require_plain_folder", "require_held_out", "print_results", "print_findings"),
        *("refused_conversions", "startup_notices", "unit_notice", "RawInput", "is_finished"),
    ),
    forcing: ("require_remakable", "discard_forced"),
    run_folders: ("require_continuable",),
}
CHECKS = [call.find_jobs(), call.require_producers(), call.require_extras(), call.require_images()]
CRASHED = "ended without a message; it crashed or was killed, perhaps for lack of memory"


@pytest.fixture
def calls(tmp_path, monkeypatch):
    """The stand-ins for what the listeners call, which record these calls in order."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "environ", {})
    monkeypatch.setattr(logging, "_handlerList", [])  # or Python would close the listeners when it exits
    calls = Mock()
    for module, names in STAND_INS.items():
        for name in names:
            monkeypatch.setattr(module, name, getattr(calls, name))
    calls.refused_conversions.return_value = {}
    for stand_in in (calls.startup_notices, calls.unit_notice, calls.discard_forced):
        stand_in.return_value = []
    calls.scheduling.check_requests.return_value = []
    calls.scheduling.member.return_value = None
    return calls


class Run(SimpleNamespace):
    @property
    def unfinished_jobs(self):
        return [job for job in self.jobs.values() if job.state != "done"]

    def add(self, rule, name="a", needs=(), state="waiting"):
        """Plan a job on a dataset or a restoration; jobs are numbered from 0."""
        wildcards = dict(zip(("dataset", "model"), name.split("/") if name else (), strict=False))
        number = len(self.planned)
        job = self.jobs[number] = Job(rule, wildcards, [f"{number}.out"], f"{number}.log", state=state)
        self.planned[number] = PlannedJob(rule, wildcards, [], [], list(needs), state != "done", dict)
        return job


@pytest.fixture
def run(calls):
    invocation = SimpleNamespace(
        **dict.fromkeys(("only_touches", "is_dry_run", "submits", "uses_slurm"), False),
        forces=lambda job: False,
        unfinished=lambda: list(run.jobs),
        snapshot=calls.snapshot,
    )
    run = Run(
        **{check[0]: getattr(calls, check[0]) for check in CHECKS},
        **{name: {} for name in ("jobs", "planned", "last_files", "left_out", "missing_input_errors")},
        invocation=invocation,
        config=SimpleNamespace(datasets=["a"], restorations=[], export=None),
        folder=Path(),
        results=layout.RESULTS,
        origin=ConfigOrigin(["mine.yaml"], {}),
        record=JobRecord(Path()),
        rerun_reasons=set(),
        raw_names=[],
        raw=calls.raw,
        refusal=lambda name: None,
        confirms_loss=lambda name: False,
    )
    return run


@pytest.fixture
def listener(run, calls):
    listener = events.MainProcessListener(run, calls.scheduling)
    calls.reset_mock()
    return listener


def log(listener, event, **fields):
    listener.handle(logging.makeLogRecord({"event": LogEvent(event), **fields}))


def states():
    return [job.state for job in JobRecord(Path()).read()]


def said(calls):
    return [f"{name}: {arguments[0]}" for name, arguments, _ in calls.logger.mock_calls]


def write_later(*names):
    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text("text", encoding="utf-8")
        os.utime(name, (4e9, 4e9))


@pytest.mark.parametrize(
    ("process", "option", "handlers"),
    [
        ("main", "--forceall", [events.MainProcessListener]),
        ("main", "--delete-all-output", [events.MainProcessListener]),
        ("cluster job", "--forceall", [events.ClusterJobListener]),
        ("local job", "--forceall", []),
    ],
)
def test_each_process_gets_its_listener_once(calls, run, monkeypatch, process, option, handlers):
    run.invocation = Mock(is_main=process == "main", is_cluster_job=process == "cluster job")
    monkeypatch.setattr(events, "WorkflowRun", lambda workflow, folder: run)
    monkeypatch.setattr(events, "Scheduling", lambda run: calls.scheduling)
    monkeypatch.setattr(events, "warnings", calls.warnings)
    monkeypatch.setattr(sys, "argv", ["snakemake", option])
    workflow = object()
    for _ in range(2):
        assert events.scheduled_run(workflow, Path()) == (run, calls.scheduling)
    assert [type(added.args[0]) for added in calls.logger.addHandler.mock_calls] == handlers
    assert (
        calls.logger.addFilter.called == run.invocation.restore_profile_limits.called == (process == "main")
    )
    assert calls.back_up_records.called == calls.logger.warning.called == ("delete" in option)
    calls.warnings.filterwarnings.assert_called_once_with("ignore", ANY, RuntimeWarning)


def test_other_records_are_ignored(listener, calls):
    log(listener, "progress")
    listener.handle(logging.makeLogRecord({"event": "run_info"}))
    assert calls.mock_calls == []


def test_error_about_missing_raw_data_names_the_key_of_the_configuration(listener, run, capsys):
    def passes(event, text):
        return listener.reword_missing_input(logging.makeLogRecord({"event": event, "msg": text}))

    run.missing_input_errors = {"a.tif": "datasets.a: missing", "b.tif": "datasets.b: missing"}
    assert passes(LogEvent.JOB_INFO, "a.tif")
    assert not passes(LogEvent.ERROR, "Missing input files:\n    a.tif\n    data/b.tif")
    assert passes(LogEvent.ERROR, "b.tif")
    assert capsys.readouterr().err == "error: datasets.a: missing\n"


@pytest.mark.parametrize(
    ("facts", "messages"),
    [
        ({"converted": True, "loss": "1 is lost"}, []),
        ({"summary": "3 pairs"}, ["info: datasets.a: 3 pairs"]),
        ({"missing": True}, []),
        (
            {"missing": True, "converted": True, "refusal": "no"},
            ["info: datasets.a: the raw data are missing; using the converted a.zarr"],
        ),
        ({"missing": True, "loss": "all"}, ["warning: datasets.a: there is no 'raw'; its results are kept"]),
        ({"refusal": "bring it back"}, ["warning: warning: bring it back"]),
        (
            {"archived": ["1"], "loss": "1 is lost"},
            ["info: datasets.a: 1 is lost, so the converted store stands in for what is lost"],
        ),
        ({"archived": ["1"], "confirmed": True}, []),
        (
            {"waiting": ["9"]},
            ["warning: warning: 9: this file is incomplete or follows a gap, so it waits for the next run"],
        ),
    ],
)
def test_start_says_what_is_special_about_the_raw_data(listener, run, calls, facts, messages):
    usual = dict.fromkeys(("summary", "missing", "loss", "archived", "waiting"))
    calls.raw.return_value = SimpleNamespace(store="a.zarr", location="raw", **usual | facts)
    calls.is_finished.return_value = facts.get("converted")
    run.raw_names = ["a"]
    run.refusal = lambda name: facts.get("refusal")
    run.confirms_loss = lambda name: facts.get("confirmed")
    calls.startup_notices.return_value = ["a notice"]
    log(listener, "workflow_started")
    assert said(calls) == [*messages, "warning: a notice"]


@pytest.mark.parametrize("event", ["held out", "resources", "lock"])
def test_failed_check_ends_the_run_with_one_line(listener, calls, event):
    checks = {"held out": calls.require_held_out, "resources": calls.scheduling.require_valid_resources}
    checks.get(event, calls.hold_lock).side_effect = ConfigError("correct it")
    with pytest.raises(SystemExit, match=r"^error: correct it$"):
        log(listener, "run_info" if event == "lock" else "workflow_started")


def test_touching_only_warns(listener, run, calls):
    run.invocation.only_touches = True
    log(listener, "run_info")
    assert calls.mock_calls == [*CHECKS[:2], call.logger.warning(events.TOUCH_WARNING)]


def test_dry_run_checks_and_explains_but_writes_nothing(listener, run, calls):
    run.invocation.is_dry_run = True
    run.add("acquire")
    run.rerun_reasons = {"b: changed", "a: changed"}
    calls.scheduling.check_requests.return_value = ["too long", "too long"]
    log(listener, "run_info")
    assert calls.mock_calls[:4] == CHECKS
    assert said(calls) == ["warning: too long", "info: a: changed", "info: b: changed"]
    assert not calls.hold_lock.called and not calls.discard_forced.called and not any(Path().iterdir())


@pytest.mark.parametrize(("count", "last"), [(20, "info: 19"), (23, "info: ... and 3 more")])
def test_at_most_twenty_reasons_are_listed(listener, run, calls, count, last):
    run.rerun_reasons = {f"{number:02}" for number in range(count)}
    log(listener, "run_info")
    assert said(calls)[-1] == last and len(said(calls)) == min(count, 21)


@pytest.mark.parametrize("uses_slurm", [False, True])
def test_folder_is_locked_and_backed_up_before_forced_work_is_discarded(listener, run, calls, uses_slurm):
    run.invocation.uses_slurm = uses_slurm
    run.invocation.slurm_settings = {"logdir": "slurm"}
    log(listener, "run_info")
    expected = [call.hold_lock(Path.cwd()), call.require_continuable(Path()), call.back_up_records(Path())]
    expected.append(call.snapshot.save())
    if uses_slurm:
        expected[:0] = [call.require_slurm(), call.require_plain_folder(Path("slurm").resolve())]
        expected.append(call.queue_watch().add(calls.scheduling.destinations))
    assert calls.mock_calls[6:-2] == expected and calls.mock_calls[-1][0] == "discard_forced"
    assert os.environ.get("SBATCH_OPEN_MODE") == ("append" if uses_slurm else None)


def test_jobs_are_recorded_with_the_comments_that_slurm_will_show(listener, run, calls):
    for rule, name in (("acquire", "a"), ("register", "a"), ("plan", "a/m"), ("report", "")):
        run.add(rule, name)
    calls.scheduling.member.side_effect = [SimpleNamespace(group="short-1")] * 2 + [None] * 2
    log(listener, "run_info")
    assert [(job.group, job.comment) for job in run.record.read()] == [
        *[("short-1", "rule_short-1_")] * 2,
        ("", "rule_plan_wildcards_a_m"),
        ("", "rule_report"),
    ]
    assert run.record.origin() == (run.origin, Path())
    assert said(calls) == ["info: Short jobs are grouped: 4 jobs run as 3 cluster jobs."]


def test_jobs_after_a_checkpoint_join_the_record_without_a_second_start(listener, run, calls):
    run.add("acquire")
    run.add("acquire", "b", state="done")
    log(listener, "job_info", jobid=0)
    assert calls.mock_calls == []
    log(listener, "run_info")
    log(listener, "job_info", jobid=0)
    assert calls.find_jobs.call_count == 1
    later = run.add("register")
    log(listener, "job_info", jobid=2)
    assert states() == ["submitted", "done", "submitted"] and calls.hold_lock.call_count == 1
    calls.scheduling.check_requests.assert_called_with({2: later})


def test_forcing_spares_what_could_not_be_made_again(listener, run, calls):
    raw = {name: Mock(loss=None if name == "whole" else "lost") for name in ("whole", "lost", "accepted")}
    whole = run.add("acquire", "whole")
    run.add("plan", "whole/m", needs=[0])
    run.add("acquire", "refused")
    run.add("register", "refused", needs=[2])
    run.add("acquire", "accepted")
    given_up = run.add("register", "accepted", needs=[4])
    run.add("acquire", "lost")
    later = run.add("register", "lost", needs=[6])
    run.raw = raw.get
    run.confirms_loss = lambda name: name == "accepted"
    run.invocation.forces = lambda job: job.rule != "plan"
    calls.refused_conversions.return_value = {2: "no"}
    calls.discard_forced.return_value = ["labels are kept"]
    log(listener, "run_info")
    assert calls.mock_calls[-3:] == [
        call.require_remakable([whole, later], run.config, Path()),
        call.discard_forced([whole, given_up, later], run.config, Path()),
        call.logger.warning("labels are kept"),
    ]
    assert [name for name in raw if raw[name].confirm_loss.called] == ["accepted"]


@pytest.mark.parametrize("submits", [False, True])
def test_retry_keeps_the_log_of_its_first_attempt_but_not_the_failure(listener, run, calls, submits):
    run.invocation.submits = submits
    job = run.add("restore", "a/m")
    log(listener, "run_info")
    write_later(job.log)
    log(listener, "job_info", jobid=0)
    assert not Path(job.log).exists() and job.since > 0
    write_later(job.log)
    log(listener, "job_error", jobid=0, rule_msg=None)
    assert (states(), job.reason) == (["failed"], f"a/m: the job `restore` {CRASHED}")
    log(listener, "job_info", jobid=0)
    assert (states(), job.reason) == (["submitted"], "") and Path(job.log).exists()
    assert calls.JobWarnings.return_value.follow.mock_calls == [call(job)] * submits
    log(listener, "job_finished", job_id=0)
    assert states() == ["done"] and not calls.RawInput.of.called


def test_raw_files_are_confirmed_as_they_were_when_their_conversion_began(listener, run, calls):
    run.add("acquire")
    log(listener, "run_info")
    log(listener, "job_info", jobid=0)
    calls.reset_mock()
    log(listener, "job_finished", job_id=0)
    assert calls.mock_calls == [call.RawInput.of().state().confirm(Path("results/acquired/a.ome.zarr"))]


@pytest.mark.parametrize(
    ("message", "cause"),
    [
        ("failed with status CANCELLED", "was cancelled"),
        ("sbatch failed. The error message was 'no\n  way'.\n", "was refused by SLURM: no way"),
    ],
)
def test_failure_has_the_cause_that_the_executor_names(listener, run, message, cause):
    alone, grouped = run.add("plan"), run.add("stitch")
    log(listener, "run_info")
    grouped.group = "short-1"
    for number in (0, 1, 2):
        log(listener, "job_error", jobid=number, rule_msg=message)
    assert states() == ["failed", "waiting"] and alone.reason == f"a: the job `plan` {cause}"


@pytest.fixture
def group(listener, run):
    """Three submitted jobs of a group, not in the order of the pipeline, and a fourth one of another."""
    jobs = [run.add(rule) for rule in ("plan", "register", "stitch", "report")]
    log(listener, "run_info")
    run.record.update(jobs, state="submitted", group="short-1", since=1)
    run.record.update(jobs[3:], group="short-2")
    return jobs


@pytest.mark.parametrize(
    ("written", "expected"),
    [([], ["waiting", "failed"]), (["1.log", "1.out", "0.log"], ["failed", "waiting"])],
)
def test_group_fails_at_the_job_that_has_begun_but_not_finished(listener, group, written, expected):
    write_later(*written)
    log(listener, "group_error", groupid="short-1")
    assert states() == [*expected, "waiting", "submitted"]
    assert group[expected.index("failed")].reason.endswith(CRASHED)


@pytest.mark.parametrize(
    ("number", "output", "cause"),
    [
        (7, "", "lost its node"),
        (8, "", CRASHED),
        (None, "no such account", "was refused by SLURM: no such account"),
        (None, "", "was refused by SLURM: add `--resources group_minutes=0` to see why"),
    ],
)
def test_slurm_tells_why_a_group_has_failed(listener, run, group, monkeypatch, number, output, cause):
    run.invocation.uses_slurm = True
    answer(monkeypatch, {"show job 7": "JobState=NODE_FAIL"})
    try:
        raise subprocess.CalledProcessError(1, "sbatch", output)
    except subprocess.CalledProcessError:
        log(listener, "group_error", groupid="short-1", external_jobid=number)
    assert group[1].reason == f"a: the job `register` {cause}"


@pytest.mark.parametrize("has_begun", [False, True])
def test_end_without_jobs_only_stops_watching(listener, calls, has_begun):
    if has_begun:
        log(listener, "workflow_started")
    calls.reset_mock()
    for _ in range(2):
        listener.close()
    ends = [call.queue_watch().end(), call.JobWarnings().end()]
    assert calls.mock_calls == ends + [call.require_producers()] * has_begun + ends


def test_only_a_dry_run_ends_with_the_refusals_of_its_conversions(listener, run, calls):
    calls.refused_conversions.return_value = {0: "a is lost", 1: "a is lost", 2: "b is lost"}
    log(listener, "run_info")
    listener.close()
    run.invocation.is_dry_run = True
    listener.close()
    log(listener, "run_info")
    with pytest.raises(SystemExit, match=r"^error: a is lost\nerror: b is lost$"):
        listener.close()


def test_run_fails_if_it_had_to_leave_out_new_files(listener, run):
    run.left_out = {"waiting": [], "unchanged": [], "grown": []}
    run.refusal = {"unchanged": "no", "grown": "bring it back"}.get
    run.raw = lambda name: SimpleNamespace(new_files=name != "unchanged")
    log(listener, "workflow_started")
    with pytest.raises(SystemExit, match=r"^error: bring it back; until then, its new files are left out$"):
        listener.close()
    listener.close()


def test_end_of_a_quiet_run_records_what_has_succeeded(listener, run, calls, capsys):
    jobs = [run.add(rule, "a/m") for rule in ("plan", "restore", "stitch")]
    log(listener, "run_info")
    for number in (0, 1):
        log(listener, "job_info", jobid=number)
    run.invocation.unfinished = lambda: [1]
    listener.close()
    assert states() == ["done", "submitted", "waiting"] and capsys.readouterr().err == ""
    assert calls.mock_calls[-2:] == [
        call.print_results(jobs, set(jobs[:2])),
        call.print_findings(layout.RESULTS, ["a"], []),
    ]


@pytest.mark.parametrize(
    ("group", "reason", "mentions_group"),
    [("", "broken", False), ("short-1", "broken", True), ("short-1", "was refused by SLURM", False)],
)
def test_end_lists_each_failure_once_and_restores_removed_records(
    listener, run, calls, capsys, group, reason, mentions_group
):
    run.add("acquire", "b")
    run.add("plan", "b/m")
    failed = [run.add("acquire"), run.add("plan", "a/m"), *(run.add("restore", "a/m") for _ in "12")]
    log(listener, "run_info")
    run.record.update(failed, state="failed", reason="no memory")
    run.record.update(failed[:1], reason=reason, group=group)
    write_later("2.log")
    listener.close()
    assert calls.raw.mock_calls == [call("a"), call().restore_metadata()]
    calls.restore_plan_file.assert_called_once_with(layout.RESULTS, dataset="a", model="m")
    hint = "A failure also stops its group; at the next start, its dataset runs on its own."
    assert capsys.readouterr().err.splitlines() == [hint] * mentions_group + [
        "2 failed; correct this and start again to do what is left:",
        f"error: {reason} (see 2.log)",
        "error: no memory",
    ]


@pytest.fixture
def fail(listener, run, calls, monkeypatch):
    """A function that ends a run of the restorations a/m and b/m after one or two of them have failed."""
    values = settings()
    values["datasets"]["b"] = values["datasets"]["a"]
    values["restorations"].append({"dataset": "b", "model": "m"})
    run.config = Config.model_validate(values)
    monkeypatch.setattr(subprocess, "run", calls.command)

    def end(*names, report="waiting"):
        run.add("pyramid", "a/m", state="done")
        run.add("pyramid", "b/m")
        run.add("report", "", state=report)
        failed = [run.add("stitch", name) for name in names]
        log(listener, "run_info")
        run.record.update(failed, state="failed", reason="broken")
        listener.close()

    return end


def test_report_on_what_has_finished_names_the_failures(fail, run, calls, capsys):
    run.left_out = {"b": ["9.tif"]}
    fail("b")
    assert calls.command.mock_calls == [
        call(
            [
                *("emdiffuse", "--threads", "1", "report", "results", "experiments", "results/report.html"),
                *("--settings", run.config.but(restorations=run.config.restorations[:1]).canonical()),
                "--failures",
                json.dumps([{"name": "b", "stage": "stitch", "reason": "broken", "log": "3.log"}]),
                *("--left-out", '{"b": ["9.tif"]}'),
            ],
            check=True,
        )
    ]
    assert capsys.readouterr().err.startswith(
        "results/report.html shows the 1 of 2 restorations that finished."
    )


@pytest.mark.parametrize(("failed", "report"), [("a", "waiting"), ("a/m", "waiting"), ("b", "failed")])
def test_no_report_is_written_without_results_or_if_its_own_job_has_run(fail, calls, failed, report):
    fail(failed, report=report)
    assert not calls.command.called


def test_cluster_job_keeps_the_log_of_its_earlier_attempt(run):
    job = run.add("restore", "a/m")
    write_later(job.log)
    for number in (0, 0, 1):
        log(events.ClusterJobListener(run), "job_info", jobid=number)
    assert not Path(job.log).exists() and earlier_log(Path(job.log)).exists()


def test_cluster_job_has_advanced_once_any_of_its_jobs_has_saved_work(run, calls, monkeypatch):
    monkeypatch.setattr(events, "requeue_before_time_limit", calls.watch)
    listener = events.ClusterJobListener(run)
    log(listener, "job_started")
    assert calls.mock_calls == [call.find_jobs()]
    run.add("register")
    run.add("train", "own")
    run.name_of = str
    run.invocation.resources = lambda rule: {"requeues": "3"}
    log(listener, "job_started")
    has_advanced, limit = calls.watch.call_args.args
    assert limit == 3 and not has_advanced()
    write_later("experiments/own/run/progress.json")
    assert has_advanced()


def test_cluster_job_of_an_earlier_run_exits_before_snakemake_removes_its_outputs(run, monkeypatch, capsys):
    os.environ[SNAPSHOT_VARIABLE] = "removed.json"
    monkeypatch.setattr(os, "_exit", sys.exit)
    with pytest.raises(SystemExit, match=r"^1$"):
        log(events.ClusterJobListener(run), "progress")
    assert capsys.readouterr().err == f"error: {SUPERSEDED_MESSAGE}\n"
