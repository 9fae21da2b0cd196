"""Keep a run on SLURM from failing at a temporary error, and from waiting for what cannot happen.

Snakemake's plugin submits whatever is ready, and waits for every job that SLURM has accepted. `SlurmWrappers`
hold a submission back until SLURM can take it. A thread meanwhile reads why the submitted jobs wait.

A job is *stuck* if it can never start; it is then cancelled. The run is at a *standstill* if it has stuck
jobs and no other job is queued or running; Snakemake is then stopped.
"""

import os
import signal
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import FrameType

from snakemake.logging import logger

from emdiffuse.project.rules import RULES
from emdiffuse.project.running.cluster.destinations import JobDestinations
from emdiffuse.project.running.invocation import Invocation, once_per_workflow
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.jobs import OWN_JOB_LIMIT_REASONS, QueuedJob, queued_jobs
from emdiffuse.runtime.slurm.watch import NOT_REQUEUED_MESSAGE, StuckJobMonitor, remedy_for
from emdiffuse.runtime.slurm.wrapping import SlurmWrappers, answered_words

MIN_POLL_SECONDS = 5.0
"""Seconds between two queries of the queue at the start."""
MAX_POLL_SECONDS = 60.0
"""Seconds to which that interval grows."""
TRANSIENT_REASONS = ("None", "BeginTime", "Cleaning", "Prolog")
"""Reasons that pass within moments, and are not worth a message."""


