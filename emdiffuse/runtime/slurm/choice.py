"""Choose what the user has left open in a request: what suits the site, if SLURM accepts it."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from dataclasses import replace

from emdiffuse.runtime.slurm.obstacles import either, suitable_accesses, suitable_partitions
from emdiffuse.runtime.slurm.requests import Request
from emdiffuse.runtime.slurm.site import Site
from emdiffuse.runtime.slurm.trials import Trials

LONG_MINUTES = 1440
"""The time with which we ask where a script sends long jobs, as their limit is the one that matters."""


def completed(site: Site, request: Request, trials: Trials) -> Request:
    """Fill in the account, the partition and the QOS. If SLURM refuses our first choice, try the others."""
    if not site.partitions:
        return request
    if not request.account:
        accounts = site.accounts
        request = replace(request, account=accounts[0] if len(accounts) == 1 else site.default_account)
    candidates = list(dict.fromkeys(_candidates(site, request, trials)))
    if not candidates:
        return request
    choice, *others = candidates
    if others and trials.verdict(choice).outcome == "refused":
        choice = next((other for other in others if trials.verdict(other).outcome == "accepted"), choice)
    if choice.is_routed:
        return replace(choice, partition=_destination(site, choice, trials))
    return choice


def describe_choice(choice: Request, partitions: Iterable[str], setting: str) -> str:
    """Return the rest of a sentence about "jobs": where they go, and which other `partitions` would do."""
    kind = "with a GPU" if choice.gpus else "without a GPU"
    if choice.is_routed:
        return f"{kind} name no partition, so that the site chooses it"
    others = either(name for name in partitions if name != choice.partition)
    alternatives = f"; {setting} can also be {others}" if others else ""
    return f"{kind} run in the partition {choice.partition}{alternatives}"


def _candidates(site: Site, request: Request, trials: Trials) -> Iterator[Request]:
    """Yield the ways to complete a request, the most natural first."""
    if request.is_routed:
        yield request
        return
    if given := request.partition or _implied_partition(site, request):
        yield from _in_partition(site, request, given)
        return
    routed = replace(request, is_routed=True)
    if _script_routes(site, routed, trials):
        yield routed
    for name in suitable_partitions(site, request):
        yield from _in_partition(site, request, name)
        yield routed  # a site that forbids naming its usual partition wants none named


def _implied_partition(site: Site, request: Request) -> str:
    """Return the partition of the reservation, or that of the login shell unless it does not suit the job."""
    if of_reservation := site.reservations.get(request.reservation):
        return of_reservation
    names = os.environ.get("SBATCH_PARTITION", "").split(",")
    return ",".join(
        name for name in names if name and suitable_accesses(site, replace(request, partition=name))
    )


def _in_partition(site: Site, request: Request, name: str) -> Iterator[Request]:
    """Yield a request for a partition: first with a QOS, if the default does not work but one other does."""
    request = replace(request, partition=name)
    accesses = suitable_accesses(site, request)
    if not request.qos and len(accesses) == 1 and not accesses[0].has_default_qos:
        yield replace(request, qos=accesses[0].qos)
    yield request


def _script_routes(site: Site, request: Request, trials: Trials) -> bool:
    """Return whether a script of the site chooses the partition of a job that names none."""
    if not site.rewrites_jobs:
        return False
    if not site.default_partition:
        return not request.gpus or bool(suitable_partitions(site, request))
    usual = ("", site.default_partition, *os.environ.get("SBATCH_PARTITION", "").split(","))
    return any(name not in usual for name in _routes(request, trials))


def _destination(site: Site, request: Request, trials: Trials) -> str:
    """Return the partition in which a job that names none is expected to run."""
    names = [*_routes(request, trials), *suitable_partitions(site, request)]
    return next(filter(None, names), "")


def _routes(request: Request, trials: Trials) -> list[str]:
    """Return the partitions that SLURM gives a long and a short job."""
    long = replace(request, minutes=LONG_MINUTES)
    return [trials.verdict(long).partition, trials.verdict(request).partition]
