"""The files through which the Snakemake workflow and its jobs exchange progress, errors and warnings.

A *run* is one start of the workflow. A job is *superseded* if a later run has started in the same folder.
"""

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from emdiffuse.runtime.errors import LaunchError

SNAPSHOT_VARIABLE = "EMDIFFUSE_SNAPSHOT"
"""Environment variable that is set in the jobs of the workflow. It names a file of their run, which the next
run removes; a job can thus tell that it is superseded."""
BRIEF_VARIABLE = "EMDIFFUSE_BRIEF"
"""Environment variable by which the workflow asks its jobs to print only warnings and announcements."""
SUPERSEDED_MESSAGE = "the workflow was started again, so this job of an earlier run is no longer needed"
TRAINING_STATUS_FILE = "progress.json"
"""Name of the status file in the folder of a training run. Training may run as a separate cluster job."""
REPEAT_IN_WORKFLOW_LOG = {"for_the_run": True}
"""The logging `extra` of a warning that the workflow repeats, as nobody reads a successful job's log."""


class Status(NamedTuple):
    """The latest state of a task, as stored in a status file.

    * label: the name of the task.
    * share: the completed fraction, from 0 to 1.
    * seconds_left: the estimated time until it ends.
    * error: the message of the error that ended it, if any.
    """

    label: str = ""
    share: float | None = None
    seconds_left: float | None = None
    error: str = ""

    @classmethod
    def read(cls, path: Path) -> Status:
        """Return the status in a file; an empty one if it is missing or being written."""
        with suppress(OSError, ValueError, TypeError):
            return cls(**json.loads(path.read_bytes()))
        return cls()

    def write(self, path: Path) -> None:
        """Replace the status in a file, if the disk allows it."""
        with suppress(OSError):
            path.write_text(json.dumps(self._asdict()), encoding="utf-8")


def is_superseded() -> bool:
    """Return whether this is a job of the workflow, and a later run has started in its folder."""
    snapshot = os.environ.get(SNAPSHOT_VARIABLE)
    return bool(snapshot and not Path(snapshot).exists() and Path(snapshot).parent.exists())


def require_latest_run() -> None:
    """Raise `LaunchError` in a job that has outlived its run, before it overwrites the work of the next."""
    if is_superseded():
        raise LaunchError(SUPERSEDED_MESSAGE)


def earlier_log(log: Path) -> Path:
    """Return where a requeued job keeps its log until its command starts, as Snakemake would remove it."""
    return log.with_name(f".{log.name}.earlier")


def status_file(log: Path) -> Path:
    """Return the status file of the command that writes a log."""
    return log.with_name(f".{log.name}.status")


def messages_file(log: Path) -> Path:
    """Return the file with the messages that the workflow repeats, each as a line of JSON: [level, text]."""
    return log.with_name(f".{log.name}.messages")
