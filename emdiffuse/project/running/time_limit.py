"""Let a cluster job continue after SLURM's time limit, without using up a retry.

Shortly before its limit, a job that has saved work asks SLURM to requeue it, and then resumes that work. A
job that has saved nothing runs into the limit, and Snakemake retries it with more time.
"""

from __future__ import annotations

import os
import re
import threading
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from snakemake.logging import logger

from emdiffuse.project.running.jobs import is_newer
from emdiffuse.runtime import machine

FIRST_QUERY_SECONDS = 20
"""Shorter jobs do not trouble SLURM's controller."""
MARGIN_SECONDS, MARGIN_SHARE = 60, 0.1
"""A job is requeued so long before its limit, or at this share of a short limit."""
MAX_REQUEUES = 200
WATCHED_VARIABLE = "EMDIFFUSE_WATCHED_JOB"
TEMPORARY = re.compile(r"\.partial-|[._]lock")
"""Parts of the names of files that hold no finished work."""


def requeue_before_time_limit(has_saved_work: Callable[[], bool]) -> None:
    """Watch the time limit of the enclosing SLURM job in the background, unless that is being done.

    The first process of a job does it for all job steps, which inherit its environment.
    """
    if (job := os.environ.get("SLURM_JOB_ID")) and os.environ.get(WATCHED_VARIABLE) != job:
        os.environ[WATCHED_VARIABLE] = job
        threading.Thread(target=watch, args=(job, has_saved_work), daemon=True).start()


def has_new_files(folders: Iterable[Path], since: float) -> bool:
    """Return whether a finished file was written below some folders since a time."""
    for parent, _, names in (entry for folder in folders for entry in os.walk(folder)):
        files = (Path(parent, name) for name in names)
        if any(is_newer(file, since) and not TEMPORARY.search(str(file)) for file in files):
            return True
    return False


def watch(job: str, has_saved_work: Callable[[], bool]) -> None:
    """Wait until a SLURM job is close to its time limit, and requeue it if it has saved work."""
    pause: float = FIRST_QUERY_SECONDS
    while pause > 1:  # the job may have been suspended or extended meanwhile
        time.sleep(pause)
        answer = machine.query_slurm("scontrol", "--oneliner", "show", "job", job) or ""
        fields = dict(re.findall(r" (RunTime|TimeLimit|Restarts)=(\S+)", answer))
        limit, used = (machine.slurm_seconds(fields.get(key, "")) for key in ("TimeLimit", "RunTime"))
        if limit is None or used is None or int(fields.get("Restarts", 0)) >= MAX_REQUEUES:
            return
        pause = limit - used - min(MARGIN_SECONDS, MARGIN_SHARE * limit)
    if has_saved_work():
        logger.warning(f"SLURM job {job} is close to its time limit, and continues after it is requeued")
        machine.query_slurm("scontrol", "requeue", job)
