"""Repeat in the run's own output what its cluster jobs warn of, such as a GPU that they cannot use."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import cache

from emdiffuse.project.rules import GPU_RULES
from emdiffuse.project.running.status.jobs import Job

POLL_SECONDS = 20.0
"""Time between two checks of the jobs, which may run for days."""


class JobWarnings:
    """Passes each warning of the jobs that it follows to `warn`, once for all jobs of a rule."""

    def __init__(self, warn: Callable[[str], object]) -> None:
        self._warn_once = cache(warn)
        self._jobs: list[Job] = []
        self._lock = threading.Lock()
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._poll_until_ended, daemon=True)

    def follow(self, job: Job) -> None:
        """Start watching a submitted job, if it is of a kind that leaves warnings."""
        if job.rule not in GPU_RULES:
            return
        with self._lock:
            self._jobs.append(job)
        if self._thread.ident is None:
            self._thread.start()

    def end(self) -> None:
        """Stop watching, after passing on the last warnings."""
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
                for warning in job.warnings():
                    self._warn_once(f"warning: rule {job.rule}: {warning}")
