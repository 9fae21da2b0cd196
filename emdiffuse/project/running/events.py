"""Act on the events that Snakemake logs: prepare the start of a run, record its jobs, and list its failures.

These are the events of Snakemake's interface for logger plug-ins. Unlike ``onstart`` and ``onerror`` they
also reach a module, so a Snakefile needs no lines for them.

The *main* process, which the user started, has a `MainProcessListener`. On a cluster, each submitted job runs
Snakemake again and has a `ClusterJobListener`, which requeues the job before its time limit. A *group* is a
set of short jobs that share one cluster job.
"""

import json
import logging
import os
import re
import subprocess
import sys
import threading
import time
import warnings
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any

from snakemake.logging import logger
from snakemake_interface_logger_plugins.common import LogEvent

from emdiffuse.acquisition.pairs.held_out import require_held_out
from emdiffuse.config import layout
from emdiffuse.config.restorations import shown_name
from emdiffuse.project.notices import startup_notices
from emdiffuse.project.rules import RULES
from emdiffuse.project.running.cluster.job_messages import JobMessages
from emdiffuse.project.running.cluster.scheduling import Scheduling
from emdiffuse.project.running.cluster.waiting import queue_watch
from emdiffuse.project.running.configuration import exit_with_error
from emdiffuse.project.running.data.keeping import CONVERSION_RULES, refused_conversions, with_dependent_jobs
from emdiffuse.project.running.data.raw_inputs import RawFiles, RawInput
from emdiffuse.project.running.data.snapshot import as_argument
from emdiffuse.project.running.folder import (
    back_up_records,
    hold_lock,
    keep_foreign_outputs,
    restore_plan_file,
)
from emdiffuse.project.running.invocation import PlannedJob, once_per_workflow
from emdiffuse.project.running.retired_results import print_retired_work
from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.project.running.status.ending import print_findings, print_lines, print_results, print_unlisted
from emdiffuse.project.running.status.jobs import SILENT_END_PHRASE, Job, is_newer
from emdiffuse.project.running.status.outlook import describe_outlook
from emdiffuse.project.running.status.terminal import StageProgress, hide_routine_messages
from emdiffuse.project.running.targets import check_targets
from emdiffuse.readers.arrivals import describe_waiting, stacks_ending_at
from emdiffuse.runtime.errors import EmdiffuseError, escape_controls, format_errors
from emdiffuse.runtime.journal import record_folders
from emdiffuse.runtime.mentions import forward_messages
from emdiffuse.runtime.paths import files_below
from emdiffuse.runtime.slurm.commands import require_slurm
from emdiffuse.runtime.slurm.jobs import enclosing_job_state, query_job, requeue
from emdiffuse.runtime.status import (
    BRIEF_VARIABLE,
    SUPERSEDED_MESSAGE,
    TRAINING_STATUS_FILE,
    earlier_log,
    is_superseded,
)
from emdiffuse.runtime.wording import plural
from emdiffuse.stores.metadata import is_finished
from emdiffuse.training.slurm import require_plain_folder
from emdiffuse.writers import WRITING_ACTIVITY

MAX_LISTED_REASONS = 20
"""Most reasons that one message lists."""
TOUCH_WARNING = (
    "--touch changes only modification times, which emdiffuse ignores: its results are still made again if "
    "their settings or data have changed."
)
DELETE_WARNING = (
    "--delete-all-output removes only the files that mark emdiffuse's results as finished, since stores also "
    "hold your labels: to free the disk, use `emdiffuse clean`; to recompute, use --forceall."
)
FIRST_QUERY_SECONDS = 20
"""Time before a job first asks SLURM for its time limit, so that short jobs do not load the controller."""
REQUEUE_MARGIN_SECONDS = 60
"""Time before its limit at which a job is requeued."""
MAX_REQUEUE_MARGIN_FRACTION = 0.1
"""Largest fraction of a short time limit that this margin takes."""
MAX_REQUEUES = 200
"""Restarts after which a job other than a training job no longer requeues itself at its time limit."""
WATCHED_VARIABLE = "EMDIFFUSE_WATCHED_JOB"
"""Environment variable that names the SLURM job whose time limit some process already watches."""
TEMPORARY_NAME_PATTERN = re.compile(r"\.partial-|[._]lock")
"""Parts of the names of files that hold no finished work."""


