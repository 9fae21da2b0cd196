"""Where the jobs of each rule are submitted: to what the profile says, or else to what suits the site."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from emdiffuse.project.running.run import Run
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.requests import (
    Key,
    Obstacle,
    Request,
    completed,
    either,
    find_obstacle,
    granted,
    suitable_partitions,
    with_login_defaults,
)
from emdiffuse.runtime.slurm.site import Access, Site, ask_clusters, ask_reservations, ask_site
from emdiffuse.training import slurm

GPU_RULES = ("train", "restore")
OPEN_KEYS: tuple[Key, ...] = ("partition", "account", "qos")
"""The parts of a request that a profile may leave open."""
RESOURCES: dict[Key, str] = {
    "partition": "slurm_partition",
    "account": "slurm_account",
    "qos": "qos",
    "constraint": "constraint",
    "gpu_model": "gpu_model",
    "gpus": "gpu",
    "nodes": "nodes",
    "megabytes": "mem_mb",
    "minutes": "runtime",
}
"""The names that the parts of a request have in a profile."""


class Destinations:
    """The partitions, accounts and limits of the rules of a `run`.

    Only the main process of a run that submits jobs asks SLURM; for all others, nothing is known.
    """

    def __init__(self, run: Run) -> None:
        self.run = run
        self.invocation = run.invocation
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
        defaults = self.invocation.site_resources | self.invocation.default_resources
        names = [RESOURCES[key] for key in OPEN_KEYS]
        return {name: partial(choice, name) for name in names if name not in defaults}

    def chosen(self, rule: str) -> dict[str, str]:
        """Return the resources that we add for a rule."""
        stated = self._stated(rule)
        request = self._request(rule)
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
        return {slurm.cluster_of(one) for one in given if one.get("launcher") != "submitit"}

    def check(self, planned: Mapping[str, Mapping[str, Any]]) -> Iterator[str]:
        """Refuse what could never start, given the resources of a job of each rule, or warn if in doubt."""
        self._require_followed_clusters()
        refusals: dict[tuple[str, object], str] = {}
        for rule, resources in planned.items():
            site = self._site(slurm.cluster_of(resources))
            if not site.partitions:
                self._require_known_cluster(resources)
            request = self._as_request(resources)
            if self._plugin_chooses() and not request.partition:
                continue
            obstacle = find_obstacle(site, request)
            if obstacle is None:
                continue
            advice = self._advice(rule, resources, obstacle)
            has_partition = request.partition in site.partitions
            if site.rewrites_jobs and has_partition:
                yield f"The rule {rule} may never start, as {obstacle.reason}: {advice}"
            else:
                mistake = obstacle.key, getattr(request, obstacle.key)
                refusals.setdefault(mistake, f"the rule {rule} cannot run, as {obstacle.reason}: {advice}")
        if refusals:
            raise ConfigError("; ".join(refusals.values()))
        for cluster in set(map(slurm.cluster_of, planned.values())):
            self._require_reservation(cluster)

    def remarks(self, rule: str) -> Iterator[str]:
        """Yield what the user should know about our choice for a rule, and about GPUs that stay unused."""
        site = self._site_of(rule)
        request = self._request(rule)
        if partition := self.chosen(rule).get("slurm_partition"):
            kind = "with a GPU" if request.gpus else "without a GPU"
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

    def _require_known_cluster(self, resources: Mapping[str, Any]) -> None:
        cluster = slurm.cluster_of(resources)
        if not (cluster and self._site("").has_accounting):
            return
        known = ask_clusters()
        if known and not {*known, "all"}.issuperset(cluster.split(",")):
            key = next(key for key in slurm.CLUSTER_RESOURCES if resources.get(key))
            advice = f"set `{key}` to {either(known)}{self._lines(key, cluster)}"
            raise ConfigError(f"this site has no cluster {cluster}: {advice}")

    def _require_reservation(self, cluster: str) -> None:
        wanted = str(self.invocation.slurm_settings.get("reservation") or "")
        if not (wanted and self._site(cluster).settings):
            return
        known = ask_reservations(cluster)
        if known is not None and not set(known).issuperset(wanted.split(",")):
            advice = f"set `slurm-reservation` to {either(known)}" if known else "remove `slurm-reservation`"
            lines = self._lines("slurm-reservation", wanted)
            raise ConfigError(f"this cluster has no reservation {wanted}: {advice}{lines}")

    def _require_followed_clusters(self) -> None:
        """Refuse clusters whose jobs the plugin would not find."""
        clusters = self.clusters()
        has_several = len(clusters) > 1 or any("," in names for names in clusters)
        if has_several and self.invocation.slurm_settings.get("status_command") == "squeue":
            raise ConfigError(
                "squeue cannot follow the jobs of several clusters: set `slurm-status-command` to sacct"
                + self._lines("slurm-status-command", "squeue")
            )

    def _stated(self, rule: str) -> Request:
        """Return what the profile says about a rule, of which `GPU_RULES` take a GPU if there is one."""
        given = self.given(rule)
        declared = {"gpu": int(rule in GPU_RULES and not slurm.names_gpus(given))}
        return self._as_request(declared | given)

    def _request(self, rule: str) -> Request:
        if rule not in self._requests:
            site = self._site_of(rule)
            request = self._stated(rule)
            if self.invocation.is_for_slurm and not self._plugin_chooses():
                gpu_is_optional = "gpu" not in self.given(rule) and not slurm.names_gpus(self.given(rule))
                choice = completed(site, request)
                if gpu_is_optional and not choice.partition:
                    choice = completed(site, replace(request, gpus=0))
                request = choice
            self._requests[rule] = request
        return self._requests[rule]

    def _granted(self, rule: str) -> list[Access]:
        if rule not in self._accesses:
            request = self._request(rule)
            is_unknown = self._plugin_chooses() and not request.partition
            self._accesses[rule] = [] if is_unknown else granted(self._site_of(rule), request)
        return self._accesses[rule]

    def _as_request(self, resources: Mapping[str, Any]) -> Request:
        """Translate the resources of a job. What is still an expression counts as left to SLURM."""

        def number(name: str) -> int:
            text = str(resources.get(name, ""))
            return int(text) if text.isdecimal() else 0

        settings = self.invocation.slurm_settings
        gpus = slurm.gpu_count(resources)
        cores_of_gpus = number("cpus_per_gpu") * gpus
        cores = number("cpus_per_task") or cores_of_gpus or number("_cores")
        if resources.get("launcher") == "submitit" and not number("cpus_per_gpu"):
            cores *= max(gpus, 1)  # it has a task for each GPU
        accounts = str(resources.get("slurm_account", "")).replace(",", " ").split()
        request = Request(
            partition=str(resources.get("slurm_partition", "")),
            account=next(iter(accounts), ""),
            qos=str(settings.get("qos") or resources.get("qos", "")),
            constraint=str(resources.get("constraint", "")),
            gpu_model=slurm.gpu_model(resources),
            gpus=gpus,
            nodes=number("nodes") or 1,
            cores=cores,
            megabytes=number("mem_mb_per_cpu") * cores or number("mem_mb"),
            minutes=number("runtime"),
        )
        return with_login_defaults(request)

    def _advice(self, rule: str, resources: Mapping[str, Any], obstacle: Obstacle) -> str:
        """Return the setting to change, with the values that would work and its lines in the profile."""
        name = self.run.name_of(rule)
        if not obstacle.values and obstacle.key in ("constraint", "gpu_model"):
            return f"remove `{obstacle.key}`{self._lines(obstacle.key, resources.get(obstacle.key))}"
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
