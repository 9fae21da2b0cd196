"""Act on the events that Snakemake logs: prepare the start of a run, record its jobs, and list its failures.

These are the events of Snakemake's interface for logger plug-ins. Unlike ``onstart`` and ``onerror`` they
also reach a module, so a Snakefile needs no lines for them.

The *main* process, which the user started, has a `MainProcessListener`. On a cluster, each submitted job runs
Snakemake again and has a `ClusterJobListener`, which requeues the job before its time limit. To Snakemake, a
*batch* of short jobs is one job; how its members fare is read from their markers.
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
from itertools import count
from pathlib import Path
from typing import Any

from snakemake.logging import logger
from snakemake_interface_logger_plugins.common import LogEvent

from emdiffuse.acquisition.pairs.held_out import require_held_out
from emdiffuse.config import layout
from emdiffuse.config.restorations import shown_name
from emdiffuse.project.jobs.findings import lost_card
from emdiffuse.project.jobs.orders import BLOCKED, FAILED, outcome, read_batch, read_order, stop_batch
from emdiffuse.project.notices import startup_notices
from emdiffuse.project.running.agenda import Agenda
from emdiffuse.project.running.cluster.batches import Batching
from emdiffuse.project.running.cluster.job_messages import JobMessages
from emdiffuse.project.running.cluster.scheduling import Scheduling
from emdiffuse.project.running.cluster.waiting import queue_watch
from emdiffuse.project.running.configuration import exit_with_error
from emdiffuse.project.running.data.keeping import CONVERSION_RULES
from emdiffuse.project.running.data.raw_inputs import RawFiles
from emdiffuse.project.running.data.snapshot import as_argument
from emdiffuse.project.running.folder import back_up_records, hold_lock
from emdiffuse.project.running.invocation import PlannedJob, once_per_workflow
from emdiffuse.project.running.retired_results import print_retired_work
from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.project.running.status.ending import (
    print_failures,
    print_findings,
    print_lines,
    print_results,
    print_unlisted,
)
from emdiffuse.project.running.status.jobs import (
    SILENT_END_PHRASE,
    ScheduledJob,
    is_newer,
    undecided,
    with_dependents,
)
from emdiffuse.project.running.status.outlook import describe_outlook
from emdiffuse.project.running.status.terminal import StageProgress, hide_routine_messages, spare_full_disk
from emdiffuse.project.running.targets import check_targets
from emdiffuse.readers.arrivals import describe_waiting, stacks_ending_at
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError, escape_controls
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.journal import record_folders
from emdiffuse.runtime.mentions import forward_messages
from emdiffuse.runtime.paths import files_below
from emdiffuse.runtime.slurm.commands import require_slurm
from emdiffuse.runtime.slurm.jobs import enclosing_job_state, requeue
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
    "--delete-all-output removes none of emdiffuse's stores, which also hold your labels, and only those "
    "files that targets or your rules name: to free the disk, use `emdiffuse clean`; to recompute, "
    "use --forceall."
)
STOP_MESSAGES = ("Terminating processes on user request", "Will exit after finishing currently running jobs")
"""How Snakemake's messages after Ctrl-C and after SIGTERM begin."""
BATCH_POLL_SECONDS = 2.0
"""Time between two looks at the markers of the running batches."""
LOOKS_PER_MESSAGE_POLL = 10
"""How many of these looks pass until the messages of all cluster jobs are read again."""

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
def scheduled_run(workflow: Any, *folders: Path) -> tuple[WorkflowRun, Scheduling, Agenda]:
    """Return the one run of a workflow with some folders, which from now on reacts to Snakemake's events.

    Each ``use rule`` statement evaluates the Snakefile again, and gets the same run.
    """
    # Snakemake causes this warning when it evaluates its default for `disk_mb` too early.
    warnings.filterwarnings("ignore", "coroutine 'InputFiles.*' was never awaited", RuntimeWarning)
    run = WorkflowRun(workflow, *folders)
    scheduling = Scheduling(run)
    agenda = Agenda(run, Batching(scheduling))
    if run.invocation.is_main:
        listener = MainProcessListener(run, scheduling, agenda)
        logger.addHandler(listener)
        logger.addFilter(listener.keep_header)
        logger.addFilter(listener.notice_stop)
        logger.addFilter(_escape_message)
        logger.addFilter(spare_full_disk)
        if run.invocation.deletes_outputs:  # it logs no event
            back_up_records(run.folder)
            logger.warning(DELETE_WARNING)
    elif run.invocation.is_cluster_job:
        logger.addHandler(ClusterJobListener(run, scheduling))
    return run, scheduling, agenda


