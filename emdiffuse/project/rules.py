"""The one list of the workflow's rules, with what the scheduling knows about each."""

from typing import NamedTuple


class RuleProfile(NamedTuple):
    """What the scheduling knows about a rule.

    * start: CPU seconds that a job needs to start, including Snakemake's own.
    * part_of: for a rule that does only a part of a stage, the rule that finishes this stage.
    * minutes: least time that an ungrouped job requests; otherwise see `estimation.workload`.
    * megabytes: memory that each process requests, unless a plan states it.
    * is_threaded: whether the threads of a job share its work; otherwise it gets only one.
    """

    start: float = 5
    part_of: str = ""
    minutes: int = 0
    megabytes: int = 4000
    is_threaded: bool = False


RULES = {
    "convert": RuleProfile(part_of="acquire", is_threaded=True),
    "acquire": RuleProfile(is_threaded=True),
    "keep_every": RuleProfile(is_threaded=True),
    "degrade": RuleProfile(is_threaded=True),
    "motion": RuleProfile(part_of="register", is_threaded=True),
    "displacements": RuleProfile(part_of="register", is_threaded=True),
    "align": RuleProfile(part_of="register"),
    "register": RuleProfile(is_threaded=True),
    "split_pairs": RuleProfile(),
    "import_weights": RuleProfile(minutes=30),
    "patches": RuleProfile(minutes=240),
    "train": RuleProfile(start=18, megabytes=6000),
    "calibrate": RuleProfile(),
    "decide": RuleProfile(megabytes=1000),
    "plan": RuleProfile(megabytes=1000),
    "restore": RuleProfile(start=8, is_threaded=True),
    "stitch": RuleProfile(),
    "pyramid": RuleProfile(),
    "export_result": RuleProfile(is_threaded=True),
    "check": RuleProfile(start=10, is_threaded=True),
    "baselines": RuleProfile(is_threaded=True),
    "evaluate": RuleProfile(is_threaded=True),
    "report": RuleProfile(minutes=60),
}
"""The profile of each rule, in the order of the pipeline."""
GPU_RULES = ("train", "restore")
"""The rules whose jobs can use a GPU."""
WORKER_RULES = ("convert", "motion", "align", "restore", "stitch")
"""The rules of which many jobs share the work on a large volume."""
PARENT_RULES = {name: rule.part_of for name, rule in RULES.items() if rule.part_of}
"""Maps each rule that does only a part of a stage to the rule that finishes this stage."""
REPEATABLE_RULES = (
    "acquire",
    "keep_every",
    "degrade",
    "register",
    "split_pairs",
    "patches",
    "import_weights",
)
"""The rules whose results may be deleted, or replaced by their successors, once later ones are finished."""

HASHED_RULES = (*REPEATABLE_RULES, "train", "decide", "plan")
"""The rules whose results are the same if their hashes are. The voxels of a restoration may be others."""

AUXILIARY_RULES = ("all", "result", "short_jobs", "finish", "raw_data")
"""The rules that are no stages."""
