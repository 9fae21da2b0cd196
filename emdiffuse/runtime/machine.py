"""Resources of this machine, found without importing torch.

Conventions
-----------
* Commands that may hang time out after `TIMEOUT_SECONDS` seconds.
* Memory is in bytes.
"""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

TIMEOUT_SECONDS = 10.0
"""Timeout of a command that may hang."""
BFLOAT16_GAIN_MESSAGE = (
    "this processor is about 1.3 times as fast, and the result changes by about 0.1 grey levels"
)
"""Measured for whole runs of `enhance` on a Xeon with AMX; the networks alone gain more."""


def command_output(*command: str) -> str | None:
    """Return the output of a command, or None if it is missing, fails, or takes too long."""
    try:
        process = subprocess.run(command, capture_output=True, errors="replace", timeout=TIMEOUT_SECONDS)
    except OSError, subprocess.TimeoutExpired:
        return None
    return process.stdout if process.returncode == 0 else None


def available_cores() -> int:
    """Return the number of cores that this process may use."""
    return os.process_cpu_count() or 1


def limit_threads(count: int) -> None:
    """Set the number of threads for numerical work, in the libraries that are loaded from now on."""
    for variable in ("OMP_NUM_THREADS", "MKL_NUM_THREADS", "OPENBLAS_NUM_THREADS"):
        os.environ[variable] = str(count)


def available_memory() -> int:
    """Return the memory that this process may use, in bytes: that of the machine, or of its control group."""
    import psutil

    return min([int(psutil.virtual_memory().total), *memory_limits()])


def memory_limits(root: Path = Path("/")) -> Iterator[int]:
    """Yield the memory limits of this process's control group (version 1 or 2) and of the groups above it.

    SLURM sets the limit on the group of the job, whose tasks run in subgroups.
    """
    for line in _read_text(root / "proc/self/cgroup").splitlines():
        _, controllers, name = line.split(":", 2)  # version 2 lists no controllers
        if controllers and "memory" not in controllers.split(","):
            continue
        limit_file = "memory.limit_in_bytes" if controllers else "memory.max"
        group = Path(name.lstrip("/"))
        for folder in (group, *group.parents):  # in a container, only the topmost one may exist
            text = _read_text(root / "sys/fs/cgroup" / controllers / folder / limit_file)
            if text.isdecimal():
                yield int(text)


def _read_text(path: Path) -> str:
    try:
        return path.read_text(encoding="utf-8", errors="surrogateescape").strip()
    except OSError:
        return ""


def has_native_bfloat16(cpuinfo: Path = Path("/proc/cpuinfo")) -> bool:
    """Return whether the processor multiplies bfloat16 in hardware; known only for x86 on Linux."""
    return not {"avx512_bf16", "amx_bf16"}.isdisjoint(_read_text(cpuinfo).split())


def gpu_names() -> list[str]:
    """Return the names of this machine's NVIDIA GPUs, as reported by the driver."""
    names = command_output("nvidia-smi", "--query-gpu=name", "--format=csv,noheader")
    return names.splitlines() if names else []
