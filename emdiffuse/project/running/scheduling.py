"""What the jobs of a run request from a cluster: their time, and the groups in which short ones run."""

from __future__ import annotations

import json
import math
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import Any

from emdiffuse.project.estimation import workload
from emdiffuse.project.running.batches import MAX_JOBS, MIN_PARTS, SHORT_SECONDS, ShortJob, form_batches
from emdiffuse.project.running.jobs import PARTS, RULES
from emdiffuse.project.running.run import Run
from emdiffuse.runtime import machine

GROUP_PREFIX = "short-"
"""The beginning of the names under `group-components` in the profile that short jobs may use."""
UNGROUPED = (
    "Each job is submitted on its own; to group short ones, copy `resources`, `group-components` and "
    "`__use_yte__` from the profile that `emdiffuse init` writes, or set `group_minutes` to 0."
)


class Scheduling:
    """The requests of the jobs of a `run`. `limits` has the largest number of workers by rule."""

    def __init__(self, run: Run) -> None:
        self.run, self.invocation, self.limits = run, run.invocation, dict[str, int]()
        minutes = self._frozen("group minutes", lambda: self.invocation.limits.get("group_minutes"))
        self._group_minutes = None if minutes is None else int(minutes)
        self._groups: dict[str, tuple[str, float]] = {}  # `groups`, once Snakemake has asked for them

    @cached_property
    def workload(self) -> workload.Workload:
        """The size of the work, which all jobs must agree on."""
        run = self.run

        def measure() -> dict[str, Any]:
            sizes = workload.measure(run.config, run.folder, lambda name: run.raw(name).paths)
            gpu = any(self._resources("restore").get(key, "0") != "0" for key in ("gpu", "gres"))
            return {**sizes, "gpu": gpu, "batched": self.invocation.submits and self._group_minutes != 0}

        return workload.Workload(**self._frozen("workload", measure), limits=self.limits)

    @property
    def submits_training(self) -> bool:
        """Whether the rule `train` only submits the training, and follows it."""
        return any(given.get("launcher") == "submitit" for given in self.invocation.set_resources.values())

    def minutes(
        self,
        rule: str,
        wildcards: Mapping[str, str],
        attempt: int,
        fixed: int | None = None,
        skipped: float = 0.0,
    ) -> int:
        """Return the time that a job requests: that of its work or a `fixed` one, more with each attempt.

        Snakemake adds up the times of a group, whose first job therefore requests the time of all. For
        `skipped` see `Workload.seconds`.
        """
        seconds = self.workload.seconds(rule, wildcards, skipped) or 0
        _, seconds = self._groups.get(_key(rule, wildcards), ("", seconds))
        if not (seconds or fixed):
            return 0
        minutes = (fixed or workload.requested_minutes(seconds)) * attempt
        return min(minutes, self.time_limit(rule) or minutes)

    def time_limit(self, rule: str) -> int | None:
        """Return the longest time that the jobs of a rule may request, by the profile and the partitions."""
        given = self._resources(rule)
        limits = [self._partition_limits.get(name) for name in given.get("slurm_partition", "").split(",")]
        if given.get("time_limit", "").isdecimal():
            limits.append(int(given["time_limit"]))
        return min(filter(None, limits), default=None)

    def warnings(self) -> Iterator[str]:
        """Yield what is amiss in the profile: times that jobs cannot have, and missing groups."""
        for rule in self.run.rules.keys() - {"train"}:  # the training is submitted within the limit
            minutes, limit = self._set_runtime(rule), self.time_limit(rule)
            if minutes.isdecimal() and limit and int(minutes) > limit:
                yield f"`runtime` of the rule {rule} exceeds the limit of {limit} minutes; lower or remove it"
        has_many = len(self.run.config.datasets) >= MIN_PARTS
        if has_many and self.workload.batched and not (self.may_group and self._group_names):
            yield UNGROUPED

    @property
    def may_group(self) -> bool:
        """Whether there are enough datasets for groups to matter; Snakemake then ignores ``localrules``."""
        return len(self.run.config.datasets) >= MIN_PARTS and bool(self._group_minutes)

    @property
    def slot(self) -> int:
        """The `group_minutes` that a short job takes: all, so that those of a group run one after another."""
        return (self._group_minutes or 0) if self.may_group and self.workload.batched else 0

    def group(self, rule: str, wildcards: Mapping[str, str]) -> str | None:
        """Return the name of the group of a job, if it has one."""
        member = self.groups.get(_key(rule, wildcards))
        return member[0] if member else None

    @cached_property
    def groups(self) -> dict[str, tuple[str, float]]:
        """The group of each grouped job, and for the first job of a group the estimated seconds of all.

        Snakemake asks for groups once it knows which jobs must run.
        """
        self._groups = self._frozen("groups", self._form_groups)
        return self._groups

    def _form_groups(self) -> dict[str, tuple[str, float]]:
        if not (self.slot and self._group_names):
            return {}
        jobs = self.invocation.jobs
        needed_by: dict[int, list[int]] = {number: [] for number, job in jobs.items() if job.runs}
        for number in needed_by:
            for earlier in filter(needed_by.__contains__, jobs[number].needs):
                needed_by[earlier].append(number)
        limits = [self.time_limit(rule) or math.inf for rule in self.run.rules if rule != "train"]
        max_seconds = 60 * min(self.slot, min(limits, default=math.inf) / workload.MARGIN)
        short, groups = self._short_jobs(), {}
        for name, batch in zip(self._group_names, form_batches(needed_by, short, max_seconds), strict=False):
            del self.invocation.free_groups[name]
            total = sum(short[number].seconds for number in batch)
            for number in batch:
                job = self.run.jobs[number]
                groups[_key(job.rule, job.wildcards)] = (name, total if number == batch[0] else 0.0)
        return groups

    def _short_jobs(self) -> dict[int, ShortJob]:
        """Return the jobs that may be grouped. A dataset that is likely to fail would stop its group."""
        run, short = self.run, {}
        doubtful = {job.wildcards.get("dataset") for job in run.record.read() if job.reason}
        for number, job in run.jobs.items():
            if job.state == "done" or job.rule in PARTS:
                continue
            if run.rules[job.rule].changes != "nothing" or self._set_runtime(job.rule):
                continue
            if (seconds := self.workload.seconds(job.rule, job.wildcards)) and seconds <= SHORT_SECONDS:
                name = job.wildcards["dataset"]
                short[number] = ShortJob(run.config.origin(name), self._kind(job.rule), seconds)
                if job.rule == "acquire" and not run.raw(name).seems_convertible():
                    doubtful.add(name)
        rows = {run.config.origin(name) for name in doubtful if name in run.config.datasets}
        return {number: job for number, job in short.items() if job.row not in rows}

    def _kind(self, rule: str) -> tuple[tuple[str, str], ...]:
        """Return the resources that the jobs of a group share: all but memory, disk and time."""
        resources = sorted(self._resources(rule).items())
        return tuple(item for item in resources if not item[0].startswith(("mem", "disk", "runtime")))

    def _resources(self, rule: str) -> dict[str, str]:
        return self.invocation.resources(self.run.name_of(rule))

    def _set_runtime(self, rule: str) -> str:
        return self.invocation.set_resources.get(self.run.name_of(rule), {}).get("runtime", "")

    def _frozen(self, key: str, compute: Callable[[], Any]) -> Any:
        return self.invocation.snapshot.frozen(f"{key} of {self.run.folder}", compute)

    @cached_property
    def _group_names(self) -> list[str]:
        sizes = self.invocation.free_groups
        return [name for name in sizes if name.startswith(GROUP_PREFIX) and sizes[name] >= MAX_JOBS]

    @cached_property
    def _partition_limits(self) -> dict[str, int | None]:
        asked = self.invocation.is_main and any("slurm_partition" in self._resources(rule) for rule in RULES)
        return {partition.name: partition.minutes for partition in machine.partitions()} if asked else {}


def _key(rule: str, wildcards: Mapping[str, str]) -> str:
    return json.dumps([rule, *sorted(wildcards.items())])
