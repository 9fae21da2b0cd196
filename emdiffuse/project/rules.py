"""The one list of the workflow's rules, with what the scheduling knows about each."""

from __future__ import annotations

from typing import NamedTuple


class RuleProfile(NamedTuple):
    """What the scheduling knows about a rule.

    * start: CPU seconds that a job needs to start, including Snakemake's own.
    * part_of: the rule whose work this one does a part of, if any.
    * minutes: least time that an ungrouped job requests; otherwise see `estimation.costs`.
    * megabytes: memory that each process requests, unless a plan states it.
    """

    start: float = 5
    part_of: str = ""
    minutes: int = 0
    megabytes: int = 4000


class IncompleteStoreReason(str):
    """The reason to make an intermediate store again that has only lost files, which changes no result."""


RULES = {
    "convert": RuleProfile(part_of="acquire"),
    "acquire": RuleProfile(),
    "keep_every": RuleProfile(),
    "degrade": RuleProfile(),
    "motion": RuleProfile(part_of="register"),
    "displacements": RuleProfile(part_of="register"),
    "align": RuleProfile(part_of="register"),
    "register": RuleProfile(),
    "split_pairs": RuleProfile(),
    "import_weights": RuleProfile(minutes=30),
    "patches": RuleProfile(minutes=240),
    "train": RuleProfile(start=18, megabytes=6000),
    "calibrate": RuleProfile(),
    "decide": RuleProfile(megabytes=1000),
    "plan": RuleProfile(megabytes=1000),
    "restore": RuleProfile(start=8),
    "stitch": RuleProfile(),
    "pyramid": RuleProfile(),
    "export_result": RuleProfile(),
    "check": RuleProfile(start=10),
    "baselines": RuleProfile(),
    "evaluate": RuleProfile(),
    "report": RuleProfile(minutes=60),
}
"""In the order of the pipeline."""
PARENT_RULES = {name: rule.part_of for name, rule in RULES.items() if rule.part_of}
"""The rules that do a part of another rule's work, each with that other rule."""
INTERMEDIATE_RULES = ("acquire", "keep_every", "degrade", "register", "split_pairs", "patches", *PARENT_RULES)
"""The rules whose stores may be deleted once the results are finished."""