@once_per_workflow
def scheduled_run(workflow: Any, folder: Path) -> tuple[WorkflowRun, Scheduling]:
    """Return the one run of a workflow in a folder, which from now on reacts to Snakemake's events.

    Each ``use rule`` statement evaluates the Snakefile again, and gets the same run.
    """
    # Snakemake causes this warning when it evaluates its default for `disk_mb` too early.
    warnings.filterwarnings("ignore", "coroutine 'InputFiles.*' was never awaited", RuntimeWarning)
    run = WorkflowRun(workflow, folder)
    scheduling = Scheduling(run)
    if run.invocation.is_main:
        run.invocation.restore_profile_limits()
        listener = MainProcessListener(run, scheduling)
        logger.addHandler(listener)
        logger.addFilter(listener.reword_missing_input)
        logger.addFilter(listener.keep_header)
        logger.addFilter(listener.notice_stop)
        logger.addFilter(_escape_message)
        if any(argument.startswith("--delete-all") for argument in sys.argv):  # it logs no event
            back_up_records(run.folder)
            logger.warning(DELETE_WARNING)
    elif run.invocation.is_cluster_job:
        logger.addHandler(ClusterJobListener(run))
    return run, scheduling


class EventListener(logging.Handler):
    """A handler that passes each event to the method of the same name, such as ``job_info``."""

    def __init__(self, run: WorkflowRun) -> None:
        super().__init__()
        self.run = run
        self.invocation = run.invocation

    def emit(self, record: logging.LogRecord) -> None:
        """Handle an event."""
        event = getattr(record, "event", None)
        if isinstance(event, LogEvent) and hasattr(self, event):
            getattr(self, event)(record)


class ClusterJobListener(EventListener):
    """Handles the events in the process that executes the jobs of a cluster job."""

    def emit(self, record: logging.LogRecord) -> None:
        """Handle an event, unless a later run has started: Snakemake would remove the outputs of its jobs."""
        if is_superseded():
            print(f"error: {SUPERSEDED_MESSAGE}", file=sys.stderr, flush=True)
            os._exit(1)  # this may be another thread than the main one
        super().emit(record)

    def job_started(self, record: Any) -> None:
        """Watch the time limit from the first job on."""
        run = self.run
        run.find_jobs()
        if jobs := run.unfinished_jobs:
            with suppress(OSError):  # the job reports a full disk
                start = run.record.now()
                requeue_before_time_limit(
                    lambda: any(has_saved_work(run, job, start) for job in jobs), requeue_limit(run, jobs)
                )

    def job_info(self, record: Any) -> None:
        """Keep the log of an earlier attempt, which the job's command continues."""
        if job := self.run.jobs.get(record.jobid):
            with suppress(OSError):
                Path(job.log).replace(earlier_log(Path(job.log)))


