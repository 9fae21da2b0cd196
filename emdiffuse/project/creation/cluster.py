"""Find the SLURM settings for the Snakemake profile that `emdiffuse init` writes."""

from dataclasses import dataclass, replace

from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm.choice import Chooser
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.site import query_site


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


def complete_cluster(given: ClusterSettings) -> ClusterSettings:
    """Check the settings that were given, and complete them from what SLURM allows."""
    chooser = Chooser(query_site())
    if not chooser.site.partitions:
        return given
    base = JobRequest(account=given.account or "").with_login_defaults()
    cpu = _choose(chooser, replace(base, partition=given.partition or ""), "--partition")
    if not cpu.partition:  # the workflow says why, if the project is ever run on this cluster
        return given
    account = cpu.account if cpu.account != base.account else given.account

    gpu = replace(base, partition=given.gpu_partition or "", account=cpu.account, gpus=1)
    gpu = _choose(chooser, gpu, "--gpu-partition")
    if not gpu.partition or (not given.gpu_partition and chooser.trials.verdict(gpu).outcome == "refused"):
        if chooser.site.has_gpus:
            logger.warning("on SLURM, no partition with GPUs is open to this account; see `emdiffuse doctor`")
        return ClusterSettings(cpu.named_partition, account=account, gpu=False)
    return ClusterSettings(
        cpu.named_partition, gpu.named_partition, account, cores_per_gpu=chooser.cores(gpu)
    )


def _choose(chooser: Chooser, request: JobRequest, option: str) -> JobRequest:
    """Complete a request, and say which partition it gets; stop if SLURM refuses an option."""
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
    if not request.partition:
        logger.info("on SLURM, jobs %s", chooser.describe(choice, option))
    return choice
