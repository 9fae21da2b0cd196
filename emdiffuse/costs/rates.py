"""The one table of measured rates, for `emdiffuse estimate`, the dry run of `enhance` and the jobs' requests.

Times are CPU seconds on one core of the *reference machine*, a Xeon of 2 GHz. That is slow for a cluster, so
jobs request only twice these times. An estimate scales them by the `speed` of its own machine.

``python -m benchmarks host_costs`` measures the rates, on noisy and misaligned slices, and
``python -m benchmarks cluster_run`` compares them with a whole run.
"""

from math import inf
from typing import NamedTuple

GPU_NAME = "A100"
GPU_SPEEDUP = 500
"""How many times faster the networks run on that card than on a core."""
GPU_STEP_SECONDS = 0.018
"""Time to launch a training step on it."""

SAMPLED_VOXELS = 64 * 32 * 256**2
"""Most voxels that an evaluation measures; see `evaluation.blocks`, which is slow to import."""


class WorkRate(NamedTuple):
    """The cost of a kind of work on one core.

    * voxel: nanoseconds per voxel that is read.
    * restored: nanoseconds per restored voxel.
    * item: seconds per item.
    * max_voxels: number of voxels at which the work stops growing.
    """

    voxel: float = 0
    restored: float = 0
    item: float = 0
    max_voxels: float = inf


RATES = {
    # The jobs of the benchmarks, whose `register` is `motion` and `align` together.
    "acquire": WorkRate(voxel=130, item=0.05),
    "motion": WorkRate(voxel=50, item=0.05),
    "align": WorkRate(voxel=240, item=0.02),
    "restore": WorkRate(voxel=120, restored=33),
    "stitch": WorkRate(voxel=30, restored=6),
    "export_result": WorkRate(restored=6),
    # Rough values, from single runs.
    "keep_every": WorkRate(voxel=100),
    "degrade": WorkRate(voxel=400, item=0.03),
    "split_pairs": WorkRate(voxel=500, item=1),
    "flow": WorkRate(voxel=10_000, item=3),  # registering pairs
    "check_alignment": WorkRate(voxel=70, item=0.002, max_voxels=2**30),
    "measured_slices": WorkRate(voxel=120),  # aligning the raw slices again, to export them uncorrected
    "finish": WorkRate(voxel=6),  # finishing a store that several workers have written
    "patches": WorkRate(voxel=10, item=0.003),
    "plan": WorkRate(restored=0.3),  # 5 ms for each shard, on a network file system
    "pyramid": WorkRate(restored=0.3),
    "calibrate": WorkRate(restored=250, max_voxels=SAMPLED_VOXELS),
    "baselines": WorkRate(restored=7000, max_voxels=SAMPLED_VOXELS),
    "evaluate": WorkRate(restored=2200, max_voxels=SAMPLED_VOXELS),
    "report": WorkRate(restored=0.3, item=20),
}
"""The rates of the kinds of work, most of which are named after their rule."""
MULTIPLICATION_SECONDS = 56e-12
"""Time of a network per multiplication in its blocks; that of its other layers is included."""
NORMALISED_BLOCK_COST = 2
"""Time of a multiplication in a native network, relative to one in a mean network, which has no norms."""
STUDENT_COST = 0.9
"""Time of denoising a slice with its close neighbours by the student, relative to denoising it alone."""
FUSION_COST = 3
"""The same for a denoiser without a student, such as a user's own; see `models.neighbours.fusion`."""
PUBLISHED_NETWORK_SECONDS = 40e-6
"""Assumed time of a published network or a plug-in, per pixel of each slice."""
TRAINING_COST = 3
"""Time of a training step per pixel, relative to one evaluation of the network."""
DETAIL_TRAINING_COST = 9
"""The same for a network with `detail_channels`, whose evaluation is cheaper."""
COMPARISON_COST = 10
"""Time to compare a fine-tuned model with its start, relative to one evaluation of all its training data."""
MAX_COMPARISON_SECONDS = 150
BATCHED_START_COST = 0.2
"""Time to start a job in a batch, relative to one that has a process of its own."""
PROBE_SECONDS = 0.0085
"""Time of the probe with which `speed` times a core."""
COMPRESSION = 0.84
"""Size of a store, as a fraction of the size of its voxels."""
