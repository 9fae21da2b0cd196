"""What the jobs of a run request from a cluster: their time and GPUs, and the groups of short ones.

Snakemake submits connected jobs of a group together, and adds up the resources of those that could run side
by side. So each job of a group takes the previous one as an input, which makes the group a chain. This exists
only in the main process: the cluster job runs its jobs one after another anyway.
"""

import math
import re
import sys
from collections.abc import Callable, Hashable, Iterator, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from snakemake_interface_common.exceptions import WorkflowError

from emdiffuse.project.estimation import workload
from emdiffuse.project.estimation.costs import (
    DEFAULT_CORES,
    MAX_EXPORT_THREADS,
    MAX_HELPERS,
    gpu_worker_megabytes,
)
from emdiffuse.project.rules import GPU_RULES, PARENT_RULES, RULES, WORKER_RULES
from emdiffuse.project.running.cluster import sbatch
from emdiffuse.project.running.cluster.destinations import JobDestinations
from emdiffuse.project.running.cluster.gpus import gpu_count, gpu_model, respelled_gpus, without_gpus
from emdiffuse.project.running.cluster.groups import (
    MAX_SHORT_JOB_SECONDS,
    ShortJob,
    dependencies_of_run,
    form_groups,
)
from emdiffuse.project.running.data.keeping import refused_conversions, with_dependent_jobs
from emdiffuse.project.running.invocation import DEFAULTS_SECTION, THREADS_SECTION, parse_minutes
from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.project.running.status.jobs import Job
from emdiffuse.restoration.planning.footprint import DRIVER_MB
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.training.slurm import sbatch_options
from emdiffuse.training.starting_model import width_notices
from emdiffuse.writers import VolumeFormat

DEFAULT_GROUP_MINUTES = 60
"""Estimated work in a group, unless the resource `group_minutes` says otherwise."""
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


class GroupMember(NamedTuple):
    """The position of a job in a group.

    * group: the name of the group.
    * after: an output of the previous job, which this one takes as an input; empty for the first job.
    * seconds: the estimated time of the whole group for the first job, and 0 for the others.
    """

    group: str
    after: list[str]
    seconds: float


