"""Act on the events that Snakemake logs: prepare the start of a run, record its jobs, and list its failures.

These are the events of Snakemake's interface for logger plug-ins. Unlike ``onstart`` and ``onerror`` they
also reach a module, so a Snakefile needs no lines for them.
"""

from __future__ import annotations

import json
import logging
import os
import subprocess
import sys
import warnings
from contextlib import suppress
from pathlib import Path
from typing import Any

from snakemake.logging import logger
from snakemake_interface_logger_plugins.common import LogEvent

from emdiffuse.acquisition.held_out import require_held_out
from emdiffuse.config import layout
from emdiffuse.project.running.configuration import stop
from emdiffuse.project.running.folder import back_up_records, hold_lock
from emdiffuse.project.running.invocation import PlannedJob, once_per_workflow
from emdiffuse.project.running.jobs import Job
from emdiffuse.project.running.raw_files import RawFiles
from emdiffuse.project.running.raw_inputs import RawInput
from emdiffuse.project.running.run import Run
from emdiffuse.project.running.scheduling import Scheduling
from emdiffuse.project.running.snapshot import as_argument
from emdiffuse.project.running.time_limit import has_new_files, requeue_before_time_limit
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.status import SUPERSEDED, is_superseded
from emdiffuse.runtime.wording import plural
from emdiffuse.training.slurm import require_plain_folder

LISTED_REASONS = 20
TOUCH = (
    "--touch changes only modification times, which emdiffuse ignores: its results are still made again if "
    "their settings or data have changed."
)
DELETE = (
    "--delete-all-output removes only the files that mark emdiffuse's results as finished, since stores also "
    "hold your labels: to free the disk, delete `results` and `experiments`; to recompute, use --forceall."
)


@once_per_workflow
def scheduled_run(workflow: Any, folder: Path) -> tuple[Run, Scheduling]:
    """Return the one run of a workflow in a folder, which from now on reacts to Snakemake's events.

    Each ``use rule`` statement evaluates the Snakefile again, and gets the same run.
    """
    # Snakemake causes this warning when it evaluates its default for `disk_mb` too early.
    warnings.filterwarnings("ignore", "coroutine 'InputFiles.*' was never awaited", RuntimeWarning)
    run = Run(workflow, folder)
    scheduling = Scheduling(run)
    if run.invocation.is_main:
        listener = MainProcess(run, scheduling)
        logger.addHandler(listener)
        logger.addFilter(listener.reword_missing_input)
        if any(argument.startswith("--delete-all") for argument in sys.argv):  # it logs no event
            back_up_records(run.folder)
            logger.warning(DELETE)
    elif run.invocation.is_cluster_job:
        logger.addHandler(ClusterJob(run))
    return run, scheduling


class Listener(logging.Handler):
    """A handler that passes each event to the method of the same name, such as ``job_info``."""

    def __init__(self, run: Run) -> None:
        super().__init__()
        self.run, self.invocation = run, run.invocation

    def emit(self, record: logging.LogRecord) -> None:
        """Handle an event."""
        event = getattr(record, "event", None)
        if isinstance(event, LogEvent) and hasattr(self, event):
            getattr(self, event)(record)


class ClusterJob(Listener):
    """The process that executes the jobs of a cluster job."""

    def emit(self, record: logging.LogRecord) -> None:
        """Handle an event, unless a later run has started: Snakemake would remove the outputs of its jobs."""
        if is_superseded():
            print(f"error: {SUPERSEDED}", file=sys.stderr, flush=True)
            os._exit(1)  # this may be another thread than the main one
        super().emit(record)

    def job_started(self, record: Any) -> None:
        """Watch the time limit from the first job on."""
        folder = self.run.folder
        if jobs := [job for job in self.run.jobs.values() if job.state != "done"]:
            with suppress(OSError):  # the job reports a full disk
                start = self.run.record.now()
                requeue_before_time_limit(
                    lambda: any(has_new_files(job.work_folders(folder), start) for job in jobs)
                )


