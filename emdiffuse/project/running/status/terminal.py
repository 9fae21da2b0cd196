"""Show the stages of a run in the terminal, in place of Snakemake's account of every job.

Snakemake's own ``--quiet rules`` would also hide the errors of users' rules, and remove the jobs from its
log file. So a logging filter is added to the handlers that write to the terminal, and to no others. It hides
only messages that are known to be routine.
"""

import logging
import re
import shutil
import time
from collections import Counter
from collections.abc import Container, Iterable
from contextlib import suppress

from snakemake.logging import logger
from snakemake_interface_logger_plugins.common import LogEvent

from emdiffuse.config.stages import RULES_BY_STAGE
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.runtime.progress import format_clock
from emdiffuse.runtime.wording import plural, wrap_line

ROUTINE_EVENTS = (
    LogEvent.WORKFLOW_STARTED,
    LogEvent.RESOURCES_INFO,
    LogEvent.RUN_INFO,
    LogEvent.GROUP_INFO,
    LogEvent.JOB_STARTED,
    LogEvent.JOB_FINISHED,
    LogEvent.PROGRESS,
)
ROUTINE_MESSAGES = re.compile(
    r"Building DAG|Using shell|Select jobs|Elapsed time|Activating (conda|singularity)|[\w ]+: ignored$"
    r"|SLURM run ID|Job \S+ has been submitted|Cleaning up SLURM log|Exception in run_job"
    r"|This was a dry-run|Reasons:|Would remove|Complete log|Exiting because a job"
    r"|(WorkflowError:\s+)?At least one job did not"
)
"""How the routine messages begin that have no event."""
FAILED_COMMAND = re.compile(r"RuleException:\s+Called[^\n]*\s+Command .*(-rqx| --job | short-jobs )")
"""How Snakemake reports that a command of ours has failed."""
MIN_LOG_BYTES = 2**16
"""Least free space at which Snakemake's log is continued."""
MIN_LINE_SECONDS = 60
"""Least time between two lines on a stage that is not yet finished."""


def hide_routine_messages(own_jobs: Container[int]) -> None:
    """Keep routine messages from the terminal; `own_jobs` will have the numbers of our jobs."""

    def is_shown(record: logging.LogRecord) -> bool:
        event = getattr(record, "event", None)
        if event == LogEvent.JOB_ERROR:  # the run ends with the sentence and the log of each of ours
            return vars(record)["jobid"] not in own_jobs
        if event == LogEvent.JOB_INFO:  # a job of the user's rules is shown, unless it only collects targets
            return vars(record)["jobid"] not in own_jobs and bool(vars(record)["output"])
        text = str(record.msg)
        if event in ROUTINE_EVENTS or ROUTINE_MESSAGES.match(text) or FAILED_COMMAND.match(text):
            return False
        if isinstance(record.msg, str) and event is None:
            record.msg = wrap_line(record.msg)
        return True

    for handler in logger.handlers:
        if isinstance(handler, logging.StreamHandler) and not isinstance(handler, logging.FileHandler):
            handler.addFilter(is_shown)


def spare_full_disk(record: logging.LogRecord) -> bool:
    """Keep messages from a log on a full disk, where each prints a traceback. This is a logging filter."""
    for handler in logger.handlers:
        if isinstance(handler, logging.FileHandler):
            handler.addFilter(_has_room)  # it is added only once
    return True


def _has_room(record: logging.LogRecord) -> bool:
    with suppress(OSError):
        usage = shutil.disk_usage(".snakemake")
        return usage.free > MIN_LOG_BYTES or not usage.total  # some shares state no size
    return True


class StageProgress:
    """Logs a line when a stage is finished, and now and then during a long one."""

    def __init__(self) -> None:
        self._start = self._last_line = time.monotonic()
        self._planned = Counter[str]()
        self._done = Counter[str]()

    def add(self, jobs: Iterable[ScheduledJob]) -> None:
        """Count jobs that the run has to execute."""
        self._planned.update(map(_stage_of, jobs))

    def job_finished(self, job: ScheduledJob) -> None:
        """Count one of these jobs as done."""
        stage = _stage_of(job)
        self._done[stage] += 1
        done = self._done[stage]
        planned = self._planned[stage]
        now = time.monotonic()
        if done == planned or now - self._last_line >= MIN_LINE_SECONDS:
            self._last_line = now
            clock = format_clock(now - self._start)
            logger.info(f"{clock:>7}  {stage}: {done} of {plural(planned, 'job')} done")


def _stage_of(job: ScheduledJob) -> str:
    return next(stage for stage, rules in RULES_BY_STAGE.items() if job.rule in rules)
