"""The one list of the workflow's rules, with what the scheduling and `emdiffuse estimate` know about each.

The rates are those outside the networks; the `estimate` benchmark compares them with a run.
"""

from __future__ import annotations

from math import inf, prod
from typing import NamedTuple

SAMPLED_VOXELS = 64 * 32 * 256**2
"""Most voxels that an evaluation measures; see `evaluation.blocks`, which is slow to import."""


class Rate(NamedTuple):
    """CPU seconds of a stage on one core of an AMD EPYC server: for each job, each slice and each voxel.

    A stage reads at most `max_voxels` of a volume.
    """

    job: float
    slice: float = 0.0
    voxel: float = 0.0
    max_voxels: float = inf

    def seconds(self, shape: tuple[int, ...]) -> float:
        """Return the time for a volume (z, y, x), without that of starting jobs."""
        return self.slice * shape[0] + self.of_voxels(prod(shape))

    def of_voxels(self, voxels: int) -> float:
        """Return the part of the time that grows with the number of voxels."""
        return self.voxel * min(voxels, self.max_voxels)


class Rule(NamedTuple):
    """The `rate` of a rule, and the rule whose work it is a `part_of`, if any.

    A job requests the time of its work, unless it runs on its own and its rule has a number of `minutes`.
    It requests `megabytes` for each process, unless a plan says otherwise.
    """

    rate: Rate
    part_of: str = ""
    minutes: int = 0
    megabytes: int = 4000


class Incomplete(str):
    """The reason to make an intermediate store again that has only lost files, which changes no result."""


CONVERSION, ALIGNMENT = Rate(1.7, 0.04, 56e-9), Rate(1.0, 0.04, 200e-9)
MOTION = Rate(1.0, 0.02, 100e-9)
"""The part of an alignment that measures; see the `wide_stacks` benchmark."""
CHECKING = MOTION._replace(max_voxels=2**30)
"""The rate of a mere check of the alignment; see `alignment_check`, which is slow to import."""
FINISHING = Rate(1.0, voxel=2e-9)
"""The rate of a job that completes what the workers of a dataset have done."""
MEASURING = Rate(0.0, voxel=25e-9)
"""The rate at which `plan` measures an input that has no record yet."""
PER_SHARD = 2e-3 / (64 * 512**2)
"""Seconds per voxel of a job that looks at each shard; 2 ms are assumed for a network file system."""
RULES = {
    "convert": Rule(CONVERSION, part_of="acquire"),
    "acquire": Rule(CONVERSION),
    "keep_every": Rule(Rate(1.0, 0.001, 35e-9)),
    "degrade": Rule(Rate(2.0, 0.01, 150e-9)),
    "motion": Rule(MOTION, part_of="register"),
    "displacements": Rule(MOTION, part_of="register"),
    "align": Rule(ALIGNMENT, part_of="register"),
    "register": Rule(Rate(2.5, 0.05, ALIGNMENT.voxel)),  # it may have to align
    "split_pairs": Rule(Rate(1.0, 0.4, ALIGNMENT.voxel)),
    "import_weights": Rule(Rate(2.7), minutes=30),
    "patches": Rule(Rate(1.5, 0.01, 1e-6), minutes=240),
    "train": Rule(Rate(8.0), megabytes=6000),
    "calibrate": Rule(Rate(2.0, voxel=100e-9, max_voxels=SAMPLED_VOXELS)),
    "decide": Rule(Rate(1.0), megabytes=1000),
    "plan": Rule(Rate(1.0, voxel=PER_SHARD), megabytes=1000),
    "restore": Rule(Rate(3.0, voxel=10e-9)),
    "stitch": Rule(Rate(1.0, voxel=9e-9)),
    "pyramid": Rule(Rate(1.0, voxel=PER_SHARD)),
    "export_result": Rule(Rate(1.5, voxel=15e-9)),
    "check": Rule(Rate(9.0)),
    "baselines": Rule(Rate(1.8, voxel=2.9e-6, max_voxels=SAMPLED_VOXELS)),
    "evaluate": Rule(Rate(1.5, voxel=0.9e-6, max_voxels=SAMPLED_VOXELS)),
    "report": Rule(Rate(1.0, 5.0, 1e-7), minutes=60),
}
"""In the order of the pipeline. For `patches` and `report`, a slice stands for a patch and a restoration."""
PARTS = {name: rule.part_of for name, rule in RULES.items() if rule.part_of}
INTERMEDIATE = ("acquire", "keep_every", "degrade", "register", "split_pairs", "patches", *PARTS)
"""The rules whose stores may be deleted once the results are finished."""