class MainProcessListener(EventListener):
    """Handles the events in the process that the user started."""

    def __init__(self, run: WorkflowRun, scheduling: Scheduling) -> None:
        super().__init__(run)
        self.scheduling = scheduling
        self._has_begun = False
        self._is_stopped = False  # by Ctrl-C
        self._queue = queue_watch(run.invocation)
        self._messages = JobMessages(logger.log)
        self._progress = StageProgress()
        self._outlook: list[str] = []  # the last lines of a dry run
        self._jobs: dict[int, Job] = {}  # those of the run, once it has started
        self._registered_numbers: set[int] = set()  # of the jobs of all rules that are known to run
        self._submitted: set[Job] = set()
        self._refusals: dict[int, str] = {}  # the error of each conversion that lacks its raw data
        self._raw_files: dict[Job, RawFiles | None] = {}  # the files as they were when a conversion began

    def reword_missing_input(self, record: logging.LogRecord) -> bool:
        """Replace Snakemake's error about missing raw data with ours, which names the configuration key.

        This is a logging filter, so it returns False to drop Snakemake's message.
        """
        if getattr(record, "event", None) != LogEvent.ERROR:
            return True
        awaited = self.run.missing_input_errors
        self.run.missing_input_errors = {}
        paths = awaited.keys() & (line.strip() for line in record.getMessage().splitlines())
        if paths:  # Snakemake stops at the first
            errors = dict.fromkeys([*self.run.missing_raw_data(), *map(awaited.__getitem__, paths)])
            print(format_errors(list(errors)), file=sys.stderr)
        return not paths

    def keep_header(self, record: logging.LogRecord) -> bool:
        """Keep the header with the command and the versions in the log, from which `quiet: host` removes it.

        This is a logging filter, so it sees the header before the terminal does.
        """
        if getattr(record, "event", None) == LogEvent.WORKFLOW_STARTED and self.invocation.writes_log:
            vars(record).pop("quietness", None)
            if self.invocation.is_brief:
                hide_routine_messages(self.run.jobs)
        return True

    def notice_stop(self, record: logging.LogRecord) -> bool:
        """Notice Ctrl-C, which Snakemake only mentions in a message. This is a logging filter."""
        self._is_stopped |= str(record.msg).startswith("Terminating processes on user request")
        return True

    def workflow_started(self, record: Any) -> None:
        """Say which raw data were found; exit if resources are invalid, or test data would be trained on."""
        config = self.run.config
        self._has_begun = True
        os.environ[BRIEF_VARIABLE] = "1" if self.invocation.is_brief else ""
        check_targets(self.run)
        for name in self.run.raw_names:
            raw = self.run.raw(name)
            if raw.summary:
                logger.info(f"datasets.{name}: {raw.summary}")
            elif raw.missing and is_finished(raw.store):
                logger.info(f"datasets.{name}: the raw data are missing; using the converted {raw.store}")
            elif raw.missing and raw.loss:
                logger.warning(f"datasets.{name}: there is no '{raw.location}'; its results are kept")
            if not raw.missing and (refusal := self.run.refusal(name)):
                logger.warning(f"warning: {refusal}")
            elif raw.archived and not self.run.confirms_loss(name):
                logger.info(f"datasets.{name}: {raw.loss}, so the converted store stands in for what is lost")
            if raw.waiting:
                logger.warning(f"warning: {describe_waiting(raw.waiting)}")
        try:
            require_held_out(config)
            self.scheduling.require_valid_resources()
        except EmdiffuseError as error:
            exit_with_error(error)
        if self.invocation.names_slurm:
            self.scheduling.respell_gpus()
        for notice in startup_notices(config):
            logger.warning(notice)

    def run_info(self, record: Any) -> None:
        """Explain why jobs run and, unless this is a dry run, prepare their start."""
        if self.invocation.only_touches:
            self.run.find_jobs()
            self.run.require_producers()
            logger.warning(TOUCH_WARNING)
            return
        self._register_new_jobs()
        for line in self._explain_reruns():
            logger.info(line)
        if self.invocation.is_brief and (jobs := self.run.unfinished_jobs):
            logger.info(
                f"Running {plural(len(jobs), 'job')}; `emdiffuse progress` and logs/ have the details."
            )
        if self.invocation.is_dry_run and (jobs := self.run.unfinished_jobs):
            workload = self.scheduling.workload
            self._outlook = describe_outlook(self.run.config, jobs, workload, self.invocation.slots)

    def job_info(self, record: Any) -> None:
        """Record that a job is started or submitted."""
        # A job is new if it depended on a checkpoint.
        if self._registered_numbers and record.jobid not in self._registered_numbers:
            self._register_new_jobs()
        if job := self._jobs.get(record.jobid):
            with suppress(OSError):  # the job reports a full disk, or a file that cannot be read
                if job not in self._submitted:
                    self._submitted.add(job)
                    job.remove_log()
                    if self.invocation.submits:  # local jobs print their own
                        self._messages.follow(job)
                self.run.record.update([job], state="submitted", reason="")
                self.run.record.update([job], since=self.run.record.now())
                if job.rule == "acquire":
                    self._raw_files[job] = self._converted_files(job.name)

    def job_finished(self, record: Any) -> None:
        """Record that a job has succeeded."""
        if job := self._jobs.get(record.job_id):
            self._finish(job)
            if self.invocation.is_brief:
                self._progress.job_finished(job)

    def job_error(self, record: Any) -> None:
        """Record that a job has failed, which Snakemake may retry."""
        job = self._jobs.get(record.jobid)
        if job and not job.group:
            message = record.rule_msg or ""
            refusal = re.search(r"sbatch failed\. The error message was '(.*?)'\.\n", message, re.DOTALL)
            reason = job.cause_of_failure(message, refusal[1] if refusal else "")
            self.run.record.update([job], state="failed", reason=reason)

    def group_error(self, record: Any) -> None:
        """Mark the job at which a group stopped as failed, and the group's other jobs as waiting.

        Snakemake removes the outputs of all jobs of a failed group.
        """
        members = [job for job in self._jobs.values() if job.group == record.groupid]
        first = sorted(members, key=lambda job: list(RULES).index(job.rule))[:1]
        failed = [job for job in members if job.has_started() and not job.has_finished()] or first
        for job in failed:
            self.run.record.update(
                [job], state="failed", reason=job.cause_of_failure(*self._group_outcome(record))
            )
        self.run.record.update([job for job in members if job not in failed], state="waiting")

    def close(self) -> None:
        """List the results. After failures, also report on the finished ones, and list what failed."""
        super().close()
        self._queue.end()
        self._messages.end()
        if self._has_begun:  # with nothing to do, there was no `run_info`
            self.run.require_producers()
        refusals = self._refusals
        self._refusals = {}
        if refusals and self.invocation.is_dry_run:
            exit_with_error("\nerror: ".join(dict.fromkeys(refusals.values())))
        if self._has_begun and not self.invocation.is_dry_run:
            print_unlisted(self.run.config, self.run.folder)
        if self._jobs:
            self._conclude()
        print_lines(self._outlook)
        self._outlook = []
        has_begun = self._has_begun
        self._has_begun = False
        if has_begun:
            print_retired_work(self.run.config, self.run.folder, self.invocation.targets)
        # Fail if new raw files were left out: a warning would go unread in the log of an unattended run.
        for name in self.run.left_out if has_begun else ():
            if self.run.refusal(name) and self.run.raw(name).new_files:
                exit_with_error(f"{self.run.refusal(name)}; until then, its new files are left out")

    def _conclude(self) -> None:
        """Record the last jobs, and list the results and the failures."""
        for number in self._jobs.keys() - self.invocation.unfinished():
            if self._jobs[number].state == "submitted":  # with --quiet, `job_finished` is not called
                self._finish(self._jobs[number])
        jobs = list(self._jobs.values())
        self._jobs = {}
        for job in jobs:
            if job.rule == "acquire" and job.state == "failed":
                self.run.raw(job.name).restore_metadata()
            elif job.rule == "plan" and job.state == "failed":
                restore_plan_file(self.run.results, **job.wildcards)
        if self._is_stopped:
            stopped = [job for job in jobs if SILENT_END_PHRASE in job.reason]
            self.run.record.update(stopped, state="waiting", reason="")
            print("The run was stopped; start it again to do what is left.", file=sys.stderr)
        print_findings(self.run.results, self.run.config.datasets, self.run.config.restorations)
        has_report = any(job.rule == "report" and job.state == "done" for job in jobs)
        # A job that failed in the same way in several attempts is listed once.
        failed = list({(job.name, job.reason): job for job in jobs if job.state == "failed"}.values())
        if failed:
            with suppress(OSError, subprocess.CalledProcessError):
                has_report |= self._report_finished(jobs, failed)
        print_results(self.run.config, self.run.results, jobs, self._submitted, has_report)
        if failed:
            _list_failures(failed)

    def _converted_files(self, name: str) -> RawFiles | None:
        """Return the files that a conversion is about to read, which a user's rule may just have made."""
        with stacks_ending_at(self.run.last_files.get(name)):
            return RawInput.of(self.run.config, self.run.folder, name).state()

    def _register_new_jobs(self) -> None:
        """Check and record the jobs that have joined the run, and discard the work of forced ones."""
        run = self.run
        is_first = not self._registered_numbers
        run.find_jobs()
        run.require_producers()
        run.require_extras()
        run.require_current_models()
        run.require_images()
        self._refusals = refused_conversions(run)
        jobs = {
            number: job
            for number, job in run.jobs.items()
            if number not in self._registered_numbers and job is not self._jobs.get(number)
        }
        self._registered_numbers.update(number for number, job in run.planned.items() if job.runs)
        for number, job in jobs.items():
            member = self.scheduling.member(job.rule, job.wildcards)
            job.group = member.group if member else ""
            job.comment = _slurm_comment(run.planned[number], job.group)
        try:
            for line in dict.fromkeys(self.scheduling.check_requests(jobs)):
                logger.warning(line)
            if self.invocation.is_dry_run:
                return
            if is_first:
                self._start()
            with forward_messages(logger.warning):
                keep_foreign_outputs(job for job in jobs.values() if job.state == "waiting")
            self._discard_forced_work(jobs)
            if jobs:
                if not self._jobs:
                    run.record.begin(run.origin)
                run.record.add(jobs.values())
                self._jobs |= jobs
                self._progress.add(job for job in jobs.values() if job.state == "waiting")
        except (EmdiffuseError, OSError) as error:
            exit_with_error(error)

    def _discard_forced_work(self, jobs: dict[int, Job]) -> None:
        """Discard the work of the forced jobs, except for those that could not do it again."""
        from emdiffuse.project.running.forcing import discard_forced, require_remakable  # slow to import

        run = self.run
        blocked = with_dependent_jobs(run, set(self._refusals))
        forced = {}
        confirmed = set()
        for number, job in jobs.items():
            if number in blocked or not self.invocation.forces(run.planned[number]):
                continue
            if job.rule not in CONVERSION_RULES or not run.raw(job.name).loss:
                forced[number] = job
            elif run.confirms_loss(job.name):  # the store stays whole until its replacement is finished
                run.raw(job.name).confirm_loss()
                confirmed.add(number)

        # The user has accepted the loss of these raw files, so the later jobs need no check of their inputs.
        given_up = with_dependent_jobs(run, confirmed)
        require_remakable(
            [job for number, job in forced.items() if number not in given_up], run.config, run.folder
        )
        for notice in discard_forced(list(forced.values()), run.config, run.folder):
            logger.warning(notice)

    def _start(self) -> None:
        """Check the folder before the first job starts, and save what jobs need."""
        from emdiffuse.compat.run_folders import require_continuable

        if self.invocation.uses_slurm:
            require_slurm()
            require_plain_folder(Path(self.invocation.slurm_settings["logdir"] or "").resolve())
            os.environ.setdefault("SBATCH_OPEN_MODE", "append")  # SLURM's own log of a requeued job
        hold_lock(Path.cwd())
        require_continuable(self.run.folder)
        back_up_records(self.run.folder)
        # Evaluate these cached properties now, which adds their values to the snapshot that jobs will read.
        self.scheduling.workload, self.scheduling.gpus, self.run.last_files, self.run.left_out  # noqa: B018
        self.invocation.snapshot.save()
        if self.invocation.uses_slurm:
            self._queue.add(self.scheduling.destinations)

    def _group_outcome(self, record: Any) -> tuple[str, str]:
        """Return the state in which a group has ended, and why sbatch refused it, if it did.

        Snakemake drops the executor's message for a group. But it logs a refusal from within the handler of
        sbatch's exception, so `sys.exception` still has the output of sbatch.
        """
        if not self.invocation.uses_slurm:
            return "", ""
        if number := getattr(record, "external_jobid", None):
            with suppress(EmdiffuseError):
                state = query_job(str(number))
                return state.state if state else "", ""
            return "", ""
        return "", getattr(sys.exception(), "output", "") or "add `--resources group_minutes=0` to see why"

    def _finish(self, job: Job) -> None:
        self.run.record.update([job], state="done")
        if files := self._raw_files.pop(job, None):
            files.confirm(layout.acquired_store(self.run.results, job.name))

    def _explain_reruns(self) -> list[str]:
        """Return a line for each change that makes jobs run again, and one on the grouping of jobs."""
        jobs = self.run.unfinished_jobs
        causes = self.run.rerun_reasons
        lines = sorted(causes)[:MAX_LISTED_REASONS]
        if len(causes) > MAX_LISTED_REASONS:
            lines.append(f"... and {len(causes) - MAX_LISTED_REASONS} more")
        submitted = len({job.group or job.log for job in jobs})
        if submitted < len(jobs):
            lines.append(f"Short jobs are grouped: {len(jobs)} jobs run as {submitted} cluster jobs.")
        return lines

    def _report_finished(self, jobs: list[Job], failed: list[Job]) -> bool:
        """Write a report on the restorations that finished despite failures; return whether there is one."""
        config = self.run.config
        results = self.run.results
        unfinished = {job.name for job in jobs if job.state != "done"}
        finished = tuple(
            item
            for item in config.restorations
            if unfinished.isdisjoint((item.dataset, f"{item.dataset}/{item.label}"))
        )
        if not (finished and any(job.rule == "report" and job.state == "waiting" for job in jobs)):
            return False
        failures = [
            {"name": shown_name(job.name), "stage": job.rule, "reason": job.reason, "log": job.log}
            for job in failed
        ]
        settings = config.but(restorations=finished).canonical()
        report = layout.report(results)
        command = ["emdiffuse", "--threads", "1", "report", results, self.run.folder / "experiments", report]
        command += ["--settings", as_argument(settings), "--failures", as_argument(json.dumps(failures))]
        command += ["--left-out", as_argument(json.dumps(self.run.left_out))]
        subprocess.run([str(argument) for argument in command], check=True)
        total = plural(len(config.restorations), "restoration")
        print(f"{report} shows the {len(finished)} of {total} that finished.", file=sys.stderr)
        return True


