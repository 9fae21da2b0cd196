"""Compare the slices of a stack, to find out whether they should be denoised with their neighbours.

That denoising takes whatever the slices do not share for noise. In a clean volume with large voxels, such as
a binned one, this is the finest tissue. The denoiser of single images knows tissue by its shapes, and finds
such slices clean.
"""

from dataclasses import replace

import numpy as np
import torch
from torch import Tensor

from emdiffuse.config.instruments import has_gaps
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.boxes import expand
from emdiffuse.core.tiles import TILE_MULTIPLE
from emdiffuse.decision.decision import SHIPPED_DENOISER, has_useful_neighbours
from emdiffuse.imaging.sampling import central_windows
from emdiffuse.models.inference import load_cached_model
from emdiffuse.models.neighbours.fusion import GAIN_RAMP_DB
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.readers.base import Source
from emdiffuse.registration.stacks.alignment_check import CachedVolume
from emdiffuse.registration.stacks.spacing import spacing_for_denoising
from emdiffuse.restoration.corrections.denoising import denoise
from emdiffuse.restoration.inputs.conditions import neighbourhood
from emdiffuse.stores.survey import InputSurvey
from emdiffuse.stores.volume import Volume

WINDOW_COUNT = 3
"""Number of windows that are examined."""
WINDOW_SIDE = 96
"""Side of a window in pixels."""
FIELD_RADIUS = 512
"""Distance from the centre of a slice within which they lie, so that little of a wide one is read."""
MIN_SIDE = 32
"""Side below which a slice has too few pixels for a spectrum."""
CONTRAST = 0.35
"""Standard deviation of a window for the network, whose images range from -1 to 1."""
OUTLIER_QUANTILE = 0.005
"""Fraction of the pixels at either end that may be hot or dead."""
MIN_CONFIRMED_NOISE = (0.06, 0.015)
"""Fraction of the unshared power that the denoiser of images must remove, for that power to count as noise.

The first holds if the neighbours promise no gain, as in binned TEM sections, which measure up to 0.05. The
second holds if they do; binned, clean FIB-SEM measures up to 0.01, and a coarse noise mostly 0.02 or more.
"""


def compare_slices(survey: InputSurvey, source: Source, spacing: float) -> InputSurvey:
    """Return a survey with what the images say about slices whose stated `spacing` in pixels is small."""
    if survey.stack and not has_gaps(survey.factor):
        survey = replace(survey, estimated_factor=spacing_for_denoising(source, spacing))
    if has_useful_neighbours(survey):
        survey = replace(survey, has_unshared_tissue=_has_unshared_tissue(source))
    return survey


def compare_stored_slices(survey: InputSurvey, volume: Volume) -> InputSurvey:
    """Apply `compare_slices` to a store; images without a spacing have cubic voxels."""
    z, _, x = volume.voxel_size
    return compare_slices(survey, CachedVolume(volume), z / x)


def _has_unshared_tissue(source: Source) -> bool:
    """Return whether the detail that neighbouring slices do not share is tissue, and not noise."""
    depth, *sides = source.shape
    if min(sides) < MIN_SIDE:
        return False
    missing = set(source.missing)
    slices = [z for z in range(depth) if z not in missing]
    centre = tuple(slice(side // 2, side // 2) for side in sides)
    field = expand(centre, FIELD_RADIUS, sides)
    evidence = []
    for z, y, x in central_windows(source.voxels, slices, WINDOW_SIDE, WINDOW_COUNT, field):
        nearby = neighbourhood(z, depth)
        images = np.nan_to_num(source.read(nearby.start, nearby.stop, y, x)).astype(np.float32)
        others = [n - nearby.start for n in nearby if n != z and n not in missing]
        stack = torch.from_numpy(images[[z - nearby.start, *others]])
        evidence.append(_evidence_of_noise(stack))
    return bool(evidence and np.median(evidence) < 1)


def _evidence_of_noise(stack: Tensor) -> float:
    """Return the power that is removed from the first slice alone, relative to `MIN_CONFIRMED_NOISE`."""
    height, width = (side - side % TILE_MULTIPLE for side in stack.shape[1:])
    stack = stack[:, :height, :width]
    low, high = np.quantile(stack.numpy(), (OUTLIER_QUANTILE, 1 - OUTLIER_QUANTILE))
    margin = (high - low) / 2
    stack = stack.clamp(low - margin, high + margin)
    deviation, mean = torch.std_mean(stack[0])
    if not deviation:
        return 1.0
    stack = CONTRAST * (stack - mean) / deviation
    denoiser = load_cached_model(model_folder(SHIPPED_DENOISER.name), "cpu")
    removed = stack[0] - denoise(denoiser, stack[0])
    wiener = WienerFilter(stack)
    required = np.interp(wiener.gain, GAIN_RAMP_DB, MIN_CONFIRMED_NOISE) * wiener.level**2
    return float(removed.var() / required)
