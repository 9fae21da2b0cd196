"""What a job shares with the workflow: its latest progress or error, and whether it is still wanted."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from emdiffuse.runtime.errors import LaunchError

SNAPSHOT_VARIABLE = "EMDIFFUSE_SNAPSHOT"
"""Environment variable that names, for the jobs of the workflow, a file that the next run removes."""
SUPERSEDED = "the workflow was started again, so this job of an earlier run is no longer needed"
TRAINING_STATUS = "progress.json"
"""Name of the status file in the folder of a training, which may run in a job of its own."""
FOR_THE_RUN = {"for_the_run": True}
"""The `extra` of a warning that the run repeats, as nobody reads the log of a cluster job that succeeds."""


class Status(NamedTuple):
    """The `label` of a task, its finished `share` and remaining time, or the `error` that ended it."""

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
        raise LaunchError(SUPERSEDED)


def earlier_log(log: Path) -> Path:
    """Return where the log of a requeued job waits for its command, as Snakemake would remove it."""
    return log.with_name(f".{log.name}.earlier")


def status_file(log: Path) -> Path:
    """Return the status file of the command that writes a log."""
    return log.with_name(f".{log.name}.status")


def warnings_file(log: Path) -> Path:
    """Return the file with the warnings `FOR_THE_RUN` of the command that writes a log, one in each line."""
    return log.with_name(f".{log.name}.warnings")
