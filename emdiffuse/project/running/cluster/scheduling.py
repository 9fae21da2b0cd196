"""What the jobs of a run request from a cluster: their time, their memory and their GPUs."""

import math
import os
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

from snakemake_interface_common.exceptions import WorkflowError

from emdiffuse.config import layout
from emdiffuse.project.estimation import workload
from emdiffuse.project.estimation.capacity import fields_of_cluster
from emdiffuse.project.estimation.workload import DEFAULT_CORES
from emdiffuse.project.rules import GPU_RULES, RULES, WORKER_RULES
from emdiffuse.project.running.cluster import sbatch
from emdiffuse.project.running.cluster.destinations import JobDestinations
from emdiffuse.project.running.cluster.gpus import resources_of_rule
from emdiffuse.project.running.invocation import parse_minutes
from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.restoration.plans.footprint import DRIVER_MB, MAX_PROCESSES_PER_GPU
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.training.slurm import sbatch_options
from emdiffuse.training.starting_model import width_notices
from emdiffuse.writers import VolumeFormat

UNSCHEDULED_MB = 1
"""The memory that SLURM reports for the nodes of a site that does not schedule it."""
RESOURCE_PATTERNS = {
    "launcher": ("local|submitit", "local or submitit"),
    "requeues": (r"\d+", "a whole number"),
    "unusable_gpu": ("stop|warn", "stop or warn"),
    "batch": (r"auto|[1-9]\d*", "auto or a whole number"),
}
"""Our own resources that are not times: the pattern of their values, and its description."""