class EventListener(logging.Handler):
    """A handler that passes each event to the method of the same name, such as ``job_info``."""

    def __init__(self, run: WorkflowRun, scheduling: Scheduling) -> None:
        super().__init__()
        self.run = run
        self.scheduling = scheduling
        self.invocation = run.invocation

    def emit(self, record: logging.LogRecord) -> None:
        """Handle an event."""
        event = getattr(record, "event", None)
        if isinstance(event, LogEvent) and hasattr(self, event):
            getattr(self, event)(record)


class ClusterJobListener(EventListener):
    """Handles the events in the process that executes the jobs of a cluster job."""

    def emit(self, record: logging.LogRecord) -> None:
        """Handle an event, unless a later run has started."""
        if is_superseded():
            print(f"error: {SUPERSEDED_MESSAGE}", file=sys.stderr, flush=True)
            os._exit(1)  # this may be another thread than the main one
        super().emit(record)

    def job_started(self, record: Any) -> None:
        """Hide the GPUs of others, and watch the time limit from the first job on."""
        run = self.run
        with suppress(OSError):  # the job reports a full disk
            if jobs := [job for planned in self.invocation.jobs().values() for job in self._members(planned)]:
                self.scheduling.hide_foreign_gpus(job.rule for job in jobs)
                start = run.record.now()
                requeue_before_time_limit(
                    lambda: any(has_saved_work(run, job, start) for job in jobs), requeue_limit(run, jobs)
                )

    def job_info(self, record: Any) -> None:
        """Keep the log of an earlier attempt, which the job's command continues."""
        for log in map(Path, record.log if self.run.is_ours(record.rule_name) else ()):
            with suppress(OSError):
                log.replace(earlier_log(log))

    def _members(self, planned: PlannedJob) -> list[ScheduledJob]:
        """Return our job, or the members of our batch, that Snakemake has planned."""
        if not self.run.is_ours(planned.rule):
            return []
        is_batch = planned.rule == self.run.name_of("short_jobs")
        markers = read_batch(planned.outputs[0]).members if is_batch else planned.outputs
        orders = {marker: read_order(marker) for marker in markers}
        return [
            ScheduledJob(order.rule, order.wildcards, [], order.log, marker=name)
            for name, order in orders.items()
        ]


