"""Find the slice spacing of a stack in pixels, which limits how far tissue can move between slices.

If the file does not state it, it is estimated as the lateral distance at which a slice correlates with itself
as well as it does with the next slice. Too small a spacing would make alignment mistake oblique tissue for
drift.
"""

from __future__ import annotations

import numpy as np

from emdiffuse.acquisition.defects.slice_comparison import overlap_correlation, slice_features
from emdiffuse.config.datasets import MAXIMUM_FACTOR
from emdiffuse.imaging.phase_correlation import integer_peak, phase_correlation
from emdiffuse.imaging.sampling import central_windows
from emdiffuse.readers.base import Source
from emdiffuse.runtime.progress import logger

SAMPLED_PAIRS = 9
"""Number of slice pairs that are compared."""
FIELD_SIDE = 192
"""Side of the field in which they are compared, in pixels."""
MIN_ESTIMATED_SPACING = 3
"""Smaller estimates count as 1, since noise alone produces them in isotropic volumes."""


def slice_spacing(source: Source) -> float:
    """Return the slice spacing in pixels, from the file's metadata or else from its images."""
    z, _, x = source.stated_size
    if z and x:
        return z / x
    depth, *sides = source.shape
    if depth < 2 or min(sides) < 4 * MAXIMUM_FACTOR:
        return 1.0
    windows = central_windows(source.voxels, range(depth - 1), FIELD_SIDE, SAMPLED_PAIRS)
    spacing = float(np.median([_equivalent_lag(source, *window) for window in windows] or [1]))
    if spacing < MIN_ESTIMATED_SPACING:
        return 1.0
    logger.info(
        "%s: no slice spacing is stated; using %g pixels, estimated from the images (see `--voxel-size`)",
        source.name,
        spacing,
    )
    return spacing


def _equivalent_lag(source: Source, z: int, y: slice, x: slice) -> int:
    """Return the lateral shift at which slice z differs from itself as much as from slice z + 1."""
    first, second = (slice_features(image) for image in np.nan_to_num(source.read(z, z + 2, y, x)))
    # Compare the two slices at their best shift. Absolute values also allow for inverted contrast.
    shift = integer_peak(np.abs(phase_correlation(first.spectrum, second.spectrum, band=None)))
    axial_correlation = abs(overlap_correlation(first.texture, second.texture, shift))
    for lag in range(1, MAXIMUM_FACTOR):
        lateral_correlations = [
            overlap_correlation(first.texture, first.texture, step) for step in ((lag, 0), (0, lag))
        ]
        if np.mean(lateral_correlations) <= axial_correlation:
            return lag
    return MAXIMUM_FACTOR
