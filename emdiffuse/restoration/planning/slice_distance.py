"""Find how far apart the slices of a stack lie for a denoiser, which uses only close neighbours.

The comparison of neighbours takes whatever they do not share for noise. In a clean volume with large voxels,
such as a binned one, that is the finest tissue. The denoiser of single images knows tissue by its shapes, and
finds such slices clean. They then count as distant, whatever their spacing.
"""

import numpy as np
import torch
from torch import Tensor

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.tiles import TILE_MULTIPLE
from emdiffuse.decision.decision import DISTANT_FACTOR, SHIPPED_DENOISER, are_distant
from emdiffuse.imaging.sampling import central_windows
from emdiffuse.models.inference import load_cached_model
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.readers.base import Source
from emdiffuse.registration.stacks.alignment_check import CachedVolume
from emdiffuse.registration.stacks.spacing import spacing_for_denoising
from emdiffuse.restoration.corrections.denoising import denoise
from emdiffuse.restoration.running.conditions import neighbourhood
from emdiffuse.stores.volume import Volume

WINDOW_COUNT = 3
"""Number of windows that are examined."""
WINDOW_SIDE = 96
"""Side of a window in pixels."""
MIN_SIDE = 32
"""Side below which a slice has too few pixels for a spectrum."""
CONTRAST = 0.35
"""Standard deviation of a window for the network, whose images range from -1 to 1."""
MIN_CONFIRMED_NOISE = 0.02
"""Fraction of the unshared power that the denoiser of images must remove, for that power to count as noise.

Binned, clean tissue measures up to 0.01. With voxels of 10 nm, even a light, coarse noise measures 0.04.
"""


def slice_distance(source: Source, stated: float) -> float:
    """Return the distance in pixels that decides how slices are denoised; an unknown one is `stated` as 1."""
    spacing = spacing_for_denoising(source, stated)
    return spacing if are_distant(spacing) or not _has_unshared_tissue(source) else DISTANT_FACTOR


def slice_distance_in_store(volume: Volume) -> float:
    """Return the `slice_distance` of a store; images without a spacing have cubic voxels."""
    z, _, x = volume.voxel_size
    return slice_distance(CachedVolume(volume), z / x)


def _has_unshared_tissue(source: Source) -> bool:
    """Return whether the detail that neighbouring slices do not share is tissue, and not noise."""
    depth, *sides = source.shape
    if min(sides) < MIN_SIDE:
        return False
    missing = set(source.missing)
    slices = [z for z in range(depth) if z not in missing]
    fractions = []
    for z, y, x in central_windows(source.voxels, slices, WINDOW_SIDE, WINDOW_COUNT):
        nearby = neighbourhood(z, depth)
        images = np.nan_to_num(source.read(nearby.start, nearby.stop, y, x)).astype(np.float32)
        others = [n - nearby.start for n in nearby if n != z and n not in missing]
        stack = torch.from_numpy(images[[z - nearby.start, *others]])
        fractions.append(_confirmed_noise(stack))
    return bool(fractions and np.median(fractions) < MIN_CONFIRMED_NOISE)


def _confirmed_noise(stack: Tensor) -> float:
    """Return the power that is removed from the first slice alone, relative to its noise in the stack."""
    height, width = (side - side % TILE_MULTIPLE for side in stack.shape[1:])
    stack = stack[:, :height, :width]
    deviation, mean = torch.std_mean(stack[0])
    if not deviation:
        return 1.0
    stack = CONTRAST * (stack - mean) / deviation
    denoiser = load_cached_model(model_folder(SHIPPED_DENOISER.name), "cpu")
    removed = stack[0] - denoise(denoiser, stack[0])
    return float(removed.var()) / WienerFilter(stack).level ** 2
