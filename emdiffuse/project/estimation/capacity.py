"""Read from a project's Snakemake profile how many cores and GPUs its run will have."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from emdiffuse.project.estimation import costs
from emdiffuse.project.rules import GPU_RULES
from emdiffuse.project.running.cluster.sbatch import as_request
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.obstacles import cores_per_gpu, granted_accesses
from emdiffuse.runtime.slurm.site import concurrent_jobs, query_site

SITE_KEYS = {"slurm_partition", "slurm_account"}
"""The resources which show that a profile has been set up for a cluster."""


@dataclass(frozen=True)
class Capacity:
    """What a run may use at a time.

    * jobs: the number of jobs.
    * workers: the number of workers that restore; `is_set` if `set-scatter` states it.
    * cores: those of each worker.
    * gpu_rules: the rules whose jobs have a GPU on a cluster; on this machine, the trials show that.
    * profile: the folder of the profile that all this comes from.
    """

    jobs: int
    workers: int
    cores: int = 1
    on_cluster: bool = False
    gpu_rules: tuple[str, ...] = ()
    is_set: bool = False
    profile: Path | None = None


def usual_profile(folder: Path) -> Path:
    """Return the profile to run a project with: that for SLURM once it names a partition or an account."""
    cluster = folder / "profiles" / "slurm"
    options = _read_profile(cluster)
    is_set_up = any(SITE_KEYS & _resources(options, rule).keys() for rule in GPU_RULES)
    return cluster if is_set_up else folder / "profiles" / "local"


def read_capacity(profile: Path) -> Capacity | None:
    """Return the capacity that a profile gives to a run, or None if there is no such profile."""
    options = _read_profile(profile)
    if not options:
        return None
    workers = _count(_section(options, "set-scatter").get("restore"))
    if options.get("executor") in (None, "local"):
        cores = _count(options.get("cores")) or machine.available_cores()
        at_once = min(workers or costs.DEFAULT_CORES, cores)
        return Capacity(cores, at_once, is_set=at_once == workers, profile=profile)

    # On a cluster, the site says whether its partitions have GPUs, and how many jobs may run.
    site = query_site()
    requests = {rule: as_request({"gpu": 1} | _resources(options, rule), {}) for rule in GPU_RULES}
    accesses = {rule: granted_accesses(site, request) for rule, request in requests.items()}
    gpu_rules = tuple(
        rule
        for rule, granted in accesses.items()
        if requests[rule].gpus and (not granted or any(access.suits(uses_gpu=True) for access in granted))
    )
    on_gpu = "restore" in gpu_rules
    offered = min(cores_per_gpu(site, requests["restore"]) or costs.DEFAULT_CORES, costs.MAX_GPU_THREADS)
    threads = _count(_section(options, "set-threads").get("restore"))
    cores = threads or (offered if on_gpu else costs.DEFAULT_CORES)
    jobs = _count(options.get("jobs")) or costs.MAX_HELPERS
    allowed = min(jobs, concurrent_jobs(accesses["restore"], cores) or jobs)
    at_once = min(workers or costs.default_worker_limit(allowed, on_gpu), allowed)
    jobs = jobs if on_gpu else allowed
    return Capacity(jobs, at_once, cores, True, gpu_rules, is_set=at_once == workers, profile=profile)


def _read_profile(profile: Path) -> dict[str, Any]:
    """Return the options in the folder of a profile; none if it does not exist."""
    for file in sorted(profile.glob("*.yaml")):
        try:
            return dict(yaml.safe_load(file.read_bytes()) or {})
        except (yaml.YAMLError, TypeError, ValueError):
            raise ConfigError(f"{file}: this profile is not a mapping in YAML; correct it") from None
    return {}


def _section(options: Mapping[str, Any], name: str) -> dict[str, Any]:
    """Return a section of a profile, which is either a mapping or a list of ``key=value``."""
    values = options.get(name) or {}
    if isinstance(values, dict):
        return values
    entries = values if isinstance(values, list) else [values]
    return {key: value for key, _, value in (str(entry).partition("=") for entry in entries)}


def _resources(options: Mapping[str, Any], rule: str) -> dict[str, Any]:
    """Return the resources that a profile gives to a rule, whose `gpu` does not follow the default."""
    given = _section(options, "set-resources")
    listed = {key.removeprefix(f"{rule}:"): given[key] for key in given if key.startswith(f"{rule}:")}
    defaults = {key: value for key, value in _section(options, "default-resources").items() if key != "gpu"}
    return defaults | listed | _section(given, rule)


def _count(value: object) -> int:
    """Return a number of a profile; 0 if it is absent, or a word such as ``all``."""
    return int(str(value)) if str(value).isdecimal() else 0
