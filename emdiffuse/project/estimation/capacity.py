"""How many jobs, cores and GPUs a run has, by its Snakemake profile and its cluster."""

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import yaml

from emdiffuse.costs.work import MAX_GPU_THREADS, cores_per_gpu
from emdiffuse.project.estimation.workload import DEFAULT_CORES, DEFAULT_LIMITS, MAX_HELPERS
from emdiffuse.project.rules import GPU_RULES, WORKER_RULES
from emdiffuse.project.running.cluster.sbatch import request_of_rule
from emdiffuse.runtime import machine
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.choice import Chooser
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import query_site

SITE_KEYS = {"slurm_partition", "slurm_account"}
"""The resources which show that a profile has been set up for a cluster."""


class Capacity(NamedTuple):
    """The `jobs` that run at a time, whether training has a GPU, and the `fields` of a `Workload`."""

    jobs: int
    trains_on_gpu: bool
    fields: dict[str, Any]


def fields_of_cluster(
    place: Callable[[str], tuple[Chooser, JobRequest]], threads: Mapping[str, int], jobs: int
) -> dict[str, Any]:
    """Return the fields of a `Workload` on a cluster, given the `threads` and `jobs` of a profile.

    `place` returns what asks the cluster of a rule, and the request of its jobs.
    """
    cores = dict(threads)
    for rule in (rule for rule in WORKER_RULES if rule not in threads):
        chooser, request = place(rule)
        if rule == "restore" and request.gpus:
            cores[rule] = min(chooser.cores(request) or DEFAULT_CORES, MAX_GPU_THREADS)
        elif chooser.site.gives_whole_nodes(request):
            cores[rule] = chooser.cores(request) or DEFAULT_CORES
    chooser, request = place("restore")
    allowed = chooser.site.concurrent_jobs(replace(request, cpus=cores.get("restore", DEFAULT_CORES)))
    gpu_cores = cores["restore"] if request.gpus else 0
    return {"cores": cores, "gpu_cores": gpu_cores, "max_jobs": min(jobs, allowed or jobs)}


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
    defaults = _section(options, "default-resources")
    limits = DEFAULT_LIMITS | _counts(_section(options, "set-scatter"))
    batches = _counts(defaults | _section(options, "resources")).get("group_minutes") != 0
    threads = _counts(_section(options, "set-threads"))
    fields = {"limits": limits, "batches": batches, "cores": threads}
    if options.get("executor") in (None, "local"):
        cores = _counts(options).get("cores") or machine.available_cores()
        gpus = max(len(machine.gpu_names()), 1) if has_gpu else 0
        limits |= {rule: limits[rule] or cores for rule in ("restore", "stitch")}
        fields |= {"on_cluster": False, "max_jobs": gpus or cores}
        fields |= {"gpu_cores": cores_per_gpu(cores, gpus) if gpus else 0}
        return Capacity(cores, has_gpu, fields)

    chooser = Chooser(query_site())
    settings = {key.removeprefix("slurm-").replace("-", "_"): value for key, value in options.items()}

    @cache
    def place(rule: str) -> tuple[Chooser, JobRequest]:
        return chooser, request_of_rule(chooser, rule, defaults, _own_resources(options, rule), settings)

    jobs = _counts(options).get("jobs") or MAX_HELPERS
    fields |= fields_of_cluster(place, threads, jobs)
    (_, converting), (_, training) = place("convert"), place("train")
    allowed = chooser.site.concurrent_jobs(replace(converting, cpus=DEFAULT_CORES))
    return Capacity(min(jobs, allowed or jobs), bool(training.gpus), fields)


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


def _counts(values: Mapping[str, Any]) -> dict[str, int]:
    """Return the whole numbers among some values, without expressions and words such as ``all``."""
    return {key: int(value) for key, value in values.items() if str(value).isdecimal()}