def _escape_message(record: logging.LogRecord) -> bool:
    """Keep the names in a message from controlling the terminal. This is a logging filter."""
    if isinstance(record.msg, str):
        record.msg = escape_controls(record.msg)
    return True


def _slurm_comment(job: PlannedJob, group: str) -> str:
    """Return the comment that the SLURM plugin gives to a job, or the beginning of that of its `group`."""
    values = "_".join(job.wildcards.values()).replace("/", "_")
    if group:
        return f"rule_{group}_"
    return f"rule_{job.rule}_wildcards_{values}" if values else f"rule_{job.rule}"


def _list_failures(failed: list[Job]) -> None:
    if any(job.group and not job.was_refused for job in failed):
        print(
            "A failure also stops its group; at the next start, its dataset runs on its own.", file=sys.stderr
        )
    print(f"{len(failed)} failed; correct this and start again to do what is left:", file=sys.stderr)
    for job in failed:
        log = f" (see {job.log})" if job.has_log() else ""
        print(f"error: {job.reason}{log}", file=sys.stderr)


def requeue_limit(run: WorkflowRun, jobs: Iterable[Job]) -> float:
    """Return how often a cluster job may requeue itself. Only the user limits this for training."""
    if any(job.rule == "train" for job in jobs):
        return float(run.invocation.resources(run.name_of("train")).get("requeues", "inf"))
    return MAX_REQUEUES


