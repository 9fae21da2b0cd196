"""Find the SLURM settings for the Snakemake profile that `emdiffuse init` writes.

The *site* is the cluster's partitions, accounts and limits. A *trial* asks sbatch whether it would accept a
request. An *obstacle* is a reason why a request could never start, with the values that would work.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace

from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm.choice import complete_request, describe_choice
from emdiffuse.runtime.slurm.obstacles import (
    cores_per_gpu,
    find_obstacle,
    granted_accesses,
    join_with_or,
    suitable_partitions,
)
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import Site, common_time_limit, query_site
from emdiffuse.runtime.slurm.trials import TrialSubmitter


@dataclass(frozen=True)
class ClusterSettings:
    """The SLURM settings for a profile; None where they are unknown.

    * partition, gpu_partition: for jobs without and with a GPU; "" if the site chooses the partition.
    * gpu: whether the cluster has GPUs.
    * minutes, gpu_minutes: the user's time limits in the two partitions.
    * cores_per_gpu: how many cores its nodes have for each GPU.
    """

    partition: str | None = None
    gpu_partition: str | None = None
    account: str | None = None
    gpu: bool = True
    minutes: int | None = None
    gpu_minutes: int | None = None
    cores_per_gpu: int | None = None


def complete_cluster(given: ClusterSettings, ask: Callable[[str, str], str] | None) -> ClusterSettings:
    """Check the settings that were given, and complete them from what SLURM allows and by asking."""
    site = query_site()
    if not site.partitions:
        return given
    trials = TrialSubmitter()
    base_request = JobRequest(account=given.account or "").with_login_defaults()
    cpu_request = replace(base_request, partition=given.partition or "")
    gpu_request = replace(base_request, partition=given.gpu_partition or "", gpus=1)
    if given.partition or given.account:
        _check_option(site, trials, cpu_request, "--partition")
    if given.gpu_partition:
        _check_option(site, trials, gpu_request, "--gpu-partition")
    if given.partition:  # a user who gives the options expects no questions
        ask = None
    cpu_request = _choose_partition(site, trials, cpu_request, "--partition", ask)
    gpu_request = _choose_partition(site, trials, gpu_request, "--gpu-partition", ask)
    if not cpu_request.partition:  # the workflow says why, if the project is ever run on this cluster
        return given
    account = given.account
    if cpu_request.account != base_request.account:
        account = cpu_request.account
    cluster = ClusterSettings(
        cpu_request.named_partition,
        account=account,
        gpu=False,
        minutes=common_time_limit(granted_accesses(site, cpu_request)),
    )
    if not gpu_request.partition:
        if any(partition.gpu_models for partition in site.partitions.values()):
            logger.warning("on SLURM, no partition with GPUs is open to this account; see `emdiffuse doctor`")
        return cluster
    return replace(
        cluster,
        gpu_partition=gpu_request.named_partition,
        gpu=True,
        gpu_minutes=common_time_limit(granted_accesses(site, gpu_request)),
        cores_per_gpu=cores_per_gpu(site, gpu_request),
    )


def _check_option(site: Site, trials: TrialSubmitter, request: JobRequest, option: str) -> None:
    """Stop if SLURM refuses jobs because of an option, and warn if we doubt that they would start."""
    request = complete_request(site, request, trials)
    verdict = trials.verdict(request)
    obstacle = find_obstacle(site, request)

    # Unless the obstacle concerns one of our options, only SLURM's own message can be passed on.
    if obstacle is None or obstacle.key not in ("partition", "account", "gpus"):
        if verdict.outcome != "refused":
            return
        refusal = f"SLURM refuses a trial job ({verdict.words})"
        if obstacle is None and complete_request(site, replace(request, partition=""), trials).is_routed:
            raise ConfigError(
                f"{option}: {refusal}; leave this option out, as the site chooses the partition"
            )
        logger.warning("%s; add what it needs to profiles/slurm/profile.yaml", refusal)
        return

    # Otherwise name the option, and the values that would work.
    if obstacle.key == "account":
        option = "--account"
    if not obstacle.values:
        advice = "ask your administrator"
    elif request.gpus and obstacle.key != "account" and not suitable_partitions(site, request):
        advice = "leave this option out"
    else:
        advice = f"use {obstacle.values}"
    message = f"{option}: {obstacle.reason}; {advice}"
    if verdict.refuses(obstacle):
        raise ConfigError(message)
    logger.warning("%s", message)


def _choose_partition(
    site: Site,
    trials: TrialSubmitter,
    request: JobRequest,
    option: str,
    ask: Callable[[str, str], str] | None,
) -> JobRequest:
    """Complete a request, and say or ask which partition it gets."""
    choice = complete_request(site, request, trials)
    if request.partition or not choice.partition:
        return choice
    alternatives = suitable_partitions(site, replace(choice, qos=request.qos))
    names = list(dict.fromkeys([choice.partition, *alternatives]))
    if ask is None or len(names) == 1 or choice.is_routed:
        logger.info("on SLURM, jobs %s", describe_choice(choice, names, option))
        return choice
    question = f"Partition for jobs {'with' if request.gpus else 'without'} a GPU ({', '.join(names)})?"
    while (answer := ask(question, choice.partition).strip()) not in names:
        logger.warning("please answer %s", join_with_or(names))
    return complete_request(site, replace(request, partition=answer), trials)
