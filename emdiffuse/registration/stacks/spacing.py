"""Find the slice spacing of a stack in pixels, which limits how far tissue can move between slices.

It is estimated as the lateral distance at which a slice correlates with itself as well as it does with the
next slice. The estimate serves where the file states no spacing, and as a test of a stated one. Too small a
spacing would make alignment mistake oblique tissue for drift, and the changes of tissue for distortions.
"""

import math
from collections.abc import Callable

import numpy as np
from numpy.typing import ArrayLike

from emdiffuse.acquisition.defects.slice_comparison import SliceFeatures, overlap_correlation, slice_features
from emdiffuse.config.datasets import MAXIMUM_FACTOR
from emdiffuse.config.instruments import has_gaps
from emdiffuse.imaging.phase_correlation import integer_peak, phase_correlation
from emdiffuse.imaging.sampling import central_windows
from emdiffuse.readers.base import Source
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.threads import map_in_threads

SAMPLED_PAIRS = 9
"""Number of slice pairs that are compared."""
FIELD_SIDE = 192
"""Side of the field in which they are compared, in pixels."""
MIN_ESTIMATED_SPACING = 3
"""Smaller estimates count as 1, since noise alone produces them in isotropic volumes."""
CONTRADICTION_RATIO = 2.5
"""Ratio between the estimate and a stated spacing from which they contradict each other."""
NOISELESS_LAG_SCALE = 1.5
"""Factor by which the estimate from three slices may fall short of the true spacing."""
CHANCE_MARGIN = 1.5
"""Factor by which related slices correlate better than when one of them is mirrored."""


def slice_spacing(source: Source) -> float:
    """Return the slice spacing in pixels, from the file's metadata or else from its images."""
    z, _, x = source.stated_size
    if z and x:
        return z / x
    spacing = float(math.ceil(_median_lag(source, _equivalent_lag) or 1))
    if spacing < MIN_ESTIMATED_SPACING:
        return 1.0
    logger.info(
        "%s: no slice spacing is stated; using %g pixels, estimated from the images (see `--voxel-size`)",
        source.name,
        spacing,
    )
    return spacing


def contradicting_spacing(source: Source, stated: float) -> int | None:
    """Return the spacing in pixels that the images suggest, if it clearly contradicts the stated one."""
    estimate = _median_lag(source, _equivalent_lag)
    if estimate is None:
        return None
    is_narrower = estimate <= min(stated / CONTRADICTION_RATIO, MIN_ESTIMATED_SPACING)
    limit = CONTRADICTION_RATIO * max(stated, 1)
    is_wider = estimate >= limit and NOISELESS_LAG_SCALE * (_median_lag(source, _noiseless_lag) or 0) >= limit
    return max(round(estimate), 1) if is_wider or is_narrower else None


def spacing_for_alignment(source: Source, stated: float) -> float:
    """Return the stated spacing in pixels, unless the images show that the slices are much farther apart."""
    if CONTRADICTION_RATIO * stated > MAXIMUM_FACTOR:  # no estimate is that large
        return stated
    return max(stated, contradicting_spacing(source, stated) or stated)


def spacing_for_denoising(source: Source, stated: float) -> float:
    """Return the stated spacing in pixels, unless it leaves no gaps between slices that lie far apart.

    Many headers repeat the pixel size along z. A spacing that is unknown is `stated` as 1.
    """
    if has_gaps(stated):
        return stated
    if source.shape[0] == 2:  # the second estimate needs three slices, and one neighbour helps little
        return _median_lag(source, _equivalent_lag) or stated
    return contradicting_spacing(source, 1) or stated


def _median_lag(source: Source, measure: Callable[[Source, int, slice, slice], float]) -> float | None:
    """Return the median of a measure in some windows; None if the slices are too small, or show no tissue."""
    depth, *sides = source.shape
    missing = set(source.missing)
    slices = [z for z in range(depth - 1) if missing.isdisjoint((z, z + 1))]
    if not slices or min(sides) < 4 * MAXIMUM_FACTOR:
        return None
    windows = central_windows(source.voxels, slices, FIELD_SIDE, SAMPLED_PAIRS)
    lags = list(map_in_threads(lambda window: measure(source, *window), windows))
    return float(np.median(lags)) if lags else None


def _equivalent_lag(source: Source, z: int, y: slice, x: slice) -> float:
    """Return the lateral shift at which slice z differs from itself as much as from slice z + 1."""
    first, second = (slice_features(image) for image in np.nan_to_num(source.read(z, z + 2, y, x)))
    _, correlation = _best_match(first, second)
    return _distance_at(correlation, first, first, shift=(0, 0))


def _noiseless_lag(source: Source, z: int, y: slice, x: slice) -> float:
    """Return the spacing from three slices around z, which noise and distortions do not raise.

    Slices z and z + 2 are as far apart as z and z + 1 with a lateral shift of sqrt(3) times the spacing. Both
    correlations are between different slices, so these defects lower them alike. Slices that are no more
    alike than by chance, such as unrelated images, are infinitely far apart.
    """
    start = min(z, source.shape[0] - 3)
    if start < 0:
        return 0
    images = np.nan_to_num(source.read(start, start + 3, y, x))
    first, second, third = map(slice_features, images)
    shift, adjacent = _best_match(first, second)
    mirrored = (slice_features(np.flip(images[1], axis)) for axis in (0, 1))
    by_chance = max(_best_match(first, each)[1] for each in mirrored)
    if adjacent < CHANCE_MARGIN * by_chance:
        return math.inf
    _, correlation = _best_match(first, third)
    return _distance_at(correlation, first, second, shift) / math.sqrt(3)


def _best_match(first: SliceFeatures, second: SliceFeatures) -> tuple[ArrayLike, float]:
    """Return the shift between two slices, and their correlation there; the contrast may be inverted."""
    shift = integer_peak(np.abs(phase_correlation(first.spectrum, second.spectrum, band=None)))
    return shift, abs(overlap_correlation(first.texture, second.texture, shift))


def _distance_at(correlation: float, first: SliceFeatures, second: SliceFeatures, shift: ArrayLike) -> float:
    """Return how far from their best `shift` the correlation of two slices has fallen to a value."""

    def correlation_at(lag: int) -> float:
        shifts = np.add(shift, [(lag, 0), (0, lag), (-lag, 0), (0, -lag)])
        return float(np.mean([overlap_correlation(first.texture, second.texture, each) for each in shifts]))

    curve = [correlation_at(0)]
    sign = np.sign(curve[0])
    while len(curve) <= MAXIMUM_FACTOR and sign * curve[-1] >= correlation:
        curve.append(correlation_at(len(curve)))
    falling = np.minimum.accumulate(sign * np.array(curve))
    return float(np.interp(-correlation, -falling, np.arange(len(curve))))
