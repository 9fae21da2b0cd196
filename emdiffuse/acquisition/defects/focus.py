"""Tell a loss of focus from a change of the specimen, which can lower the sharpness of a slice just as much.

A loss of focus takes the fine detail from tissue that continues, and from all of it at once. A vacuole or
smoother tissue enters the field bit by bit, and in another field the tissue does not continue. So adjacent
slices are compared block by block, and only what happens to the typical block counts.

A focus that drifts away over many slices looks like a change of the specimen, and is not confirmed.
"""

from itertools import pairwise
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.slice_comparison import correlation_z_scores, peak_heights, slice_features
from emdiffuse.core.boxes import Box, intersect, slice_around
from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.measures import BAND_NOISE_FRACTION
from emdiffuse.imaging.resampling import block_means
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.imaging.warping import Image, bin_image, gaussian_blur
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.volume import Volume

FIELD_SIDE = 512
"""Largest side of the field in which slices are compared, in pixels."""
BLOCK_SIDE = 16
"""Side of a block, in pixels."""
MIN_BLOCKS = 9
"""Smallest number of blocks that must show structure in both slices."""
ONSET_SLICES = 4
"""Number of slices that are compared on each side of the beginning of a finding."""
MIN_LOSS = 0.28
"""Loss of fine detail that confirms a finding, as the logarithm of a ratio of amplitudes.

In real stacks, a blur with a sigma of 2 pixels gives 0.4 or more, and planted vacuoles less than 0.1.
"""
MIN_CONTINUING_PEAK = 5.0
"""Height of the peak in their phase correlation from which two slices show the same tissue."""


def is_out_of_focus(volume: Volume, finding: Finding) -> bool:
    """Return whether the tissue that a finding calls blurred is plainly sharper just beside its slices."""
    count = volume.array.shape[0]
    # The slices lead from the sharp side into the finding.
    if finding.first > 0:
        zs = range(max(finding.first - ONSET_SLICES, 0), finding.slices[:ONSET_SLICES].stop)
    else:
        zs = range(finding.slices[-ONSET_SLICES:].start, min(finding.last + 1 + ONSET_SLICES, count))[::-1]
    present = [z for z in zs if z not in volume.facts.missing]
    field = _field_of(volume, finding)
    images = [volume.array[slice(z, z + 1), *field][0].astype(np.float32) for z in present]

    # Thick sections may hardly match, but a specimen does not change and return within a few slices.
    is_brief = not finding.is_lasting and finding.first > 0 and finding.last < count - 1
    steps = [_loss(*pair) if is_brief or _continues(*pair) else (0, 0) for pair in pairwise(images)]
    losses = np.cumsum([(0, 0), *steps], axis=0)
    is_affected = np.isin(present, finding.slices)
    if is_affected.all():
        return False
    return bool((losses[is_affected].max(0) - losses[~is_affected].min(0) > MIN_LOSS).all())


def _field_of(volume: Volume, finding: Finding) -> Box:
    """Return the centre (y, x) of a finding's region, or else that of the tissue."""
    if finding.region is None:
        return tissue_field(volume.array, FIELD_SIDE, volume.valid)
    top, bottom, left, right = finding.region
    region = intersect((slice(top, bottom), slice(left, right)), volume.valid)
    return tuple(slice_around((side.start + side.stop) // 2, FIELD_SIDE, side) for side in region)


def _continues(first: Image, second: Image) -> bool:
    """Return whether two slices show the same tissue, at a scale that a blur leaves."""
    earlier, later = (slice_features(bin_image(image, 2)) for image in (first, second))
    surface = correlation_z_scores(earlier.spectrum, later.spectrum, max(earlier.extent, later.extent))
    height, _ = peak_heights(surface)
    return height > MIN_CONTINUING_PEAK


def _loss(first: Image, second: Image) -> tuple[float, float]:
    """Return how much fine detail the typical block loses: in all, and relative to its coarse detail.

    A loss of contrast raises only the former, and a new, strong edge only the latter.
    """
    fine, coarse = _log_amplitudes(first) - _log_amplitudes(second)
    is_compared = np.isfinite(fine)
    if is_compared.sum() < MIN_BLOCKS:
        return 0, 0
    return _typical(fine[is_compared]), _typical((fine - coarse)[is_compared])


def _typical(values: NDArray[Any]) -> float:
    """Return the mean of the densest half of some values. Unlike their median, no outliers shift it."""
    halves = sliding_window_view(np.sort(values), len(values) // 2 + 1)
    return float(halves[np.argmin(halves[:, -1] - halves[:, 0])].mean())


def _log_amplitudes(image: Image) -> NDArray[Any]:
    """Return the fine and the coarse detail (2, row, column) of each block; NaN where it has no structure."""

    def block_powers(values: NDArray[Any]) -> NDArray[Any]:
        rows, columns = (side // BLOCK_SIDE * BLOCK_SIDE for side in values.shape)
        return block_means(np.square(values[:rows, :columns], dtype=np.float64), BLOCK_SIDE)

    image = np.where(fill_mask(image), np.float32(np.nan), image)
    finest = np.diff(np.diff(np.pad(image, (0, 1), "reflect"), axis=0), axis=1) / 2
    noise = BAND_NOISE_FRACTION * block_powers(finest)
    # The bands are those of the sharpness in `imaging.measures`.
    fine, coarse = (block_powers(gaussian_blur(image, n) - gaussian_blur(image, 2 * n)) for n in (1, 3))
    has_structure = (coarse > 2 * noise) & (noise > 0)
    return np.log(np.where(has_structure, [np.maximum(fine - noise, noise / 4), coarse], np.nan)) / 2
