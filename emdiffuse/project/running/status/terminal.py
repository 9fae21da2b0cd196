"""Show the stages of a run in the terminal, in place of Snakemake's account of every job.

Snakemake's own ``--quiet rules`` would also hide its errors, and remove the jobs from its log file and from a
dry run. So a logging filter is added to the handlers that write to the terminal, and to no others. It hides
only messages that are known to be routine.
"""

import logging
import re
import time
from collections import Counter
from collections.abc import Container, Iterable

from snakemake.logging import logger
from snakemake_interface_logger_plugins.common import LogEvent

from emdiffuse.config.stages import RULES_BY_STAGE
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.runtime.progress import format_clock
from emdiffuse.runtime.wording import plural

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
    r"|SLURM run ID|Job \S+ has been submitted|Cleaning up SLURM log"
)
"""How the routine messages begin that have no event."""
MIN_LINE_SECONDS = 60
"""Least time between two lines on a stage that is not yet finished."""


def hide_routine_messages(own_jobs: Container[int]) -> None:
    """Keep routine messages from the terminal; `own_jobs` will have the numbers of our jobs."""

    def is_shown(record: logging.LogRecord) -> bool:
        event = getattr(record, "event", None)
        if record.levelno > logging.INFO:
            return True
        if event == LogEvent.JOB_INFO:  # a job of the user's rules is shown, unless it only collects targets
            return vars(record)["jobid"] not in own_jobs and bool(vars(record)["output"])
        return event not in ROUTINE_EVENTS and not ROUTINE_MESSAGES.match(str(record.msg))

    for handler in logger.handlers:
        if isinstance(handler, logging.StreamHandler) and not isinstance(handler, logging.FileHandler):
            handler.addFilter(is_shown)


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
