"""The model of costs, which `emdiffuse estimate`, the dry run of `enhance` and the jobs' requests share.

Conventions
-----------
* Times are CPU seconds on one core of the *reference machine*, a Xeon of 2 GHz. That is slow for a cluster,
  so jobs request only twice these times. An estimate scales them to its own machine with
  `SpeedTrials.slowness`.
* ``python -m benchmarks host_costs`` measures the rates, on noisy and misaligned slices.
  ``python -m benchmarks cluster_run`` compares the model with a whole run.
"""

from math import ceil, inf
from typing import NamedTuple

from emdiffuse.config import Dataset, Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.models.description import read_description
from emdiffuse.models.specs import LinearSpec, MeanSpec, NativeSpec, NetworkSpec
from emdiffuse.restoration.planning.footprint import DRIVER_MB, MAX_PROCESSES_PER_GPU

SAMPLED_VOXELS = 64 * 32 * 256**2
"""Most voxels that an evaluation measures; see `evaluation.blocks`, which is slow to import."""
BLOCK_OVERLAP = 1.4
"""Typical ratio of the side of a training block to the distance between two blocks."""


class WorkSize(NamedTuple):
    """The size of a stage's work.

    * items: number of slices, patches or restorations that it reads.
    * voxels: number of voxels that it reads.
    * restored: number of restored voxels.
    * network: seconds spent in the networks.
    * denoising: how many of these are spent before gaps are filled, and thus only on noisy slices.
    """

    items: float = 0
    voxels: float = 0
    restored: float = 0
    network: float = 0
    denoising: float = 0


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
    "record": WorkRate(voxel=100),  # measuring the slice statistics of an input that lacks them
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
PROBE_SECONDS = 0.0085
"""Time of the probe of `SpeedTrials.slowness` on the reference machine."""
GPU_FLOPS = 18e12
"""FLOP/s that the networks reach on a modelled A100."""
STEP_LAUNCH_SECONDS = 0.018
"""Time to launch a training step on that GPU."""
MAX_GPU_THREADS = 8
"""Most cores that a job uses to keep a GPU busy."""
MAX_EXPORT_THREADS = 8
"""Most cores that an export uses; see `writers.bands`, which is slow to import."""
DEFAULT_CORES = 2
"""Cores that every node has. SLURM never starts a job that requests more than its nodes have."""

CHECKED_PIXELS = 24 * 256**2
"""Pixels that the rule `check` restores to test a model without ground truth."""
MAX_CHECK_SECONDS = 600
"""Longest time that this check spends in the network."""
MIN_WORKER_SECONDS = 600
"""Least work that is worth a job of its own."""
MAX_HELPERS = 100
"""Default limit on the number of jobs that convert, align or stitch."""
MAX_GPU_WORKERS = 8
"""Default limit on the number of workers that restore a volume on GPUs, of which a site has few."""
CHECK_ONLY_METHODS = ("auto", "check")
"""The methods of alignment that only check a volume."""


def work_seconds(kind: str, size: WorkSize) -> float:
    """Return the time of a kind of work on one core, without that of starting a job."""
    if kind == "check":
        return min(size.network * CHECKED_PIXELS / max(size.voxels, 1), MAX_CHECK_SECONDS)
    rate = RATES.get(kind, WorkRate())
    read_voxels = min(size.voxels, rate.max_voxels)
    restored_voxels = min(size.restored, rate.max_voxels)
    nanoseconds = rate.voxel * read_voxels + rate.restored * restored_voxels
    seconds = 1e-9 * nanoseconds + rate.item * size.items
    if kind == "patches":
        seconds += size.network
    return seconds


def network_seconds(network: NetworkSpec) -> float:
    """Return the time of one evaluation of a network, per pixel of its input."""
    if isinstance(network, LinearSpec):
        return 0.0
    if not isinstance(network, NativeSpec):
        return PUBLISHED_NETWORK_SECONDS
    if network.mean:
        return MULTIPLICATION_SECONDS * _multiplications(network.mean)
    count = _multiplications(network)
    if network.detail_channels:  # the levels see binned slices, and one more block sees them whole
        count = (count + _block_multiplications(network.detail_channels)) / 4
    return NORMALISED_BLOCK_COST * MULTIPLICATION_SECONDS * count


