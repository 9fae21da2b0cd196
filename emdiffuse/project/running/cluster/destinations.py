"""Where the jobs of each rule are submitted: to what the profile says, or else to what suits the site."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

from emdiffuse.project.running.cluster.sbatch import as_request, imposed_partition, is_training
from emdiffuse.project.running.invocation import minutes_of
from emdiffuse.project.running.run import Run
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.choice import completed
from emdiffuse.runtime.slurm.jobs import STUCK_MINUTES
from emdiffuse.runtime.slurm.requests import (
    Key,
    Obstacle,
    Request,
    either,
    find_obstacle,
    granted,
    suitable_partitions,
)
from emdiffuse.runtime.slurm.site import Access, Site, ask_clusters, ask_site
from emdiffuse.runtime.slurm.trials import Trials, Verdict
from emdiffuse.training import slurm

GPU_RULES = ("train", "restore")
OPEN_KEYS: tuple[Key, ...] = ("partition", "account", "qos")
"""The parts of a request that a profile may leave open."""
RESOURCES: dict[Key, str] = {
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
UNDETERMINED = "<TBD>"
"""Snakemake's value for a resource that depends on a file that does not exist yet."""


class Destinations:
    """The partitions, accounts and limits of the rules of a `run`.

    Only the main process of a run that submits jobs asks SLURM; for all others, nothing is known.
    """

    def __init__(self, run: Run) -> None:
        self.run = run
        self.invocation = run.invocation
        self._trials = Trials()
        self._sites: dict[str, Site] = {}
        self._requests: dict[str, Request] = {}
        self._accesses: dict[str, list[Access]] = {}

    def given(self, rule: str) -> dict[str, str]:
        """Return the resources that the profile gives to a rule. Its own `gpu` overrides a default."""
        name = self.run.name_of(rule)
        given = self.invocation.resources(name)
        if rule in GPU_RULES and "gpu" not in self.invocation.set_resources.get(name, {}):
            given.pop("gpu", None)
        return given

    def open_resources(self, rule: str) -> dict[str, Callable[[Any], str | None]]:
        """Return a function for each resource that has no default, which gives our choice."""

        def choice(name: str, wildcards: Any) -> str | None:
            return self.chosen(rule).get(name)

        if not self.invocation.may_submit:
            return {}
        defaults = self.invocation.default_resources
        names = [RESOURCES[key] for key in OPEN_KEYS]
        return {name: partial(choice, name) for name in names if name not in defaults}

    def chosen(self, rule: str) -> dict[str, str]:
        """Return the resources that we add for a rule."""
        stated = self._stated(rule)
        request = self._request(rule)
        request = replace(request, partition=request.named_partition)
        keys = [key for key in OPEN_KEYS if getattr(request, key) != getattr(stated, key)]
        if self.invocation.slurm_settings.get("no_account"):
            keys = [key for key in keys if key != "account"]
        return {RESOURCES[key]: getattr(request, key) for key in keys}

    def lacks_gpus(self, rule: str) -> bool:
        """Return whether the partitions of a rule are known to offer no GPU."""
        accesses = self._granted(rule)
        return bool(accesses) and not any(access.suits(uses_gpu=True) for access in accesses)

    def most_minutes(self, rule: str) -> int | None:
        """Return the time that all partitions of a rule allow, if it is limited."""
        return min((access.minutes for access in self._granted(rule) if access.minutes), default=None)

    def most_megabytes(self, rule: str) -> int | None:
        """Return the most memory that a job of a rule can get, if that is known."""
        return max((access.most("mem") or 0 for access in self._granted(rule)), default=None)

    def limits_the_queue(self) -> bool:
        """Return whether the site is known to limit the number of queued jobs of any rule."""
        return any(access.total("queued") for rule in self.run.rules for access in self._granted(rule))

    def clusters(self) -> set[str]:
        """Return the clusters to which Snakemake submits jobs; that of this machine is ""."""
        given = [self.given(rule) for rule in self.run.rules]
        return {slurm.cluster_of(one) for one in given if not is_training(one)}

    def site_routes_jobs(self) -> bool:
        """Return whether the jobs of any rule leave their partition to the site."""
        return any(self._request(rule).is_routed for rule in self.run.rules)

    def stuck_minutes(self, rule: str = "") -> int:
        """Return the time after which a job that cannot start is cancelled, for a rule or by default."""
        given = self.given(rule) if rule else self.invocation.default_resources
        return minutes_of((self.invocation.limits | given).get("stuck_minutes", str(STUCK_MINUTES)))

    def check(self, planned: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
        """Try the resources of a job of each rule. Stop if SLURM refuses any, and yield our own doubts."""
        self._require_followed_clusters()
        refusals: dict[object, str] = {}
        doubts: dict[object, str] = {}
        for rule, resources in planned.items():
            request = as_request(resources, self.invocation.slurm_settings)
            if not self._can_be_tried(request):
                continue
            verdict = self._verdict(request, resources)
            if not request.partition:
                expected = verdict.partition or self._request(rule).partition
                request = replace(request, partition=expected, is_routed=True)
            obstacle = find_obstacle(self._site(request.cluster), request)
            mistake = (obstacle.key, getattr(request, obstacle.key)) if obstacle else verdict.words
            if verdict.refuses(obstacle):
                if mistake not in refusals:
                    explanation = self._explain_refusal(rule, resources, request, obstacle)
                    refusals[mistake] = f"SLURM refuses the rule {rule} ({verdict.words}){explanation}"
            elif obstacle:
                advice = self._advice(rule, resources, obstacle)
                doubts.setdefault(mistake, f"The rule {rule} may never start, as {obstacle.reason}: {advice}")
            elif verdict.outcome == "no nodes":
                doubts.setdefault(mistake, f"SLURM has no node for the rule {rule} now ({verdict.words}).")
        yield from doubts.values()
        if refusals:
            raise ConfigError("; ".join(refusals.values()))

    def remarks(self, rule: str) -> Iterator[str]:
        """Yield what the user should know about our choice for a rule, and about GPUs that stay unused."""
        site = self._site_of(rule)
        request = self._request(rule)
        kind = "with a GPU" if request.gpus else "without a GPU"
        if request.is_routed:
            yield f"Jobs {kind} name no partition, so that the site chooses it."
        elif partition := self.chosen(rule).get("slurm_partition"):
            others = [name for name in suitable_partitions(site, request) if name != partition]
            alternatives = f"; `slurm_partition` can also be {either(others)}" if others else ""
            yield f"Jobs {kind} run in the partition {partition}{alternatives}."
        if rule not in GPU_RULES or "gpu" in self.given(rule) or not self.lacks_gpus(rule):
            return
        for account in (request.account, *site.accounts):
            if with_gpus := suitable_partitions(site, replace(request, account=account, gpus=1)):
                name = self.run.name_of(rule)
                settings = f"{name}:slurm_partition={with_gpus[0]}"
                if account != request.account:
                    settings += f" {name}:slurm_account={account}"
                yield (
                    f"The rule {rule} runs without a GPU, as its partition has none; to use one, add "
                    f"`--set-resources {settings}`"
                )
                return
        if any(partition.gpu_models for partition in site.partitions.values()):
            yield f"The rule {rule} runs without a GPU, as no partition with GPUs is open to you."

    def _can_be_tried(self, request: Request) -> bool:
        """Return whether SLURM answers, and the request is the one that it will get."""
        if UNDETERMINED in str(request) or (self._plugin_chooses() and not request.partition):
            return False
        return bool(self._site(request.cluster).partitions or self._site("").partitions)

    def _verdict(self, request: Request, resources: Mapping[str, Any]) -> Verdict:
        """Try a request with the changes that it undergoes at its submission."""
        if self.invocation.slurm_settings.get("no_account"):
            request = replace(request, account="")
        if not (request.partition or is_training(resources)):
            request = replace(request, partition=self._imposed_partition, is_routed=False)
        return self._trials.verdict(request)

    @cached_property
    def _imposed_partition(self) -> str:
        return imposed_partition()

    def _explain_refusal(
        self, rule: str, resources: Mapping[str, Any], request: Request, obstacle: Obstacle | None
    ) -> str:
        """Return the end of the sentence about a refusal: its cause, if we see one, and the remedy."""
        if obstacle:
            return f", as {obstacle.reason}: {self._advice(rule, resources, obstacle)}"
        if request.cluster and self._site("").has_accounting and not self._site(request.cluster).partitions:
            key = next(key for key in slurm.CLUSTER_RESOURCES if resources.get(key))
            if known := ask_clusters():
                return f": set `{key}` to {either(known)}{self._lines(key, request.cluster)}"
        if self._trials.verdict(replace(request, is_routed=True)).outcome != "accepted":
            return f": change its resources (under `set-resources`, for `{self.run.name_of(rule)}`)"
        if self._imposed_partition and request.is_routed:
            return (
                f", as Snakemake's plugin names the partition {self._imposed_partition}: ask your "
                "administrator which `slurm_partition` you may name, or use profiles/local within one job"
            )
        lines = self._lines("slurm_partition", request.partition)
        return f', but accepts it without a partition: set `slurm_partition` to ""{lines}'

    def _require_followed_clusters(self) -> None:
        """Refuse clusters whose jobs the plugin would not find."""
        clusters = self.clusters()
        has_several = len(clusters) > 1 or any("," in names for names in clusters)
        if has_several and self.invocation.slurm_settings.get("status_command") == "squeue":
            raise ConfigError(
                "squeue cannot follow the jobs of several clusters: set `slurm-status-command` to sacct"
                + self._lines("slurm-status-command", "squeue")
            )

    def _stated(self, rule: str, takes_gpu: bool = True) -> Request:
        """Return what the profile says about a rule, of which `GPU_RULES` take a GPU if there is one."""
        given = self.given(rule)
        declared = {"gpu": int(takes_gpu and rule in GPU_RULES and not slurm.names_gpus(given))}
        request = as_request(declared | given, self.invocation.slurm_settings)
        return replace(request, minutes=0)  # the time will follow from the limits of our choice

    def _request(self, rule: str) -> Request:
        if rule not in self._requests:
            site = self._site_of(rule)
            request = self._stated(rule)
            if self.invocation.is_for_slurm and not self._plugin_chooses():
                request = completed(site, request, self._trials)
                if not request.partition:
                    request = completed(site, self._stated(rule, takes_gpu=False), self._trials)
            self._requests[rule] = request
        return self._requests[rule]

    def _granted(self, rule: str) -> list[Access]:
        if rule not in self._accesses:
            request = self._request(rule)
            is_unknown = self._plugin_chooses() and not request.partition
            self._accesses[rule] = [] if is_unknown else granted(self._site_of(rule), request)
        return self._accesses[rule]

    def _advice(self, rule: str, resources: Mapping[str, Any], obstacle: Obstacle) -> str:
        """Return the setting to change, with the values that would work and its lines in the profile."""
        name = self.run.name_of(rule)
        if obstacle.key == "reservation":
            resources = {"slurm-reservation": self.invocation.slurm_settings.get("reservation")}
        if not obstacle.values and obstacle.key in ("constraint", "gpu_model", "reservation"):
            key = RESOURCES[obstacle.key]
            return f"remove `{key}`{self._lines(key, resources.get(key))}"
        if not obstacle.values:
            return "ask your administrator"
        if obstacle.key == "cores":
            return self._advice_on_cores(name, resources, obstacle.values)
        key = RESOURCES[obstacle.key]
        value = resources.get(key)
        if key == "qos" and self.invocation.slurm_settings.get("qos"):
            key = "slurm-qos"
            value = self.invocation.slurm_settings["qos"]
        if key in ("gpu", "gpu_model") and "gpu" in str(resources.get("gres", "")):
            what = "number" if key == "gpu" else "type"
            return f"set the {what} in `gres` to {obstacle.values}{self._lines('gres', resources['gres'])}"
        place = self._lines(key, value) or f" (under `set-resources`, for `{name}`)"
        if key == "slurm_account" and value is None:
            place = " (under `default-resources`)"
        if obstacle.key == "reservation":  # an option of the plugin, and no resource
            place = self._lines(key, value)
        return f"set `{key}` to {obstacle.values}{place}"

    def _advice_on_cores(self, name: str, resources: Mapping[str, Any], values: str) -> str:
        if slurm.gpu_count(resources) > 1:
            values += ", divided by the number of GPUs"
        for key in ("cpus_per_task", "cpus_per_gpu"):
            if resources.get(key):
                return f"set `{key}` to {values}{self._lines(key, resources[key])}"
        return f"under `set-threads`, set `{name}` to {values}{self._lines(name, resources.get('_cores'))}"

    def _lines(self, key: str, value: object) -> str:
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

    def _plugin_chooses(self) -> bool:
        has_option = bool(self.invocation.slurm_settings.get("partition_config"))
        return has_option or "SNAKEMAKE_SLURM_PARTITIONS" in os.environ

    def _site_of(self, rule: str) -> Site:
        return self._site(slurm.cluster_of(self.given(rule)))

    def _site(self, cluster: str) -> Site:
        if not (self.invocation.is_main and self.invocation.submits):
            return Site()
        if cluster not in self._sites:
            self._sites[cluster] = ask_site(cluster)
        return self._sites[cluster]
