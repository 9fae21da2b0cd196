"""Notice jobs that cannot start, both those of Snakemake and training jobs.

A *reason* is SLURM's code for why a job is pending. A *situation* is any value by which the caller describes
the state of a job; the job's clock starts again whenever that value changes.
"""

import re
from collections.abc import Callable, Hashable
from functools import cache

from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.jobs import JobState, QueuedJob
from emdiffuse.runtime.wording import plural

PERSISTENT_REASONS = {
    r"(QOS|Assoc)Max(WallDuration|\w+Minutes)PerJob|PartitionTimeLimit": "lower `time_limit` or `runtime`",
    r"(QOS|Assoc)MaxGRESPer(Job|Node)|QOSMinGRES": "change `gpu` or `slurm_partition`",
    r"(QOS|Assoc)MaxCpuPer(Job|Node)|QOSMinCpu": "change `set-threads`",
    r"(QOS|Assoc)MaxMem(ory)?Per(Job|Node)|QOSMinMemory|MaxMemPerLimit": "change `mem_mb`",
    r"(QOS|Assoc)MaxNodePerJob|QOSMinNode": "change `nodes`",
    r"(QOS|Assoc)Max\w+Per(Job|Node)|QOSMin": "change `set-threads`, `mem_mb` or `gpu`",
    r"AccountNotAllowed|InvalidAccount|Job's.account.not": "change `slurm_partition` or `slurm_account`",
    r"uid.\d+.not.in.group": "change `slurm_partition`",
    r"QOSNotAllowed|InvalidQOS|Job's.QOS.not": "change `slurm_partition` or `qos`",
    r"Partition(Config|CpuLimit)": "change `slurm_partition` or the size of the job",
    r"BadConstraints": "change `slurm_partition`, `constraint` or the size of the job",
    r"Reservation(Deleted|Invalid|.\S+.(was.deleted|is.invalid))": "remove `slurm-reservation`",
    r"DependencyNeverSatisfied": "remove the dependency from `slurm_extra`",
    r".*fail.*requeued.held|JobHoldMaxRequeue": "list faulty nodes in `slurm-exclude-failed-nodes`",
}
"""Patterns of the pending reasons that seldom go away by waiting, each with what to change in a profile.

Where SLURM has a description of a reason, it shows that instead of the code, and scontrol writes its spaces
as underscores. The descriptions are the values of ``state_desc`` in the source of slurmctld.
"""
STUCK_MINUTES = 5
"""How long such a reason must last before a job is cancelled. By default, SLURM checks once a minute."""
NEVER_STARTS_MESSAGE = "can never start"
NOT_REQUEUED_MESSAGE = "was preempted, and SLURM does not run it again"


class StuckJobMonitor:
    """Tracks how long each job has been in its current situation, and gives each warning once."""

    def __init__(self, warn: Callable[[str], object]) -> None:
        self.warn_once = cache(warn)
        self._enforces_accounts = cache(_enforces_accounts)
        self._situations: dict[str, tuple[Hashable, float]] = {}

    def seconds_in_situation(self, job: str, situation: Hashable, now: float) -> float:
        """Record the situation of a job at time `now`, and return for how many seconds it has been in it."""
        previous, since = self._situations.get(job, (situation, now))
        if situation != previous:
            since = now
        self._situations[job] = situation, since
        return now - since

    def warn_and_check_timeout(self, problem: str, remedy: str, seconds: float, minutes: int) -> bool:
        """Warn of a problem, and return whether it has lasted long enough to cancel the job.

        * seconds: how long the problem has lasted.
        * minutes: how long it may last; 0 for no limit.
        """
        if minutes:
            duration = plural(minutes, "minute")
            remedy = f" for {duration} (`stuck_minutes`), the job is cancelled, and you should {remedy}"
        else:
            remedy = f", {remedy}"
        self.warn_once(f"{problem}; if this lasts{remedy}.")
        return 0 < 60 * minutes <= seconds

    def cancellation_reason(
        self, job: JobState | QueuedJob, seconds: float, minutes: int, cluster: str = ""
    ) -> str:
        """Return why a pending job should be cancelled, or "" if it may still start.

        `seconds` is how long the job has been in its situation, and `minutes` is the limit, as in
        `warn_and_check_timeout`.
        """
        remedy = remedy_for(job.reason, job.partition)
        if job.state != "PENDING" or remedy is None:
            return ""
        if job.reason == "InvalidAccount" and not self._enforces_accounts(cluster):
            minutes = 0  # never cancel: SLURM 23.11 then shows this reason for any job that waits
        where = f"in the partition {job.partition} ({job.reason})"
        if self.warn_and_check_timeout(f"A job is waiting {where}", remedy, seconds, minutes):
            return f"{NEVER_STARTS_MESSAGE} {where}; {remedy}"
        return ""


def remedy_for(reason: str, partition: str) -> str | None:
    """Return what to change if the reason of a pending job lasts, or None if waiting will do."""
    if "," in partition:  # the job has several partitions, and the reason may concern only one
        return None
    return next((remedy for pattern, remedy in PERSISTENT_REASONS.items() if re.match(pattern, reason)), None)


def _enforces_accounts(cluster: str) -> bool:
    settings = commands.parse_settings(commands.output("scontrol", "show", "config", cluster=cluster) or "")
    return "associations" in settings.get("AccountingStorageEnforce", "")