def _multiplications(network: MeanSpec | NativeSpec) -> float:
    """Return the multiplications per pixel in the encoder and the decoder; each level halves the sides."""
    count = 0.0
    for level, multiplier in enumerate(network.multipliers):
        count += (
            _block_count(network, level)
            * _block_multiplications(network.channels * multiplier)
            / 4 ** (level + 1)
        )
    return count


def _block_count(network: MeanSpec | NativeSpec, level: int) -> int:
    """Return the number of blocks at a level, in the encoder and the decoder together."""
    if isinstance(network, MeanSpec):
        sides = (network.encoder_blocks, network.decoder_blocks)
        return sum(blocks[level] if blocks else network.blocks for blocks in sides)
    return 2 * (network.blocks if isinstance(network.blocks, int) else network.blocks[level])


def _block_multiplications(channels: int) -> int:
    """Return the multiplications of two 3 x 3 convolutions at one position."""
    return 2 * 9 * channels**2


def restoring_seconds(size: WorkSize, gpu_cores: int = 0, slowness: float = 1) -> float:
    """Return the time of a restoration on one core, or on a GPU.

    * gpu_cores: number of cores that feed the GPU; 0 without a GPU.
    * slowness: time of a core relative to the reference machine.
    """
    host = slowness * work_seconds("restore", size)
    if gpu_cores:
        return max(size.network, host / gpu_cores)
    return size.network + host


def cores_per_gpu(cores: int, gpus: int) -> int:
    """Return the number of cores that a job gets with its GPU, given the machine's cores and GPUs."""
    return min(max(cores // max(gpus, 1), 1), MAX_GPU_THREADS)


def gpu_worker_megabytes(per_process: int, cores: int) -> int:
    """Return the memory that a worker asks for, as several processes may share its GPU and its cores."""
    return min(cores, MAX_PROCESSES_PER_GPU) * (per_process + DRIVER_MB)


def helper_count(kind: str, size: WorkSize) -> int:
    """Return the number of jobs that share a kind of work on a dataset by default."""
    return min(ceil(work_seconds(kind, size) / MIN_WORKER_SECONDS), MAX_HELPERS)


def default_worker_limit(jobs: int, on_gpu: bool) -> int:
    """Return the most workers of a restoration on a cluster that runs so many `jobs` at a time."""
    return min(jobs, MAX_GPU_WORKERS) if on_gpu else jobs


def conversion_kind(dataset: Dataset) -> str:
    """Return the kind of work that makes the store of a dataset."""
    if dataset.keep_every:
        return "keep_every"
    return "degrade" if dataset.degrade else "acquire"


def alignment_kinds(dataset: Dataset) -> tuple[str, ...]:
    """Return the kinds of work that register a dataset, if its slices turn out to be displaced."""
    if dataset.holds_pairs:
        return ("flow",) if dataset.pairs else ()
    if dataset.alignment.method in CHECK_ONLY_METHODS:
        return () if dataset.images else ("check_alignment",)
    return ("align",) if dataset.alignment.transforms else ("motion", "align")


def size_of_patches(model: Model, voxels: float) -> WorkSize:
    """Return the size of the work of cutting a model's training data, which have this many `voxels`.

    The data are stored as overlapping *blocks*, from which training draws patches; `items` counts them in
    patches. With `restored_planes`, a network must first restore the blocks, which adds `network` time.
    """
    settings = model.patches
    copies = BLOCK_OVERLAP**2  # how often a voxel is stored, as blocks overlap along y and x
    if model.volumetric:
        # Blocks also overlap along z, and each kind of gap and each factor has blocks of its own. A patch
        # has factor + 3 slices: the factor - 1 missing ones, and the four real ones around them.
        kinds = 2 * max(model.factors) if model.task == "vemdiffuse-a" else len(settings.axes)
        copies *= BLOCK_OVERLAP * kinds * len(model.factors) / (max(model.factors) + 3)
    patches = min(ceil(copies * voxels / settings.size**2), settings.limit)
    if not settings.restored_planes:
        return WorkSize(patches, voxels)

    from emdiffuse.patches import gaps, lateral  # slow to import

    validation_blocks = lateral.VALIDATION_BLOCKS * len(model.datasets)
    blocks = ceil(settings.limit / lateral.PATCHES_PER_BLOCK) + validation_blocks
    pixels = min(blocks * gaps.MAX_BLOCK_SIDE**3 / max(model.factors), voxels)
    denoiser = read_description(model_folder("emdiffuse-n"))
    return WorkSize(patches, voxels, network=pixels * network_seconds(denoiser.network))
