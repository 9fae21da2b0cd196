"""Choose the SLURM partition, account and QOS for the jobs of each rule, and check that they can run there.

What the user's Snakemake profile states is kept, and the rest is chosen to suit the cluster.

* site: the cluster's partitions, accounts and limits, as SLURM reports them.
* access: a combination of partition, account and QOS that the user may use.
* routed: a request that names no partition, so that the site chooses one.
* obstacle: a reason why a request could never start, with the values that would work.
* the plugin: Snakemake's executor plugin for SLURM, which submits the jobs.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import Any

from snakemake.logging import logger

from emdiffuse.costs.work import MAX_GPU_THREADS
from emdiffuse.project.estimation.workload import DEFAULT_CORES
from emdiffuse.project.rules import GPU_RULES, WORKER_RULES
from emdiffuse.project.running.cluster import sbatch
from emdiffuse.project.running.cluster.gpus import gpu_count, resources_of_rule
from emdiffuse.project.running.invocation import parse_minutes
from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.choice import complete_request, describe_choice
from emdiffuse.runtime.slurm.obstacles import (
    Obstacle,
    RequestField,
    concurrent_jobs,
    cores_per_gpu,
    find_obstacle,
    granted_accesses,
    join_with_or,
    suitable_partitions,
    whole_node,
)
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import PartitionAccess, Site, common_time_limit, query_clusters, query_site
from emdiffuse.runtime.slurm.temporary import wait_for_controller
from emdiffuse.runtime.slurm.trials import TrialSubmitter, TrialVerdict
from emdiffuse.runtime.slurm.watch import STUCK_MINUTES
from emdiffuse.runtime.wording import join_with_and

AUTOMATIC_KEYS: tuple[RequestField, ...] = ("partition", "account", "qos")
"""The parts of a request that a profile may leave open."""
OPTIONAL_KEYS = ("constraint", "gpu_model", "reservation")
"""The parts of a request that a job can do without."""
RESOURCE_NAMES: dict[RequestField, str] = {
    "partition": "slurm_partition",
    "account": "slurm_account",
    "qos": "qos",
    "reservation": "slurm-reservation",
    "constraint": "constraint",
    "gpu_model": "gpu_model",
    "gpus": "gpu",
    "nodes": "nodes",
    "megabytes": "mem_mb",
    "minutes": "runtime",
}
"""The names that the parts of a request have in a profile."""
LOCATION_HINTS = {"slurm_account": " (under `default-resources`)", "slurm-reservation": ""}
"""Where these settings belong in a profile, for messages; all others belong to the resources of a rule."""


class JobDestinations:
    """The partitions, accounts and limits of the rules of a `run`.

    Only the main process of a run that submits jobs asks SLURM; for all others, nothing is known.
    """

    def __init__(self, run: WorkflowRun) -> None:
        self.run = run
        self.invocation = run.invocation
        self._trials = TrialSubmitter()
        self._imposed_partition = cache(sbatch.imposed_partition)
        self._site = cache(self._ask_site)
        self._request = cache(self._complete_request)
        self._accesses = cache(self._find_accesses)

    def given(self, rule: str) -> dict[str, str]:
        """Return the resources that the profile gives to a rule."""
        own = self.invocation.set_resources.get(self.run.name_of(rule), {})
        return resources_of_rule(rule, self.invocation.default_resources, own)

    def stated_request(self, rule: str, gpus: int = 0, threads: int = 1) -> JobRequest:
        """Return the request that the profile states for a rule with these GPUs and threads."""
        resources = {"gpu": gpus, "_cores": threads} | self.given(rule)
        request = sbatch.as_request(resources, self.invocation.slurm_settings)
        return replace(request, minutes=0)  # the time will follow from the limits of our choice

    def automatic_resources(self, rule: str) -> dict[str, Callable[[Any], str | None]]:
        """Return Snakemake resource functions for the partition, account and QOS that have no default.

        Each function returns our choice for the rule, which is made only when Snakemake calls it.
        """

        def choice(name: str, wildcards: Any) -> str | None:
            return self.chosen_resources(rule).get(name)

        if not self.invocation.may_submit:
            return {}
        defaults = self.invocation.default_resources
        names = [RESOURCE_NAMES[key] for key in AUTOMATIC_KEYS]
        return {name: partial(choice, name) for name in names if name not in defaults}

    def chosen_resources(self, rule: str) -> dict[str, str]:
        """Return the resources that we add for a rule."""
        stated = self.stated_request(rule)
        request = self._request(rule)
        request = replace(request, partition=request.named_partition)
        keys = [key for key in AUTOMATIC_KEYS if getattr(request, key) != getattr(stated, key)]
        if self.invocation.slurm_settings.get("no_account"):
            keys = [key for key in keys if key != "account"]
        return {RESOURCE_NAMES[key]: getattr(request, key) for key in keys}

    def lacks_gpus(self, rule: str) -> bool:
        """Return whether the partitions of a rule are known to offer no GPU."""
        accesses = self._accesses(rule)
        return bool(accesses) and not any(access.suits(uses_gpu=True) for access in accesses)

    def most_minutes(self, rule: str) -> int | None:
        """Return the time that all partitions of a rule allow, if it is limited."""
        return common_time_limit(self._accesses(rule))

    def max_megabytes(self, rule: str) -> int | None:
        """Return the most memory that a job of a rule can get, if that is known."""
        return max((access.max_per_node("mem") or 0 for access in self._accesses(rule)), default=None)

    def max_cores(self, rule: str) -> int:
        """Return the cores that a job of a rule can get in each of its partitions, if that is known."""
        return min(
            (access.max_per_node("cpu") or DEFAULT_CORES for access in self._accesses(rule)),
            default=DEFAULT_CORES,
        )

    def whole_node(self, rule: str) -> dict[str, int]:
        """Return the "cpu" and "mem" of the node that each job of a rule gets to itself, if it does."""
        request = self._request(rule)
        return whole_node(self._site(request.cluster), request) if self._accesses(rule) else {}

    def concurrent_jobs(self, rule: str, **amounts: Any) -> int | None:
        """Return how many jobs of a rule run at a time, if known; `amounts` are fields of their request."""
        request = replace(self._request(rule), **amounts)
        return concurrent_jobs(self._site(request.cluster), request) if self._accesses(rule) else None

    def cores_per_gpu(self, rule: str) -> int:
        """Return the cores that the nodes of a rule have for each GPU, up to the number that is of use."""
        request = self._request(rule)
        return min(cores_per_gpu(self._site(request.cluster), request) or DEFAULT_CORES, MAX_GPU_THREADS)

    def clusters(self) -> set[str]:
        """Return the clusters to which Snakemake submits jobs; that of this machine is ""."""
        requests = (self.stated_request(rule) for rule in self.run.rules)
        return {request.cluster for request in requests if not request.is_training}

    def site_routes_jobs(self) -> bool:
        """Return whether the jobs of any rule leave their partition to the site."""
        return any(self._request(rule).is_routed for rule in self.run.rules)

    def stuck_minutes(self, rule: str = "") -> int:
        """Return the time after which a job that cannot start is cancelled, for a rule or by default."""
        given = self.given(rule) if rule else self.invocation.default_resources
        return parse_minutes((self.invocation.limits | given).get("stuck_minutes", str(STUCK_MINUTES)))

    def check(self, planned: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
        """Submit a trial job for each rule; raise an error if SLURM refuses any, and yield warnings."""
        self._require_trackable_clusters()
        refusals: dict[object, str] = {}
        warnings: dict[object, str] = {}
        for rule, resources in planned.items():
            request = sbatch.as_request(resources, self.invocation.slurm_settings)
            if not self._can_be_tried(request):
                continue
            verdict = self._try(resources, request.partition)

            # Look for a cause in the partition that the job would get, and report each problem once.
            if not request.partition:
                expected = verdict.partition or self._request(rule).partition
                request = replace(request, partition=expected, is_routed=True)
            obstacle = find_obstacle(self._site(request.cluster), request)
            problem = (obstacle.key, getattr(request, obstacle.key)) if obstacle else verdict.words
            if verdict.refuses(obstacle):
                if problem not in refusals:
                    explanation = self._explain_refusal(rule, resources, request, obstacle)
                    refusals[problem] = f"SLURM refuses the rule {rule} ({verdict.words}){explanation}"
            elif obstacle:
                advice = self._advice(rule, resources, obstacle)
                warnings.setdefault(
                    problem, f"The rule {rule} may never start, as {obstacle.reason}: {advice}"
                )
            elif verdict.outcome == "no nodes":
                warnings.setdefault(problem, f"SLURM has no node for the rule {rule} now ({verdict.words}).")
        yield from warnings.values()
        if refusals:
            raise ConfigError("; ".join(refusals.values()))

    def notices(self, rules: Iterable[str]) -> Iterator[str]:
        """Yield what the user should know about our choices for rules, and about GPUs that stay unused."""
        remedies: dict[str, dict[str, str]] = {}
        for rule in rules:
            request = self._request(rule)
            site = self._site(request.cluster)
            if request.is_routed or "slurm_partition" in self.chosen_resources(rule):
                choice = describe_choice(request, suitable_partitions(site, request), "`slurm_partition`")
                yield f"Jobs {choice}."
            if rule in WORKER_RULES and (node := self.whole_node(rule)):
                yield f"Jobs in the partition {request.partition} get whole nodes, of {node['cpu']} cores."
            if rule not in GPU_RULES or "gpu" in self.given(rule) or not self.lacks_gpus(rule):
                continue
            if resources := self._resources_for_gpu(request):
                remedies[self.run.name_of(rule)] = resources
            elif any(partition.gpu_models for partition in site.partitions.values()):
                yield f"The rule {rule} runs without a GPU, as no partition with GPUs is open to you."
        if remedies:
            yield (
                f"There is no GPU in the partition of {join_with_and(list(remedies))}; to use one, run with "
                f"`{self.invocation.set_resources_option(remedies)}`"
            )

    def _resources_for_gpu(self, request: JobRequest) -> dict[str, str]:
        """Return the resources that take a job to a partition with GPUs; none if there is no such one."""
        site = self._site(request.cluster)
        for account in (request.account, *site.accounts):
            if with_gpus := suitable_partitions(site, replace(request, account=account, gpus=1)):
                other_account = {"slurm_account": account} if account != request.account else {}
                return {"slurm_partition": with_gpus[0], **other_account}
        return {}

    def _try(self, resources: Mapping[str, Any], partition: str) -> TrialVerdict:
        """Return what SLURM says about a job in a partition, or in none."""
        if not (partition or sbatch.is_training(resources)):  # the plugin may add one
            partition = self._imposed_partition()
        return self._trials.verdict_on(
            sbatch.trial_arguments(resources, self.invocation.slurm_settings, partition)
        )

    def _can_be_tried(self, request: JobRequest) -> bool:
        """Return whether SLURM answers, and the request is the one that it will get."""
        if sbatch.UNDETERMINED in str(request) or self._has_unknown_partition(request):
            return False
        return bool(self._site(request.cluster).partitions or self._site("").partitions)

    def _explain_refusal(
        self, rule: str, resources: Mapping[str, Any], request: JobRequest, obstacle: Obstacle | None
    ) -> str:
        """Return the end of the sentence about a refusal: its cause, if we see one, and the remedy."""
        if obstacle:
            return f", as {obstacle.reason}: {self._advice(rule, resources, obstacle)}"
        if request.cluster and self._site("").has_accounting and not self._site(request.cluster).partitions:
            key = next(key for key in sbatch.CLUSTER_RESOURCES if resources.get(key))
            if known := query_clusters():
                return f": set `{key}` to {join_with_or(known)}{self._profile_lines(key, request.cluster)}"
        if (
            self._trials.verdict_on(
                sbatch.trial_arguments(resources, self.invocation.slurm_settings, "")
            ).outcome
            != "accepted"
        ):
            return f": change its resources (under `set-resources`, for `{self.run.name_of(rule)}`)"
        if request.is_routed and (imposed := self._imposed_partition()):
            return (
                f", as Snakemake's plugin names the partition {imposed}: ask your "
                "administrator which `slurm_partition` you may name, or use profiles/local within one job"
            )
        lines = self._profile_lines("slurm_partition", request.partition)
        return f', but accepts it without a partition: set `slurm_partition` to ""{lines}'

    def _require_trackable_clusters(self) -> None:
        """Refuse clusters whose jobs the plugin would not find."""
        clusters = self.clusters()
        has_several = len(clusters) > 1 or any("," in names for names in clusters)
        if has_several and self.invocation.slurm_settings.get("status_command") == "squeue":
            raise ConfigError(
                "squeue cannot follow the jobs of several clusters: set `slurm-status-command` to sacct"
                + self._profile_lines("slurm-status-command", "squeue")
            )

    def _complete_request(self, rule: str) -> JobRequest:
        """Return the request of a rule, with our choice for whatever the profile leaves open.

        The `GPU_RULES` ask for a GPU first, and do without one if no partition is found for that request.
        """
        request = self.stated_request(rule, gpus=int(rule in GPU_RULES))
        if not self.invocation.is_for_slurm or self._plugin_chooses_partition():
            return request
        site = self._site(request.cluster)
        request = complete_request(site, request, self._trials)
        return (
            request if request.partition else complete_request(site, self.stated_request(rule), self._trials)
        )

    def _find_accesses(self, rule: str) -> list[PartitionAccess]:
        request = self._request(rule)
        if self._has_unknown_partition(request):
            return []
        return granted_accesses(self._site(request.cluster), request)

    def _has_unknown_partition(self, request: JobRequest) -> bool:
        return self._plugin_chooses_partition() and not request.partition

    def _advice(self, rule: str, resources: Mapping[str, Any], obstacle: Obstacle) -> str:
        """Return the setting to change, with the values that would work and its lines in the profile."""
        name = self.run.name_of(rule)
        given = {
            **resources,
            **{key: value for key, value in self.given(rule).items() if key in ("gpu_model", "gres")},
            **{f"slurm-{key}": value for key, value in self.invocation.slurm_settings.items()},
        }
        key = RESOURCE_NAMES.get(obstacle.key) or sbatch.cores_resource(resources)
        if key == "qos" and given.get("slurm-qos"):
            key = "slurm-qos"
        lines = self._profile_lines(key, given.get(key))
        values = obstacle.values
        if not values:
            return f"remove `{key}`{lines}" if obstacle.key in OPTIONAL_KEYS else "ask your administrator"

        if obstacle.key == "cores" and gpu_count(resources) > 1:
            values += ", divided by the number of GPUs"
        if key == "_cores":
            return f"under `set-threads`, set `{name}` to {values}{self._profile_lines(name, given.get(key))}"
        may_stem_from_gres = key == "gpu" or (key == "gpu_model" and not lines)
        if may_stem_from_gres and "gpu" in str(given.get("gres")):
            field = "number" if key == "gpu" else "type"
            return f"set the {field} in `gres` to {values}{self._profile_lines('gres', given['gres'])}"
        location = lines or LOCATION_HINTS.get(key, f" (under `set-resources`, for `{name}`)")
        return f"set `{key}` to {values}{location}"

    def _profile_lines(self, key: str, value: object) -> str:
        """Return the lines of a profile that give a key this value, in parentheses; "" if none does."""
        whole_key = rf"(?<![\w-]){re.escape(key)}"
        whole_value = rf"{re.escape(str(value))}(?![\w.-])"
        setting = re.compile(rf"""[^#]*{whole_key}\s*[:=][\s"']*{whole_value}""")
        for file in self.invocation.profile_files:
            with suppress(OSError):
                lines = file.read_text(encoding="utf-8", errors="replace").splitlines()
                numbers = [str(number) for number, line in enumerate(lines, 1) if setting.match(line)]
                if numbers:
                    noun = "line" if len(numbers) == 1 else "lines"
                    return f" ({file}, {noun} {' and '.join(numbers)})"
        return ""

    def _plugin_chooses_partition(self) -> bool:
        has_option = bool(self.invocation.slurm_settings.get("partition_config"))
        return has_option or "SNAKEMAKE_SLURM_PARTITIONS" in os.environ

    def _ask_site(self, cluster: str) -> Site:
        if not (self.invocation.is_main and self.invocation.submits):
            return Site()
        site = query_site(cluster)
        if site.partitions or not self.invocation.uses_slurm:
            return site
        wait_for_controller(logger.warning, cluster=cluster)
        return query_site(cluster)
