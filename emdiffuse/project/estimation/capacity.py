"""Read from a project's Snakemake profile how many cores and GPUs its run will have."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import yaml

from emdiffuse.costs import work
from emdiffuse.project.estimation import workload
from emdiffuse.project.rules import GPU_RULES
from emdiffuse.project.running.cluster.sbatch import request_of_rule, worker_cores
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.choice import Chooser
from emdiffuse.runtime.slurm.site import query_site

SITE_KEYS = {"slurm_partition", "slurm_account"}
"""The resources which show that a profile has been set up for a cluster."""


@dataclass(frozen=True)
class Capacity:
    """What a run may use at a time.

    * jobs: the number of jobs.
    * workers: the number of workers that restore; `is_set` if `set-scatter` states it.
    * cores: those of each worker.
    * gpu_rules: the rules whose jobs have a GPU.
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
    sections = [
        _section(options, "default-resources"),
        *(_own_resources(options, rule) for rule in GPU_RULES),
    ]
    is_set_up = any(SITE_KEYS & section.keys() for section in sections)
    return cluster if is_set_up else folder / "profiles" / "local"


def read_capacity(profile: Path, has_gpu: bool = False) -> Capacity:
    """Return the capacity that a profile gives to a run; `has_gpu` says if this machine computes on one."""
    options = _read_profile(profile)
    workers = _count(_section(options, "set-scatter").get("restore"))
    if options.get("executor") in (None, "local"):
        cores = _count(options.get("cores")) or machine.available_cores()
        gpus = max(len(machine.gpu_names()), 1) if has_gpu else 0
        at_once = min(workers or cores, gpus or cores)
        capacity = Capacity(cores, at_once, is_set=at_once == workers, profile=profile if options else None)
        return (
            replace(capacity, cores=work.cores_per_gpu(cores, gpus), gpu_rules=GPU_RULES)
            if gpus
            else capacity
        )

    # On a cluster, the site says whether its partitions have GPUs, and how many jobs they hold.
    chooser = Chooser(query_site())
    settings = {key.removeprefix("slurm-").replace("-", "_"): value for key, value in options.items()}
    defaults = _section(options, "default-resources")
    requests = {
        rule: request_of_rule(chooser, rule, defaults, _own_resources(options, rule), settings)
        for rule in (*GPU_RULES, "convert")
    }
    gpu_rules = tuple(rule for rule in GPU_RULES if requests[rule].gpus)
    cores = _count(_section(options, "set-threads").get("restore")) or worker_cores(
        chooser, requests["restore"]
    )
    most = _count(options.get("jobs")) or workload.MAX_HELPERS
    jobs, allowed = (
        min(chooser.site.concurrent_jobs(replace(requests[rule], cpus=cpus)) or most, most)
        for rule, cpus in (("convert", workload.DEFAULT_CORES), ("restore", cores))
    )
    at_once = min(workers or (workload.MAX_GPU_WORKERS if "restore" in gpu_rules else most), allowed)
    return Capacity(jobs, at_once, cores, True, gpu_rules, at_once == workers, profile)


def _read_profile(profile: Path) -> dict[str, Any]:
    """Return the options in the folder of a profile; none if it does not exist."""
    for file in sorted(profile.glob("*.yaml")):
        try:
            return dict(yaml.safe_load(file.read_bytes()) or {})
        except yaml.YAMLError, TypeError, ValueError:
            raise ConfigError(f"{file}: this profile is not a mapping in YAML; correct it") from None
    return {}


def _section(options: Mapping[str, Any], name: str) -> dict[str, Any]:
    """Return a section of a profile, which is either a mapping or a list of ``key=value``."""
    values = options.get(name) or {}
    if isinstance(values, dict):
        return values
    entries = values if isinstance(values, list) else [values]
    return {key: value for key, _, value in (str(entry).partition("=") for entry in entries)}


def _own_resources(options: Mapping[str, Any], rule: str) -> dict[str, Any]:
    """Return the resources of a rule under `set-resources`."""
    given = _section(options, "set-resources")
    listed = {key.removeprefix(f"{rule}:"): given[key] for key in given if key.startswith(f"{rule}:")}
    return listed | _section(given, rule)


def _count(value: object) -> int:
    """Return a number of a profile; 0 if it is absent, or a word such as ``all``."""
    return int(str(value)) if str(value).isdecimal() else 0
