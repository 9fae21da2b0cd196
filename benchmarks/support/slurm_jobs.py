"""CPU time and memory of the jobs on the test cluster, whose nodes are this machine.

Every process of a job is sampled, so imports and killed attempts count. The memory of a job is the sum of the
peaks of the processes that run in it at one time, Snakemake's own included.
"""

from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from emdiffuse.project.rules import PARENT_RULES
from emdiffuse.runtime.slurm.jobs import enclosing_job_state

OVERHEAD = "snakemake"
"""The stage of all processes that run no command of emdiffuse."""


@dataclass
class Usage:
    """What the jobs of a stage used. `memory` and `requested` are the bytes of the job that was fullest.

    `jobs` has the seconds for which each job has run, and those that it requested.
    """

    seconds: dict[int, float] = field(default_factory=dict)
    jobs: dict[str, tuple[int, int]] = field(default_factory=dict)
    memory: int = 0
    requested: int = 1


class Monitor:
    """Samples the jobs that were submitted from a project."""

    def __init__(self, project: Path) -> None:
        self.project = project
        self.stages: dict[str, Usage] = defaultdict(Usage)
        self.nodes: dict[str, str] = {}
        """A node on which each stage ran at the last sample."""

    def sample(self) -> None:
        """Record the CPU time and the memory of every process."""
        memory: Counter[str] = Counter()
        running = {}
        for process in psutil.process_iter():
            with suppress(psutil.Error, OSError, KeyError, ValueError):
                environment = process.environ()
                if Path(environment["SLURM_SUBMIT_DIR"]) == self.project:
                    stage, job = _stage(process), environment["SLURM_JOB_ID"]
                    memory[job] += _peak(process)
                    self.stages[stage].seconds[process.pid] = sum(process.cpu_times()[:2])
                    running[stage, job] = environment
        self.nodes = {stage: environment["SLURMD_NODENAME"] for (stage, _), environment in running.items()}
        times = {job: _times(job) for job in memory}
        for (stage, job), environment in running.items():
            usage, requested = self.stages[stage], _requested(environment)
            usage.jobs[job] = times[job]
            if memory[job] / requested > usage.memory / usage.requested:
                usage.memory, usage.requested = memory[job], requested


def _stage(process: psutil.Process) -> str:
    """Return the stage of a process or of its nearest parent, by the name of its log."""
    for each in (process, *process.parents()):
        command = each.cmdline()
        if "--log" in command:
            rule = Path(command[command.index("--log") + 1]).relative_to("logs").parts[0].removesuffix(".log")
            return PARENT_RULES.get(rule, rule)
        if any(word.startswith("submitit.") for word in command):
            return "train"
    return OVERHEAD


def _times(job: str) -> tuple[int, int]:
    state = enclosing_job_state(job)
    return state.run_time or 0, state.time_limit or 0


def _peak(process: psutil.Process) -> int:
    status = Path(f"/proc/{process.pid}/status").read_text(encoding="utf-8").split()
    return 1024 * int(status[status.index("VmHWM:") + 1])


def _requested(environment: dict[str, str]) -> int:
    per_core = int(environment.get("SLURM_MEM_PER_CPU", 0)) * int(environment["SLURM_CPUS_ON_NODE"])
    return 2**20 * int(environment.get("SLURM_MEM_PER_NODE", per_core))
