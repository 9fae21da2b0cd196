"""Repeat in the run's own output what its cluster jobs announce or warn of, such as an unusable GPU."""

import logging
import threading
from collections.abc import Callable
from functools import cache

from emdiffuse.project.running.status.jobs import ScheduledJob

POLL_SECONDS = 20.0
"""Time between two checks of the jobs, which may run for days."""


class JobMessages:
    """Passes the level and text of each message of the jobs that it follows to `log`, once for all jobs."""

    def __init__(self, log: Callable[[int, str], object]) -> None:
        self._log_once = cache(log)
        self._jobs: list[ScheduledJob] = []
        self._lock = threading.Lock()
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._poll_until_ended, daemon=True)

    def follow(self, job: ScheduledJob) -> None:
        """Start watching a submitted job."""
        with self._lock:
            self._jobs.append(job)
        if self._thread.ident is None:
            self._thread.start()

    def end(self) -> None:
        """Stop watching, after passing on the last messages."""
        self._has_ended.set()
        self._poll()

    def _poll_until_ended(self) -> None:
        while not self._has_ended.wait(POLL_SECONDS):
            self._poll()

    def _poll(self) -> None:
        with self._lock:
            followed = self._jobs
            self._jobs = [job for job in followed if job.state != "done"]
            for job in followed:
                for level, text in job.messages():
                    prefix = f"warning: rule {job.rule}: " if level > logging.INFO else ""
                    self._log_once(level, f"{prefix}{text}")
