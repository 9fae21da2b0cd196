"""Ask SLURM whether it would accept a job, by a *trial*: a test submission with ``sbatch --test-only``.

A trial is the only check on which emdiffuse refuses to submit a job; all others merely give advice.
"""

import re
from functools import cache
from typing import Literal, NamedTuple

from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.requests import JobRequest
from emdiffuse.runtime.slurm.temporary import temporary_error

INCONCLUSIVE_ERRORS = re.compile(r"fatal:|nodes are busy|test-only|--wrap")
"""Errors that are caused by the test submission itself, and say nothing about the request."""
NO_NODES_ERRORS = re.compile(r"Requested \w+ configuration (is )?not available|Required node not available")
"""Errors that a trial also gets while the nodes are drained, although a submitted job would wait for them."""


class TrialVerdict(NamedTuple):
    """SLURM's answer to a test submission.

    * words: SLURM's error message, if it objects.
    * partition: the partition that the job would get, if it is accepted.
    """

    outcome: Literal["accepted", "refused", "no nodes", "unknown"]
    words: str = ""
    partition: str = ""


class TrialSubmitter:
    """Makes one test submission per request, and none after SLURM has failed to answer."""

    def __init__(self) -> None:
        self.verdict_on = cache(self._submit_trial)
        self._is_unresponsive = False

    def verdict(self, request: JobRequest) -> TrialVerdict:
        """Return what SLURM says about a request."""
        return self.verdict_on(request.arguments())

    def _submit_trial(self, arguments: tuple[str, ...]) -> TrialVerdict:
        """Return what ``sbatch --test-only`` says about a job with these arguments."""
        if self._is_unresponsive:
            return TrialVerdict("unknown")
        trial = commands.run("sbatch", "--test-only", *arguments, "--wrap=true")
        if trial is None:
            self._is_unresponsive = True
            return TrialVerdict("unknown")
        return parse_verdict(trial.returncode, f"{trial.stderr}\n{trial.stdout}")


def parse_verdict(exit_code: int, text: str) -> TrialVerdict:
    """Parse the outcome of ``sbatch --test-only``."""
    if exit_code == 0:
        start = re.search(r"to start at .* in partition (\S+)", text)
        return TrialVerdict("accepted", partition=start[1] if start else "")
    text = re.sub(r"sbatch: (error: )?|allocation failure: (Unspecified error)?", "", text)
    lines = [line.strip() for line in text.splitlines()]
    message = "; ".join(line for line in lines if line)
    if not message or INCONCLUSIVE_ERRORS.search(message) or temporary_error(message):
        return TrialVerdict("unknown", message)
    if NO_NODES_ERRORS.search(message):
        return TrialVerdict("no nodes", message)
    return TrialVerdict("refused", message)
