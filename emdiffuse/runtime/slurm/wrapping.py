"""Make the libraries that submit our jobs wait at a full queue, and for a silent controller.

Snakemake's plugin and submitit both run ``sbatch`` once, and take any error for a failure of the job. So the
folder ``wrappers`` is put first on PATH, and its ``sbatch`` runs `submitting`. That process shares a folder
of *notes* with the run. The other wrappers make sure that the plugin sees the end of every job, even after
the run has stopped submitting.
"""

import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.temporary import describe_wait

NOTES_VARIABLE = "EMDIFFUSE_SLURM_NOTES"
PYTHON_VARIABLE = "EMDIFFUSE_SLURM_PYTHON"
OWNER_VARIABLE = "EMDIFFUSE_SLURM_OWNER"
"""Has the number of the run's process."""
WAITING_FOLDER = "waiting"
"""Has a note with the error for which each submission waits. They give up when this folder is gone."""
ANSWERS_FILE = "answers"
"""The note with the answers of sbatch, and so with the numbers of the jobs that the run knows."""


def answered_words() -> list[str]:
    """Return the words of sbatch's answers in this run, among which are the numbers of its jobs."""
    with suppress(KeyError, FileNotFoundError):  # the run has ended
        return Path(os.environ[NOTES_VARIABLE], ANSWERS_FILE).read_text("utf-8", errors="replace").split()
    return []


class SlurmWrappers:
    """Wraps SLURM's commands for the programs that this process starts, until it is closed.

    `warn` is told why submissions wait. They are given up once the caller `is_stopped`.
    """

    def __init__(self, warn: Callable[[str], object], is_stopped: Callable[[], bool] = bool) -> None:
        self._warn_once = cache(warn)
        self._is_stopped = is_stopped
        self._has_stopped = threading.Event()
        self._notes = Path(tempfile.mkdtemp(prefix="emdiffuse-slurm-"))
        settings = commands.output("scontrol", "show", "config")
        # With a short MinJobAge, the plugin would turn to sacct, which needs accounting. It reads the first.
        (self._notes / "settings").write_text(f"MinJobAge = 24 hours\n{settings or ''}", encoding="utf-8")
        (self._notes / ANSWERS_FILE).touch()
        (self._notes / WAITING_FOLDER).mkdir()
        variables = {
            "PATH": os.pathsep.join([str(commands.WRAPPERS), *os.get_exec_path()]),
            NOTES_VARIABLE: str(self._notes),
            PYTHON_VARIABLE: sys.executable,
            OWNER_VARIABLE: str(os.getpid()),
        }
        self._earlier_values = {name: os.environ[name] for name in variables if name in os.environ}
        os.environ.update(variables)
        threading.Thread(target=self._report_until_stopped, daemon=True).start()

    def errors(self) -> list[str]:
        """Return the errors for which submissions are waiting now."""
        errors = []
        for note in self._notes.glob(f"{WAITING_FOLDER}/*"):
            with suppress(FileNotFoundError):
                errors.append(note.read_text(encoding="utf-8"))
        return [error for error in errors if error]  # a note is empty while it is written

    def stop(self) -> None:
        """Let the waiting submissions fail, and all later ones."""
        self._has_stopped.set()
        shutil.rmtree(self._notes / WAITING_FOLDER, ignore_errors=True)

    def close(self) -> None:
        """Stop, and restore the environment."""
        self.stop()
        shutil.rmtree(self._notes, ignore_errors=True)
        for name in (NOTES_VARIABLE, PYTHON_VARIABLE, OWNER_VARIABLE):
            os.environ.pop(name, None)
        os.environ.update(self._earlier_values)

    def _report_until_stopped(self) -> None:
        while not self._has_stopped.wait(0.5):
            for error in self.errors():
                self._warn_once(describe_wait(error))
            if self._is_stopped():
                self.stop()
