"""Choose the SLURM partition, account and QOS for the jobs of each rule, and check that they can run there.

What the user's Snakemake profile states is kept, and SLURM is asked about the rest; see `slurm.choice`.
"The plugin" is Snakemake's executor plugin for SLURM, which submits the jobs.
"""

import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import cache, partial
from typing import Any

from snakemake.logging import logger

from emdiffuse.project.rules import GPU_RULES, WORKER_RULES
from emdiffuse.project.running.cluster import sbatch
from emdiffuse.project.running.cluster.gpus import resources_of_rule
from emdiffuse.project.running.invocation import parse_minutes
from emdiffuse.project.running.run import WorkflowRun
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.choice import CHOSEN_FIELDS, Chooser
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import Site, query_site
from emdiffuse.runtime.slurm.temporary import wait_for_controller
from emdiffuse.runtime.slurm.watch import STUCK_MINUTES

RESOURCE_NAMES = {
    "partition": "slurm_partition",
    "account": "slurm_account",
    "qos": "qos",
    "minutes": "runtime",
    "memory_mb": "mem_mb",
    "gpus": "gpu",
    "nodes": "nodes",
    "gpu_model": "gpu_model",
    "gres": "gres",
    "constraint": "constraint",
    "reservation": "slurm-reservation",
    "cluster": "clusters",
    "extra": "slurm_extra",
}
"""The names that the fields of a request have in a profile."""


