"""Repeat in the run's own output what its cluster jobs announce or warn of, such as an unusable GPU."""

import logging
from collections.abc import Callable
from functools import cache

from emdiffuse.project.running.status.jobs import ScheduledJob


class JobMessages:
    """Passes the level and text of each message of the jobs that it follows to `log`, once for all jobs."""

    def __init__(self, log: Callable[[int, str], object]) -> None:
        self._log_once = cache(log)
        self._jobs: list[ScheduledJob] = []

    def follow(self, job: ScheduledJob) -> None:
        """Start watching a submitted job."""
        self._jobs.append(job)

    def repeat(self) -> None:
        """Pass on the new messages, and stop watching the jobs that are done."""
        followed = self._jobs
        self._jobs = [job for job in followed if job.state != "done"]
        for job in followed:
            for level, text in job.messages():
                prefix = f"warning: rule {job.rule}: " if level > logging.INFO else ""
                self._log_once(level, f"{prefix}{text}")
