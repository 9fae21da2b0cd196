"""Find the SLURM settings for the Snakemake profile that `emdiffuse init` writes."""

from collections.abc import Callable
from dataclasses import dataclass, replace

from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm.choice import Chooser
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import query_site
from emdiffuse.runtime.wording import join_with_or


@dataclass(frozen=True)
class ClusterSettings:
    """The SLURM settings for a profile; None where they are unknown.

    * partition, gpu_partition: for jobs without and with a GPU; "" if the site chooses the partition.
    * gpu: whether the cluster has GPUs.
    * cores_per_gpu: how many cores its nodes have for each GPU.
    """

    partition: str | None = None
    gpu_partition: str | None = None
    account: str | None = None
    gpu: bool = True
    cores_per_gpu: int | None = None


def complete_cluster(given: ClusterSettings, ask: Callable[[str, str], str] | None) -> ClusterSettings:
    """Check the settings that were given, and complete them from what SLURM allows and by asking."""
    chooser = Chooser(query_site())
    if not chooser.site.partitions:
        return given
    if given.partition:  # a user who gives the options expects no questions
        ask = None
    base = JobRequest(account=given.account or "").with_login_defaults()
    cpu = _choose(chooser, replace(base, partition=given.partition or ""), "--partition", ask)
    if not cpu.partition:  # the workflow says why, if the project is ever run on this cluster
        return given
    account = cpu.account if cpu.account != base.account else given.account

    gpu = replace(base, partition=given.gpu_partition or "", account=cpu.account, gpus=1)
    gpu = _choose(chooser, gpu, "--gpu-partition", ask)
    if not gpu.partition or (not given.gpu_partition and chooser.trials.verdict(gpu).outcome == "refused"):
        if chooser.site.has_gpus:
            logger.warning("on SLURM, no partition with GPUs is open to this account; see `emdiffuse doctor`")
        return ClusterSettings(cpu.named_partition, account=account, gpu=False)
    return ClusterSettings(
        cpu.named_partition, gpu.named_partition, account, cores_per_gpu=chooser.cores(gpu)
    )


def _choose(
    chooser: Chooser, request: JobRequest, option: str, ask: Callable[[str, str], str] | None
) -> JobRequest:
    """Complete a request, and say or ask which partition it gets; stop if SLURM refuses an option."""
    choice = chooser.complete(request)
    if not choice.partition:
        return choice
    options = {"partition": option} if request.gpus else {"partition": option, "account": "--account"}
    verdict = chooser.trials.verdict(choice)
    if chooser.refuses(choice, verdict):
        refusal = f"SLURM refuses a trial job ({verdict.words})"
        is_given = request.partition or (request.account and not request.gpus)
        if is_given and (advice := chooser.advice(choice, options)):
            raise ConfigError(f"{refusal}; {advice}".replace(f'set {option} to ""', f"leave {option} out"))
        logger.warning("%s; add what it needs to profiles/slurm/profile.yaml", refusal)
    elif doubt := chooser.doubt(choice, options):
        logger.warning("%s", doubt)
    if request.partition:
        return choice

    names = list(dict.fromkeys([choice.partition, *chooser.alternatives(choice, "partition")]))
    if ask is None or len(names) == 1 or choice.is_routed:
        logger.info("on SLURM, jobs %s", chooser.describe(choice, option))
        return choice
    question = f"Partition for jobs {'with' if request.gpus else 'without'} a GPU ({', '.join(names)})?"
    while (answer := ask(question, choice.partition).strip()) not in names:
        logger.warning("please answer %s", join_with_or(names))
    return replace(choice, partition=answer)