class QueueWatch:
    """Watches the SLURM jobs of one Snakemake process.

    A Snakefile may import our workflow as several modules, each of which is a *run*. A run registers by
    passing its `JobDestinations` to `add`. That object knows where the jobs are sent, and its attribute `run`
    gives access to the jobs and to the record of their states.
    """

    def __init__(self, invocation: Invocation) -> None:
        self._enclosing_job = os.environ.get("SLURM_JOB_ID", "")  # in which Snakemake itself runs, if any
        if invocation.names_slurm:
            # If the plugin finds itself in a job, it also removes the variables that lead to the controller.
            for name in commands.enclosing_job_variables():
                del os.environ[name]
        self._destinations: list[JobDestinations] = []  # one for each run
        self._clusters: set[str] = set()  # "" is the default cluster
        self._wrappers: SlurmWrappers | None = None

        # Shared between Snakemake's threads and the thread that polls the queue.
        self._poll_seconds = MIN_POLL_SECONDS
        self._monitor = StuckJobMonitor(logger.warning)
        self._is_giving_up = False  # tells the handler of SIGTERM that a standstill caused the signal
        self._has_ended = threading.Event()

    def add(self, destinations: JobDestinations) -> None:
        """Watch the jobs of a run, which is about to start."""
        self._destinations.append(destinations)
        if destinations.site_routes_jobs():
            os.environ["SINFO_PARTITION"] = "left-to-the-site"  # the plugin adds a default that sinfo lists
        self._clusters |= destinations.clusters()
        # The jobs that a killed run has left waiting would only start to stop again.
        earlier = {job.comment for job in destinations.run.record.read() if job.state == "submitted"}
        self._cancel(lambda job: job.comment in earlier and job.folder == str(Path.cwd()), "PENDING")
        if len(self._destinations) > 1:
            return  # the rest is set up once, for the first run
        if len(self._clusters) == 1 and "" not in self._clusters:  # the plugin's squeue names no cluster
            os.environ["SLURM_CLUSTERS"] = min(self._clusters)
        self._wrappers = SlurmWrappers(logger.warning)
        if threading.current_thread() is threading.main_thread():
            self._snakemakes_handler = signal.signal(signal.SIGTERM, self._terminate)
            threading.Thread(target=self._poll_until_ended, daemon=True).start()

    def stop_submitting(self) -> None:
        """Give up the submissions that wait, and all later ones."""
        if self._wrappers:
            self._wrappers.stop()

    def end(self) -> None:
        """Stop watching."""
        self._has_ended.set()
        if self._wrappers:
            self._wrappers.close()

    def _cancel(self, is_meant: Callable[[QueuedJob], bool], states: str = "") -> None:
        """Cancel some of the user's unfinished jobs; `states`, such as "PENDING", narrows the choice."""
        for cluster in self._clusters:
            if numbers := [job.number for job in queued_jobs(cluster, states) if is_meant(job)]:
                commands.run("scancel", *numbers, cluster=cluster)

    def _is_submitted(self, job: QueuedJob) -> bool:
        """Return whether Snakemake has submitted a job; another cluster may use its number for another."""
        return job.comment.startswith("rule_") and job.number in answered_words()

    def _terminate(self, number: int, frame: FrameType | None) -> None:
        """Handle SIGTERM, on which Snakemake would normally wait for its jobs.

        If Snakemake itself runs in a SLURM job, it has only seconds left; at a standstill, waiting is
        useless. In both cases, cancel the submitted jobs and stop at once.
        """
        self.stop_submitting()
        if self._has_ended.is_set() or not (self._enclosing_job or self._is_giving_up):
            if callable(self._snakemakes_handler):
                self._snakemakes_handler(number, frame)
            return
        self._has_ended.set()
        self._cancel(self._is_submitted)
        raise KeyboardInterrupt

    # The methods below run in the thread that polls the queue.

    def _poll_until_ended(self) -> None:
        """Check the queue at growing intervals; stop Snakemake if two checks in a row find a standstill."""
        was_at_a_standstill = False
        while not self._has_ended.wait(self._poll_seconds):
            self._poll_seconds = min(1.2 * self._poll_seconds, MAX_POLL_SECONDS)
            is_at_a_standstill = self.check_queue()
            if is_at_a_standstill and was_at_a_standstill:
                self._is_giving_up = True
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
                return
            if is_at_a_standstill:
                self._poll_seconds = MIN_POLL_SECONDS
            was_at_a_standstill = is_at_a_standstill

    def check_queue(self) -> bool:
        """Cancel stuck jobs, and return whether the run is at a standstill."""
        unfinished = []
        for cluster in self._clusters:
            queue = queued_jobs(cluster, "PENDING,CONFIGURING,RUNNING,SUSPENDED,COMPLETING,PREEMPTED")
            own = filter(self._is_submitted, queue)
            unfinished += [job for job in own if not self._cancel_if_stuck(job, cluster)]
            if any(job.number == self._enclosing_job for job in queue):
                self._cancel_own_job_if_blocking(queue)
        jobs = [job for destinations in self._destinations for job in list(destinations.run.jobs.values())]
        is_busy = bool(unfinished) or any(job.state == "submitted" for job in jobs)
        return any(job.is_stuck for job in jobs) and not is_busy

    def _cancel_if_stuck(self, queued: QueuedJob, cluster: str) -> bool:
        """Say why a job waits; cancel it and return True once it is clear that it cannot start."""
        destinations, members = self._members(queued.comment)
        seconds = self._monitor.seconds_in_situation(
            queued.number, (queued.state, queued.reason), time.monotonic()
        )
        minutes = destinations.stuck_minutes(members[0].rule if members else "")
        cause = self._monitor.cancellation_reason(queued, seconds, minutes, cluster)
        if queued.state == "PREEMPTED":
            self._poll_seconds = MIN_POLL_SECONDS
            if seconds:  # two queries in a row have shown it
                cause = f"{NOT_REQUEUED_MESSAGE}; start again to resume, or change `slurm_partition`"
        elif queued.state == "PENDING" and not remedy_for(queued.reason, queued.partition):
            reason = queued.reason.partition(",")[0]  # without a list of nodes
            if reason not in TRANSIENT_REASONS:
                self._monitor.warn_once(f"Jobs are waiting in the partition {queued.partition} ({reason}).")
        if not cause:
            return False

        self._monitor.warn_once(f"SLURM job {queued.number} {cause}.")
        record = destinations.run.record
        for job in members[:1]:  # the first of a batch is blamed
            record.update([job], state="failed", reason=f"{job.title} {cause}")
        record.update(members[1:], state="waiting")
        commands.run("scancel", queued.number, cluster=cluster)  # it takes up room in the queue
        return True

    def _members(self, comment: str) -> tuple[JobDestinations, list[ScheduledJob]]:
        """Return the run of the SLURM job with this comment, and the jobs in it, in the order of `RULES`."""
        for destinations in self._destinations:
            jobs = list(destinations.run.jobs.values())
            if members := [job for job in jobs if job.state == "submitted" and job.runs_in(comment)]:
                return destinations, sorted(members, key=lambda job: list(RULES).index(job.rule))
        return self._destinations[0], []

    def _cancel_own_job_if_blocking(self, queue: list[QueuedJob]) -> None:
        """Cancel the job that runs Snakemake if it alone uses up the user's limits."""
        others = [job for job in queue if job.number != self._enclosing_job and job.state != "PREEMPTED"]
        refusals = self._wrappers.errors() if self._wrappers else []
        reasons = [job.reason for job in others] or refusals or [""]
        is_blocked = all(job.state == "PENDING" for job in others) and all(
            OWN_JOB_LIMIT_REASONS.match(reason) for reason in reasons
        )
        seconds = self._monitor.seconds_in_situation(self._enclosing_job, is_blocked, time.monotonic())
        problem = f"Snakemake's own job holds up the others ({reasons[0]})"
        remedy = "run Snakemake on the login node, or lower the resources of its jobs"
        if is_blocked and self._monitor.warn_and_check_timeout(
            problem, remedy, seconds, self._destinations[0].stuck_minutes()
        ):
            logger.error(
                f"error: no job can start beside the one that runs Snakemake ({reasons[0]}); {remedy}"
            )
            commands.run("scancel", self._enclosing_job)


queue_watch = once_per_workflow(QueueWatch)
