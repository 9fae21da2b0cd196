"""The settings of a cluster for the profile that `init` writes."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

import yaml

from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm.requests import (
    Request,
    completed,
    either,
    find_obstacle,
    granted,
    suitable_partitions,
    with_login_defaults,
)
from emdiffuse.runtime.slurm.site import Site, ask_site


@dataclass(frozen=True)
class Cluster:
    """SLURM partitions, the user's time limits in them and the account, None where unknown.

    `gpu` is whether the cluster has GPUs, and `cores_per_gpu` how many cores its nodes have for each.
    """

    partition: str | None = None
    gpu_partition: str | None = None
    account: str | None = None
    gpu: bool = True
    minutes: int | None = None
    gpu_minutes: int | None = None
    cores_per_gpu: int | None = None


def complete_cluster(given: Cluster, ask: Callable[[str, str], str] | None) -> Cluster:
    """Check the settings that were given, and complete them from what SLURM allows and by asking."""
    site = ask_site()
    if not site.partitions:
        return given
    common = with_login_defaults(Request(account=given.account or ""))
    plain = replace(common, partition=given.partition or "")
    with_gpu = replace(common, partition=given.gpu_partition or "", gpus=1)
    if given.partition or given.account:
        _require_usable(site, plain, "--partition")
    if given.gpu_partition:
        _require_usable(site, with_gpu, "--gpu-partition")
    if given.partition:  # who gives the options wants no questions
        ask = None
    plain = _choose(site, plain, "--partition", ask)
    with_gpu = _choose(site, with_gpu, "--gpu-partition", ask)
    if not plain.partition:  # the workflow says why, if the project is ever run on this cluster
        return given
    account = given.account
    if plain.account != common.account:
        account = plain.account
    cluster = Cluster(plain.partition, account=account, gpu=False, minutes=_time_limit(site, plain))
    if not with_gpu.partition:
        if any(partition.gpu_models for partition in site.partitions.values()):
            logger.warning("on SLURM, no partition with GPUs is open to this account; see `emdiffuse doctor`")
        return cluster
    first = site.partitions[with_gpu.partition.split(",")[0]]
    cores = [first.cores_per_gpu, *(access.most("cpu") for access in granted(site, with_gpu))]
    return replace(
        cluster,
        gpu_partition=with_gpu.partition,
        gpu=True,
        gpu_minutes=_time_limit(site, with_gpu),
        cores_per_gpu=min(filter(None, cores), default=None),
    )


def names_a_partition(profile: Path) -> bool:
    """Return whether a profile that `init` wrote has a partition, which was given or found."""
    return "slurm_partition" in yaml.safe_load(profile.read_bytes())["default-resources"]


def _require_usable(site: Site, request: Request, option: str) -> None:
    """Refuse options with which no job could start. The QOS is left to the profile."""
    obstacle = find_obstacle(site, completed(site, request))
    if obstacle is None or obstacle.key == "qos":
        return
    if obstacle.key == "account":
        option = "--account"
    if not obstacle.values:
        advice = "ask your administrator"
    elif request.gpus and obstacle.key != "account" and not suitable_partitions(site, request):
        advice = "leave this option out"
    else:
        advice = f"use {obstacle.values}"
    message = f"{option}: {obstacle.reason}; {advice}"
    if site.rewrites_jobs and request.partition in site.partitions:
        logger.warning("%s", message)
    else:
        raise ConfigError(message)


def _choose(site: Site, request: Request, option: str, ask: Callable[[str, str], str] | None) -> Request:
    """Complete a request, and say or ask which partition it gets."""
    choice = completed(site, request)
    if request.partition or not choice.partition:
        return choice
    kind = "with a GPU" if request.gpus else "without a GPU"
    names = suitable_partitions(site, replace(choice, qos=request.qos))
    if ask is None or len(names) == 1:
        others = f"; {option} can also be {either(names[1:])}" if names[1:] else ""
        logger.info("on SLURM, jobs %s run in the partition %s%s", kind, choice.partition, others)
        return choice
    question = f"Partition for jobs {kind} ({', '.join(names)})?"
    while (answer := ask(question, choice.partition).strip()) not in names:
        logger.warning("please answer %s", either(names))
    return completed(site, replace(request, partition=answer))


def _time_limit(site: Site, request: Request) -> int | None:
    return min((access.minutes for access in granted(site, request) if access.minutes), default=None)
