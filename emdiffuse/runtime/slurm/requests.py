"""The request of a job, and its options for sbatch."""

import os
import re
import shlex
from dataclasses import dataclass, replace
from typing import Any

SBATCH_FIELDS = ("account", "qos", "constraint", "reservation", "exclude", "gres", "nodes")
"""The fields of a request whose sbatch options have the same name."""
TRIAL_MEMORY_MB = 1000
"""The memory of a test submission, if that of the real job is not known yet."""


@dataclass(frozen=True)
class JobRequest:
    """The resources that a job requests. Amounts are per node, and what is empty or 0 is left to SLURM.

    * extra: further sbatch options from the user, as they would be typed in a shell.
    * cpus: the cores per task, or per GPU if `has_cpus_per_gpu` is set.
    * memory_mb: None while it is not known.
    * minutes: the time limit.
    * is_routed: whether the job names no partition; `partition` is then where we expect the site to send it.
    * is_training: whether we submit the job ourselves, with one task per GPU. Snakemake's plugin submits all
      other jobs.
    """

    partition: str = ""
    account: str = ""
    qos: str = ""
    constraint: str = ""
    reservation: str = ""
    cluster: str = ""
    exclude: str = ""
    gres: str = ""
    gpu_model: str = ""
    extra: str = ""
    nodes: int = 1
    gpus: int = 0
    cpus: int = 1
    memory_mb: int | None = None
    memory_mb_per_cpu: int | None = None
    minutes: int = 0
    is_routed: bool = False
    is_training: bool = False
    has_cpus_per_gpu: bool = False

    @property
    def named_partition(self) -> str:
        """The partition that sbatch is given, if any."""
        return "" if self.is_routed else self.partition

    @property
    def has_gpu_option(self) -> bool:
        """Whether `gres` or `extra` asks for GPUs."""
        return bool(re.search(r"--gpus|--gres[= ]+\S*gpu", f"{self.extra} --gres={self.gres}"))

    @property
    def is_exclusive(self) -> bool:
        """Whether `extra` asks for whole nodes."""
        return "--exclusive" in split_options(self.extra)

    @property
    def cores(self) -> int:
        """The cores on each node."""
        if self.is_training or self.has_cpus_per_gpu:
            return self.cpus * max(self.gpus, 1)
        return self.cpus

    @property
    def megabytes(self) -> int:
        """The memory on each node, or 0."""
        for_all_cores = (self.memory_mb_per_cpu or 0) * self.cores
        return for_all_cores or self.memory_mb or 0

    def options(self) -> dict[str, object]:
        """Return the options of a job that we submit or try ourselves, without those in `extra`."""
        values = {name: getattr(self, name) for name in SBATCH_FIELDS}
        values |= {"partition": self.named_partition, "clusters": self.cluster, "time": self.minutes or 1}
        if self.gpus and not self.has_gpu_option:
            gpus = f"{self.gpu_model}:{self.gpus}".removeprefix(":")
            values["gpus-per-node" if self.is_training else "gpus"] = gpus
        if self.is_training:
            values["ntasks-per-node"] = max(self.gpus, 1)
        values["cpus-per-gpu" if self.has_cpus_per_gpu else "cpus-per-task"] = self.cpus
        if self.memory_mb_per_cpu:
            values["mem-per-cpu"] = self.memory_mb_per_cpu
        else:
            values["mem"] = TRIAL_MEMORY_MB if self.memory_mb is None else self.memory_mb
        return {name: value for name, value in values.items() if value}  # --mem=0 would mean all memory

    def arguments(self) -> tuple[str, ...]:
        """Return all arguments for sbatch, with a name and a comment, which a site's script may require."""
        values = {"job-name": "emdiffuse", "comment": "emdiffuse", **self.options()}
        return *(f"--{name}={value}" for name, value in values.items()), *split_options(self.extra)

    def with_login_defaults(self) -> JobRequest:
        """Add the account, the QOS and the reservation that sbatch takes from the environment."""
        names = ("account", "qos", "reservation")
        values: dict[str, Any] = {
            name: getattr(self, name) or os.environ.get(f"SBATCH_{name.upper()}", "") for name in names
        }
        return replace(self, **values)


def split_options(text: str) -> list[str]:
    """Split options into arguments, as a shell would; there are none if their quotes are unbalanced."""
    try:
        return shlex.split(os.path.expandvars(text))
    except ValueError:  # the job that Snakemake plans later has the whole value, or sbatch refuses it
        return []
