"""Read from a project's Snakemake profile how many cores and GPUs its run will have."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import yaml

from emdiffuse.costs import work
from emdiffuse.project.estimation import workload
from emdiffuse.project.rules import GPU_RULES, RULES
from emdiffuse.project.running.cluster.gpus import resources_of_rule
from emdiffuse.project.running.cluster.sbatch import as_request
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.choice import complete_request
from emdiffuse.runtime.slurm.obstacles import concurrent_jobs, cores_per_gpu, granted_accesses, whole_node
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import Site, query_site
from emdiffuse.runtime.slurm.trials import TrialSubmitter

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
    is_set_up = any(SITE_KEYS & _resources(options, rule).keys() for rule in GPU_RULES)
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

    # On a cluster, the site says whether its partitions have GPUs, and how many jobs may run.
    site = query_site()
    requests = {rule: _request(site, options, rule) for rule in (*GPU_RULES, "convert")}
    gpu_rules = tuple(rule for rule in GPU_RULES if requests[rule].gpus)
    restoring = _sized_worker(site, options, requests["restore"], RULES["restore"].megabytes)
    converting = replace(
        requests["convert"], cpus=workload.DEFAULT_CORES, memory_mb=RULES["convert"].megabytes
    )

    most = _count(options.get("jobs")) or workload.MAX_HELPERS
    jobs, allowed = (min(concurrent_jobs(site, job) or most, most) for job in (converting, restoring))
    if restoring.gpus and (gpus := _count(_section(options, "resources").get("gpu"))):
        allowed = min(allowed, max(gpus // restoring.gpus, 1))
    default = workload.MAX_GPU_WORKERS if restoring.gpus else allowed
    at_once = min(workers or default, allowed)
    return Capacity(jobs, at_once, restoring.cpus, True, gpu_rules, at_once == workers, profile)


def _request(site: Site, options: Mapping[str, Any], rule: str) -> JobRequest:
    """Return the request of a rule, in the partition that the run will choose."""
    settings = {key.removeprefix("slurm-").replace("-", "_"): value for key, value in options.items()}
    stated = as_request({"gpu": int(rule in GPU_RULES)} | _resources(options, rule), settings)
    trials = TrialSubmitter()
    request = complete_request(site, stated, trials)
    accesses = granted_accesses(site, request)
    if accesses and not any(access.suits(uses_gpu=True) for access in accesses):
        return complete_request(site, replace(stated, gpus=0), trials)
    return request


def _sized_worker(site: Site, options: Mapping[str, Any], request: JobRequest, megabytes: int) -> JobRequest:
    """Return the request of a worker that restores, with its cores and its memory."""
    cores = _count(_section(options, "set-threads").get("restore"))
    if request.gpus:
        cores = cores or min(cores_per_gpu(site, request) or workload.DEFAULT_CORES, work.MAX_GPU_THREADS)
        megabytes = workload.gpu_worker_megabytes(megabytes, cores)
    cores = cores or whole_node(site, request).get("cpu", workload.DEFAULT_CORES)
    stated = _count(_own_resources(options, "restore").get("mem_mb"))
    return replace(request, cpus=cores, memory_mb=stated or megabytes)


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


def _resources(options: Mapping[str, Any], rule: str) -> dict[str, Any]:
    """Return the resources that a profile gives to a rule."""
    return resources_of_rule(rule, _section(options, "default-resources"), _own_resources(options, rule))


def _own_resources(options: Mapping[str, Any], rule: str) -> dict[str, Any]:
    """Return the resources of a rule under `set-resources`."""
    given = _section(options, "set-resources")
    listed = {key.removeprefix(f"{rule}:"): given[key] for key in given if key.startswith(f"{rule}:")}
    return listed | _section(given, rule)


def _count(value: object) -> int:
    """Return a number of a profile; 0 if it is absent, or a word such as ``all``."""
    return int(str(value)) if str(value).isdecimal() else 0
