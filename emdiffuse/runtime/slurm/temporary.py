"""The errors of SLURM that pass by themselves: those of a full queue, and of a silent controller."""

import re
import time
from collections.abc import Callable
from functools import cache

from emdiffuse.runtime.slurm import commands

FULL_QUEUE_ERRORS = re.compile(r"\w*(?:Max|Grp)SubmitJob\w*")
"""The reasons with which sbatch refuses a job while too many are in the queue."""
CONTROLLER_ERRORS = re.compile(
    r"Unable to contact slurm controller|Socket timed out|Zero Bytes were transmitted|in standby mode"
    r"|(Communication|Message) \w+ failure|Connection (refused|reset|timed out)|endpoint is not connected"
    r"|Unexpected (message received|missing socket)|Resource temporarily unavailable|Rate limit exceeded"
    r"|temporarily unable to accept job|Unable to create job record"
)
"""The errors of a controller that is restarting, overloaded or out of reach."""
MIN_PAUSE_SECONDS = 2
MAX_PAUSE_SECONDS = 20
"""Longest time between two attempts. A training job waits a minute for the file that submitit writes once it
has the job's number."""


def temporary_error(text: str) -> str:
    """Return the words which show that the error of a command is temporary, or "" if it is not."""
    last_line = text.strip().rpartition("\n")[2]  # earlier lines may be of attempts that the command repeated
    error = FULL_QUEUE_ERRORS.search(text) or CONTROLLER_ERRORS.search(last_line)
    return error[0] if error else ""


def describe_wait(error: str) -> str:
    """Return the message for a temporary error."""
    if FULL_QUEUE_ERRORS.search(error):
        return f"The queue is full ({error}); further jobs are submitted as others end."
    return f"SLURM's controller does not answer ({error}); waiting for it."


def wait_for_controller(
    warn: Callable[[str], object], is_stopped: Callable[[], bool] = bool, cluster: str = ""
) -> None:
    """Return as soon as the controller answers, fails for good, or the caller `is_stopped`."""
    warn_once = cache(warn)
    while not is_stopped():
        process = commands.run("sinfo", "--summarize", cluster=cluster, seconds=commands.LONG_TIMEOUT_SECONDS)
        if not (process and process.returncode and (error := temporary_error(process.stderr))):
            return
        warn_once(describe_wait(error))
        time.sleep(MIN_PAUSE_SECONDS)
