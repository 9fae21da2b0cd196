"""The request of a training job, the meaning of its end, and its log."""

from __future__ import annotations

import os
import re
import shlex
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from emdiffuse.runtime.errors import ConfigError, LaunchError
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.jobs import JobState, query_job

FAILED = {
    "BOOT_FAIL": "its node did not start",
    "CANCELLED": "it was cancelled",
    "COMPLETED": "it ended without a result",
    "DEADLINE": "its deadline passed",
    "FAILED": "it failed with exit code {code}",
    "NODE_FAIL": "its node was lost",
    "OUT_OF_MEMORY": "it ran out of memory; request more (`mem_mb` of the rule `train`)",
    "PREEMPTED": "it was preempted",
    "REVOKED": "it was revoked",
    "TIMEOUT": "its time limit passed before it could save; request more (`runtime` of the rule `train`)",
}
"""States of an ended job, and what they mean if it left no result."""
CONNECTION = ("SLURM_CONF", "SLURM_CONF_SERVER", "SLURM_CLUSTERS", "SLURM_JWT")
"""Environment variables by which SLURM's commands find the controller."""
CLUSTER_RESOURCES = ("cluster", "clusters", "slurm_cluster")
"""The names under which Snakemake's plugin for SLURM accepts a cluster."""
IGNORED_RESOURCES = ("tasks", "tasks_per_node", "tasks_per_gpu", "mpi")
"""Resources of Snakemake's plugin for SLURM that do not apply to a training, which has one task per GPU."""
IGNORED_SETTINGS = ("jobname_prefix", "logdir", "partition_config", "efficiency_report")
"""Options of that plugin that would concern a training job, but are not passed on."""


def names_gpus(resources: Mapping[str, Any]) -> bool:
    """Return whether the resources of a rule ask for GPUs by other means than `gpu`."""
    return bool(re.search(r"--gpus|--gres[= ]+\S*gpu", _as_options(resources)))


def _as_options(resources: Mapping[str, Any]) -> str:
    return re.sub("['\"]", "", f"{resources.get('slurm_extra', '')} --gres={resources.get('gres', '')}")


def gpu_count(resources: Mapping[str, Any]) -> int:
    """Return the GPUs per node in the resources of a rule: by `slurm_extra`, by `gres`, or by `gpu`."""
    for name, value in re.findall(r"--(gres|gpus|gpus-per-node)[= ]+(\S+)", _as_options(resources)):
        entries = [entry.split(":") for entry in value.split(",")]  # each is [gpu:][TYPE:][NUMBER]
        if name == "gres":  # which also lists other resources
            entries = [entry for entry in entries if entry[0] == "gpu"]
        if not entries:
            continue
        total = sum(int(entry[-1]) if entry[-1].isdecimal() else 1 for entry in entries)
        nodes = str(resources.get("nodes", 1))
        if name == "gpus" and nodes.isdecimal():  # which counts those of all nodes
            return total // max(int(nodes), 1)
        return total
    count = str(resources.get("gpu", 0))
    return int(count) if count.isdecimal() else 1


def gpu_model(resources: Mapping[str, Any]) -> str:
    """Return the type of GPU that the resources of a rule ask for, if any."""
    in_gres = commands.parse_gpus(str(resources.get("gres", "")))
    return str(resources.get("gpu_model") or next(iter(in_gres), ""))


def cluster_of(resources: Mapping[str, Any]) -> str:
    """Return the cluster that the resources of a rule name, if any."""
    return next((str(resources[name]) for name in CLUSTER_RESOURCES if resources.get(name)), "")


def training_request(
    resources: Mapping[str, Any], settings: Mapping[str, Any], threads: int
) -> dict[str, Any]:
    """Translate a rule's resources and the `settings` of Snakemake's plugin to `submission.Resources`."""
    get = resources.get
    gpus = gpu_count(resources)
    accounts = str(get("slurm_account", "")).replace(",", " ").split()
    texts = {
        "partition": get("slurm_partition"),
        "account": accounts[0] if accounts and not settings.get("no_account") else None,
        "cluster": cluster_of(resources),
        "qos": settings.get("qos") or get("qos"),
        "reservation": settings.get("reservation"),
        "constraint": get("constraint"),
        "exclude": settings.get("exclude_failed_nodes"),
        "gres": get("gres"),
        "gpu_model": get("gpu_model"),
        "extra": get("slurm_extra"),
    }
    cpus_per_gpu = get("cpus_per_gpu") if gpus else None
    cpus = get("cpus_per_task") or cpus_per_gpu or threads
    numbers = {
        "nodes": get("nodes", 1),
        "gpus": gpus,
        "cpus": max(cpus, 0),
        "memory_mb": get("mem_mb"),
        "memory_mb_per_cpu": get("mem_mb_per_cpu"),
        "minutes": get("runtime"),
        "requeue": False if settings.get("no_requeue") else None,
        "requeues": 0 if settings.get("no_requeue") else get("requeues"),
    }
    request = {key: str(value) for key, value in texts.items() if value}
    return request | {key: value for key, value in numbers.items() if value is not None}