class MainProcessListener(EventListener):
    """Handles the events in the process that the user started."""

    def __init__(self, run: WorkflowRun, scheduling: Scheduling, agenda: Agenda) -> None:
        super().__init__(run, scheduling)
        self.agenda = agenda
        self._has_begun = False
        self._has_started = False  # whether the folder was prepared for the first job
        self._is_stopped = False  # by Ctrl-C or SIGTERM
        self._queue = queue_watch(run.invocation)
        self._messages = JobMessages(logger.log)
        self._progress = StageProgress()
        self._outlook: list[str] = []  # the last lines of a dry run
        self._members: dict[int, list[ScheduledJob]] = {}  # of each job of our rules, by Snakemake's number
        self._running: set[int] = set()  # the numbers of the batches that were submitted
        self._has_ended = threading.Event()
        self._watcher = threading.Thread(target=self._watch_jobs, daemon=True)
        self._submitted: set[ScheduledJob] = set()
        self._refusals: dict[ScheduledJob, str] = {}  # the error of each conversion that lacks its raw data
        self._raw_files: dict[ScheduledJob, RawFiles | None] = {}  # as they were when a conversion began

    def keep_header(self, record: logging.LogRecord) -> bool:
        """Keep the header with the command and the versions in the log, from which `quiet: host` removes it.

        This is a logging filter, so it sees the header before the terminal does.
        """
        if getattr(record, "event", None) == LogEvent.WORKFLOW_STARTED:
            if self.invocation.writes_log:
                vars(record).pop("quietness", None)
            if self.invocation.is_brief:
                hide_routine_messages(self._members)
        return True

    def notice_stop(self, record: logging.LogRecord) -> bool:
        """Notice Ctrl-C or SIGTERM, which Snakemake only mentions in a message. This is a logging filter."""
        if str(record.msg).startswith(STOP_MESSAGES):
            self._is_stopped = True
            self._queue.stop_submitting()
            with suppress(OSError):  # after SIGTERM, Snakemake would wait for the whole of each batch
                for number in self._running.copy():
                    stop_batch(self._members[number][0].group)
        return True

    def workflow_started(self, record: Any) -> None:
        """Say which raw data were found; exit if resources are invalid, or test data would be trained on."""
        config = self.run.config
        self._has_begun = True
        os.environ[BRIEF_VARIABLE] = "1" if self.invocation.is_brief else ""
        check_targets(self.run)
        for name in self.run.raw.names:
            self._describe_raw_data(name)
        for name in config.datasets:
            for file in self.run.raw.archived_inputs(name):
                logger.info(f"datasets.{name}: its results cannot change until '{file}' is back")
        try:
            require_held_out(config)
            self.scheduling.require_valid_resources()
        except EmdiffuseError as error:
            exit_with_error(error)
        for notice in startup_notices(config, self.run.results):
            logger.warning(notice)

    def _hand_over(self) -> tuple[list[str], list[str]]:
        """Build the folders of the groups, unless another run is active; return the lines and the errors."""
        from emdiffuse.project.delivery import hand_over  # slow to import

        if not (self.invocation.changes_results and self.run.results.is_dir()):
            return [], []
        jobs = self.run.jobs.values()
        done = {job.name for job in jobs if job.rule == "export_result" and job.state == "done"}
        try:
            hold_lock(Path.cwd())
            return hand_over(self.agenda.judge, done, undecided(jobs))
        except ConfigError:
            return [], []
        except (EmdiffuseError, OSError) as error:
            return [], [f"error: {layout.delivery_folder(self.run.results)} is not up to date: {error}"]

    def _describe_raw_data(self, name: str) -> None:
        raw = self.run.raw[name]
        if raw.summary:
            logger.info(f"datasets.{name}: {raw.summary}")
        elif raw.missing and is_finished(raw.store):
            logger.info(f"datasets.{name}: the raw data are missing; using the converted {raw.store}")
        elif raw.missing and raw.loss:
            logger.warning(f"datasets.{name}: there is no '{raw.location}'; its results are kept")
        if not raw.missing and (refusal := self.run.raw.refusal(name)):
            logger.warning(f"warning: {refusal}")
        elif raw.archived and not self.run.raw.confirms_loss(name):
            logger.info(f"datasets.{name}: {raw.loss}, so the converted store stands in for what is lost")
        if raw.waiting:
            logger.warning(f"warning: {describe_waiting(raw.waiting)}")

    def run_info(self, record: Any) -> None:
        """Explain why jobs run and, unless this is a dry run, prepare their start."""
        if self.invocation.only_touches:
            return
        self._register_new_jobs()
        jobs = self.run.unfinished_jobs
        if self.invocation.is_brief and jobs and not self.invocation.is_dry_run:
            logger.info(
                f"Running {plural(len(jobs), 'job')}; `emdiffuse progress` and logs/ have the details."
            )
        if self.invocation.is_dry_run and jobs:
            workload = self.scheduling.workload
            self._outlook = describe_outlook(self.run.config, jobs, workload, self.invocation.slots)

    def job_info(self, record: Any) -> None:
        """Record that a job or a batch is started or submitted."""
        # A job is new if it depended on a checkpoint.
        if self.run.planned and record.jobid not in self.run.planned:
            self._register_new_jobs()
        if not self.invocation.changes_results:
            return
        if record.rule_name == self.run.name_of("result") and "exported.done" in str(record.output):
            self._hand_over()  # a user's rule may be about to read the files
        jobs = [job for job in self._members.get(record.jobid, ()) if job.state != "done"]
        with suppress(OSError):  # the job reports a full disk, or a file that cannot be read
            if any(job.group and job not in self._submitted for job in jobs):
                Path(record.log[0]).unlink(missing_ok=True)  # an earlier run's batch had the same number
            for job in jobs:
                Path(job.marker).unlink(missing_ok=True)  # that of a failure in an earlier attempt
                if job not in self._submitted:
                    self._submitted.add(job)
                    job.remove_log()
                    if self.invocation.submits:  # local jobs print their own
                        self._messages.follow(job)
        self.run.record.update(jobs, state="submitted", reason="")
        with suppress(OSError):
            self.run.record.update(jobs, since=self.run.record.now() if jobs else 0)
            self._raw_files |= {job: self._converted_files(job.name) for job in jobs if job.rule == "acquire"}
        if any(job.group for job in jobs):
            self._running.add(record.jobid)
        if jobs and self._watcher.ident is None:
            self._watcher.start()

    def job_finished(self, record: Any) -> None:
        """Record the outcome of a job, or of the members of a batch."""
        self._running.discard(record.job_id)
        self._read_outcomes(record.job_id)

    def job_error(self, record: Any) -> None:
        """Record that a job has failed, which Snakemake may retry. In a batch, it is the next one."""
        self._running.discard(record.jobid)
        self._read_outcomes(record.jobid)
        unfinished = [job for job in self._members.get(record.jobid, ()) if job.state == "submitted"]
        if not unfinished or any(job.is_stuck for job in self._members[record.jobid]):
            return
        job, *others = unfinished
        self.run.record.update([job], state="failed", reason=job.cause_of_failure(record.rule_msg or ""))
        self.run.record.update(others, state="waiting")

    def _watch_jobs(self) -> None:
        assert self.lock is not None
        for look in count(1):
            if self._has_ended.wait(BATCH_POLL_SECONDS):
                return
            with self.lock:  # which Snakemake's events hold too
                for number in self._running:
                    self._read_outcomes(number)
                if look % LOOKS_PER_MESSAGE_POLL == 0:
                    self._messages.repeat()

    def _read_outcomes(self, number: int) -> None:
        """Record what the markers say about a job, or about the members of a batch that have ended."""
        # A batch tries its failed members again.
        for job in (job for job in self._members.get(number, ()) if job.state != "done"):
            ending = outcome(job.marker)
            if ending is None:
                return
            if ending not in (FAILED, BLOCKED):
                self._finish(job)
            elif ending == FAILED and job.state != "failed":
                self.run.record.update([job], state="failed", reason=job.cause_of_failure(""))
            elif ending == BLOCKED and job.state != "waiting":
                self.run.record.update([job], state="waiting", reason="")

    def close(self) -> None:
        """List the results. After failures, also report on the finished ones, and list what failed."""
        super().close()
        self._has_ended.set()
        self._queue.end()
        self._messages.repeat()
        if not self._has_begun:
            return
        self._has_begun = False
        run = self.run
        if self.invocation.only_touches:
            logger.warning(TOUCH_WARNING)
        if self._refusals and self.invocation.is_dry_run:
            exit_with_error("\nerror: ".join(dict.fromkeys(self._refusals.values())))
        if self._has_started:
            for number in self._members:  # with --quiet, `job_finished` is not called
                self._read_outcomes(number)
        if not self.invocation.is_dry_run:
            print_unlisted(run.config, run.folder)
        is_unnoticed = self._conclude()
        if self.invocation.changes_results:
            self.agenda.release_results()
        print_lines(self._outlook)
        print_retired_work(run.config, run.folder, self.invocation.targets)
        # Fail if new raw files were left out: a warning would go unread in the log of an unattended run.
        for name in run.raw.left_out:
            if (refusal := run.raw.refusal(name)) and run.raw[name].new_files:
                exit_with_error(f"{refusal}; until then, its new files are left out")
        if is_unnoticed:
            sys.exit(1)

    def _conclude(self) -> bool:
        """Hand over and list the results, list the failures, and return whether Snakemake misses any."""
        jobs = list(self.run.jobs.values()) if self._has_started else []
        if self._is_stopped:
            stopped = [job for job in jobs if SILENT_END_PHRASE in job.reason]
            self.run.record.update(stopped, state="waiting", reason="")
            print("The run was stopped; start it again to do what is left.", file=sys.stderr)
        print_findings(self.run.results, self.run.config.datasets if jobs else ())

        has_report = any(job.rule == "report" and job.state == "done" for job in jobs)
        # A job that failed in the same way in several attempts is listed once.
        failed = list({(job.name, job.reason): job for job in jobs if job.state == "failed"}.values())
        if failed:
            with suppress(OSError, subprocess.CalledProcessError):
                has_report |= self._report_finished(jobs, failed)
        lines, errors = self._hand_over()
        if jobs:
            print_results(self.run.config, self.run.results, jobs, self._submitted, has_report)
        print_lines(lines)
        if failed:
            print_failures(failed)
        print_lines(errors)
        return bool(errors or (failed and self.invocation.until))  # that leaves out the rule `finish`

    def _converted_files(self, name: str) -> RawFiles | None:
        """Return the files that a conversion is about to read, which a user's rule may just have made."""
        with stacks_ending_at(self.run.raw.last_files.get(name)):
            return self.run.raw.read(name).state()

    def _register_new_jobs(self) -> None:
        """Check and record the jobs that have joined the run, and discard the work of forced ones."""
        run = self.run
        numbers = self._find_new_jobs()
        is_forced = {job: self.agenda.is_forced(job) for job in numbers}
        run.require_extras()
        run.require_current_models(is_forced)
        run.require_images(numbers.values())
        for job in (job for job in numbers if job.rule in CONVERSION_RULES and job.name in run.raw.names):
            if refusal := run.raw.refusal_of_job(job.name, is_forced[job]):
                self._refusals[job] = refusal
        try:
            for line in dict.fromkeys(self.scheduling.check_requests(numbers)):
                logger.warning(line)
            if self.invocation.changes_results:
                self._prepare(list(numbers), [job for job in numbers if is_forced[job]])
        except (EmdiffuseError, OSError) as error:
            exit_with_error(error)
        for line in self._explain(list(numbers)):
            logger.info(line)

    def _find_new_jobs(self) -> dict[ScheduledJob, int]:
        """Return our newly planned jobs, with Snakemake's numbers for them or for their batches."""
        run = self.run
        numbers = {}
        for number, planned in self.invocation.jobs().items():
            if number in run.planned:
                continue
            run.planned[number] = planned
            if run.is_ours(planned.rule):
                marker = planned.outputs[0] if planned.outputs else ""
                single = self.agenda.scheduled.get(marker)
                self._members[number] = [single] if single else self.agenda.batches.get(marker, [])
                for job in self._members[number]:
                    job.comment = _slurm_comment(planned)
                    numbers[job] = number
                    run.jobs[job.log] = job
        return numbers

    def _prepare(self, jobs: list[ScheduledJob], forced: list[ScheduledJob]) -> None:
        """Do all that must precede the start of some new jobs."""
        run = self.run
        if not self._has_started:
            self._start()
        if jobs:
            # Evaluate these cached properties now, which adds their values to the snapshot that jobs read.
            self.scheduling.workload, self.scheduling.gpus, self.scheduling.may_take_any_gpu  # noqa: B018
        self.invocation.snapshot.save()
        if not jobs:
            return
        self.agenda.keep_results(jobs)
        self.agenda.write_orders(jobs)
        if forced:
            self._discard_forced_work(forced)
        if len(jobs) == len(run.jobs):
            run.record.begin(run.origin)
        finished = [job for job in self.agenda.finished_before(jobs) if job.log not in run.jobs]
        run.jobs |= {job.log: job for job in finished}
        run.record.add([*finished, *jobs])
        self._progress.add(jobs)

    def _discard_forced_work(self, jobs: list[ScheduledJob]) -> None:
        """Discard the work of the forced jobs, except for those that could not do it again."""
        from emdiffuse.project.running import forcing  # slow to import

        run = self.run
        needs = {log: job.needs for log, job in run.jobs.items()}
        blocked = with_dependents({job.log for job in self._refusals}, needs)
        forced = []
        confirmed = set()
        for job in (job for job in jobs if job.log not in blocked):
            if (
                job.rule not in CONVERSION_RULES
                or job.name not in run.raw.names
                or not run.raw[job.name].loss
            ):
                forced.append(job)
            elif run.raw.confirms_loss(job.name):  # the store stays whole until its replacement is finished
                run.raw[job.name].confirm_loss()
                confirmed.add(job.log)

        # The user has accepted the loss of these raw files, so the later jobs need no check of their inputs.
        given_up = with_dependents(confirmed, needs)
        forcing.require_remakable([job for job in forced if job.log not in given_up], self.agenda.jobs)
        for job in forced:
            if job.rule not in forcing.ALWAYS_RECOMPUTED:
                self.agenda.receipt_of(job).unlink(missing_ok=True)
        with forward_messages(logger.warning):
            for notice in forcing.discard_forced(forced, self.agenda.jobs):
                logger.warning(notice)

    def _start(self) -> None:
        """Check the folder before the first job starts, and save what jobs need."""
        from emdiffuse.project.running.earlier_runs import require_continuable

        if self.invocation.uses_slurm:
            require_slurm()
            require_plain_folder(Path(self.invocation.slurm_settings["logdir"] or "").resolve())
            os.environ.setdefault("SBATCH_OPEN_MODE", "append")  # SLURM's own log of a requeued job
        hold_lock(Path.cwd())
        require_continuable(self.run.folder)
        self._has_started = True
        if self.invocation.uses_slurm:
            self._queue.add(self.scheduling.destinations)

    def _finish(self, job: ScheduledJob) -> None:
        self.run.record.update([job], state="done", reason="")
        if files := self._raw_files.pop(job, None):
            files.confirm(layout.acquired_store(self.run.results, job.name))
        if self.invocation.is_brief:
            self._progress.job_finished(job)

    def _explain(self, jobs: list[ScheduledJob]) -> list[str]:
        """Return a line for each change that makes jobs run again, and one on the grouping of jobs."""
        causes = self.agenda.explain(jobs)
        lines = sorted(causes)[:MAX_LISTED_REASONS]
        if len(causes) > MAX_LISTED_REASONS:
            lines.append(f"... and {len(causes) - MAX_LISTED_REASONS} more")
        submitted = len({job.group or job.log for job in jobs})
        if submitted < len(jobs) and self.invocation.submits:
            lines.append(f"Short jobs are grouped: {len(jobs)} jobs run as {submitted} cluster jobs.")
        return lines

    def _report_finished(self, jobs: list[ScheduledJob], failed: list[ScheduledJob]) -> bool:
        """Write a report on the restorations that finished despite failures; return whether there is one."""
        config = self.run.config
        results = self.run.results
        unfinished = {job.name for job in jobs if job.state != "done" and job.rule != "export_result"}
        finished = tuple(
            item
            for item in config.restorations
            if unfinished.isdisjoint((item.dataset, f"{item.dataset}/{item.label}"))
        )
        if not (finished and any(job.rule == "report" and job.state == "waiting" for job in jobs)):
            return False
        has_news = any(
            job.rule in ("pyramid", "evaluate", "check", "export_result") and job.state == "done"
            for job in self._submitted
        )
        has_news |= bool(undecided(failed))  # a specimen has refused its model
        earlier = json_or_empty(layout.report(results).with_suffix(".json"))
        has_news |= bool(lost_card(config.but(restorations=finished), results))
        if "inputs" in earlier and not has_news:
            return False  # the earlier report is complete, and is current again if the change is undone
        failures = [
            {"name": shown_name(job.name), "stage": job.rule, "reason": job.reason, "log": job.log}
            for job in failed
        ]
        settings = config.but(restorations=finished).canonical()
        report = layout.report(results)
        command = ["emdiffuse", "--log", self.run.logs / "partial_report.log", "--threads", "1"]
        command += ["report", results, self.run.experiments, report]
        command += ["--settings", as_argument(settings), "--failures", as_argument(json.dumps(failures))]
        command += ["--left-out", as_argument(json.dumps(self.run.raw.left_out))]
        subprocess.run([str(argument) for argument in command], check=True)
        total = plural(len(config.restorations), "restoration")
        print(f"{report} shows the {len(finished)} of {total} that finished.", file=sys.stderr)
        return True


