"""Which short jobs share a process as one job of the rule `short_jobs`, and what such a *batch* requests.

Starting Python and PyTorch takes longer than most stages of a small specimen, and so does a cluster's queue.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from typing import Any

from emdiffuse.project.estimation import workload
from emdiffuse.project.running.cluster.groups import MAX_SHORT_JOB_SECONDS, ShortJob, form_groups
from emdiffuse.project.running.cluster.scheduling import Scheduling
from emdiffuse.project.running.invocation import parse_minutes
from emdiffuse.project.running.status.jobs import SILENT_END_PHRASE, ScheduledJob

DEFAULT_GROUP_MINUTES = 60
"""Estimated work in a batch, unless the resource `group_minutes` says otherwise."""

MAX_LOCAL_JOB_SECONDS = 60
"""Longest estimated time of a job in a batch on one machine, where only its start is saved."""

MAX_LISTED_JOBS = 1000
"""Most jobs that a local dry run lists one by one, which would take longer than all else that it does."""

SITE_KEYS = ("gpu", "gpu_model", "gres", "slurm_extra", "slurm_partition", "slurm_account", "qos")
"""The resources that a rule may get although the profile does not name them for it."""

VARIABLE = re.compile(r"\b(attempt|input|wildcards|threads)\b")
"""Marks a resource that differs from job to job."""


class Batching:
    """Forms the batches of the run that a `scheduling` belongs to."""

    def __init__(self, scheduling: Scheduling) -> None:
        self.scheduling = scheduling
        self.run = scheduling.run
        self.invocation = scheduling.invocation
        self.resources = cache(self._resources)

    def form(
        self, jobs: Sequence[ScheduledJob], earlier: Mapping[ScheduledJob, Sequence[ScheduledJob]]
    ) -> tuple[list[list[ScheduledJob]], ScheduledJob | None]:
        """Return batches of some jobs, which come after their `earlier` ones, and the job that awaits all.

        With ``--until``, Snakemake keeps only what the jobs of the named rules wait for. So these stay
        out of the batches. On a cluster, where that would take many submissions, only the shortest does, and
        waits for all batches. Otherwise there is no such job.
        """
        invocation = self.invocation
        is_shown = invocation.submits or self.hides_members(jobs)
        if not (is_shown and invocation.allows_batches and (max_seconds := self._max_seconds())):
            return [], None
        waiting = None
        if invocation.until:
            needed = {job for job in jobs if self.run.name_of(job.rule) in invocation.until}
            for job in reversed(jobs):
                needed.update(earlier[job] if job in needed else ())
            jobs = [job for job in jobs if job in needed]
            if jobs and invocation.submits:
                awaited = {other for job in jobs for other in earlier[job]}
                waiting = min((job for job in jobs if job not in awaited), key=self._seconds)
                jobs = [job for job in jobs if job is not waiting]

        # The jobs of earlier requests count like long ones.
        numbers = {job: number for number, job in enumerate(jobs)}
        needs = {
            numbers[job]: [numbers.setdefault(other, len(numbers)) for other in earlier[job]] for job in jobs
        }
        needs |= {number: [] for number in range(len(jobs), len(numbers))}
        short = {numbers[job]: description for job, description in self._short_jobs(jobs).items()}
        groups = form_groups(needs, short, max_seconds, None if invocation.submits else invocation.slots)
        return [[jobs[number] for number in sorted(group)] for group in groups], waiting

    def hides_members(self, jobs: Sequence[ScheduledJob]) -> bool:
        """Return whether Snakemake sees the batches of some jobs; a dry run usually lists each job."""
        invocation = self.invocation
        is_listed = len(jobs) <= MAX_LISTED_JOBS or invocation.submits or invocation.prints_commands
        return not (invocation.is_dry_run and is_listed)

    def _max_seconds(self) -> float:
        """Return the longest time that a batch may take."""
        given = self.scheduling.destinations.given("acquire") | self.invocation.limits
        minutes = parse_minutes(given.get("group_minutes", str(DEFAULT_GROUP_MINUTES)))
        limits = [self.scheduling.time_limit(rule) or math.inf for rule in self.run.rules if rule != "train"]
        return 60 * min(minutes, min(limits, default=math.inf) / workload.TIME_SAFETY_FACTOR)

    def _short_jobs(self, jobs: Sequence[ScheduledJob]) -> dict[ScheduledJob, ShortJob]:
        """Return the jobs that may share a process.

        A dataset whose job has ended its process in the previous run is left out: it would stop the rest.
        """
        config = self.run.config
        crashed = (
            job.wildcards.get("dataset") for job in self.run.record.read() if SILENT_END_PHRASE in job.reason
        )
        suspects = {config.origin(name) for name in crashed if name in config.datasets}
        kinds = {rule: self._kind(rule) for rule in self.run.batched_rules if self._may_batch(rule)}
        longest = MAX_SHORT_JOB_SECONDS if self.invocation.submits else MAX_LOCAL_JOB_SECONDS
        short = {}
        for job in jobs:
            if job.rule not in kinds or not workload.may_share_process(job.rule, job.wildcards):
                continue
            row = config.origin(job.wildcards["dataset"]) if "dataset" in job.wildcards else None
            seconds = self._seconds(job)
            if seconds <= longest and row not in suspects:
                # The libraries of a process keep the number of threads with which they were loaded.
                short[job] = ShortJob(row, (kinds[job.rule], self.threads([job])), seconds)
        return short

    def _may_batch(self, rule: str) -> bool:
        name = self.run.name_of(rule)
        own = self.scheduling.destinations.own(rule)
        threads = self.invocation.set_threads.get(name, "1")
        has_own_time = "runtime" in own or "mem" in own or not own.get("mem_mb", "0").isdecimal()
        varies = not threads.isdecimal() or any(
            VARIABLE.search(text) for text in self.resources(rule).values()
        )
        is_target = rule == "report" and self.invocation.names_rule(name)
        is_target |= name in self.invocation.until and not self.invocation.submits
        return not (self.scheduling.is_local(rule) or is_target or has_own_time or varies)

    def _kind(self, rule: str) -> tuple[object, ...]:
        """Return what the jobs of a batch have in common."""
        is_apart = rule in self.scheduling.gpu_rules and (
            self.invocation.submits or "gpu" in self.invocation.limits
        )
        resources = self.resources(rule)
        if not is_apart and not self.invocation.submits:
            resources = {key: text for key, text in resources.items() if key != "gpu"}
        return is_apart, *sorted(resources.items())

    def _seconds(self, job: ScheduledJob) -> float:
        return self.scheduling.workload.seconds(job.rule, job.wildcards)

    def threads(self, members: Sequence[ScheduledJob]) -> int:
        """Return the threads of a batch, which are those of each of its members."""
        return self.scheduling.workload.threads(members[0].rule, members[0].wildcards)

    def _resources(self, rule: str) -> dict[str, str]:
        """Return the resources of a rule that a batch takes over, as text."""
        destinations = self.scheduling.destinations
        values: dict[str, Any] = destinations.given(rule)
        if self.invocation.may_submit:
            values |= destinations.chosen_resources(rule)
        if rule in self.scheduling.gpu_rules:
            values.setdefault("gpu", self.scheduling.gpus[rule])
        keys = {*self._keys(), "unusable_gpu", "precision", "batch", "compile"}
        return {key: str(value) for key, value in values.items() if key in keys and value is not None}

    def _keys(self) -> set[str]:
        """Return the names of the resources that may differ between rules, except for memory and time."""
        named = {key for given in self.invocation.set_resources.values() for key in given}
        return {*SITE_KEYS, *named} - {"mem", "mem_mb", "runtime", "launcher", "requeues"}

    def requests(self, members_of: Callable[[Any], Sequence[ScheduledJob]]) -> dict[str, Any]:
        """Return the resources of the rule `short_jobs`; `members_of` takes the wildcards of a batch."""
        if not self.invocation.is_main:
            return {}
        scheduling = self.scheduling

        def runtime(wildcards: Any, attempt: int) -> int:
            members = members_of(wildcards)
            minutes = attempt * workload.requested_minutes(sum(map(self._seconds, members)))
            return min(minutes, *(scheduling.time_limit(job.rule) or minutes for job in members))

        def memory(wildcards: Any, attempt: int) -> int:
            return max(scheduling.memory(job.rule, job.wildcards, attempt) for job in members_of(wildcards))

        def per_core(wildcards: Any, attempt: int, threads: int) -> int:
            rule = members_of(wildcards)[0].rule
            return scheduling.memory_per_core(rule, memory(wildcards, attempt), threads)

        def taken_over(key: str) -> Callable[[Any], int | str | None]:
            def value(wildcards: Any) -> int | str | None:
                text = self.resources(members_of(wildcards)[0].rule).get(key)
                return int(text) if text and text.isdecimal() and str(int(text)) == text else text

            return value

        resources: dict[str, Any] = {key: taken_over(key) for key in self._keys()}
        if scheduling.default_memory_per_core:
            resources["mem_mb_per_cpu"] = per_core
        return resources | {"runtime": runtime, "mem_mb": memory}
