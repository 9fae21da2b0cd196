"""Resources of this machine and its cluster, found without importing torch.

Conventions
-----------
* Commands that may hang (SLURM's query a server) time out after `PATIENCE` seconds.
* Memory is in bytes.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

PATIENCE = 10.0


@dataclass(frozen=True)
class Partition:
    """A SLURM partition, with its GPU types ("" if unnamed) and its time limit (None if unlimited).

    `cores_per_gpu` is the smallest ratio among its nodes with GPUs, and `megabytes` the memory of its
    largest node, if they are known.
    """

    name: str
    default: bool
    gpus: tuple[str, ...]
    minutes: int | None
    cores_per_gpu: int | None = None
    megabytes: int = 0


def command_output(*command: str) -> str | None:
    """Return the output of a command, or None if it is missing, fails, or takes too long."""
    if shutil.which(command[0]) is None:
        return None
    try:
        process = subprocess.run(command, capture_output=True, errors="replace", timeout=PATIENCE)
    except (OSError, subprocess.TimeoutExpired):
        return None
    return process.stdout if process.returncode == 0 else None


def query_slurm(*command: str) -> str | None:
    """Run a SLURM command with up to three attempts, since a busy controller briefly refuses requests."""
    for pause in (1, 1, 0):
        output = command_output(*command)
        if output is not None:
            return output
        time.sleep(pause)
    return None


def is_preempted(job: str) -> bool:
    """Return whether a SLURM job has been preempted and is in its grace period."""
    state = query_slurm("scontrol", "--oneliner", "show", "job", job) or ""
    # SLURM reports SIGNALING until all nodes have confirmed the signal
    return re.search(r" JobState=(RUNNING|SIGNALING) .* PreemptTime=\d", state) is not None


def requeue_if_preempted() -> None:
    """Requeue the enclosing SLURM job if it is in its grace period.

    SLURM would treat a job that exits by itself as failed, and not run it again.
    """
    job = os.environ.get("SLURM_JOB_ID")
    if job and is_preempted(job):
        query_slurm("scontrol", "requeue", job)


def cores() -> int:
    """Return the number of cores that this process may use."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1  # macOS and Windows


def memory() -> int:
    """Return the memory that this process may use, in bytes: that of the machine, or of its control group."""
    import psutil

    return min([int(psutil.virtual_memory().total), *memory_limits()])


def memory_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yield the memory limits of this process's control group (version 1 or 2) and of the groups above it.

    SLURM sets the limit on the group of the job, whose tasks run in subgroups.
    """
    for line in _text_of(root / "proc/self/cgroup").splitlines():
        _, controllers, name = line.split(":", 2)
        if controllers and "memory" not in controllers.split(","):
            continue
        limit = "memory.limit_in_bytes" if controllers else "memory.max"
        group = Path(name.lstrip("/"))
        for folder in (group, *group.parents):  # in a container, only the topmost one may exist
            if (text := _text_of(root / "sys/fs/cgroup" / controllers / folder / limit)).isdecimal():
                yield int(text)


def _text_of(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="surrogateescape").strip()
    except OSError:
        return ""


def has_native_bfloat16(cpuinfo: Path = Path("/proc/cpuinfo")) -> bool:
    """Return whether the processor multiplies bfloat16 in hardware; known only for x86 on Linux."""
    return not {"avx512_bf16", "amx_bf16"}.isdisjoint(_text_of(cpuinfo).split())


def gpus() -> list[str]:
    """Return the names of this machine's NVIDIA GPUs, as reported by the driver."""
    names = command_output("nvidia-smi", "--query-gpu=name", "--format=csv,noheader")
    return names.split("\n")[:-1] if names else []


def partitions() -> list[Partition]:
    """Return the partitions of this machine's cluster; empty without SLURM."""
    return parse_partitions(command_output("sinfo", "--noheader", "--exact", "--format=%P|%l|%G|%c|%m") or "")


def parse_partitions(text: str) -> list[Partition]:
    """Parse the lines of ``sinfo --format=%P|%l|%G|%c|%m``; a partition with unlike nodes has several."""
    rows: dict[tuple[str, str], list[list[str]]] = {}
    for line in text.splitlines():
        if line.count("|") >= 2:  # not the line that names a cluster
            label, limit, *fields = line.strip().split("|")
            rows.setdefault((label, limit), []).append([*fields, "", ""])
    by_name: dict[str, Partition] = {}
    for (label, limit), lines in rows.items():
        name, seconds = label.removesuffix("*"), slurm_seconds(limit)
        types = sorted({kind for resources, *_ in lines for kind in _gpu_counts(resources)})
        ratios = [_cores_per_gpu(resources, cores) for resources, cores, *_ in lines]
        least = min(filter(None, ratios), default=None)
        minutes = None if seconds is None else seconds // 60
        largest = max(int(size) if size.isdecimal() else 0 for _, _, size, *_ in lines)
        by_name.setdefault(name, Partition(name, label.endswith("*"), tuple(types), minutes, least, largest))
    return list(by_name.values())


def _gpu_counts(resources: str) -> dict[str, int]:
    """Return the number of GPUs by type in generic resources such as ``gpu:a100:4(S:0,1),gpumem:80G``."""
    counts = {}
    for resource in re.sub(r"\(.*?\)", "", resources).split(","):
        name, *parts = (part for part in resource.split(":") if part != "no_consume")
        if name == "gpu":
            count = int(parts.pop()) if parts and parts[-1].isdecimal() else 1
            counts[parts[0] if parts else ""] = count
    return counts


def _cores_per_gpu(resources: str, cores: str) -> int | None:
    """Return the cores per GPU of some nodes; ``32+`` stands for 32 cores or more."""
    count, cores = sum(_gpu_counts(resources).values()), cores.rstrip("+")
    return max(int(cores) // count, 1) if count and cores.isdecimal() else None


def slurm_seconds(text: str) -> int | None:
    """Parse a SLURM time, [days-]hours:minutes:seconds with leading parts omitted; None if unlimited."""
    days, dash, clock = text.rpartition("-")
    parts = clock.split(":")
    if not all(part.isdecimal() for part in (*parts, days or "0")):
        return None
    numbers = [int(part) for part in parts]
    hours, minutes, seconds = (*numbers, 0, 0)[:3] if dash else (0, 0, *numbers)[-3:]
    return ((int(days or 0) * 24 + hours) * 60 + minutes) * 60 + seconds
