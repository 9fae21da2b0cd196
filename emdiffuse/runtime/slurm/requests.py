"""The request of a job, the partitions that suit it, and what may keep it from starting.

All this follows from our reading of the site, so it only advises; `trials` asks SLURM itself.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import chain
from math import ceil, inf
from typing import Literal, NamedTuple

from emdiffuse.runtime.slurm.site import GPU, Access, Site
from emdiffuse.runtime.wording import plural

Key = Literal[
    "partition", "account", "qos", "reservation", "constraint", "gpu_model", "gpus", "nodes", "cores",
    "megabytes", "minutes",
]  # fmt: skip


@dataclass(frozen=True)
class Request:
    """What a job requests. Sizes are per node, and what is empty or 0 is left to SLURM.

    A job that `is_routed` names no partition, and `partition` is where we expect the site to send it.
    `options` spell the sizes as sbatch gets them, and add those of the user.
    """

    partition: str = ""
    account: str = ""
    qos: str = ""
    constraint: str = ""
    gpu_model: str = ""
    gpus: int = 0
    nodes: int = 1
    cores: int = 0
    megabytes: int = 0
    minutes: int = 0
    cluster: str = ""
    reservation: str = ""
    is_routed: bool = False
    options: tuple[str, ...] = ()

    @property
    def named_partition(self) -> str:
        """The partition that sbatch is given, if any."""
        return "" if self.is_routed else self.partition


class Obstacle(NamedTuple):
    """The `reason` why a job cannot start, the `key` to change, and the `values` that would work, if any."""

    key: Key
    reason: str
    values: str


def with_login_defaults(request: Request) -> Request:
    """Add the account, the QOS and the reservation that sbatch takes from the environment."""
    account = request.account or os.environ.get("SBATCH_ACCOUNT", "")
    qos = request.qos or os.environ.get("SBATCH_QOS", "")
    reservation = request.reservation or os.environ.get("SBATCH_RESERVATION", "")
    return replace(request, account=account, qos=qos, reservation=reservation)


def suitable_partitions(site: Site, request: Request) -> list[str]:
    """Return the partitions that suit a job with or without GPUs, the most natural choice first."""
    usual_name = "gpu" if request.gpus else "cpu"

    def rank(access: Access) -> tuple[object, ...]:
        partition = access.partition
        is_usual = partition.name == usual_name
        # Where all nodes have GPUs, the one that is named after them is still meant for them.
        preferred = (is_usual, partition.is_default) if request.gpus else (partition.is_default, is_usual)
        wastes_gpus = not request.gpus and bool(partition.gpu_models)
        unpreferred = [not is_preferred for is_preferred in preferred]
        drawbacks = [wastes_gpus, partition.is_down, partition.preempts]
        return access.is_doubtful, unpreferred, drawbacks, -(access.minutes or inf)

    accesses = suitable_accesses(site, replace(request, partition=""))
    ordinary = [access for access in accesses if not access.partition.is_special]
    with_model = [access for access in ordinary if request.gpu_model in access.partition.gpu_models]
    if request.gpu_model and with_model:
        ordinary = with_model
    return list(dict.fromkeys(access.partition.name for access in sorted(ordinary, key=rank)))


def granted(site: Site, request: Request) -> list[Access]:
    """Return the access that SLURM would give a request, in each of its partitions that admits it."""
    account = request.account or site.default_account
    if site.associations and not account:
        return []
    found = []
    for name in _partition_names(site, request):
        accesses = site.accesses(name, account, request.qos)
        found += [access for access in accesses if request.qos or access.has_default_qos]
    return found


def find_obstacle(site: Site, request: Request) -> Obstacle | None:
    """Return why a job may never start, if the site shows a reason."""
    if not site.partitions:
        return None
    names = _partition_names(site, request)
    unknown = [name for name in names if name not in site.partitions]
    if unknown:
        return _other_partition(site, request, f"this cluster has no partition {unknown[0]}")
    reserved = site.reservations.get(request.reservation)
    if reserved and reserved not in names:
        return Obstacle(
            "partition", f"the reservation {request.reservation} is in another partition", reserved
        )
    if request.reservation and site.reservations.keys().isdisjoint(request.reservation.split(",")):
        reason = f"this cluster shows no reservation {request.reservation}"
        return Obstacle("reservation", reason, _names(site.reservations))
    if not names and site.rewrites_jobs:
        return None
    accesses = granted(site, request)
    if not accesses:
        return _refusal(site, request)
    obstacles = [_misfit(site, request, access) for access in accesses]
    return obstacles[0] if all(obstacles) else None


def _partition_names(site: Site, request: Request) -> list[str]:
    names = request.partition or site.default_partition
    return names.split(",") if names else []


def suitable_accesses(site: Site, request: Request) -> list[Access]:
    """Return what the user may combine with the names in a request, for a job with or without GPUs."""
    accesses = site.accesses(request.partition, request.account or site.default_account, request.qos)
    return [access for access in accesses if access.suits(bool(request.gpus))]


def _refusal(site: Site, request: Request) -> Obstacle:
    """Return why a request is not admitted. Its partition is kept if another QOS or account opens it."""
    account = request.account or site.default_account
    if site.associations and account.lower() not in site.accounts:
        reason = f"you cannot charge the account {account}" if account else "you have no default account"
        return Obstacle("account", reason, either(site.accounts))
    names = _partition_names(site, request)
    if not names:
        return _other_partition(site, request, "this cluster has no default partition")
    partition = names[0]
    if same_account := site.accesses(partition, account):
        qos = f"the QOS {request.qos}" if request.qos else "your default QOS"
        reason = f"you cannot use {qos} in the partition {partition}"
        return Obstacle("qos", reason, _names(access.qos for access in same_account))
    if not site.partitions[partition].accepts_jobs:
        return _other_partition(site, request, f"the partition {partition} accepts no jobs")
    if any_account := site.accesses(partition):
        reason = f"the partition {partition} is not open to the account {account}"
        return Obstacle("account", reason, _names(access.account for access in any_account))
    return _other_partition(site, request, f"the partition {partition} is not open to you")


def _misfit(site: Site, request: Request, access: Access) -> Obstacle | None:
    """Return the first way in which a request does not fit an access that admits it."""
    if not access.suits(bool(request.gpus)):
        return _unsuited(site, request, access)
    return next(chain(_missing_hardware(request, access), _excesses(request, access)), None)


def _unsuited(site: Site, request: Request, access: Access) -> Obstacle:
    """Return the way out for a job with a GPU where it gets none, or without one where it needs one."""
    name = access.partition.name
    lack = "offers you no GPU" if request.gpus else "is only for jobs with a GPU"
    reason = f"the partition {name} {lack}"
    if others := suitable_accesses(site, replace(request, partition=name, qos="")):
        return Obstacle("qos", f"{reason} with the QOS {access.qos}", _names(other.qos for other in others))
    if request.gpus and not suitable_partitions(site, request):
        return Obstacle("gpus", reason, "0")
    return _other_partition(site, request, reason)


def _missing_hardware(request: Request, access: Access) -> Iterator[Obstacle]:
    partition = access.partition
    features = partition.features
    named = re.findall(r"[^][&|,*()]+", request.constraint)  # whichever way they are combined
    if named and features is not None and set(named).isdisjoint(features):
        reason = f"the partition {partition.name} has no node with {request.constraint}"
        yield Obstacle("constraint", reason, either(features))
    models = [model for model in partition.gpu_models if model and access.most(f"{GPU}:{model}")]
    if request.gpus and request.gpu_model and request.gpu_model not in models:
        reason = f"the partition {partition.name} offers you no GPU of the type {request.gpu_model}"
        yield Obstacle("gpu_model", reason, either(models))


def _excesses(request: Request, access: Access) -> Iterator[Obstacle]:
    """Yield the sizes of a request that lie outside the limits."""
    where = f"the partition {access.partition.name}"
    if access.most_nodes is not None and request.nodes > access.most_nodes:
        reason = f"{where} allows you {plural(access.most_nodes, 'node')}"
        yield Obstacle("nodes", reason, f"at most {access.most_nodes}")
    if access.minutes and request.minutes > access.minutes:
        reason = f"{where} allows you {plural(access.minutes, 'minute')}"
        yield Obstacle("minutes", reason, f"at most {access.minutes}")
    sizes: list[tuple[Key, str, int, str]] = [
        ("gpus", GPU, request.gpus, "GPU"),
        ("cores", "cpu", request.cores, "core"),
        ("megabytes", "mem", request.megabytes, "megabyte"),
    ]
    if request.gpu_model:
        sizes.append(("gpus", f"{GPU}:{request.gpu_model}", request.gpus, "GPU"))
    for key, resource, amount, unit in sizes:
        most = access.most(resource, request.nodes)
        least = ceil(access.least(resource) / request.nodes)
        if most is not None and amount > most:
            yield Obstacle(key, f"{where} allows you {plural(most, unit)} per node", f"at most {most}")
        if 0 < amount < least:
            yield Obstacle(key, f"{where} requires {plural(least, unit)} per node", f"at least {least}")


def _other_partition(site: Site, request: Request, reason: str) -> Obstacle:
    names = suitable_partitions(site, request)
    if not names and request.gpus:
        names = suitable_partitions(site, replace(request, gpus=0))
        reason += ", and you may use none with GPUs"
    return Obstacle("partition", reason, either(names))


def either(names: Sequence[str]) -> str:
    """Return alternatives, such as "a, b or c"."""
    if len(names) < 2:
        return "".join(names)
    return f"{', '.join(names[:-1])} or {names[-1]}"


def _names(names: Iterable[str]) -> str:
    return either(sorted(set(names)))
