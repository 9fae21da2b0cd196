"""Find the partitions that suit a job request, and the obstacles that may keep it from starting.

This is inferred from the cluster's configuration, so it is only advice; `trials` asks SLURM itself. A test
submission alone would not do: SLURM accepts some jobs that it never starts, such as those for the partition
of another group.

An *access* is a combination of a partition, an account and a QOS that the user may use, with its limits.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from math import ceil, inf
from typing import Literal, NamedTuple

from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import GPU_RESOURCE, PartitionAccess, Site
from emdiffuse.runtime.wording import plural

RequestField = Literal[
    "partition", "account", "qos", "reservation", "constraint", "gpu_model", "gpus", "nodes", "cores",
    "megabytes", "minutes",
]  # fmt: skip


class Obstacle(NamedTuple):
    """Something that keeps a job from starting.

    * key: the field of the request to change.
    * reason: why the job cannot start.
    * values: the values that would work, as text; empty if there are none.
    """

    key: RequestField
    reason: str
    values: str


def suitable_partitions(site: Site, request: JobRequest) -> list[str]:
    """Return the partitions that suit a job with or without GPUs, the most natural choice first."""
    usual_name = "gpu" if request.gpus else "cpu"

    def rank(access: PartitionAccess) -> tuple[object, ...]:
        """Return a sort key, lowest for the best: certain access, preferred, no drawbacks, longest jobs."""
        partition = access.partition
        is_usual = partition.name == usual_name
        # Where all nodes have GPUs, the partition named "gpu" is still the one meant for GPU jobs.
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


def granted_accesses(site: Site, request: JobRequest) -> list[PartitionAccess]:
    """Return the access that SLURM would give a request, in each of its partitions that admits it."""
    account = request.account or site.default_account
    if site.associations and not account:
        return []
    granted_so_far = []
    for name in _partition_names(site, request):
        accesses = site.accesses(name, account, request.qos)
        granted_so_far += [access for access in accesses if request.qos or access.has_default_qos]
    return granted_so_far


def cores_per_gpu(site: Site, request: JobRequest) -> int | None:
    """Return the maximum number of cores for a job with one GPU, if that is known."""
    limits = [access.max_per_node("cpu") for access in granted_accesses(site, request)]
    if partition := site.partitions.get(request.partition.split(",")[0]):
        limits.append(partition.cores_per_gpu)
    return min((limit for limit in limits if limit), default=None)


def whole_node(site: Site, request: JobRequest) -> dict[str, int]:
    """Return the "cpu" and "mem" that a job can count on if it gets a node to itself; otherwise nothing."""
    accesses = granted_accesses(site, request)
    if not all(_is_exclusive(site, request, access) for access in accesses):
        return {}
    amounts = {}
    for resource in ("cpu", "mem"):
        sizes = [node[resource] for access in accesses for node in access.partition.nodes]
        sizes += [access.max_per_node(resource) or 0 for access in accesses]
        amounts[resource] = min(filter(None, sizes), default=0)
    return amounts if amounts["cpu"] else {}


def concurrent_jobs(site: Site, request: JobRequest) -> int | None:
    """Return how many such jobs can run at a time in the best of their partitions, if that is known."""
    job = {"cpu": request.cores, "mem": request.megabytes, GPU_RESOURCE: request.gpus}
    counts = []
    for access in granted_accesses(site, request):
        models = [request.gpu_model] if request.gpu_model else access.partition.gpu_models
        # A limit on one type of GPU binds only those jobs that cannot get another type.
        typed = {f"{GPU_RESOURCE}:{models[0]}": request.gpus} if len(models) == 1 else {}
        counts.append(access.concurrent_jobs(job | typed, _is_exclusive(site, request, access)) or 0)
    return max(counts, default=0) or None


def _is_exclusive(site: Site, request: JobRequest, access: PartitionAccess) -> bool:
    schedules_nodes = site.settings.get("SelectType") == "select/linear"
    return schedules_nodes or access.partition.is_exclusive or request.is_exclusive


def find_obstacle(site: Site, request: JobRequest) -> Obstacle | None:
    """Return why a job may never start, if the site shows a reason."""
    if not site.partitions:
        return None
    names = _partition_names(site, request)
    unknown = [name for name in names if name not in site.partitions]
    if unknown:
        return _partition_obstacle(site, request, f"this cluster has no partition {unknown[0]}")
    reserved = site.reservations.get(request.reservation)
    if reserved and reserved not in names:
        return Obstacle(
            "partition", f"the reservation {request.reservation} is in another partition", reserved
        )
    if request.reservation and site.reservations.keys().isdisjoint(request.reservation.split(",")):
        reason = f"this cluster shows no reservation {request.reservation}"
        return Obstacle("reservation", reason, _sorted_alternatives(site.reservations))
    if not names and site.rewrites_jobs:
        return None
    accesses = [access for access in granted_accesses(site, request) if access.suits(bool(request.gpus))]
    if not accesses:
        return _access_obstacle(site, request, names)
    # The job can start if any one of its partitions has no obstacle.
    obstacles = [next(_resource_obstacles(request, access), None) for access in accesses]
    return obstacles[0] if all(obstacles) else None


def _partition_names(site: Site, request: JobRequest) -> list[str]:
    names = request.partition or site.default_partition
    return names.split(",") if names else []


def suitable_accesses(site: Site, request: JobRequest) -> list[PartitionAccess]:
    """Return the accesses that match a request's partition, account and QOS, and suit its use of GPUs."""
    accesses = site.accesses(request.partition, request.account or site.default_account, request.qos)
    return [access for access in accesses if access.suits(bool(request.gpus))]


