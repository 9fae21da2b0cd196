"""What sbatch gets for the resources of a job, from Snakemake's plugin or, for a training, from us."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Mapping
from typing import Any

from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.requests import Request, with_login_defaults
from emdiffuse.training import slurm

NO_PARTITION = "left-to-the-site"
"""A filter with which sinfo lists no partition."""


def as_request(resources: Mapping[str, Any], settings: Mapping[str, Any]) -> Request:
    """Translate resources and the plugin's `settings`. A size that is still an expression is left out."""
    gpus = slurm.gpu_count(resources)
    cores_per_gpu = _number(resources, "cpus_per_gpu")
    cores = _number(resources, "cpus_per_task") or cores_per_gpu * gpus or _number(resources, "_cores")
    if is_training(resources) and not cores_per_gpu:
        cores *= max(gpus, 1)  # it has a task for each GPU
    accounts = _text(resources, "slurm_account").replace(",", " ").split()
    extra = _extra_options(resources)
    reservations = re.findall(r"--reservation[= ](\S+)", " ".join(extra))
    request = Request(
        cluster=slurm.cluster_of(resources),
        partition=_text(resources, "slurm_partition"),
        is_routed=resources.get("slurm_partition") == "",
        account=next(iter(accounts), ""),
        qos=_text(settings, "qos") or _text(resources, "qos"),
        reservation=next(iter(reservations), _text(settings, "reservation")),
        constraint=_text(resources, "constraint"),
        gpu_model=slurm.gpu_model(resources),
        gpus=gpus,
        nodes=_number(resources, "nodes") or 1,
        cores=cores,
        megabytes=_number(resources, "mem_mb_per_cpu") * cores or _number(resources, "mem_mb"),
        minutes=_number(resources, "runtime"),
        options=(*_gpu_options(resources), *_core_options(resources), *_memory_options(resources), *extra),
    )
    return with_login_defaults(request)


def is_training(resources: Mapping[str, Any]) -> bool:
    """Return whether a job is submitted by emdiffuse, and not by the plugin."""
    return resources.get("launcher") == "submitit"


def hide_default_partition() -> None:
    """Let jobs name no partition: the plugin adds the default one only if sinfo lists it."""
    os.environ["SINFO_PARTITION"] = NO_PARTITION


def imposed_partition() -> str:
    """Return the partition that the plugin adds nevertheless, where a wrapper of sinfo ignores filters."""
    listed = commands.output("sinfo", f"--partition={NO_PARTITION}", "-o", "%P") or ""
    return next((name.partition("*")[0] for name in listed.split() if "*" in name), "")


def _gpu_options(resources: Mapping[str, Any]) -> list[str]:
    options = []
    if gres := _text(resources, "gres"):
        options.append(f"--gres={gres}")
    gpus = slurm.gpu_count(resources)
    if gpus and not slurm.names_gpus(resources):
        name = "gpus-per-node" if is_training(resources) else "gpus"
        value = f"{_text(resources, 'gpu_model')}:{gpus}".removeprefix(":")
        options.append(f"--{name}={value}")
    return options


def _core_options(resources: Mapping[str, Any]) -> list[str]:
    gpus = slurm.gpu_count(resources)
    options = []
    if is_training(resources):
        options.append(f"--ntasks-per-node={max(gpus, 1)}")
    elif not gpus:
        options.append(f"--ntasks={_number(resources, 'tasks') or 1}")
    elif tasks := _number(resources, "tasks_per_gpu") or _number(resources, "tasks"):
        options.append(f"--ntasks-per-gpu={tasks}")

    name = "cpus-per-task"
    cores = _number(resources, "_cores") or 1
    if resources.get("cpus_per_task"):
        cores = _number(resources, "cpus_per_task")
    elif gpus and resources.get("cpus_per_gpu"):
        cores = _number(resources, "cpus_per_gpu")
        if not is_training(resources):
            name = "cpus-per-gpu"
    if cores:  # a negative number leaves them to SLURM
        options.append(f"--{name}={cores}")
    return options


def _memory_options(resources: Mapping[str, Any]) -> list[str]:
    """Return the memory of a job, or a small amount while its plan is not known."""
    if resources.get("mem_mb_per_cpu"):
        return [f"--mem-per-cpu={_number(resources, 'mem_mb_per_cpu') or 1000}"]
    if resources.get("mem_mb") in (0, "0"):  # to SLURM, 0 would mean all memory of a node
        return []
    return [f"--mem={_number(resources, 'mem_mb') or 1000}"]


def _extra_options(resources: Mapping[str, Any]) -> list[str]:
    """Return the words of `slurm_extra`, which the plugin passes to a shell."""
    try:
        return shlex.split(os.path.expandvars(_text(resources, "slurm_extra")))
    except ValueError:  # a profile's text has lost its outer quotes; the planned job has the whole value
        return []


def _text(resources: Mapping[str, Any], name: str) -> str:
    return str(resources.get(name) or "")


def _number(resources: Mapping[str, Any], name: str) -> int:
    text = _text(resources, name)
    return int(text) if text.isdecimal() else 0
