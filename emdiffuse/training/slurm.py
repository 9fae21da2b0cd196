"""The environment of a training job, the meaning of its end, and its log."""

import os
import shlex
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

from emdiffuse.runtime.errors import ConfigError, LaunchError
from emdiffuse.runtime.mentions import is_important
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.jobs import JobState, query_job

END_STATE_REASONS = {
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


def sbatch_options(text: str) -> dict[str, str | bool]:
    """Parse sbatch options: ``--name=value``, ``--name value`` or ``--name``."""
    options: dict[str, str | bool] = {}
    pending_option = ""  # the previous option, if it has no value yet
    for word in shlex.split(text):
        name, equals, value = word.removeprefix("--").partition("=")
        if word.startswith("--") and name:
            options[name] = value if equals else True
            pending_option = "" if equals else name
        elif pending_option and not word.startswith("-"):
            options[pending_option] = word
            pending_option = ""
        else:
            raise ConfigError(f"slurm_extra: '{word}' is not of the form --name=value")
    return options


def nodes_down(nodes: str) -> list[str]:
    """Return the nodes of a job that SLURM has lost."""
    listed = (
        commands.output("sinfo", "--all", "--noheader", "--Node", f"--nodes={nodes}", "--format=%N %T") or ""
    )
    states = dict(line.split()[:2] for line in listed.splitlines())
    # an asterisk marks a node that does not respond; it is "down" only after its jobs are cleared
    return sorted(node for node, state in states.items() if state.startswith("down") or state[-1] == "*")


def loss_reason(state: JobState) -> str:
    """Return how the cluster has ended a job, or "" if the fault may be the job's own."""
    # A task that is preempted while it starts cannot requeue its job, which then fails.
    if state.state == "PREEMPTED" or (state.state == "FAILED" and state.preempted):
        return END_STATE_REASONS["PREEMPTED"]
    if state.state in ("NODE_FAIL", "BOOT_FAIL"):
        return END_STATE_REASONS[state.state]
    lost = nodes_down(state.nodes) if state.nodes else []  # its other tasks may notice that before SLURM does
    return f"its node {', '.join(lost)} was lost" if lost else ""


def failure_reason(state: JobState | None) -> str | None:
    """Return why a job without a result has ended, or else None."""
    if state is None:
        return "SLURM no longer lists it, and it left no result"
    if state.state not in END_STATE_REASONS:
        return None
    code, signal_number = (int(part) for part in (state.exit_code or "0:0").split(":"))
    if code > 128:  # srun reports a signal as 128 plus its number
        signal_number = code - 128
    if state.state == "FAILED" and signal_number:
        return f"it was killed by signal {signal_number}" + (
            ", perhaps out of memory" if signal_number == 9 else ""
        )
    return END_STATE_REASONS[state.state].format(code=code)


def require_plain_folder(folder: Path) -> None:
    """Refuse a folder that a job cannot write its log to: SLURM reads ``%`` as the start of a placeholder."""
    if "%" in str(folder):
        raise LaunchError(f"{folder}: SLURM cannot write logs to a path with '%' in it; rename that folder")


def cancel(job: str) -> None:
    """Cancel a job, which first saves its state, and wait for its end."""
    commands.run("scancel", job, seconds=commands.LONG_TIMEOUT_SECONDS)
    deadline = time.monotonic() + 60
    while time.monotonic() < deadline:
        state = query_job(job)
        if state is None or state.state in END_STATE_REASONS:
            return
        time.sleep(0.5)


@contextmanager
def submission_environment(overridden: Collection[str] = ()) -> Iterator[None]:
    """Hide the environment variables that must not reach sbatch; others, such as the account, stay.

    These are the variables of the job that this process runs in, if any, and those that begin with
    ``SBATCH_`` and one of `overridden`: they would take precedence over the options in the job's script.
    """
    prefixes = tuple(f"SBATCH_{name}" for name in overridden)
    names = [key for key in os.environ if key.startswith(prefixes)] + commands.enclosing_job_variables()
    hidden = {key: os.environ.pop(key) for key in names}
    try:
        yield
    finally:
        os.environ.update(hidden)


class JobLog:
    """The log of a job, copied to standard error and the log files of this process as it grows.

    Unless `whole` is set, copying starts at the last lines of an existing file.
    """

    def __init__(self, path: Path, whole: bool) -> None:
        self.path = path
        size = path.stat().st_size if path.exists() else 0
        tail_bytes = 2000
        self.position = 0 if whole else max(size - tail_bytes, 0)

    def drain(self) -> None:
        """Copy new complete lines."""
        if not self.path.exists():
            return
        with self.path.open("rb") as file:
            file.seek(self.position)
            new = file.read()
        lines = new[: new.rfind(b"\n") + 1]
        self.position += len(lines)
        warnings = b"".join(line for line in lines.splitlines(keepends=True) if b" WARNING " in line)
        for handler in logger.handlers:
            # The lines are already formatted, so write them to the binary stream below each handler.
            text_stream = getattr(handler, "stream", None)
            binary_stream = getattr(text_stream, "buffer", None)
            if lines and binary_stream:
                binary_stream.write(warnings if is_important in handler.filters else lines)
                binary_stream.flush()
