"""Translate the Snakemake resources of a job into a request to SLURM's ``sbatch``.

Most jobs are submitted by Snakemake's plugin for SLURM ("the plugin"), which also builds the options of their
trials. Training jobs are submitted by emdiffuse itself. `settings` are the options ``--slurm-*``.
"""

import os
import re
import shlex
from collections.abc import Mapping
from dataclasses import asdict, replace
from types import SimpleNamespace
from typing import Any

from emdiffuse.project.rules import GPU_RULES
from emdiffuse.project.running.cluster.gpus import gpu_count, gpu_model, resources_of_rule
from emdiffuse.runtime.errors import LaunchError
from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.choice import Chooser
from emdiffuse.runtime.slurm.requests import TRIAL_MEMORY_MB, JobRequest, split_options

CLUSTER_RESOURCES = ("cluster", "clusters", "slurm_cluster")
"""The names under which Snakemake's plugin for SLURM accepts a cluster."""
IGNORED_RESOURCES = ("tasks", "tasks_per_node", "tasks_per_gpu", "mpi")
"""Resources of Snakemake's plugin for SLURM that do not apply to training, which has one task per GPU."""
IGNORED_SETTINGS = ("jobname_prefix", "logdir", "partition_config", "efficiency_report")
"""Options of that plugin that would concern a training job, but are not passed on."""
UNDETERMINED = "<TBD>"
"""Snakemake's value for a resource that depends on a file that does not exist yet."""


def as_request(resources: Mapping[str, Any], settings: Mapping[str, Any]) -> JobRequest:
    """Translate resources and the plugin's `settings`. A size that is still an expression is left out."""

    def text(name: str) -> str:
        return str(resources.get(name) or "")

    def number(name: str) -> int | None:
        value = str(resources.get(name))
        return int(value) if value.isdecimal() else None

    cores = cores_resource(resources)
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
        gpu_model=gpu_model(resources),
        gpus=gpu_count(resources),
        nodes=number("nodes") or 1,
        cpus=number(cores) or 0,  # a negative number leaves them to SLURM
        has_cpus_per_gpu=cores == "cpus_per_gpu" and not is_training(resources),
        memory_mb=number("mem_mb"),
        memory_mb_per_cpu=(number("mem_mb_per_cpu") or TRIAL_MEMORY_MB) if text("mem_mb_per_cpu") else None,
        minutes=number("runtime") or 0,
        is_training=is_training(resources),
    ).with_login_defaults()
    return replace(request, account="") if settings.get("no_account") else request


def request_of_rule(
    chooser: Chooser,
    rule: str,
    defaults: Mapping[str, Any],
    own: Mapping[str, Any],
    settings: Mapping[str, Any],
) -> JobRequest:
    """Return the request of a rule with these resources, and with SLURM's choice for what they leave open.

    The `GPU_RULES` leave a default partition that has no GPUs. Unless they ask for a GPU explicitly, they do
    without one where SLURM gives them none.
    """
    given = resources_of_rule(rule, defaults, own)
    stated = replace(as_request({"_cores": 1} | given, settings), minutes=0)  # that follows from the choice
    if rule not in GPU_RULES or str(given.get("gpu")) == "0":
        return chooser.complete(stated)
    request = replace(stated, gpus=stated.gpus or 1)
    partitions = chooser.site.partitions_of(request)
    if partitions and not any(partition.has_gpus for partition in partitions):
        moved = chooser.complete(replace(request, partition=""))
        may_move = "slurm_partition" not in own and moved.partition and chooser.accepts(moved)
        return moved if may_move else chooser.complete(stated)
    choice = chooser.complete(request)
    if request.partition or request.gpu_model or not chooser.site.partitions:
        return choice
    is_refused = not choice.partition or chooser.trials.verdict(choice).outcome == "refused"
    return chooser.complete(stated) if is_refused else choice


def trial_arguments(resources: Mapping[str, Any], settings: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the arguments of sbatch with which a job will be submitted.

    Raises LaunchError if the plugin would refuse the job.
    """
    request = as_request(resources, settings)
    if request.is_training:
        return request.arguments()

    from snakemake.iocontainers import ResourceList
    from snakemake_executor_plugin_slurm.submit_string import get_submit_command
    from snakemake_executor_plugin_slurm.utils import set_gres_string
    from snakemake_executor_plugin_slurm.validation import validate_slurm_extra

    values = {name: value for name, value in resources.items() if value != UNDETERMINED}
    values |= {name: TRIAL_MEMORY_MB for name in resources.keys() - values if name.startswith("mem_mb")}
    job = SimpleNamespace(resources=ResourceList(fromdict=values), threads=values.get("_cores", 1))
    parameters = {
        "run_uuid": "emdiffuse",
        "comment_str": "emdiffuse",
        "slurm_logfile": os.devnull,
        "workdir": "",
        "account": shlex.quote(f"--account={request.account}") if request.account else "",
        "partition": shlex.quote(f"--partition={request.partition}") if request.partition else "",
    }
    options = {name: settings.get(name) for name in ("requeue", "no_requeue", "qos", "reservation")}
    excluded = commands.parse_names(request.exclude)
    try:
        validate_slurm_extra(job)
        command = get_submit_command(job, parameters, SimpleNamespace(**options), excluded)
        return tuple(split_options(command + set_gres_string(job))[1:])
    except Exception as error:
        words = " ".join(str(error).split()).rstrip(".")
        # The plugin accepts a type of GPU such as a100-80gb, or a number, only in `slurm_extra`.
        option = f"\"'--gpus-per-node={request.gpu_model}:{request.gpus}'\""
        advice = f"; request the GPU with `slurm_extra: {option}` alone" if request.gpu_model else ""
        raise LaunchError(f"the jobs cannot be submitted: {words}{advice}") from None


def training_request(resources: Mapping[str, Any], settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the request of a training job as the keys of `training.submission.Resources`."""
    values = asdict(as_request(resources, settings)) | {"requeues": resources.get("requeues")}
    if settings.get("no_requeue"):
        values |= {"requeue": False, "requeues": 0}
    return {key: value for key, value in values.items() if value not in ("", None)}


def ignored_training_options(resources: Mapping[str, Any], settings: Mapping[str, Any]) -> list[str]:
    """Return the given resources and settings that `training_request` leaves out."""
    names = [name for name in IGNORED_RESOURCES if resources.get(name) not in (None, 1)]
    return names + [f"slurm-{name.replace('_', '-')}" for name in IGNORED_SETTINGS if settings.get(name)]


def cores_resource(resources: Mapping[str, Any]) -> str:
    """Return the name of the resource that decides the cores of a job; ``_cores`` has its threads."""
    if resources.get("cpus_per_task"):
        return "cpus_per_task"
    return "cpus_per_gpu" if resources.get("cpus_per_gpu") and gpu_count(resources) else "_cores"


def is_training(resources: Mapping[str, Any]) -> bool:
    """Return whether a job is submitted by emdiffuse, and not by the plugin."""
    return resources.get("launcher") == "submitit"
