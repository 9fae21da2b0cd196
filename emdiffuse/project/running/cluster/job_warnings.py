"""Repeat in the run's own output what its cluster jobs warn of, such as a GPU that they cannot use."""

from __future__ import annotations

import threading
from collections.abc import Callable
from functools import cache

from emdiffuse.project.running.cluster.destinations import GPU_RULES
from emdiffuse.project.running.status.jobs import Job

PAUSE_SECONDS = 20.0
"""Time between two looks at the jobs, which may run for days."""


class JobWarnings:
    """Passes each warning of the jobs that it follows to `warn`, once for all jobs of a rule."""

    def __init__(self, warn: Callable[[str], object]) -> None:
        self._warn_once = cache(warn)
        self._jobs: list[Job] = []
        self._lock = threading.Lock()
        self._has_ended = threading.Event()
        self._thread = threading.Thread(target=self._keep_looking, daemon=True)

    def follow(self, job: Job) -> None:
        """Look at a job that was submitted from now on, if it is of a kind that leaves warnings."""
        if job.rule not in GPU_RULES:
            return
        with self._lock:
            self._jobs.append(job)
        if self._thread.ident is None:
            self._thread.start()

    def end(self) -> None:
        """Look for the last time."""
        self._has_ended.set()
        self._look()

    def _keep_looking(self) -> None:
        while not self._has_ended.wait(PAUSE_SECONDS):
            self._look()

    def _look(self) -> None:
        with self._lock:
            followed = self._jobs
            self._jobs = [job for job in followed if job.state != "done"]
            for job in followed:
                for warning in job.warnings():
                    self._warn_once(f"warning: rule {job.rule}: {warning}")