class Scheduling:
    """The requests of the jobs of a `run`. `limits` has the largest number of workers by rule."""

    def __init__(self, run: WorkflowRun) -> None:
        self.run = run
        self.invocation = run.invocation
        self.limits = dict[str, int]()
        self.destinations = JobDestinations(run)

    @cached_property
    def workload(self) -> workload.Workload:
        """The size of the work, which all jobs must agree on."""
        run = self.run

        def measure() -> dict[str, Any]:
            fields = workload.measure_workload(run.config, run.folder, lambda name: run.raw[name].paths)
            return fields | self._capacity() | {"export_cores": self._export_cores()}

        return workload.Workload(run.config.datasets, limits=self.limits, **self._frozen("workload", measure))

    def _capacity(self) -> dict[str, Any]:
        """Return the fields of the workload that follow from the profile and the site."""
        given = {rule: self.invocation.set_threads.get(self.run.name_of(rule), "") for rule in RULES}
        threads = {rule: int(text) for rule, text in given.items() if text.isdecimal()}
        if self.invocation.submits:
            jobs = self.invocation.max_jobs or workload.MAX_HELPERS
            return fields_of_cluster(self.destinations.place, threads, jobs)
        gpu_cores = threads.get("restore", 1) if self.destinations.stated_request("restore").gpus else 0
        return {"on_cluster": False, "cores": threads, "gpu_cores": gpu_cores}

    def _export_cores(self) -> int:
        """Return the cores of a long export. On one machine, Snakemake lowers them to those that it has."""
        if not any(VolumeFormat(format).is_written_in_bands for format in self.run.config.export_formats):
            return DEFAULT_CORES
        if not self.invocation.submits:
            return workload.MAX_EXPORT_THREADS
        chooser, request = self.destinations.place("export_result")
        return min(chooser.cores(request) or DEFAULT_CORES, workload.MAX_EXPORT_THREADS)

    @cached_property
    def gpu_rules(self) -> tuple[str, ...]:
        """The rules that declare a GPU. On a workstation, all that use one count against its limit `gpu`."""
        if self.invocation.may_submit or "gpu" not in self.invocation.limits:
            return GPU_RULES
        config = self.run.config
        rules = [*GPU_RULES, "check"]
        if any(dataset.pairs for dataset in config.datasets.values()):
            rules.append("register")
        if any(config.compares_models(item) for item in config.restorations):
            rules.append("decide")
        return tuple(rules)

    @cached_property
    def gpus(self) -> dict[str, int]:
        """The GPUs that they declare: one, unless the site has none for them or the profile uses `gres`."""

        def count(rule: str) -> int:
            request = self.destinations.request(rule)
            return int(not request.has_gpu_option and bool(request.gpus or request.gpu_model))

        counts = self._frozen("gpus", lambda: {rule: count(rule) for rule in GPU_RULES})
        return {rule: counts.get(rule, 1) for rule in self.gpu_rules}

    @cached_property
    def may_take_any_gpu(self) -> bool:
        """Whether the `GPU_RULES` take any GPU of their node, as SLURM lists none; `gpu: 0` forbids it."""
        is_wanted = self.invocation.default_resources.get("gpu") != "0"
        site = self.destinations.chooser("restore").site
        return bool(self._frozen("takes any GPU", lambda: is_wanted and not site.has_gpus))

    def hide_foreign_gpus(self, rules: Iterable[str]) -> None:
        """Keep the jobs of some rules off the node's GPUs, if this SLURM job was given none."""
        has_none = "SLURM_JOB_ID" in os.environ and "SLURM_JOB_GPUS" not in os.environ
        if has_none and (not self.may_take_any_gpu or set(rules).isdisjoint(GPU_RULES)):
            os.environ["CUDA_VISIBLE_DEVICES"] = ""

    def memory(self, rule: str, wildcards: Mapping[str, str], attempt: int) -> int:
        """Return the memory of a job, unless the profile sets that of its rule.

        That of workers comes from the tiles and the network of their plan.
        """
        given = self.destinations.own(rule).get("mem_mb", "")
        if given.isdecimal():
            return int(given)
        if rule == "decide" and "/".join(wildcards.values()) in self.workload.compared:
            return self.megabytes("check", attempt)
        if rule in ("restore", "stitch", "pyramid"):  # the plan may still have to be made
            planned = json_or_empty(self._plan(wildcards)).get("memory_mb", {})
            return self.megabytes(rule, attempt, planned.get(rule, 0))
        return self.megabytes(rule, attempt)

    def _plan(self, wildcards: Mapping[str, str]) -> Path:
        return layout.plan(self.run.results, wildcards["dataset"], wildcards["model"])

    @cached_property
    def default_memory_per_core(self) -> int:
        """The profile's `mem_mb_per_cpu`, with which the plugin for SLURM ignores `mem_mb`; or 0."""
        given = self.invocation.default_resources.get("mem_mb_per_cpu", "")
        return int(given) if self.invocation.may_submit and given.isdecimal() else 0

    def memory_per_core(self, rule: str, megabytes: int, threads: int) -> int:
        """Return `mem_mb_per_cpu`: the default, or more if a job needs more memory in total."""
        cores = self.destinations.stated_request(rule, self.gpus.get(rule, 0), threads).cores or threads
        return max(self.default_memory_per_core, math.ceil(megabytes / cores))

    def megabytes(self, rule: str, attempt: int, planned: int = 0) -> int:
        """Return the memory that a job requests. It grows with each attempt, as far as the site allows.

        It is 0, which requests none, if the site does not schedule memory or the default is ``mem_mb=0``.
        `planned` is the memory of one process according to the plan of a restoration, or 0 without a plan.
        """
        largest = self.destinations.max_megabytes(rule)
        if largest == UNSCHEDULED_MB or self.destinations.given(rule).get("mem_mb") == "0":
            return 0
        needed = planned or RULES[rule].megabytes
        if rule == "train":  # one process for each GPU, or a single one on the CPU
            gpus = self.destinations.stated_request(rule, self.gpus[rule]).gpus
            return gpus * (needed + DRIVER_MB) or needed
        if rule == "restore" and self.workload.gpu_cores:
            least = needed + DRIVER_MB
            processes = min(self.workload.gpu_cores, MAX_PROCESSES_PER_GPU) if planned else 1
            wanted = processes * (needed * attempt + DRIVER_MB)
            return max(least, min(wanted, largest or sys.maxsize))
        if rule in WORKER_RULES and self.destinations.has_whole_nodes(rule):  # for all its threads
            attempt *= math.ceil(self.workload.cores[rule] / DEFAULT_CORES)
        return max(needed, min(needed * attempt, largest or sys.maxsize))

    def resources(self, rule: str, name: str, planned: Mapping[str, Any]) -> dict[str, Any]:
        """Return the resources that a rule declares: our `planned` ones, and those of the site and profile.

        `rule` is the name in our Snakefile, and `name` the one that it has in the user's.
        """

        def per_core(wildcards: Any, attempt: int, threads: int) -> int:
            return self.memory_per_core(rule, planned["mem_mb"](wildcards, attempt), threads)

        resources = {**planned, **self.destinations.automatic_resources(rule)}
        defaults = self.invocation.default_resources
        if rule in self.gpu_rules and "gpu" not in defaults:
            resources["gpu"] = lambda wildcards: self.gpus[rule]
        # Take back the defaults for GPUs that are not meant for this rule; None removes a resource.
        given = resources_of_rule(rule, defaults, self.invocation.set_resources.get(name, {}))
        for key in defaults.keys() & {"gpu_model", "gres", "slurm_extra"}:
            if given.get(key) != defaults[key]:
                resources[key] = given.get(key) or (lambda wildcards: None)
        if self.default_memory_per_core:
            resources["mem_mb_per_cpu"] = per_core
        return resources

    def training_request(self, resources: Mapping[str, Any], threads: int) -> dict[str, Any]:
        """Return what a submitted training job requests, given the resources of its rule."""
        request = sbatch.training_request(
            dict(resources.items(), _cores=threads), self.invocation.slurm_settings
        )
        request["minutes"] = self._clip_to_time_limit("train", request["minutes"])
        return request | {"stuck_minutes": self.destinations.stuck_minutes("train")}

    def minutes(self, rule: str, wildcards: Mapping[str, str], attempt: int) -> int:
        """Return the time that a job requests, which grows with each attempt."""
        if rule == "train":
            minutes = workload.training_minutes(self.run.config.models[wildcards["model"]].training)
        else:
            planned = (
                workload.Planned.read(self._plan(wildcards)) if rule == "restore" else workload.UNPLANNED
            )
            seconds = self.workload.seconds(rule, wildcards, planned)
            minutes = max(workload.requested_minutes(seconds), RULES[rule].minutes)
        return self._clip_to_time_limit(rule, minutes * attempt)

    def time_limit(self, rule: str) -> int | None:
        """Return the longest time that the jobs of a rule may request, by the profile and the site."""
        given = (self.invocation.limits | self.destinations.given(rule)).get("time_limit", "0")
        limits = [parse_minutes(given), self.destinations.most_minutes(rule)]
        return min((limit for limit in limits if limit), default=None)

    def _clip_to_time_limit(self, rule: str, minutes: int) -> int:
        return min(minutes, self.time_limit(rule) or minutes)

    def require_valid_resources(self) -> None:
        """Refuse values of our own resources that mean nothing; Snakemake checks only those that it knows."""
        for given in (self.invocation.limits, *(self.destinations.given(rule) for rule in RULES)):
            for name in given.keys() & {"time_limit", "group_minutes", "stuck_minutes"}:
                try:
                    parse_minutes(given[name])
                except WorkflowError:
                    raise ConfigError(
                        f"resource `{name}`: '{given[name]}' is not a time; give minutes, or a unit as in 4h"
                    ) from None
            for name, (pattern, description) in RESOURCE_PATTERNS.items():
                if name in given and not re.fullmatch(pattern, given[name]):
                    raise ConfigError(f"resource `{name}`: '{given[name]}' is not valid; give {description}")

    def check_requests(self, jobs: Mapping[ScheduledJob, int]) -> Iterator[str]:
        """Stop at requests that would fail, and yield warnings about those that may wait forever.

        Each job comes with the number that Snakemake gives to it, or to its batch.
        """
        # One unfinished job of each rule stands for all its jobs.
        examples = {job.rule: number for job, number in jobs.items() if job.state != "done"}
        if self.invocation.is_for_slurm:
            submitted = [rule for rule in examples if not self.is_local(rule)]
            yield from self.destinations.check(
                {rule: self._planned_resources(rule, examples[rule]) for rule in submitted}
            )
        yield from self.destinations.notices(examples)
        for job, number in jobs.items():
            if job.rule == "train" and job.state != "done":
                yield from self._check_training(job.name, self.run.planned[number].resources())

    def _planned_resources(self, rule: str, number: int) -> dict[str, Any]:
        """Return the resources with which a job is submitted."""
        resources = dict(self.run.planned[number].resources().items())
        threads = self.invocation.set_threads.get(self.run.name_of(rule), "")
        if self.invocation.is_dry_run and threads.isdecimal():  # a dry run assumes a single core
            resources["_cores"] = int(threads)
        minutes = resources.get("runtime")
        # The time is unknown if the plan is still to be made.
        if not (isinstance(minutes, int) and minutes):
            resources["runtime"] = self._clip_to_time_limit(rule, workload.MIN_MINUTES)
        elif sbatch.is_training(resources):
            resources["runtime"] = self._clip_to_time_limit(rule, minutes)
        return resources

    def _check_training(self, model: str, resources: Mapping[str, Any]) -> Iterator[str]:
        """Yield warnings about a training job; raise `ConfigError` if it cannot be submitted."""
        request = sbatch.as_request(resources, self.invocation.slurm_settings)
        processes = per_node = max(request.gpus, 1)
        if request.is_training:
            processes *= request.nodes
            sbatch_options(request.extra)
            if ignored := sbatch.ignored_training_options(resources, self.invocation.slurm_settings):
                yield f"Training jobs are submitted by emdiffuse, which does not pass on {', '.join(ignored)}"
        settings = self.run.config.model_to_train(model, self.run.folder)
        if self.run.config.models[model].training.init_from not in self.run.config.models:
            yield from width_notices(settings, model)
        batch = settings.training.batch
        if batch < processes:
            yield (
                f"models.{model}.training.batch: a batch of {batch} gains nothing from more than {batch} of "
                f"the {processes} processes; raise it, or lower `gpu` or `nodes` of the rule train"
            )
        if self.invocation.submits and 0 < request.megabytes < per_node * RULES["train"].megabytes:
            needed = self.megabytes("train", attempt=1)
            yield f"The rule train may need {needed} MB per node; raise its `mem_mb`, or remove that setting"

    def is_local(self, rule: str) -> bool:
        """Return whether the user's Snakefile lists a rule under ``localrules``."""
        return self.run.name_of(rule) in self._local_rules

    def _frozen(self, key: str, compute: Callable[[], Any]) -> Any:
        return self.invocation.snapshot.frozen(f"{key} of {self.run.folder}", compute)

    @cached_property
    def _local_rules(self) -> list[str]:
        """The names under ``localrules`` in the user's Snakefile, which Snakemake does not publish."""
        text = re.sub("#.*", "", self.invocation.snakefile.read_text(encoding="utf-8"))
        # A directive consists of the rest of its line, and of any indented lines that follow.
        directives = re.findall(r"(?m)^localrules:(.*(?:\n[ \t].*)*)", text)
        return re.findall(r"\w+", " ".join(directives))