class Scheduling:
    """The requests of the jobs of a `run`. `limits` has the largest number of workers by rule."""

    def __init__(self, run: WorkflowRun) -> None:
        self.run = run
        self.invocation = run.invocation
        self.limits = dict[str, int]()
        self._members: dict[Hashable, GroupMember | None] = {}
        self.destinations = JobDestinations(run)

    @cached_property
    def workload(self) -> workload.Workload:
        """The size of the work, which all jobs must agree on."""
        run = self.run
        submits = self.invocation.submits

        def measure() -> dict[str, Any]:
            fields = workload.measure_workload(run.config, run.folder, lambda name: run.raw(name).paths)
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
        return min(self.invocation.max_jobs or MAX_HELPERS, allowed or sys.maxsize)

    def _export_cores(self) -> int:
        """Return the cores of a long export. On one machine, Snakemake lowers them to those that it has."""
        format = self.run.config.export
        if not (format and VolumeFormat(format).is_written_in_bands):
            return DEFAULT_CORES
        offered = self.destinations.max_cores("export_result") if self.invocation.submits else sys.maxsize
        return min(offered, MAX_EXPORT_THREADS)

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
        for rule, used in self.run.rules.items():
            written = self.invocation.resources(used.name)
            if not (gpu_model(written) or gpu_count(written | {"gpu": "0"})):
                continue  # `gpu` alone is always accepted
            given = {"gpu": str(int(rule in GPU_RULES))} | self._resources(rule)
            not_inherited = {
                name: given.get(name)
                for name in without_gpus(written).keys() - {"gpu"}
                if given.get(name) != written[name]
            }
            self.invocation.change_resources(used.name, not_inherited | respelled_gpus(given))

    @property
    def submits_training(self) -> bool:
        """Whether the rule `train` only submits the training, and follows it."""
        return any(given.get("launcher") == "submitit" for given in self.invocation.set_resources.values())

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
            wanted = gpu_worker_megabytes(needed * attempt, self.workload.gpu_cores if planned else 1)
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

        def per_core(wildcards: Any, input: Any, attempt: int, threads: int) -> int:
            """Return `mem_mb_per_cpu`: the default, or more if the job needs more memory in total."""
            given = self._rule_setting(rule, "mem_mb")
            needed = int(given) if given.isdecimal() else planned["mem_mb"](wildcards, input, attempt)
            cores = self.destinations.stated_request(rule, self.gpus.get(rule, 0), threads).cores or threads
            return max(int(default_per_core), math.ceil(needed / cores))

        resources = {
            **self.invocation.declared(DEFAULTS_SECTION),
            **planned,
            **self.destinations.automatic_resources(rule),
        }
        default_per_core = self.invocation.default_resources.get("mem_mb_per_cpu", "")
        if self.invocation.may_submit and default_per_core.isdecimal():  # the plugin then ignores `mem_mb`
            resources["mem_mb_per_cpu"] = per_core
        return resources | self.invocation.declared(name)

    def training_request(self, resources: Mapping[str, Any], threads: int) -> dict[str, Any]:
        """Return what a submitted training job requests, given the resources of its rule."""
        request = sbatch.training_request(
            dict(resources.items(), _cores=threads), self.invocation.slurm_settings
        )
        request["minutes"] = self._clip_to_time_limit("train", request["minutes"])
        return request | {"stuck_minutes": self.destinations.stuck_minutes("train")}

    def minutes(self, rule: str, wildcards: Mapping[str, str], attempt: int, plan: Path | None = None) -> int:
        """Return the time that a job requests, which grows with each attempt.

        `plan` is the file of a restoration, which tells how much of its work is needed.
        """
        if member := self._members.get(_job_key(rule, wildcards)):
            minutes = workload.requested_minutes(member.seconds) if member.seconds else 0
        elif rule == "train":
            minutes = workload.training_minutes(self.run.config.models[wildcards["model"]].training)
        else:
            planned = workload.Planned.read(plan) if plan else workload.UNPLANNED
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

    def check_requests(self, jobs: Mapping[int, Job]) -> Iterator[str]:
        """Stop at requests that would fail, and yield warnings about those that may wait forever."""
        # One unfinished job of each rule stands for all its jobs.
        examples = {job.rule: number for number, job in jobs.items() if job.state != "done"}
        if self.invocation.is_for_slurm:
            submitted = [rule for rule in examples if not self._is_local(rule)]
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
        for number, job in jobs.items():
            if job.rule == "train" and job.state != "done":
                yield from self._check_training(job.name, self.run.planned[number].resources())

    def _planned_resources(self, rule: str, number: int) -> dict[str, Any]:
        """Return the resources with which a job is submitted."""
        resources = dict(self.run.planned[number].resources().items())
        threads = self.invocation.set_threads.get(self.run.name_of(rule), "")
        if self.invocation.is_dry_run and threads.isdecimal():  # a dry run assumes a single core
            resources["_cores"] = int(threads)
        minutes = resources.get("runtime")
        # The time is unknown if the first job of the group requests it, or if the plan is still to be made.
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

    def may_group(self, rule: str) -> bool:
        """Return whether a rule may declare a ``group``, which makes Snakemake ignore ``localrules``."""
        if not self.invocation.may_submit or self.invocation.has_own_groups:
            return False
        return self.run.reruns.is_unchanged() and not self._is_local(rule)

    def member(self, rule: str, wildcards: Mapping[str, str], decide: bool = False) -> GroupMember | None:
        """Return the position of a job in its group, if it has one.

        `decide` forms the groups if necessary, which is possible once Snakemake knows what must run.
        """
        key = _job_key(rule, wildcards)
        if decide and key not in self._members:
            self._form_groups()
        return self._members.get(key)

    def _form_groups(self) -> None:
        """Assign the short ones among the new jobs to groups."""
        run = self.run
        run.find_jobs()
        keys = {number: _job_key(job.rule, job.wildcards) for number, job in run.jobs.items()}
        new = {number: run.jobs[number] for number, key in keys.items() if key not in self._members}
        self._members |= dict.fromkeys(keys[number] for number in new)

        # Find the longest time that a group may take.
        given = self._resources("acquire") | self.invocation.limits
        minutes = parse_minutes(given.get("group_minutes", str(DEFAULT_GROUP_MINUTES)))
        if not (minutes and self.invocation.submits):
            return
        limits = [self.time_limit(rule) or math.inf for rule in run.rules if rule != "train"]
        max_seconds = 60 * min(minutes, min(limits, default=math.inf) / workload.TIME_SAFETY_FACTOR)

        # Find the jobs that may be grouped, and their dependencies.
        running = {number for number, job in run.planned.items() if job.runs}
        needs = dependencies_of_run({number: job.needs for number, job in run.planned.items()}, running)
        short = self._short_jobs(new)
        # The check of a model is optional, and its failure must not stop a group of other jobs. So checks,
        # and the jobs that need them, get a kind of their own.
        for number, job in short.items():
            if any(run.jobs[other].rule == "check" for other in (number, *needs.get(number, ()))):
                short[number] = job._replace(kind=("check", job.kind))

        # Chain the jobs of each group.
        for group in form_groups(needs, short, max_seconds):
            name = f"short-{next(self.invocation.group_numbers)}"
            after = list[str]()
            seconds = sum(short[number].seconds for number in group)
            for number in group:
                self._members[keys[number]] = GroupMember(name, after, seconds)
                after = run.jobs[number].outputs[:1]
                seconds = 0.0

    def _short_jobs(self, jobs: Mapping[int, Job]) -> dict[int, ShortJob]:
        """Return the jobs that may be grouped, by number.

        Datasets that are likely to fail are left out, since a failure would stop the other jobs of the group.
        """
        run = self.run
        config = self.run.config
        short = {}
        likely_to_fail = {
            job.wildcards.get("dataset") for job in run.record.read() if job.reason and not job.was_refused
        }
        kinds = {rule: self._grouping_kind(rule) for rule in run.rules if self._is_groupable(rule)}
        # Conversions that lack their raw data will fail, and a group that fails loses all its outputs.
        refused = with_dependent_jobs(run, set(refused_conversions(run)))
        for number, job in jobs.items():
            has_several_workers = job.wildcards.get("scatteritem", "1-of-1") != "1-of-1"
            if job.state == "done" or job.rule not in kinds or has_several_workers or number in refused:
                continue
            seconds = self.workload.seconds(job.rule, job.wildcards)
            if seconds <= MAX_SHORT_JOB_SECONDS:
                name = job.wildcards.get("dataset", "")
                short[number] = ShortJob(config.origin(name) if name else None, kinds[job.rule], seconds)
                if job.rule == "acquire" and not run.raw(name).seems_convertible():
                    likely_to_fail.add(name)
        if len({job.row for job in short.values()} - {None}) <= 1:  # there is no other dataset to protect
            return short
        rows = {config.origin(name) for name in likely_to_fail if name in config.datasets}
        return {number: job for number, job in short.items() if job.row not in rows}

    def _is_groupable(self, rule: str) -> bool:
        is_changed = self.run.rules[rule].changes != "nothing" or self._rule_setting(rule, "runtime")
        return not (rule == "train" or rule in PARENT_RULES or self._is_local(rule) or is_changed)

    def _is_local(self, rule: str) -> bool:
        return any(rule in name for name in self._local_rules)  # the user may have renamed it

    def _grouping_kind(self, rule: str) -> tuple[object, ...]:
        """Return the resources that the jobs of a group share: all but memory, disk and time."""
        resources = sorted((self._resources(rule) | self.destinations.chosen_resources(rule)).items())
        shared = (item for item in resources if not item[0].startswith(("mem", "disk", "runtime")))
        return rule in GPU_RULES, *shared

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


def _job_key(rule: str, wildcards: Mapping[str, str]) -> Hashable:
    return rule, frozenset(wildcards.items())
