"""Translate the Snakemake resources of a job into a request to SLURM's ``sbatch``.

Most jobs are submitted by Snakemake's plugin for SLURM ("the plugin"), and this module predicts what it will
request. Training jobs are submitted by emdiffuse itself. `settings` are the options ``--slurm-*``.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from dataclasses import asdict, replace
from functools import cache
from types import SimpleNamespace
from typing import Any

from emdiffuse.runtime.errors import LaunchError
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.requests import TRIAL_MEMORY_MB, JobRequest

NO_PARTITION_FILTER = "left-to-the-site"
"""A filter with which sinfo lists no partition."""
NON_TRAINING_FIELDS = ("is_routed", "is_training", "has_cpus_per_gpu", "tasks")
"""The parts of a request that are not keys of `training.submission.Resources`."""
CLUSTER_RESOURCES = ("cluster", "clusters", "slurm_cluster")
"""The names under which Snakemake's plugin for SLURM accepts a cluster."""
IGNORED_RESOURCES = ("tasks", "tasks_per_node", "tasks_per_gpu", "mpi")
"""Resources of Snakemake's plugin for SLURM that do not apply to training, which has one task per GPU."""
IGNORED_SETTINGS = ("jobname_prefix", "logdir", "partition_config", "efficiency_report")
"""Options of that plugin that would concern a training job, but are not passed on."""


def as_request(resources: Mapping[str, Any], settings: Mapping[str, Any]) -> JobRequest:
    """Translate resources and the plugin's `settings`. A size that is still an expression is left out."""

    def text(name: str) -> str:
        return str(resources.get(name) or "")

    def number(name: str) -> int | None:
        value = str(resources.get(name))
        return int(value) if value.isdecimal() else None

    cores = cores_resource(resources)
    gpus = gpu_count(resources)
    reservation = re.search(r"--reservation[= ]+['\"]?([^\s'\"]+)", text("slurm_extra"))
    request = JobRequest(
        cluster=next((text(name) for name in CLUSTER_RESOURCES if text(name)), ""),
        partition=text("slurm_partition"),
        is_routed=resources.get("slurm_partition") == "",
        account=re.split("[, ]", text("slurm_account").strip())[0],
        qos=settings.get("qos") or text("qos"),
        reservation=reservation[1] if reservation else settings.get("reservation") or "",
        exclude=settings.get("exclude_failed_nodes") or "",
        constraint=text("constraint"),
        gres=text("gres"),
        extra=text("slurm_extra"),
        gpu_model=text("gpu_model") or next(iter(commands.parse_gpus(text("gres"))), ""),
        gpus=gpus,
        nodes=number("nodes") or 1,
        tasks=(gpus and number("tasks_per_gpu")) or number("tasks"),
        cpus=number(cores) or 0,  # a negative number leaves them to SLURM
        has_cpus_per_gpu=cores == "cpus_per_gpu" and not is_training(resources),
        memory_mb=number("mem_mb"),
        memory_mb_per_cpu=(number("mem_mb_per_cpu") or TRIAL_MEMORY_MB) if text("mem_mb_per_cpu") else None,
        minutes=number("runtime") or 0,
        is_training=is_training(resources),
    ).with_login_defaults()
    return replace(request, account="") if settings.get("no_account") else request


def training_request(resources: Mapping[str, Any], settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the request of a training job as the keys of `training.submission.Resources`."""
    values = asdict(as_request(resources, settings)) | {"requeues": resources.get("requeues")}
    if settings.get("no_requeue"):
        values |= {"requeue": False, "requeues": 0}
    return {
        key: value
        for key, value in values.items()
        if key not in NON_TRAINING_FIELDS and value not in ("", None)
    }


def ignored_training_options(resources: Mapping[str, Any], settings: Mapping[str, Any]) -> list[str]:
    """Return the given resources and settings that `training_request` leaves out."""
    names = [name for name in IGNORED_RESOURCES if resources.get(name) not in (None, 1)]
    return names + [f"slurm-{name.replace('_', '-')}" for name in IGNORED_SETTINGS if settings.get(name)]


def cores_resource(resources: Mapping[str, Any]) -> str:
    """Return the name of the resource that decides the cores of a job; ``_cores`` has its threads."""
    if resources.get("cpus_per_task"):
        return "cpus_per_task"
    return "cpus_per_gpu" if resources.get("cpus_per_gpu") and gpu_count(resources) else "_cores"


def gpu_count(resources: Mapping[str, Any]) -> int:
    """Return the GPUs per node in the resources of a rule: by `slurm_extra`, by `gres`, or by `gpu`."""
    # Write both resources as options of sbatch, without quotes.
    options = re.sub("['\"]", "", f"{resources.get('slurm_extra', '')} --gres={resources.get('gres', '')}")
    for name, value in re.findall(r"--(gres|gpus|gpus-per-node)[= ]+(\S+)", options):
        # Convert the value of --gpus to the syntax of --gres: "a100:2" becomes ",gpu:a100:2".
        listed = value if name == "gres" else re.sub("^|,", ",gpu:", value)
        if counts := commands.parse_gpus(listed).values():
            nodes = str(resources.get("nodes"))
            is_for_all_nodes = name == "gpus" and nodes.isdecimal()
            return sum(counts) // (max(int(nodes), 1) if is_for_all_nodes else 1)
    count = str(resources.get("gpu", 0))
    return int(count) if count.isdecimal() else 1


def is_training(resources: Mapping[str, Any]) -> bool:
    """Return whether a job is submitted by emdiffuse, and not by the plugin."""
    return resources.get("launcher") == "submitit"


def hide_default_partition() -> None:
    """Let jobs name no partition: the plugin adds the default one only if sinfo lists it."""
    os.environ["SINFO_PARTITION"] = NO_PARTITION_FILTER


def imposed_partition() -> str:
    """Return the partition that the plugin adds nevertheless, where a wrapper of sinfo ignores filters."""
    listed = commands.output("sinfo", f"--partition={NO_PARTITION_FILTER}", "-o", "%P") or ""
    # sinfo marks the default partition with an asterisk.
    return next((name.partition("*")[0] for name in listed.split() if "*" in name), "")


def require_accepted_by_plugin(resources: Any) -> None:
    """Run the checks that Snakemake's plugin makes before it submits a job with these resources.

    If they fail for a group, the plugin (2.8) reports nothing, and Snakemake waits forever.
    """
    try:
        from snakemake_executor_plugin_slurm.utils import set_gres_string
        from snakemake_executor_plugin_slurm.validation import validate_slurm_extra

        for check in (validate_slurm_extra, set_gres_string):
            check(SimpleNamespace(resources=resources))
        for account in str(resources.get("slurm_account", "")).replace(",", " ").split():
            _require_account(account)
    except ImportError:  # another version of the plugin
        return
    except Exception as error:
        raise LaunchError(f"the jobs cannot be submitted: {' '.join(str(error).split())}") from None


@cache
def _require_account(account: str) -> None:
    from snakemake_executor_plugin_slurm.accounts import validate_account

    validate_account(account, logger)
