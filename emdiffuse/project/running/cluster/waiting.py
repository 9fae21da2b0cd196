"""Keep a run on SLURM from failing at a full queue, and from waiting for what cannot happen.

Snakemake's plugin submits whatever is ready, and waits for every job that SLURM has accepted. Snakemake logs
each job before it hands it to the plugin, so a filter on its logger can hold that job back until the queue
has room. A thread meanwhile reads why the submitted jobs wait.
"""

from __future__ import annotations

import logging
import os
import re
import signal
import sys
import threading
import time
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from types import FrameType
from typing import Any

from snakemake.logging import logger
from snakemake_interface_logger_plugins.common import LogEvent

from emdiffuse.config import layout
from emdiffuse.project.rules import RULES
from emdiffuse.project.running.cluster.destinations import Destinations
from emdiffuse.project.running.cluster.sbatch import as_request, hide_default_partition
from emdiffuse.project.running.invocation import Invocation, once_per_workflow
from emdiffuse.project.running.run import Run
from emdiffuse.project.running.status.jobs import NEVER_STARTS, NOT_REQUEUED
from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.jobs import (
    FULL_QUEUE,
    OWN_JOBS,
    Queued,
    Suspicion,
    patience_for,
    queued_jobs,
    remedy_for,
)
from emdiffuse.runtime.slurm.trials import Trials
from emdiffuse.training import slurm

SUBMITTED = re.compile(r"Job \S+ has been submitted with SLURM jobid (\d+)")
"""The message of the plugin."""
SHORTEST_PAUSE, LONGEST_PAUSE = 5.0, 60.0
"""Seconds between two queries, which grow while nothing is submitted."""
SUBMISSION_SECONDS = 30.0
"""Longest wait for the plugin to submit the previous job."""
USUAL_REASONS = ("None", "BeginTime", "Cleaning", "Prolog")
"""Reasons that pass within moments, and are not worth a message."""
SUBMISSIONS = layout.workflow_state(Path()) / "submissions.txt"
"""The folder of the latest run, and then the numbers of its jobs, one in each line."""