def _access_obstacle(site: Site, request: JobRequest, names: list[str]) -> Obstacle:
    """Return why none of the named partitions admits or suits a request."""
    account = request.account or site.default_account
    if site.associations and account.lower() not in site.accounts:
        reason = f"you cannot charge the account {account}" if account else "you have no default account"
        return Obstacle("account", reason, join_with_or(site.accounts))
    if not names:
        return _partition_obstacle(site, request, "this cluster has no default partition")

    name = names[0]
    where = f"the partition {name}"
    # The accesses to this partition that become possible if the QOS, or the account, is changed.
    alternatives: dict[RequestField, list[PartitionAccess]] = {
        "qos": site.accesses(name, account),
        "account": site.accesses(name),
    }
    is_admitted = bool(granted_accesses(site, request))
    if is_admitted:
        reason = f"{where} offers you no GPU" if request.gpus else f"{where} is only for jobs with a GPU"
    elif alternatives["qos"]:
        qos = f"the QOS {request.qos}" if request.qos else "your default QOS"
        reason = f"you cannot use {qos} in {where}"
    elif alternatives["account"]:
        reason = f"{where} is not open to the account {account}"
    else:
        reason = (
            f"{where} is not open to you"
            if site.partitions[name].accepts_jobs
            else f"{where} accepts no jobs"
        )

    # Suggest another QOS or account if that opens this partition, and only otherwise another partition.
    for key, accesses in alternatives.items():
        if values := [getattr(access, key) for access in accesses if access.suits(bool(request.gpus))]:
            return Obstacle(key, reason, _sorted_alternatives(values))
    if is_admitted and request.gpus and not suitable_partitions(site, request):
        return Obstacle("gpus", reason, "0")
    return _partition_obstacle(site, request, reason)


def _resource_obstacles(request: JobRequest, access: PartitionAccess) -> Iterator[Obstacle]:
    """Yield an obstacle for hardware that the partition lacks, and for each amount outside its limits."""
    partition = access.partition
    where = f"the partition {partition.name}"
    # Take the names from a constraint such as "[a100|h100]&ib", and ignore its operators.
    features = re.findall(r"[^][&|,*()]+", request.constraint)
    if features and set(features).isdisjoint(partition.features):
        yield Obstacle(
            "constraint",
            f"{where} has no node with {request.constraint}",
            _sorted_alternatives(partition.features),
        )
    models = [
        model for model in partition.gpu_models if model and access.max_per_node(f"{GPU_RESOURCE}:{model}")
    ]
    if request.gpus and request.gpu_model and request.gpu_model not in models:
        reason = f"{where} offers you no GPU of the type {request.gpu_model}"
        yield Obstacle("gpu_model", reason, join_with_or(models))

    # Check the limits on the whole job.
    job_limits: list[tuple[RequestField, int | None, str]] = [
        ("nodes", access.max_nodes, "node"),
        ("minutes", access.minutes or None, "minute"),
    ]
    for key, maximum, unit in job_limits:
        if maximum is not None and getattr(request, key) > maximum:
            yield Obstacle(key, f"{where} allows you {plural(maximum, unit)}", f"at most {maximum}")

    # Check the limits on each node.
    node_resources: list[tuple[RequestField, str, str]] = [
        ("gpus", GPU_RESOURCE, "GPU"),
        ("cores", "cpu", "core"),
        ("megabytes", "mem", "megabyte"),
    ]
    if request.gpu_model:
        node_resources.append(("gpus", f"{GPU_RESOURCE}:{request.gpu_model}", "GPU"))
    for key, resource, unit in node_resources:
        amount = getattr(request, key)
        maximum = access.max_per_node(resource, request.nodes)
        minimum = ceil(access.min_per_job(resource) / request.nodes)
        if maximum is not None and amount > maximum:
            yield Obstacle(key, f"{where} allows you {plural(maximum, unit)} per node", f"at most {maximum}")
        if 0 < amount < minimum:
            yield Obstacle(key, f"{where} requires {plural(minimum, unit)} per node", f"at least {minimum}")


def _partition_obstacle(site: Site, request: JobRequest, reason: str) -> Obstacle:
    names = suitable_partitions(site, request)
    if not names and request.gpus:
        names = suitable_partitions(site, replace(request, gpus=0))
        reason += ", and you may use none with GPUs"
    return Obstacle("partition", reason, join_with_or(names))


def join_with_or(names: Iterable[str]) -> str:
    """Return alternatives, such as "a, b or c"."""
    return " or ".join(", ".join(names).rsplit(", ", 1))


def _sorted_alternatives(names: Iterable[str]) -> str:
    return join_with_or(sorted(set(names)))