def _escape_message(record: logging.LogRecord) -> bool:
    """Keep the names in a message from controlling the terminal. This is a logging filter."""
    if isinstance(record.msg, str):
        record.msg = escape_controls(record.msg)
    return True


def _slurm_comment(job: PlannedJob) -> str:
    """Return the comment that the SLURM plugin gives to a job."""
    values = "_".join(job.wildcards.values()).replace("/", "_")
    return f"rule_{job.rule}_wildcards_{values}" if values else f"rule_{job.rule}"


def requeue_limit(run: WorkflowRun, jobs: Iterable[ScheduledJob]) -> float:
    """Return how often a cluster job may requeue itself. Only the user limits this for training."""
    if any(job.rule == "train" for job in jobs):
        return float(run.invocation.resources(run.name_of("train")).get("requeues", "inf"))
    return MAX_REQUEUES


def has_saved_work(run: WorkflowRun, job: ScheduledJob, since: float) -> bool:
    """Return whether a job has advanced since a time, in a way that its next attempt builds on."""
    if is_newer(Path(job.marker), since) and job.has_finished():  # its batch skips it
        return True
    if job.rule == "train":  # it saves its state when it is requeued
        return is_newer(layout.training_run(run.folder, job.name) / TRAINING_STATUS_FILE, since)
    if job.rule == "export_result":  # finished measured slices are kept too
        folder = layout.export_folder(run.results, *job.wildcards.values())
        files = [folder / work.name[1:].rpartition(".")[0] for work in folder.glob(f".*.{WRITING_ACTIVITY}")]
        is_writing = any(has_new_files(record_folders(file, WRITING_ACTIVITY), since) for file in files)
        return is_writing or any(is_newer(file, since) for file in folder.glob(layout.measured_name("*")))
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
