"""Let the jobs of a run see what its main process read at the start, whatever is edited meanwhile.

Every cluster job evaluates the Snakefile again. Values that come from files pass through
`RunSnapshot.frozen`: the main process computes and saves them, and jobs read them from the file that an
environment variable names. The next run removes this file; a job of the earlier run that is still queued or
running then finds it missing, and stops.
"""

import json
import os
import shutil
import uuid
from collections.abc import Callable
from pathlib import Path
from typing import Any

from emdiffuse.config import layout
from emdiffuse.project.running.configuration import exit_with_error
from emdiffuse.runtime.files.atomic import write_atomically
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE, SUPERSEDED_MESSAGE, is_superseded
from emdiffuse.stores.provenance import digest

SNAPSHOT_FOLDER = layout.workflow_state(Path()) / "snapshots"
MAX_ARGUMENT_LENGTH = 8000
"""Settings with more characters are passed in a file: Linux refuses arguments longer than 128 KiB."""


class RunSnapshot:
    """The values that the processes of a run share. `saved` is true in a job, which only reads them."""

    def __init__(self, is_main: bool) -> None:
        if is_main or SNAPSHOT_VARIABLE not in os.environ:
            os.environ[SNAPSHOT_VARIABLE] = ""  # the Snakefile lists it under `envvars`
        self.saved = bool(os.environ[SNAPSHOT_VARIABLE])
        if self.saved and is_superseded():
            exit_with_error(SUPERSEDED_MESSAGE)
        self._values = json.loads(Path(os.environ[SNAPSHOT_VARIABLE]).read_bytes()) if self.saved else {}
        self.name: str = self.frozen("name", lambda: f"run-{uuid.uuid4().hex[:12]}")
        self.markers = layout.workflow_state(Path()) / self.name

    def frozen(self, key: str, compute: Callable[[], Any]) -> Any:
        """Return a value that can be stored as JSON: in a job, the one that the main process computed."""
        if not self.saved:
            self._values[key] = compute()
        return self._values[key]

    def save(self) -> None:
        """Save the frozen values for all jobs that start from now on, and remove those of earlier runs."""
        file = SNAPSHOT_FOLDER.absolute() / f"{self.name}.json"
        earlier = set(file.parent.glob("run-*.json")) - {file}
        write_atomically(file, json.dumps(self._values, default=str))
        os.environ[SNAPSHOT_VARIABLE] = str(file)
        for old in earlier:
            old.unlink(missing_ok=True)
        for markers in set(self.markers.parent.glob("run-*")) - {self.markers}:
            shutil.rmtree(markers, ignore_errors=True)


def as_argument(settings: str) -> str:
    """Return the value of the option ``--settings``: the text itself, or ``@FILE`` if it is long."""
    if len(settings) <= MAX_ARGUMENT_LENGTH:
        return settings
    file = SNAPSHOT_FOLDER / f"{digest(settings)}.json"  # named after its content, so it never changes
    if not file.exists():
        write_atomically(file, settings)
    return f"@{file}"
