"""Ask SLURM whether it would accept a job. Nothing else refuses one before it is submitted."""

from __future__ import annotations

import re
from functools import cache
from typing import Literal, NamedTuple

from emdiffuse.runtime.slurm import commands
from emdiffuse.runtime.slurm.jobs import FULL_QUEUE
from emdiffuse.runtime.slurm.obstacles import Obstacle
from emdiffuse.runtime.slurm.requests import Request

NO_ANSWER = re.compile(
    r"fatal:|Unable to contact|Communication \w+ failure|Connection refused|timed out|Zero Bytes|standby mode"
    r"|temporarily|try again$|nodes are busy|test-only|--wrap"
)
"""Errors that concern the moment or the trial itself, and not the request."""
NO_NODES = re.compile(r"Requested \w+ configuration (is )?not available|Required node not available")
"""Errors that a trial also gets while the nodes are drained, although a submitted job would wait for them."""


class Verdict(NamedTuple):
    """SLURM's answer, with its `words` if it objects, and else the `partition` that the job would get."""

    outcome: Literal["accepted", "refused", "no nodes", "unknown"]
    words: str = ""
    partition: str = ""

    def refuses(self, obstacle: Obstacle | None) -> bool:
        """Return whether a submission would fail. Nodes may come back, unless an `obstacle` is known."""
        return self.outcome == "refused" or (self.outcome == "no nodes" and obstacle is not None)


class Trials:
    """Tries each request once, and none after SLURM has been silent."""

    def __init__(self) -> None:
        self.verdict = cache(self._ask)
        self._is_silent = False

    def _ask(self, request: Request) -> Verdict:
        """Return what ``sbatch --test-only`` says about a request."""
        if self._is_silent:
            return Verdict("unknown")
        # The trial has all that a real job has, as a site's script may require any of it.
        values = {"job-name": "emdiffuse", "comment": "emdiffuse", **request.options()}
        options = [f"--{name}={value}" for name, value in values.items()]
        trial = commands.run("sbatch", "--test-only", *options, *request.extra_words(), "--wrap=true")
        if trial is None:
            self._is_silent = True
            return Verdict("unknown")
        return parse_verdict(trial.returncode, f"{trial.stderr}\n{trial.stdout}")


def parse_verdict(exit_code: int, text: str) -> Verdict:
    """Parse the outcome of ``sbatch --test-only``."""
    if exit_code == 0:
        start = re.search(r"to start at .* in partition (\S+)", text)
        return Verdict("accepted", partition=start[1] if start else "")
    text = re.sub(r"sbatch: (error: )?|allocation failure: (Unspecified error)?", "", text)
    lines = [line.strip() for line in text.splitlines()]
    words = "; ".join(filter(None, lines))
    if not words or NO_ANSWER.search(words) or FULL_QUEUE.search(words):
        return Verdict("unknown", words)
    if NO_NODES.search(words):
        return Verdict("no nodes", words)
    return Verdict("refused", words)
