"""The one list of the workflow's rules, with what the scheduling knows about each."""

from __future__ import annotations

from typing import NamedTuple


class Rule(NamedTuple):
    """A rule, whose jobs need some CPU seconds to `start`, with Snakemake's own.

    Its work may be a `part_of` another rule's. A job requests the time of that work (`estimation.costs`), and
    on its own at least some `minutes`. It requests `megabytes` for each process, unless a plan states them.
    """

    start: float = 5
    part_of: str = ""
    minutes: int = 0
    megabytes: int = 4000


class Incomplete(str):
    """The reason to make an intermediate store again that has only lost files, which changes no result."""


RULES = {
    "convert": Rule(part_of="acquire"),
    "acquire": Rule(),
    "keep_every": Rule(),
    "degrade": Rule(),
    "motion": Rule(part_of="register"),
    "displacements": Rule(part_of="register"),
    "align": Rule(part_of="register"),
    "register": Rule(),
    "split_pairs": Rule(),
    "import_weights": Rule(minutes=30),
    "patches": Rule(minutes=240),
    "train": Rule(18, megabytes=6000),
    "calibrate": Rule(),
    "decide": Rule(megabytes=1000),
    "plan": Rule(megabytes=1000),
    "restore": Rule(8),
    "stitch": Rule(),
    "pyramid": Rule(),
    "export_result": Rule(),
    "check": Rule(10),
    "baselines": Rule(),
    "evaluate": Rule(),
    "report": Rule(minutes=60),
}
"""In the order of the pipeline."""
PARTS = {name: rule.part_of for name, rule in RULES.items() if rule.part_of}
INTERMEDIATE = ("acquire", "keep_every", "degrade", "register", "split_pairs", "patches", *PARTS)
"""The rules whose stores may be deleted once the results are finished."""