class QueueWatch:
    """The watch over the SLURM jobs of one Snakemake, whose modules each `add` their run."""

    def __init__(self, invocation: Invocation) -> None:
        self._enclosing_job = os.environ.get("SLURM_JOB_ID", "")  # the plugin will remove the variable
        self._invocation = invocation
        self._runs: list[Run] = []
        self._destinations: list[Destinations] = []
        self._clusters: set[str] = set()
        self._submitted: dict[str, str] = {}  # the cluster of each job that is not known to have ended
        self._latest_cluster = ""
        self._has_submitted = threading.Event()
        self._has_ended = threading.Event()
        self._opens_group = False
        self._asks_for_room = False
        self._full_queue = ""  # the reason, while a job is held back
        self._pause = SHORTEST_PAUSE
        self._said: set[str] = set()
        self._suspects: dict[str, Suspicion] = {}
        self._preempted: set[str] = set()
        self._gives_up = False

    def add(self, run: Run, destinations: Destinations) -> None:
        """Watch the jobs of a run, which is about to start."""
        self._runs.append(run)
        self._destinations.append(destinations)
        if destinations.site_routes_jobs():
            hide_default_partition()
        self._clusters |= destinations.clusters()
        self._asks_for_room |= destinations.limits_the_queue()
        if len(self._runs) > 1:
            return
        if len(self._clusters) == 1 and "" not in self._clusters:  # the plugin's squeue names no cluster
            os.environ["SLURM_CLUSTERS"] = min(self._clusters)
        self._cancel_earlier_jobs()
        self._has_submitted.set()
        logger.addFilter(self._notice)
        if threading.current_thread() is threading.main_thread():
            self._snakemakes_handler = signal.signal(signal.SIGTERM, self._terminate)
            threading.Thread(target=self._watch, daemon=True).start()

    def end(self) -> None:
        """Stop watching."""
        self._has_ended.set()

    def _cancel_earlier_jobs(self) -> None:
        """Cancel the jobs that a killed run has left waiting. They would only start to stop again."""
        folder = str(Path.cwd())
        with suppress(OSError):
            earlier = SUBMISSIONS.read_text(encoding="utf-8", errors="surrogateescape").splitlines()
            if earlier[:1] == [folder]:  # and not the folder that this one was copied from
                for cluster in self._clusters:
                    for job in queued_jobs(cluster, "PENDING"):
                        if job.number in earlier and _is_snakemakes(job):
                            commands.run("scancel", job.number, cluster=cluster)
        with suppress(OSError):
            SUBMISSIONS.write_text(f"{folder}\n", encoding="utf-8", errors="surrogateescape")

    # The methods below run in Snakemake's threads.

    def _notice(self, record: Any) -> bool:
        """Act on a record before it is logged."""
        event = getattr(record, "event", None)
        if event == LogEvent.GROUP_INFO:
            self._opens_group = True
        elif event == LogEvent.JOB_INFO:
            is_submission = self._opens_group or not (record.local or getattr(record, "indent", False))
            self._opens_group = False
            if is_submission:
                self._wait_for_room(dict(record.resources.items()))
        elif event in (LogEvent.JOB_ERROR, LogEvent.GROUP_ERROR):
            refusal = f"{getattr(record, 'rule_msg', '')} {getattr(sys.exception(), 'output', '')}"
            if FULL_QUEUE.search(refusal):  # a limit that we could not see; the retry waits
                self._asks_for_room = True
            self._has_submitted.set()
        elif record.levelno == logging.INFO and (submission := SUBMITTED.match(str(record.msg))):
            self._record_submission(submission[1])
        return True

    def _wait_for_room(self, resources: Mapping[str, Any]) -> None:
        """Return when SLURM would accept another job with these resources."""
        if self._asks_for_room or len(self._clusters) > 1:
            self._has_submitted.wait(SUBMISSION_SECONDS)  # the previous job counts too
        self._has_submitted.clear()
        self._latest_cluster = slurm.cluster_of(resources)
        pause = SHORTEST_PAUSE
        while self._asks_for_room and (limit := self._limit_reached(resources)):
            self._full_queue = limit
            self._say_once(f"The queue is full ({limit}); further jobs are submitted as others end.")
            time.sleep(pause)
            pause = min(pause + 1, LONGEST_PAUSE)
        self._full_queue = ""

    def _limit_reached(self, resources: Mapping[str, Any]) -> str:
        """Return the limit on queued jobs by which sbatch would refuse a job now, if any."""
        request = as_request(resources, self._invocation.slurm_settings)
        limit = FULL_QUEUE.search(Trials().verdict(request).words)
        return limit[0] if limit else ""

    def _record_submission(self, number: str) -> None:
        self._submitted[number] = self._latest_cluster
        self._pause = SHORTEST_PAUSE
        self._has_submitted.set()
        with suppress(OSError), SUBMISSIONS.open("a", encoding="utf-8") as file:
            file.write(f"{number}\n")

    def _terminate(self, number: int, frame: FrameType | None) -> None:
        """Handle SIGTERM. Snakemake would wait for its jobs, but as a job it has only seconds left."""
        if self._has_ended.is_set() or not (self._enclosing_job or self._gives_up):
            if callable(self._snakemakes_handler):
                self._snakemakes_handler(number, frame)
            return
        self.end()
        for cluster in self._clusters:
            if jobs := [job for job, where in list(self._submitted.items()) if where == cluster]:
                commands.run("scancel", *jobs, cluster=cluster)
        raise KeyboardInterrupt

    # The methods below run in the thread of the watch.

    def _watch(self) -> None:
        was_at_a_standstill = False
        last_query = time.monotonic()
        while not self._has_ended.wait(1):
            if time.monotonic() - last_query < self._pause:
                continue
            self._pause = min(1.2 * self._pause, LONGEST_PAUSE)
            is_at_a_standstill = self.look()
            last_query = time.monotonic()
            if is_at_a_standstill and was_at_a_standstill:
                self._gives_up = True
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
                return
            if is_at_a_standstill:
                self._pause = SHORTEST_PAUSE
            was_at_a_standstill = is_at_a_standstill

    def look(self) -> bool:
        """Act on the queue, and return whether only jobs that were given up are left."""
        unfinished = []
        for cluster in self._clusters:
            submitted = [job for job, where in list(self._submitted.items()) if where == cluster]
            queue = queued_jobs(cluster, "PENDING,CONFIGURING,RUNNING,SUSPENDED,COMPLETING,PREEMPTED")
            ours = [job for job in queue if job.number in submitted and _is_snakemakes(job)]
            unfinished += [job for job in ours if not self._give_up_if_stuck(job, cluster)]
            if any(job.number == self._enclosing_job for job in queue):
                self._end_if_in_own_way(queue)
        jobs = [job for run in self._runs for job in list(run.jobs.values())]
        is_busy = bool(unfinished) or any(job.state == "submitted" for job in jobs)
        return any(job.is_stuck for job in jobs) and not is_busy

    def _give_up_if_stuck(self, queued: Queued, cluster: str) -> bool:
        """Cancel a job and return True if waiting for it has proved to be in vain."""
        cause = self._lasting_cause(queued, cluster) or self._final_preemption(queued)
        if not cause:
            return False
        logger.warning(f"SLURM job {queued.number} {cause}.")
        self._record_failure(queued.comment, cause)
        commands.run("scancel", queued.number, cluster=cluster)  # it takes up room in the queue
        del self._submitted[queued.number]
        return True

    def _lasting_cause(self, queued: Queued, cluster: str) -> str:
        """Say at once why a job waits, and return why it is given up once that has lasted."""
        suspicion = self._suspects.pop(queued.number, None)
        if queued.state != "PENDING" or queued.reason in USUAL_REASONS:
            return ""
        remedy = remedy_for(queued.reason, queued.partition)
        if remedy is None:
            reason = queued.reason.partition(",")[0]  # without a list of nodes
            self._say_once(f"Jobs are waiting in the partition {queued.partition} ({reason}).")
            return ""
        where = f"in the partition {queued.partition} ({queued.reason})"
        if suspicion is None or suspicion.reason != queued.reason:
            minutes = patience_for(queued.reason, self._stuck_minutes(queued.comment), cluster)
            suspicion = Suspicion(queued.reason, time.monotonic(), minutes)
            self._say_once(f"A job is waiting {where}; {suspicion.advice(remedy)}.")
        self._suspects[queued.number] = suspicion
        if suspicion.is_confirmed(time.monotonic()):
            return f"{NEVER_STARTS} {where}; {remedy}"
        return ""

    def _final_preemption(self, queued: Queued) -> str:
        """Return why a job is given up if two queries in a row show that SLURM has ended it."""
        if queued.state != "PREEMPTED":
            self._preempted.discard(queued.number)
        elif queued.number in self._preempted:
            return f"{NOT_REQUEUED}; start again to resume, or change `slurm_partition`"
        else:
            self._preempted.add(queued.number)
            self._pause = SHORTEST_PAUSE
        return ""

    def _stuck_minutes(self, comment: str) -> int:
        """Return the setting for the job with this comment, or the general one if it is not ours."""
        for destinations in self._destinations:
            for job in list(destinations.run.jobs.values()):
                if job.runs_in(comment):
                    return destinations.stuck_minutes(job.rule)
        return self._destinations[0].stuck_minutes()

    def _record_failure(self, comment: str, cause: str) -> None:
        """Blame the job with this comment, or the first of its group."""
        for run in self._runs:
            members = [
                job for job in list(run.jobs.values()) if job.state == "submitted" and job.runs_in(comment)
            ]
            members.sort(key=lambda job: list(RULES).index(job.rule))
            for job in members[:1]:
                run.record.update([job], state="failed", reason=f"{job.name}: the job `{job.rule}` {cause}")
            run.record.update(members[1:], state="waiting")

    def _end_if_in_own_way(self, queue: list[Queued]) -> None:
        """End the job that runs Snakemake if it alone uses up what the user may have at a time."""
        others = [job for job in queue if job.number != self._enclosing_job and job.state != "PREEMPTED"]
        reasons = [job.reason for job in others] or [self._full_queue]
        is_blocked = all(job.state == "PENDING" for job in others) and all(map(OWN_JOBS.match, reasons))
        if not is_blocked:
            self._suspects.pop(self._enclosing_job, None)
            return
        now = time.monotonic()
        suspicion = Suspicion(reasons[0], now, self._destinations[0].stuck_minutes())
        suspicion = self._suspects.setdefault(self._enclosing_job, suspicion)
        remedy = "run Snakemake on the login node, or lower the resources of its jobs"
        self._say_once(f"Snakemake's own job holds up the others ({reasons[0]}); {suspicion.advice(remedy)}.")
        if suspicion.is_confirmed(now):
            logger.error(
                f"error: no job can start beside the one that runs Snakemake ({reasons[0]}); {remedy}"
            )
            commands.run("scancel", self._enclosing_job)

    def _say_once(self, message: str) -> None:
        if message not in self._said:
            self._said.add(message)
            logger.warning(message)


def _is_snakemakes(job: Queued) -> bool:
    return job.comment.startswith("rule_")


queue_watch = once_per_workflow(QueueWatch)