def has_saved_work(run: WorkflowRun, job: Job, since: float) -> bool:
    """Return whether a job has advanced since a time, in a way that its next attempt builds on."""
    if job.rule == "train":  # it saves its state when it is requeued
        return is_newer(layout.training_run(run.folder, job.name) / TRAINING_STATUS_FILE, since)
    if job.rule == "export_result" and (format := run.config.export):
        (item,) = (entry for entry in run.config.restorations if f"{entry.dataset}/{entry.label}" == job.name)
        return has_new_files(
            record_folders(layout.exported_path(run.results, item.file_name, format), WRITING_ACTIVITY), since
        )
    return has_new_files(job.work_folders(run.folder), since)


def requeue_before_time_limit(has_advanced: Callable[[], bool], limit: float = MAX_REQUEUES) -> None:
    """Watch the time limit of the enclosing SLURM job in the background, once for all its processes."""
    job = os.environ.get("SLURM_JOB_ID")
    if job and os.environ.get(WATCHED_VARIABLE) != job:
        os.environ[WATCHED_VARIABLE] = job
        threading.Thread(target=watch_time_limit, args=(job, has_advanced, limit), daemon=True).start()


def has_new_files(folders: Iterable[Path], since: float) -> bool:
    """Return whether a finished file was written below some folders since a time."""
    files = (file for folder in folders for file in files_below(folder))
    return any(is_newer(file, since) and not TEMPORARY_NAME_PATTERN.search(str(file)) for file in files)


def watch_time_limit(job: str, has_advanced: Callable[[], bool], limit: float = MAX_REQUEUES) -> None:
    """Wait until a SLURM job is close to its time limit, and requeue it up to `limit` times if it advances.

    This uses up no retry. A job that has saved nothing runs into the limit, and is retried with more time.
    """
    pause: float = FIRST_QUERY_SECONDS
    while pause > 1:  # the job may have been suspended or extended meanwhile
        time.sleep(pause)
        state = enclosing_job_state(job)
        if state.time_limit is None or state.run_time is None or state.restarts >= limit:
            return
        margin = min(REQUEUE_MARGIN_SECONDS, MAX_REQUEUE_MARGIN_FRACTION * state.time_limit)
        pause = state.time_limit - state.run_time - margin
    if has_advanced():
        logger.warning(f"SLURM job {job} is close to its time limit, and continues after it is requeued")
        requeue(job)
