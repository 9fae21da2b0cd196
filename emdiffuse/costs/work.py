"""Count the work of a stage, and turn it into time with the `rates`."""

from typing import NamedTuple

from emdiffuse.config import Sampler, Tiling
from emdiffuse.costs import rates
from emdiffuse.decision.decision import DISTANT_FACTOR
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.specs import LinearSpec, MeanSpec, NativeSpec, NetworkSpec

FITTED_TILE = 768
"""Typical side of the tiles whose size is fitted to a large slice."""
CHECKED_PIXELS = 24 * 256**2
"""Pixels that the rule `check` restores to test a model without ground truth."""
MAX_CHECK_SECONDS = 600
"""Longest time that this check spends in the network."""
MAX_GPU_THREADS = 8
"""Most cores that a job uses to keep a GPU busy."""


class Speed(NamedTuple):
    """The time that work takes on a machine, relative to one core of the reference machine.

    * host: for all but the networks.
    * network, gpu: for the networks, on a core and on a GPU.
    * has_gpu: whether the networks were timed on a GPU.
    """

    host: float = 1
    network: float = 1
    gpu: float = 1 / rates.GPU_SPEEDUP
    has_gpu: bool = False


REFERENCE_SPEED = Speed()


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


def work_seconds(kind: str, size: WorkSize) -> float:
    """Return the time of a kind of work on one core, without that of starting a job."""
    if kind == "check":
        return min(size.network * CHECKED_PIXELS / max(size.voxels, 1), MAX_CHECK_SECONDS)
    rate = rates.RATES.get(kind, rates.WorkRate())
    read_voxels = min(size.voxels, rate.max_voxels)
    restored_voxels = min(size.restored, rate.max_voxels)
    nanoseconds = rate.voxel * read_voxels + rate.restored * restored_voxels
    return 1e-9 * nanoseconds + rate.item * size.items


def network_seconds(network: NetworkSpec) -> float:
    """Return the time of one evaluation of a network, per pixel of its input."""
    if isinstance(network, LinearSpec):
        return 0.0
    if not isinstance(network, NativeSpec):
        return rates.PUBLISHED_NETWORK_SECONDS
    if network.mean:
        return rates.MULTIPLICATION_SECONDS * _multiplications(network.mean)
    count = _multiplications(network)
    if network.detail_channels:  # the levels see binned slices, and one more block sees them whole
        count = (count + _block_multiplications(network.detail_channels)) / 4
    return rates.NORMALISED_BLOCK_COST * rates.MULTIPLICATION_SECONDS * count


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


def model_seconds(description: ModelDescription, sampler: Sampler, factor: float = 1) -> float:
    """Return the time of a model per pixel of one image, or of one gap with an anisotropy `factor`."""
    # A network that does not give the mean directly is evaluated for each slice.
    evaluations = description.calls(sampler) * (1 if description.native else factor)
    return evaluations * network_seconds(description.network)


def neighbour_cost(has_student: bool, anisotropy: float) -> float:
    """Return the time of denoising a slice with its neighbours, relative to denoising it alone."""
    if not has_student:
        return rates.FUSION_COST
    return rates.STUDENT_COST if anisotropy < DISTANT_FACTOR else 1  # it may fall back on the denoiser


def restoration_size(
    source: WorkSize, tiling: Tiling, scale: int, factor: float, model: float, denoiser: float
) -> WorkSize:
    """Return the size of a restoration of a `source`.

    * scale, factor: by how much it is enlarged within the slices, and along z.
    * model, denoiser: the seconds per pixel of the model, and of the denoiser that runs before it.
    """
    pixels = source.voxels * scale**2
    side = max(tiling.tile, FITTED_TILE) if tiling.fit else tiling.tile
    with_overlaps = pixels * (side / (side - 2 * tiling.halo - tiling.blend)) ** 2
    network = with_overlaps * (model + denoiser)
    return WorkSize(source.items, source.voxels, pixels * factor, network, with_overlaps * denoiser)


def restoring_seconds(size: WorkSize, gpu_cores: int = 0, speed: Speed = REFERENCE_SPEED) -> float:
    """Return the time of a restoration on one core, or on a GPU that `gpu_cores` cores feed."""
    host = speed.host * work_seconds("restore", size)
    if gpu_cores:
        return max(speed.gpu * size.network, host / gpu_cores)
    return speed.network * size.network + host


def cores_per_gpu(cores: int, gpus: int) -> int:
    """Return the number of cores that a job gets with its GPU, given the machine's cores and GPUs."""
    return min(max(cores // max(gpus, 1), 1), MAX_GPU_THREADS)
