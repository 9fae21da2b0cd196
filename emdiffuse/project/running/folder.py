"""Enter the folder of a run, protect it against a second run and ``--delete-all-output``, and clear logs."""

import os
import re
from collections.abc import Collection, Iterator
from contextlib import chdir, contextmanager
from functools import cache
from pathlib import Path
from typing import IO

from emdiffuse.project.completion import Project
from emdiffuse.project.running.status.jobs import JobRecord
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.additions import added_attributes
from emdiffuse.runtime.files.locks import lock
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.permissions import copy_file
from emdiffuse.runtime.system import lock_descriptor
from emdiffuse.stores.provenance import backup_path

RUN_LOCK_FILE = Path(".snakemake/emdiffuse.lock")
SHARED_LOGS = ("short_jobs/*", "report.log", "partial_report.log", ".*report.log.*")
"""The files in the folder ``logs`` that concern several datasets."""
RUN_RECORDS = ("log/*", "slurm_logs/**", "emdiffuse/run-*/**", "emdiffuse/snapshots/*", "emdiffuse/*.json")
"""What past runs have left in the folder ``.snakemake``, and no later one needs."""


@contextmanager
def enter_run_folder(folder: Path) -> Iterator[tuple[Project, Path]]:
    """Change to the working directory of the latest run; yield its present configuration and folder.

    The two differ if the workflow is a Snakemake module with a `prefix`: `folder` is then WORKDIR/PREFIX.
    """
    origin, prefix = JobRecord(folder).origin()
    workdir = folder if prefix.is_absolute() else folder.absolute().joinpath(*[".."] * len(prefix.parts))
    with chdir(os.path.normpath(workdir)):
        yield origin.validated(origin.read(), prefix), prefix


@cache  # keeps the file open, and so the lock
def hold_lock(folder: Path) -> IO[str]:
    """Refuse a second run in a folder while this process lives.

    Snakemake's own lock survives a run that was killed or whose machine failed, and would then demand
    ``--unlock`` instead of resuming; the kernel frees this one. So the profiles set ``nolock``.
    """
    (folder / RUN_LOCK_FILE).parent.mkdir(exist_ok=True)
    file = (folder / RUN_LOCK_FILE).open("w", encoding="utf-8")
    try:
        lock(file, "the workflow")
    except BlockingIOError:
        file.close()
        raise ConfigError("another run is active in this folder; wait for it, or stop it") from None
    return file


def is_running(folder: Path) -> bool:
    """Return whether a run is active in a folder, which may be the `prefix` of a module."""
    locks = (parent / RUN_LOCK_FILE for parent in (folder, *folder.absolute().parents))
    path = next((file for file in locks if file.exists()), None)
    if path is None:
        return False
    try:
        with path.open("rb") as file:
            lock_descriptor(file.fileno(), wait=False, shared=True)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def remove_from_logs(names: Collection[str], run: Path) -> None:
    """Remove the shared logs and the records of past runs that mention some datasets."""
    mention = re.compile(rf"(?<![^\W_])({'|'.join(map(re.escape, names))})(?![^\W_])")
    paths = [path for pattern in SHARED_LOGS for path in (run / "logs").glob(pattern)]
    paths += [path for pattern in RUN_RECORDS for path in Path(".snakemake").glob(pattern)]
    for path in paths:
        content = path.read_text(encoding="utf-8", errors="replace") if path.is_file() else ""
        if mention.search(f"{path.name} {content}"):
            remove(path)
    record = JobRecord(run)
    if any(mention.search(job.name) for job in record.read()):
        record.begin(record.origin()[0])


def back_up_records(run: Path) -> None:
    """Back up what exists only in the files that ``--delete-all-output`` may delete.

    That is the provenance written by earlier versions, and attributes that users added to stores.
    """
    from emdiffuse.models.backups import back_up_model
    from emdiffuse.project.running.earlier_runs import PROVENANCE_FILES, back_up_plans

    back_up_plans(run)
    for description in run.glob("experiments/*/best/model.json"):
        back_up_model(description.parent)
    for pattern in PROVENANCE_FILES:
        for file in run.glob(pattern):
            if file.name == "zarr.json" and added_attributes(file.parent):
                copy_file(file, backup_path(file))