class JobDestinations:
    """The partitions, accounts and limits of the rules of a `run`.

    Only the main process of a run on SLURM asks it; for all others, nothing is known.
    """

    def __init__(self, run: WorkflowRun) -> None:
        self.run = run
        self.invocation = run.invocation
        self.request = cache(self._complete_request)
        self.most_minutes = cache(lambda rule: self.chooser(rule).time_limit(self.request(rule)))
        self.max_megabytes = cache(self._max_megabytes)
        self._chooser = cache(lambda cluster: Chooser(self._ask_site(cluster)))

    @property
    def launcher(self) -> str:
        """The launcher of training jobs. The rule `train` needs it before its name is known."""
        sections = (*self.invocation.set_resources.values(), self.invocation.default_resources)
        stated = (given["launcher"] for given in sections if "launcher" in given)
        return next(stated, "submitit" if self.invocation.names_slurm else "local")

    def given(self, rule: str) -> dict[str, str]:
        """Return the resources that the profile gives to a rule."""
        return resources_of_rule(rule, self.invocation.default_resources, self.own(rule))

    def stated_request(self, rule: str, gpus: int = 0, threads: int = 1) -> JobRequest:
        """Return the request that the profile states for a rule with these GPUs and threads."""
        resources = {"gpu": gpus, "_cores": threads} | self.given(rule)
        return sbatch.as_request(resources, self.invocation.slurm_settings)

    def chooser(self, rule: str) -> Chooser:
        """Return what asks the cluster of a rule."""
        request = self.stated_request(rule)
        settings = self.invocation.slurm_settings
        plugin_chooses = settings.get("partition_config") or "SNAKEMAKE_SLURM_PARTITIONS" in os.environ
        return Chooser(Site()) if plugin_chooses and not request.partition else self._chooser(request.cluster)

    def automatic_resources(self, rule: str) -> dict[str, Callable[[Any], str | None]]:
        """Return Snakemake resource functions for the partition, account and QOS that are left to us.

        Each function returns our choice for the rule, which is made only when Snakemake calls it.
        """
        defaults = self.invocation.default_resources

        def choice(name: str, wildcards: Any) -> str | None:
            return (defaults | self.chosen_resources(rule)).get(name) or None

        names = {RESOURCE_NAMES[key] for key in CHOSEN_FIELDS} - defaults.keys()
        if rule in GPU_RULES and re.fullmatch(
            r"[\w.,-]+", defaults.get("slurm_partition", "")
        ):  # no expression
            names.add("slurm_partition")
        return {name: partial(choice, name) for name in sorted(names) if self.invocation.may_submit}

    def chosen_resources(self, rule: str) -> dict[str, str]:
        """Return the resources that we add for a rule."""
        stated = self.stated_request(rule)
        request = self.request(rule)
        request = replace(request, partition=request.named_partition)
        keys = [key for key in CHOSEN_FIELDS if getattr(request, key) != getattr(stated, key)]
        if self.invocation.slurm_settings.get("no_account"):
            keys = [key for key in keys if key != "account"]
        return {RESOURCE_NAMES[key]: getattr(request, key) for key in keys}

    def place(self, rule: str) -> tuple[Chooser, JobRequest]:
        """Return what asks the cluster of a rule, and the request of its jobs."""
        return self.chooser(rule), self.request(rule)

    def has_whole_nodes(self, rule: str) -> bool:
        """Return whether each job of a rule gets a node to itself."""
        return self.chooser(rule).site.gives_whole_nodes(self.request(rule))

    def clusters(self) -> set[str]:
        """Return the clusters to which Snakemake submits jobs; that of this machine is ""."""
        requests = (self.stated_request(rule) for rule in self.run.rules)
        return {request.cluster for request in requests if not request.is_training}

    def site_routes_jobs(self) -> bool:
        """Return whether the jobs of any rule leave their partition to the site."""
        return any(self.request(rule).is_routed for rule in self.run.rules)

    def stuck_minutes(self, rule: str = "") -> int:
        """Return the time after which a job that cannot start is cancelled, for a rule or by default."""
        given = self.given(rule) if rule else self.invocation.default_resources
        return parse_minutes((self.invocation.limits | given).get("stuck_minutes", str(STUCK_MINUTES)))

    def check(self, planned: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
        """Submit a trial job for each rule; raise an error if SLURM refuses any, and yield warnings."""
        self._require_trackable_jobs()
        refusals: dict[str, str] = {}  # each problem is reported once
        warnings: dict[str, str] = {}
        for rule, resources in planned.items():
            arguments = sbatch.trial_arguments(resources, self.invocation.slurm_settings)
            request = sbatch.as_request(resources, self.invocation.slurm_settings)
            chooser = self.chooser(rule)
            if sbatch.UNDETERMINED in str(request) or not (chooser.site.partitions or request.cluster):
                continue
            verdict = chooser.trials.verdict_on(arguments)
            if not request.partition:
                request = replace(request, partition=self.request(rule).partition, is_routed=True)
            settings = {key: f"`{name}`" for key, name in RESOURCE_NAMES.items()}
            settings["cpus"] = f"`{self.run.name_of(rule)}` under `set-threads`"
            settings["qos"] = "`slurm-qos`" if self.invocation.slurm_settings.get("qos") else "`qos`"
            if chooser.refuses(request, verdict):
                advice = self._advice(chooser, request, settings)
                refusals.setdefault(advice, f"SLURM refuses the rule {rule} ({verdict.words}): {advice}")
            elif doubt := chooser.doubt(request, settings):
                warnings.setdefault(doubt, f"The rule {rule} may never start, as {doubt}")
            elif verdict.outcome == "no nodes":
                warnings.setdefault(
                    verdict.words, f"SLURM has no node for the rule {rule} now ({verdict.words})."
                )
        yield from warnings.values()
        if refusals:
            raise ConfigError("; ".join(refusals.values()))

    def notices(self, rules: Iterable[str]) -> Iterator[str]:
        """Yield what the user should know about our choices for rules, and about their GPUs."""
        for rule in rules:
            request = self.request(rule)
            chooser = self.chooser(rule)
            if request.is_routed or self.chosen_resources(rule).keys() - {"slurm_account"}:
                yield f"Jobs {chooser.describe(request, '`slurm_partition`')}."
            elif "slurm_account" in self.chosen_resources(rule) and len(chooser.site.accounts) > 1:
                yield f"Jobs in {request.partition} are charged to the account {request.account}."
            if rule in WORKER_RULES and self.has_whole_nodes(rule):
                yield f"Jobs in the partition {request.partition} get whole nodes."
            if rule not in GPU_RULES:
                continue
            if request.gpus and self.invocation.default_resources.get("gpu") == "0":
                yield f"The rule {rule} requests a GPU despite `gpu: 0`; remove it under `set-resources`."
            elif not request.gpus and chooser.site.has_gpus and "gpu" not in self.given(rule):
                with_gpu = chooser.complete(replace(request, partition="", is_routed=False, gpus=1))
                words = chooser.trials.verdict(with_gpu).words
                refusal = f" ({words})" if words else ""
                yield f"The rule {rule} runs without a GPU{refusal}; to use one, set its `slurm_partition`."

    def _advice(self, chooser: Chooser, request: JobRequest, settings: Mapping[str, str]) -> str:
        """Return what to change in a request that SLURM has refused."""
        if request.has_gpu_option and chooser.accepts(request):  # it lacks only the plugin's own --gpus
            return "remove `gpu` and `gpu_model`, as `gres` or `slurm_extra` already requests the GPUs"
        advice = "" if chooser.accepts(request) else chooser.advice(request, settings)
        return advice or "change its resources in the profile; `emdiffuse doctor` lists what you may use"

    def _require_trackable_jobs(self) -> None:
        """Refuse options with which the plugin would lose our jobs, or mix them up."""
        settings = self.invocation.slurm_settings
        clusters = self.clusters()
        has_several = len(clusters) > 1 or any("," in names for names in clusters)
        if has_several and settings.get("status_command") == "squeue":
            raise ConfigError(
                "squeue cannot follow the jobs of several clusters: set `slurm-status-command` to sacct"
            )
        for name in re.findall(r"[^,;\s]+", settings.get("array_jobs") or ""):
            if name == "all" or self.run.is_ours(name):
                raise ConfigError(
                    f"--slurm-array-jobs: emdiffuse's rules cannot run as job arrays; remove `{name}`"
                )

    def own(self, rule: str) -> dict[str, str]:
        """Return the resources of a rule under `set-resources`."""
        own = self.invocation.set_resources.get(self.run.name_of(rule), {})
        return own | {"launcher": self.launcher} if rule == "train" else own

    def _complete_request(self, rule: str) -> JobRequest:
        defaults, settings = self.invocation.default_resources, self.invocation.slurm_settings
        return sbatch.request_of_rule(self.chooser(rule), rule, defaults, self.own(rule), settings)

    def _max_megabytes(self, rule: str) -> int:
        """Return the most memory that a job of a rule can get, or 0 if that is unknown."""
        request = self.request(rule)
        chooser = self.chooser(rule)
        sizes = [node.memory_mb for node in chooser.site.nodes_of(request)] or [0]
        megabytes = min(sizes) if self.has_whole_nodes(rule) else max(sizes)
        return chooser.largest(request, "memory_mb", megabytes) if megabytes else 0

    def _ask_site(self, cluster: str) -> Site:
        if not (self.invocation.is_main and self.invocation.is_for_slurm):
            return Site()
        site = query_site(cluster)
        if site.partitions or not self.invocation.uses_slurm:
            return site
        wait_for_controller(logger.warning, cluster=cluster)
        return query_site(cluster)