class MainProcess(Listener):
    """The process that the user started."""

    def __init__(self, run: Run, scheduling: Scheduling) -> None:
        super().__init__(run)
        self.scheduling, self._has_begun = scheduling, False
        self._jobs: dict[int, Job] = {}  # those of the run, once it has started
        self._raw_files: dict[Job, RawFiles | None] = {}

    def reword_missing_input(self, record: logging.LogRecord) -> bool:
        """Replace Snakemake's error about raw data that no rule makes with ours, which names the key."""
        if getattr(record, "event", None) != LogEvent.ERROR:
            return True
        awaited, self.run.awaited = self.run.awaited, {}
        paths = awaited.keys() & map(str.strip, record.getMessage().splitlines())
        for path in paths:
            print(f"error: {awaited[path]}", file=sys.stderr)
        return not paths

    def workflow_started(self, record: Any) -> None:
        """Say which raw data were found, and check that no test data are trained on."""
        config, self._has_begun = self.run.config, True
        for name in (name for name, dataset in config.datasets.items() if not dataset.derived):
            if (raw := self.run.raw(name)).summary:
                logger.info(f"datasets.{name}: {raw.summary}")
            elif raw.missing and (raw.store / "zarr.json").exists():
                logger.info(f"datasets.{name}: the raw data are missing; using the converted {raw.store}")
        try:
            require_held_out(config)
        except EmdiffuseError as error:
            stop(error)

    def run_info(self, record: Any) -> None:
        """Explain why jobs run and, unless this is a dry run, prepare their start."""
        self.run.require_producers(self.invocation.jobs.values())
        if self.invocation.only_touches:
            logger.warning(TOUCH)
            return
        for number, job in self.run.jobs.items():
            job.group = self.scheduling.group(job.rule, job.wildcards) or ""
            job.comment = _slurm_comment(self.invocation.jobs[number], job.group)
        if not self.invocation.is_dry_run:
            try:
                self._start()
            except (EmdiffuseError, OSError) as error:
                stop(error)
        for line in self._explanation():
            logger.info(line)
        for line in self.scheduling.warnings():
            logger.warning(line)

    def job_info(self, record: Any) -> None:
        """Record that a job is started or submitted."""
        if job := self._jobs.get(record.jobid):
            with suppress(OSError):  # the job reports a full disk, or a file that cannot be read
                self.run.record.update([job], state="submitted", reason="")
                self.run.record.update([job], since=self.run.record.now())
                if job.rule == "acquire":
                    self._raw_files[job] = RawInput(self.run.config, self.run.folder, job.name).state()

    def job_finished(self, record: Any) -> None:
        """Record that a job has succeeded."""
        if job := self._jobs.get(record.job_id):
            self._finish(job)

    def job_error(self, record: Any) -> None:
        """Record that a job has failed, which Snakemake may retry."""
        if (job := self._jobs.get(record.jobid)) and not job.group:
            self.run.record.update([job], state="failed", reason=job.cause_of_failure(record.rule_msg or ""))

    def group_error(self, record: Any) -> None:
        """Blame the job at which a group stopped. Snakemake removes the outputs of all its jobs."""
        members = [job for job in self._jobs.values() if job.group == record.groupid]
        failed = [job for job in members if job.has_started() and not job.has_finished()] or members[:1]
        for job in failed:
            self.run.record.update([job], state="failed", reason=job.cause_of_failure(""))
        self.run.record.update([job for job in members if job not in failed], state="waiting")

    def close(self) -> None:
        """After failures, write a report of the restorations that are finished, and list what failed."""
        super().close()
        if self._has_begun:  # with nothing to do, there was no `run_info`
            self.run.require_producers([])
        if not self._jobs:
            return
        for number in self._jobs.keys() - self.invocation.unfinished():
            if self._jobs[number].state == "submitted":  # --quiet drops the event
                self._finish(self._jobs[number])
        self._jobs, jobs = {}, list(self._jobs.values())
        if failed := list({(job.name, job.reason): job for job in jobs if job.state == "failed"}.values()):
            with suppress(OSError, subprocess.CalledProcessError):
                self._report_finished(jobs, failed)
            _list_failures(failed)

    def _start(self) -> None:
        """Check the folder before the first job starts, and save what jobs and `progress` need."""
        from emdiffuse.compat.run_folders import require_continuable
        from emdiffuse.project.running.forcing import discard_forced  # jobs need not import the models

        run = self.run
        if logs := self.invocation.slurm_logs:
            require_plain_folder(logs)
        hold_lock(Path.cwd())
        require_continuable(run.folder)
        back_up_records(run.folder)
        forced = [job for number, job in run.jobs.items() if self.invocation.forces(number)]
        discard_forced(forced, run.config, run.folder)
        self.scheduling.workload, self.scheduling.groups  # noqa: B018 (they are part of the snapshot)
        self.invocation.snapshot.save()
        if run.jobs:
            run.record.begin(run.jobs.values(), run.origin)
            self._jobs = run.jobs

    def _finish(self, job: Job) -> None:
        self.run.record.update([job], state="done")
        if files := self._raw_files.pop(job, None):
            files.confirm(layout.acquired(self.run.folder / layout.RESULTS, job.name))

    def _explanation(self) -> list[str]:
        """Return a line for each change that makes jobs run again, and one on the grouping of jobs."""
        jobs, causes = [job for job in self.run.jobs.values() if job.state != "done"], self.run.causes
        lines = sorted(causes)[:LISTED_REASONS]
        if len(causes) > LISTED_REASONS:
            lines.append(f"... and {len(causes) - LISTED_REASONS} more")
        if (submitted := len({job.group or job.log for job in jobs})) < len(jobs):
            lines.append(f"Short jobs are grouped: {len(jobs)} jobs run as {submitted} cluster jobs.")
        return lines

    def _report_finished(self, jobs: list[Job], failed: list[Job]) -> None:
        config, results = self.run.config, self.run.folder / layout.RESULTS
        unfinished = {job.name for job in jobs if job.state != "done"}
        finished = tuple(
            item
            for item in config.restorations
            if unfinished.isdisjoint((item.dataset, f"{item.dataset}/{item.model}"))
        )
        if not (finished and any(job.rule == "report" and job.state == "waiting" for job in jobs)):
            return
        failures = [
            {"name": job.name, "stage": job.rule, "reason": job.reason, "log": job.log} for job in failed
        ]
        settings = config.model_copy(update={"restorations": finished}).canonical()
        report = layout.report(results)
        command = ["emdiffuse", "--threads", "1", "report", results, self.run.folder / "experiments", report]
        command += ["--settings", as_argument(settings), "--failures", as_argument(json.dumps(failures))]
        subprocess.run(list(map(str, command)), check=True)
        total = plural(len(config.restorations), "restoration")
        print(f"{report} shows the {len(finished)} of {total} that finished.", file=sys.stderr)


def _slurm_comment(job: PlannedJob, group: str) -> str:
    """Return the comment that the SLURM plugin gives to a job, or the beginning of that of its `group`."""
    values = "_".join(job.wildcards.values()).replace("/", "_")
    return f"rule_{group}_" if group else f"rule_{job.rule}{values and f'_wildcards_{values}'}"


def _list_failures(failed: list[Job]) -> None:
    if any(job.group for job in failed):
        print(
            "A failure also stops its group; at the next start, its dataset runs on its own.", file=sys.stderr
        )
    print(f"{len(failed)} failed; correct this and start again to do what is left:", file=sys.stderr)
    for job in failed:
        print(f"error: {job.reason} (see {job.log})", file=sys.stderr)
