"""Query the states of SLURM jobs, and requeue jobs.

Conventions
-----------
* SLURM lists a job until some minutes after its end (MinJobAge in slurm.conf).
* Accounting (sacct) is never used: many clusters have none, and sacct would then wait forever.
* A *reason* is SLURM's code for why a job waits or is refused; see
  https://slurm.schedmd.com/job_reason_codes.html.
"""

import os
import re
from collections import defaultdict
from typing import NamedTuple

from emdiffuse.runtime.errors import LaunchError
from emdiffuse.runtime.slurm import commands

OWN_JOB_LIMIT_REASONS = re.compile(r"QOSMax\w+PerUser|AssocMax(Submit)?Job")
"""The reasons for waiting that last until some of the user's own jobs end."""


class JobState(NamedTuple):
    """The state of a job as reported by scontrol. Its times are in seconds."""

    name: str
    state: str
    reason: str
    nodes: str
    exit_code: str
    restarts: int
    preempted: bool = False
    partition: str = ""
    time_limit: int | None = None
    run_time: int | None = None


class QueuedJob(NamedTuple):
    """A job as listed by squeue, with the `folder` from which it was submitted."""

    number: str
    state: str
    partition: str
    reason: str
    folder: str
    comment: str


def parse_job(text: str) -> JobState:
    """Parse a line of ``scontrol --oneliner show job``."""
    record = defaultdict(str, commands.parse_record(text))
    return JobState(
        name=record["JobName"],
        state=record["JobState"],
        reason=record["Reason"],
        nodes=record["NodeList"].replace("(null)", ""),
        exit_code=record["ExitCode"],
        restarts=int(record.get("Restarts", 0)),
        preempted=record["PreemptTime"][:1].isdecimal(),  # a date, rather than a word such as "None"
        partition=record["Partition"],
        time_limit=commands.parse_seconds(record["TimeLimit"]),
        run_time=commands.parse_seconds(record["RunTime"]),
    )


def query_job(job: str) -> JobState | None:
    """Return the state of a job, or None if SLURM does not know it."""
    process = commands.run(
        "scontrol", "--oneliner", "show", "job", job, seconds=commands.LONG_TIMEOUT_SECONDS
    )
    if process is None:
        raise LaunchError(f"SLURM does not respond about job {job}")
    if process.returncode and "Invalid job id" in process.stderr:
        return None
    if process.returncode or "JobState=" not in process.stdout:
        raise LaunchError(f"SLURM does not respond about job {job}: {process.stderr.strip()}")
    return parse_job(process.stdout)


def enclosing_job_state(job: str) -> JobState:
    """Return the state of the job in which this process runs; it is empty if SLURM does not respond."""
    return parse_job(commands.output_with_retries("scontrol", "--oneliner", "show", "job", job) or "")


def queued_jobs(cluster: str = "", states: str = "") -> list[QueuedJob]:
    """Return the user's unfinished jobs, or those in the given comma-separated `states`."""
    options = [f"--states={states}"] if states else []
    text = commands.output(
        "squeue", "--me", "--all", "--noheader", "--format=%i|%T|%P|%r|%Z|%k", *options, cluster=cluster
    )
    return [QueuedJob(**row) for row in commands.parse_table(text or "", QueuedJob._fields)]


def is_preempted(job: str) -> bool:
    """Return whether a job has been preempted and is in its grace period."""
    state = enclosing_job_state(job)
    # SLURM reports SIGNALING until all nodes have confirmed the signal.
    return state.preempted and state.state in ("RUNNING", "SIGNALING")


def requeue(job: str) -> None:
    """Put a running job back into the queue."""
    commands.output_with_retries("scontrol", "requeue", job)


def requeue_if_preempted() -> None:
    """Requeue the job in which this process runs, if it has been preempted and is in its grace period.

    SLURM would treat a job that exits by itself as failed, and not run it again.
    """
    job = os.environ.get("SLURM_JOB_ID")
    if job and is_preempted(job):
        requeue(job)
