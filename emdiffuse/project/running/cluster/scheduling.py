"""What the jobs of a run request from a cluster: their time, their memory and their GPUs."""

import math
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

from snakemake_interface_common.exceptions import WorkflowError

from emdiffuse.config import layout
from emdiffuse.project.estimation import workload
from emdiffuse.project.estimation.workload import DEFAULT_CORES
from emdiffuse.project.rules import GPU_RULES, RULES, WORKER_RULES
from emdiffuse.project.running.cluster import sbatch
from emdiffuse.project.running.cluster.destinations import JobDestinations
from emdiffuse.project.running.cluster.gpus import gpu_count, gpu_model, respelled_gpus, without_gpus
from emdiffuse.project.running.invocation import DEFAULTS_SECTION, THREADS_SECTION, parse_minutes
from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.project.running.status.jobs import ScheduledJob
from emdiffuse.restoration.planning.footprint import DRIVER_MB
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.additions import json_or_empty
from emdiffuse.training.slurm import sbatch_options
from emdiffuse.training.starting_model import width_notices
from emdiffuse.writers import VolumeFormat

UNSCHEDULED_MB = 1
"""The memory that SLURM reports for the nodes of a site that does not schedule it."""
USABLE_MEMORY_FRACTION = 0.9
"""The part of a node's memory that a job can count on, as sites reserve some for the system."""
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
        submits = self.invocation.submits

        def measure() -> dict[str, Any]:
            fields = workload.measure_workload(run.config, run.folder, lambda name: run.raw[name].paths)
            has_gpu = self.destinations.stated_request("restore", gpus=submits * self.gpus["restore"]).gpus
            given = {rule: self.invocation.set_threads.get(run.name_of(rule), "") for rule in RULES}
            threads = {rule: int(text) for rule, text in given.items() if text.isdecimal()}
            offered = self.destinations.cores_per_gpu("restore") if submits else 1
            gpu_cores = threads.get("restore", offered) if has_gpu else 0
            nodes = {rule: self.destinations.whole_node(rule) for rule in WORKER_RULES}
            node_cores = {rule: threads.get(rule, node["cpu"]) for rule, node in nodes.items() if node}
            cores = gpu_cores or threads.get("restore") or node_cores.get("restore", DEFAULT_CORES)
            return fields | {
                "node_cores": node_cores,
                "gpu_cores": gpu_cores,
                "on_cluster": submits,
                "export_cores": self._export_cores(),
                "set_threads": threads,
                "max_jobs": self._max_restoring_jobs(cores, has_gpu),
            }

        return workload.Workload(run.config.datasets, limits=self.limits, **self._frozen("workload", measure))

    def _max_restoring_jobs(self, cores: int, gpus: int) -> int:
        """Return how many workers with so many cores and GPUs the profile and the site allow at a time."""
        stated = self._rule_setting("restore", "mem_mb")
        megabytes = int(stated) if stated.isdecimal() else RULES["restore"].megabytes
        allowed = self.destinations.concurrent_jobs("restore", cpus=cores, gpus=gpus, memory_mb=megabytes)
        return min(self.invocation.max_jobs or workload.MAX_HELPERS, allowed or sys.maxsize)

    def _export_cores(self) -> int:
        """Return the cores of a long export. On one machine, Snakemake lowers them to those that it has."""
        format = self.run.config.export
        if not (format and VolumeFormat(format).is_written_in_bands):
            return DEFAULT_CORES
        offered = self.destinations.max_cores("export_result") if self.invocation.submits else sys.maxsize
        return min(offered, workload.MAX_EXPORT_THREADS)

    @cached_property
    def gpus(self) -> dict[str, int]:
        """The GPUs that rules declare: one, unless the partition has none or the profile uses `gres`.

        A rule that names a type of GPU always asks for it, so that its trial says if there is none.
        """

        def count(rule: str) -> int:
            request = self.destinations.stated_request(rule)
            if request.has_gpu_option:
                return 0
            return int(bool(request.gpu_model) or not self.destinations.lacks_gpus(rule))

        return dict(self._frozen("gpus", lambda: {rule: count(rule) for rule in GPU_RULES}))

    def respell_gpus(self) -> None:
        """Let each rule request its GPUs in one way that SLURM and Snakemake's plugin accept."""
        for rule, name in self.run.rules.items():
            if changes := self.gpu_changes(rule):
                self.invocation.change_resources(name, changes)

    def gpu_changes(self, rule: str) -> dict[str, Any]:
        """Return the changes to the resources of a rule that this takes; None removes one."""
        written = self.invocation.resources(self.run.name_of(rule))
        if not (gpu_model(written) or gpu_count(written | {"gpu": "0"})):
            return {}  # `gpu` alone is always accepted
        given = {"gpu": str(int(rule in GPU_RULES))} | self._resources(rule)
        not_inherited = {
            name: given.get(name)
            for name in without_gpus(written).keys() - {"gpu"}
            if given.get(name) != written[name]
        }
        return not_inherited | respelled_gpus(given)

    @property
    def submits_training(self) -> bool:
        """Whether the rule `train` only submits the training, and follows it."""
        return any(given.get("launcher") == "submitit" for given in self.invocation.set_resources.values())

    def memory(self, rule: str, wildcards: Mapping[str, str], attempt: int, as_given: bool = False) -> int:
        """Return the memory of a job, or `as_given` that which the profile sets for its rule, if any.

        That of workers comes from the tiles and the network of their plan.
        """
        if as_given and (given := self._rule_setting(rule, "mem_mb")).isdecimal():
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
        if largest == UNSCHEDULED_MB or self._resources(rule).get("mem_mb") == "0":
            return 0
        needed = planned or RULES[rule].megabytes
        if rule == "train":  # one process for each GPU, or a single one on the CPU
            gpus = self.destinations.stated_request(rule, self.gpus[rule]).gpus
            return gpus * (needed + DRIVER_MB) or needed
        if rule == "restore" and self.workload.gpu_cores:
            least = needed + DRIVER_MB
            wanted = workload.gpu_worker_megabytes(
                needed * attempt, self.workload.gpu_cores if planned else 1
            )
            return max(least, min(wanted, largest or sys.maxsize))
        if rule in WORKER_RULES and (node := self.destinations.whole_node(rule)):
            wanted = needed * attempt * math.ceil(node["cpu"] / DEFAULT_CORES)  # for all its threads
            return max(needed, min(wanted, int(USABLE_MEMORY_FRACTION * node["mem"])))
        return max(needed, min(needed * attempt, largest or sys.maxsize))

    def threads(self, name: str, default: int | Callable[..., int]) -> Any:
        """Return the threads that a rule declares: those of the profile, if Snakemake has dropped them."""
        return self.invocation.declared(THREADS_SECTION).get(name, default)

    def resources(self, rule: str, name: str, planned: Mapping[str, Any]) -> dict[str, Any]:
        """Return the resources that a rule declares: our `planned` ones, and those of the site and profile.

        `rule` is the name in our Snakefile, and `name` the one that it has in the user's.
        """

        def per_core(wildcards: Any, attempt: int, threads: int) -> int:
            given = self._rule_setting(rule, "mem_mb")
            needed = int(given) if given.isdecimal() else planned["mem_mb"](wildcards, attempt)
            return self.memory_per_core(rule, needed, threads)

        resources = {
            **self.invocation.declared(DEFAULTS_SECTION),
            **planned,
            **self.destinations.automatic_resources(rule),
        }
        if self.default_memory_per_core:
            resources["mem_mb_per_cpu"] = per_core
        return resources | self.invocation.declared(name)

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
        given = (self.invocation.limits | self._resources(rule)).get("time_limit", "0")
        limits = [parse_minutes(given), self.destinations.most_minutes(rule)]
        return min((limit for limit in limits if limit), default=None)

    def _clip_to_time_limit(self, rule: str, minutes: int) -> int:
        return min(minutes, self.time_limit(rule) or minutes)

    def require_valid_resources(self) -> None:
        """Refuse values of our own resources that mean nothing; Snakemake checks only those that it knows."""
        for given in (self.invocation.limits, *(self._resources(rule) for rule in RULES)):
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
        for rule, number in examples.items():
            if self.invocation.uses_slurm:
                sbatch.require_accepted_by_plugin(self.run.planned[number].resources())
            minutes = self._rule_setting(rule, "runtime")
            limit = self.time_limit(rule)
            if rule != "train" and minutes.isdecimal() and limit and int(minutes) > limit:
                yield f"`runtime` of the rule {rule} exceeds the limit of {limit} minutes; lower or remove it"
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
        return any(rule in name for name in self._local_rules)  # the user may have renamed it

    def _resources(self, rule: str) -> dict[str, str]:
        return self.destinations.given(rule)

    def _rule_setting(self, rule: str, resource: str) -> str:
        """Return the value of a resource under `set-resources`, or ""."""
        return self.invocation.set_resources.get(self.run.name_of(rule), {}).get(resource, "")

    def _frozen(self, key: str, compute: Callable[[], Any]) -> Any:
        return self.invocation.snapshot.frozen(f"{key} of {self.run.folder}", compute)

    @cached_property
    def _local_rules(self) -> list[str]:
        """The names under ``localrules`` in the user's Snakefile, which Snakemake does not publish."""
        text = re.sub("#.*", "", self.invocation.snakefile.read_text(encoding="utf-8"))
        # A directive consists of the rest of its line, and of any indented lines that follow.
        directives = re.findall(r"(?m)^localrules:(.*(?:\n[ \t].*)*)", text)
        return re.findall(r"\w+", " ".join(directives))
