"""Run SLURM's commands, and read the notations of their output.

Only text output is used, as the schema of ``--json`` changes with every version and many sites lack it.
"""

import os
import re
import shutil
import subprocess
import time
from pathlib import Path

from emdiffuse.runtime.errors import ConfigError

TIMEOUT_SECONDS = 10.0
"""Timeout of a SLURM command."""
LONG_TIMEOUT_SECONDS = 60.0
"""Timeout of a command whose answer is needed, or whose own error tells that the controller is silent."""
WRAPPERS = Path(__file__).with_name("wrappers")
"""The folder of the commands that libraries get instead of SLURM's own; see `wrapping`."""
CONNECTION_VARIABLES = ("SLURM_CONF", "SLURM_CONF_SERVER", "SLURM_CLUSTERS", "SLURM_JWT")
"""Environment variables by which SLURM's commands find the controller."""
DISPLAY_VARIABLE_PREFIXES = ("SINFO_", "SQUEUE_", "SCANCEL_", "SLURM_TIME_FORMAT")
"""Prefixes of the environment variables with which users filter or format the output."""
MEGABYTES_PER_UNIT = {"K": 2**-10, "M": 1, "G": 2**10, "T": 2**20, "P": 2**30}


def require_slurm() -> None:
    """Refuse to submit jobs without SLURM's commands, as Snakemake would wait for them forever."""
    for command in ("sbatch", "squeue"):
        if not shutil.which(command):
            raise ConfigError(
                f"SLURM's command `{command}` is not found; on a cluster, load its module or use a login "
                "node, and on a single machine, use `--profile profiles/local`"
            )


def enclosing_job_variables() -> list[str]:
    """Return the variables that describe the job of this process, and must not reach the jobs it submits."""
    if "SLURM_JOB_ID" not in os.environ:
        return []
    names = [name for name in os.environ if name.startswith(("SLURM_", "SRUN_"))]
    return [name for name in names if name not in CONNECTION_VARIABLES]


def environment(cluster: str = "") -> dict[str, str]:
    """Return the environment for SLURM's own commands, and for this or another `cluster`."""
    variables = {
        key: value for key, value in os.environ.items() if not key.startswith(DISPLAY_VARIABLE_PREFIXES)
    }
    variables["PATH"] = os.pathsep.join(folder for folder in os.get_exec_path() if folder != str(WRAPPERS))
    if cluster:
        variables["SLURM_CLUSTERS"] = cluster
    return variables


def run(
    *command: str, cluster: str = "", seconds: float = TIMEOUT_SECONDS
) -> subprocess.CompletedProcess[str] | None:
    """Run a command for this or another `cluster`; return None if it is missing or times out."""
    try:
        return subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            env=environment(cluster),
            timeout=seconds,
        )
    except OSError, subprocess.TimeoutExpired:
        return None


def output(*command: str, cluster: str = "", seconds: float = TIMEOUT_SECONDS) -> str | None:
    """Return the output of a command, or None if it is missing, fails or times out."""
    process = run(*command, cluster=cluster, seconds=seconds)
    if process is None or process.returncode:
        return None
    return process.stdout


def output_with_retries(*command: str) -> str | None:
    """Return the output of a command, trying three times, as a busy controller briefly refuses requests."""
    for pause in (1, 1, 0):  # seconds after each failed attempt
        answer = output(*command)
        if answer is not None:
            return answer
        time.sleep(pause)
    return None


def parse_record(line: str) -> dict[str, str]:
    """Parse the ``Key=value`` fields in a line of ``scontrol --oneliner``.

    The first occurrence of a key counts, because free text at the end of the line may look like a field.
    """
    record: dict[str, str] = {}
    for key, value in re.findall(r"(?:^|\s)(\w+)=(\S*)", line):
        record.setdefault(key, value)
    return record


def parse_settings(text: str) -> dict[str, str]:
    """Parse the output of ``scontrol show config``."""
    return {key: value.strip() for key, value in re.findall(r"(?m)^(\w+) *= *(.*)", text)}


def parse_table(text: str, columns: tuple[str, ...]) -> list[dict[str, str]]:
    """Parse lines of fields separated by ``|``, and skip others, such as those that name a cluster."""
    rows = [line.strip().split("|", len(columns) - 1) for line in text.splitlines()]
    return [dict(zip(columns, row, strict=True)) for row in rows if len(row) == len(columns)]


def parse_names(text: str) -> tuple[str, ...]:
    """Parse a comma-separated list. SLURM has several words for a list that restricts nothing."""
    if text in ("", "ALL", "N/A", "(null)", "none"):
        return ()
    return tuple(text.split(","))


def parse_count(text: str) -> int:
    """Parse a number of cores, megabytes or nodes, where ``32+`` means 32 or more; 0 for other text."""
    number = text.removesuffix("+")
    return int(number) if number.isdecimal() else 0


def parse_seconds(text: str) -> int | None:
    """Parse a time, [days-]hours:minutes:seconds with leading parts omitted; None if it is unlimited."""
    days, dash, clock = text.rpartition("-")
    parts = clock.split(":")
    if not all(part.isdecimal() for part in (*parts, days or "0")):
        return None
    numbers = [int(part) for part in parts]
    # After days, the clock starts with hours ("2-12"); without days, it ends with seconds ("30:00").
    hours, minutes, seconds = (*numbers, 0, 0)[:3] if dash else (0, 0, *numbers)[-3:]
    return ((int(days or 0) * 24 + hours) * 60 + minutes) * 60 + seconds


def parse_minutes(text: str) -> int | None:
    """Parse a time limit; None if there is none."""
    seconds = parse_seconds(text)
    return None if seconds is None else seconds // 60


def parse_amounts(text: str) -> dict[str, int]:
    """Parse trackable resources, such as ``cpu=4,mem=62.50G,gres/gpu:a100=1``. Memory is in megabytes."""
    entries = re.findall(r"([^,=\s]+)=(\d+(?:\.\d+)?)([KMGTP]?)", text)
    return {
        name: int(float(number) * MEGABYTES_PER_UNIT[unit or "M"])
        for name, number, unit in entries
        if name == "mem" or not unit  # no job reaches a count in thousands
    }


def parse_gpus(resources: str) -> dict[str, int]:
    """Return the number of GPUs by type in generic resources such as ``gpu:a100:4(S:0,1),gpumem:80G``."""
    counts: dict[str, int] = {}
    # Each resource has the form name[:model][:count]. The sockets in parentheses are dropped.
    for resource in re.sub(r"\(.*?\)", "", resources).split(","):
        name, *parts = (part for part in resource.split(":") if part != "no_consume")
        if name != "gpu":
            continue
        has_count = bool(parts) and parts[-1].isdecimal()
        count = int(parts.pop()) if has_count else 1
        model = parts[0] if parts else ""
        counts[model] = counts.get(model, 0) + count
    return counts
