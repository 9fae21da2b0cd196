"""Fill in the fields that the user left empty in a job request, with values that suit the cluster.

* The *site* is the cluster, as its administrators have configured it.
* A request is *routed* if it names no partition, so that a script of the site chooses one.
* A *trial* is a test submission (``sbatch --test-only``), and its *verdict* is SLURM's answer.
* An *access* is a combination of a partition, an account and a QOS that the user may use.
"""

import os
from collections.abc import Iterable, Iterator
from dataclasses import replace

from emdiffuse.runtime.slurm.obstacles import join_with_or, suitable_accesses, suitable_partitions
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import Site
from emdiffuse.runtime.slurm.trials import TrialSubmitter

LONG_JOB_MINUTES = 1440
"""Time limit of the trial that shows to which partition a site sends long jobs. That partition is the one
whose time limit matters."""


def complete_request(site: Site, request: JobRequest, trials: TrialSubmitter) -> JobRequest:
    """Fill in the account, the partition and the QOS. If SLURM refuses our first choice, try the others."""
    if not site.partitions:
        return request
    if not request.account:
        accounts = site.accounts
        request = replace(request, account=accounts[0] if len(accounts) == 1 else site.default_account)
    candidates = list(dict.fromkeys(_candidate_requests(site, request, trials)))
    if not candidates:
        return request
    choice, *others = candidates
    if others and trials.verdict(choice).outcome == "refused":
        choice = next((other for other in others if trials.verdict(other).outcome == "accepted"), choice)
    if choice.is_routed:
        return replace(choice, partition=_expected_partition(site, choice, trials))
    return choice


def describe_choice(choice: JobRequest, partitions: Iterable[str], setting: str) -> str:
    """Describe where jobs run and which other partitions would do, as the rest of a sentence about "jobs".

    `setting` is the name of the setting with which the user chooses another partition.
    """
    kind = "with a GPU" if choice.gpus else "without a GPU"
    if choice.is_routed:
        return f"{kind} name no partition, so that the site chooses it"
    others = join_with_or(name for name in partitions if name != choice.partition)
    alternatives = f"; {setting} can also be {others}" if others else ""
    return f"{kind} run in the partition {choice.partition}{alternatives}"


def _candidate_requests(site: Site, request: JobRequest, trials: TrialSubmitter) -> Iterator[JobRequest]:
    """Yield the ways to complete a request, the most natural first."""
    if request.is_routed:
        yield request
        return
    if given := request.partition or _implied_partition(site, request):
        yield from _requests_in_partition(site, request, given)
        return
    routed = replace(request, is_routed=True)
    if _site_chooses_partition(site, routed, trials):
        yield routed
    for name in suitable_partitions(site, request):
        yield from _requests_in_partition(site, request, name)
        yield routed  # the fallback for a site that refuses jobs which name their partition


def _implied_partition(site: Site, request: JobRequest) -> str:
    """Return the partition of the reservation, or else those in ``SBATCH_PARTITION`` that suit the job."""
    if reserved_partition := site.reservations.get(request.reservation):
        return reserved_partition
    names = os.environ.get("SBATCH_PARTITION", "").split(",")
    return ",".join(
        name for name in names if name and suitable_accesses(site, replace(request, partition=name))
    )


def _requests_in_partition(site: Site, request: JobRequest, name: str) -> Iterator[JobRequest]:
    """Yield requests for a partition, beginning with one that names a QOS if only that QOS works."""
    request = replace(request, partition=name)
    accesses = suitable_accesses(site, request)
    if not request.qos and len(accesses) == 1 and not accesses[0].has_default_qos:
        yield replace(request, qos=accesses[0].qos)
    yield request


def _site_chooses_partition(site: Site, request: JobRequest, trials: TrialSubmitter) -> bool:
    """Return whether a script of the site chooses the partition of a job that names none."""
    if not site.rewrites_jobs:
        return False
    if not site.default_partition:
        return not request.gpus or bool(suitable_partitions(site, request))
    # The script has made a choice if a trial ends up in a partition that is not a default.
    default_names = ("", site.default_partition, *os.environ.get("SBATCH_PARTITION", "").split(","))
    return any(name not in default_names for name in _routed_partitions(request, trials))


def _expected_partition(site: Site, request: JobRequest, trials: TrialSubmitter) -> str:
    """Return the partition in which a job that names none is expected to run."""
    names = [*_routed_partitions(request, trials), *suitable_partitions(site, request)]
    return next((name for name in names if name), "")


def _routed_partitions(request: JobRequest, trials: TrialSubmitter) -> list[str]:
    """Return the partitions that SLURM gives a long and a short job."""
    long_request = replace(request, minutes=LONG_JOB_MINUTES)
    return [trials.verdict(long_request).partition, trials.verdict(request).partition]