def not_passed_on(resources: Mapping[str, Any], settings: Mapping[str, Any]) -> list[str]:
    """Return the given resources and settings that `training_request` leaves out."""
    names = [name for name in IGNORED_RESOURCES if resources.get(name) not in (None, 1)]
    return names + [f"slurm-{name.replace('_', '-')}" for name in IGNORED_SETTINGS if settings.get(name)]


def sbatch_options(text: str) -> dict[str, str | bool]:
    """Parse sbatch options: ``--name=value``, ``--name value`` or ``--name``."""
    options: dict[str, str | bool] = {}
    awaiting = ""  # the previous option, if it has no value yet
    for word in shlex.split(text):
        name, equals, value = word.removeprefix("--").partition("=")
        if word.startswith("--") and name:
            options[name], awaiting = value if equals else True, "" if equals else name
        elif awaiting and not word.startswith("-"):
            options[awaiting] = word
            awaiting = ""
        else:
            raise ConfigError(f"slurm_extra: '{word}' is not of the form --name=value")
    return options


def require_accepted_by_plugin(resources: Any) -> None:
    """Run the checks that Snakemake's plugin makes before it submits a job with these resources.

    If they fail for a group, the plugin (2.8) reports nothing, and Snakemake waits forever.
    """
    try:
        from snakemake_executor_plugin_slurm.utils import set_gres_string
        from snakemake_executor_plugin_slurm.validation import validate_slurm_extra

        for check in (validate_slurm_extra, set_gres_string):
            check(SimpleNamespace(resources=resources))
        for account in str(resources.get("slurm_account", "")).replace(",", " ").split():
            _require_account(account)
    except ImportError:  # another version of the plugin
        return
    except Exception as error:
        raise LaunchError(f"the jobs cannot be submitted: {' '.join(str(error).split())}") from None


@cache
def _require_account(account: str) -> None:
    from snakemake_executor_plugin_slurm.accounts import validate_account

    validate_account(account, logger)


def nodes_down(nodes: str) -> list[str]:
    """Return the nodes of a job that SLURM has lost."""
    listed = commands.output("sinfo", "--noheader", "--Node", f"--nodes={nodes}", "--format=%N %T") or ""
    states = dict(line.split()[:2] for line in listed.splitlines())
    # an asterisk marks a node that does not respond; it is "down" only after its jobs are cleared
    return sorted(node for node, state in states.items() if state.startswith("down") or state[-1] == "*")


def failure(state: JobState | None) -> str | None:
    """Return why a job without a result has ended, or else None."""
    if state is None:
        return "SLURM no longer lists it, and it left no result"
    if state.state in FAILED:
        code, number = map(int, re.findall(r"\d+", state.exit_code)[:2] or ("0", "0"))  # "CODE:SIGNAL"
        if code > 128:  # by which srun reports a signal
            number = code - 128
            code = 0
        if state.state == "FAILED" and number:
            return f"it was killed by signal {number}" + (", perhaps out of memory" if number == 9 else "")
        return FAILED[state.state].format(code=code)
    return None


def require_plain_folder(folder: Path) -> None:
    """Refuse a folder that a job cannot write its log to: SLURM reads ``%`` as the start of a placeholder."""
    if "%" in str(folder):
        raise LaunchError(f"{folder}: SLURM cannot write logs to a path with '%' in it; rename that folder")


def cancel(job: str) -> None:
    """Cancel a job, which first saves its state, and wait for its end."""
    commands.run("scancel", job, seconds=60)
    end = time.monotonic() + 60
    while time.monotonic() < end:
        state = query_job(job)
        if state is None or state.state in FAILED:
            return
        time.sleep(0.5)


@contextmanager
def submission_environment(overridden: Collection[str] = ()) -> Iterator[None]:
    """Hide the environment variables that must not reach sbatch; others, such as the account, stay.

    These are the variables of the job that this process runs in, if any, and those that begin with
    ``SBATCH_`` and one of `overridden`: they would take precedence over the options in the job's script.
    """
    prefixes = [f"SBATCH_{name}" for name in overridden]
    prefixes += ["SLURM_", "SRUN_"] if "SLURM_JOB_ID" in os.environ else []
    names = [key for key in os.environ if key.startswith(tuple(prefixes)) and key not in CONNECTION]
    hidden = {key: os.environ.pop(key) for key in names}
    try:
        yield
    finally:
        os.environ.update(hidden)


class Log:
    """The log of a job, copied to standard error and the log files of this process as it grows.

    Unless `whole` is set, copying starts at the last lines of an existing file.
    """

    def __init__(self, path: Path, whole: bool) -> None:
        self.path = path
        size = path.stat().st_size if path.exists() else 0
        self.position = 0 if whole else max(size - 2000, 0)

    def drain(self) -> None:
        """Copy new complete lines."""
        if not self.path.exists():
            return
        with self.path.open("rb") as file:
            file.seek(self.position)
            new = file.read()
        lines = new[: new.rfind(b"\n") + 1]
        self.position += len(lines)
        for handler in logger.handlers:
            if lines and (stream := getattr(getattr(handler, "stream", None), "buffer", None)):
                stream.write(lines)
                stream.flush()
