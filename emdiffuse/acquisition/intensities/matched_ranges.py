"""Give the slices of a volume intensity ranges in which the same tissue has the same value.

The *range* of a slice is the pair of low and high intensities by which it is normalised.

1. The brightness and contrast of each slice are compared with those of the preceding one (`same_tissue`).
2. These changes give the *flicker* of each slice: its deviation from the trend along z (`slice_flicker`).
3. The *steady* range of a slice is its range without flicker. It follows a *jump*, a lasting change of
   brightness or contrast, at once. Otherwise it covers the intensities of the nearby slices, and changes so
   slowly that a network does not notice. It ignores slices whose range is widened by only a part of the
   field, as by charging (`find_locally_changed`).
4. The *matched* range is the steady range with the flicker of the slice put back.

A network sees each slice scaled by its matched range, in training as in a restoration. Mapping the result
back by the steady range removes the flicker. Missing and uniform slices are skipped; both ranges depend on
`INFLUENCE_RADIUS` usable slices on each side.
"""

from collections.abc import Collection, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.intensities.ranges import (
    COMPARISON_RADIUS,
    SliceStatistics,
    find_locally_changed,
    image_ranges,
    round_ranges,
)
from emdiffuse.acquisition.intensities.slice_flicker import (
    FLICKER_RADIUS,
    STD_PER_RANGE,
    LinearMap,
    SliceChanges,
    Values,
    excess_to_gain,
    flicker_correction,
    gain_to_excess,
    maps_from_neighbours,
    neighbour_values,
)
from emdiffuse.imaging.same_tissue import BlockStatistics, IntensityChange, measure_intensity_change
from emdiffuse.stores.intensity import firm_threshold

OUTLIER_RADIUS = 2
"""Radius, in slices, of the median filter that removes unusual ranges."""
BLEND_RADIUS = 6
"""Number of slices on each side whose content a range covers, and over which it is smoothed."""
INFLUENCE_RADIUS = FLICKER_RADIUS + COMPARISON_RADIUS + OUTLIER_RADIUS + 2 * BLEND_RADIUS + 2
"""Number of usable slices on each side that can affect the ranges of a slice."""
MIN_JUMP_SIGNIFICANCE = 3.0
"""Standard errors up to which a jump is ignored; it counts in full from twice as many."""
MIN_RELATIVE_JUMP = 0.08
"""Lower limit for jumps of the contrast, and of the brightness relative to it. Tissue itself changes."""


class MatchedRanges(NamedTuple):
    """The low and high ends (2, N) of each slice's range: `matched` with its flicker, `steady` without."""

    matched: Values
    steady: Values


def usable_slices(slices: Sequence[SliceStatistics], missing: Collection[int]) -> list[int]:
    """Return the indices of the slices that are neither `missing` nor uniform."""
    left_out = set(missing)
    return [z for z, plane in enumerate(slices) if plane.width > 0 and z not in left_out]


def matched_ranges(slices: Sequence[SliceStatistics], missing: Collection[int] = ()) -> MatchedRanges:
    """Return the ranges of consecutive slices; `missing` holds indices into `slices`."""
    indices = usable_slices(slices, missing)
    if not indices:
        lows, highs = image_ranges(slices)
        extremes = np.repeat([[lows.min()], [highs.max()]], len(slices), axis=1)
        return MatchedRanges(extremes, extremes)

    # Compare each usable slice with the preceding one.
    usable = [slices[z] for z in indices]
    measured_ranges = np.array([(plane.low, plane.high) for plane in usable]).T
    contrast = STD_PER_RANGE * np.array([plane.width for plane in usable])
    rows = [_no_change(usable[0]), *(_measure_change(*pair) for pair in pairwise(usable))]
    changes = SliceChanges(*np.array(rows).T)

    # Remove the flicker, smooth the ranges between the jumps, and put the flicker back.
    structure = np.array([BlockStatistics(*plane.cells).contrast for plane in usable])
    correction = flicker_correction(changes, contrast, structure)
    jumps = _find_jumps(changes, correction, contrast)
    is_changed = find_locally_changed(slices, indices)[indices]
    steady = _smooth_ranges(correction(measured_ranges), is_changed, jumps)
    matched = correction.undo(steady)

    def for_all_slices(ranges: Values) -> Values:
        """Interpolate the ranges of the usable slices to the skipped ones."""
        return round_ranges(np.interp(np.arange(len(slices)), indices, side) for side in ranges)

    return MatchedRanges(for_all_slices(matched), for_all_slices(steady))


def _no_change(plane: SliceStatistics) -> IntensityChange:
    middle = (plane.low + plane.high) / 2
    return IntensityChange(middle, middle, 1.0, 0.0, 0.0)


@lru_cache(8 * INFLUENCE_RADIUS)  # a volume that is read on demand asks for overlapping parts
def _measure_change(first: SliceStatistics, second: SliceStatistics) -> IntensityChange:
    """Return the change between two slices; without common tissue, there is none that could be measured."""
    change = measure_intensity_change(BlockStatistics(*first.cells), BlockStatistics(*second.cells))
    if change is not None:
        return change
    gap = max(first.low, second.low) - min(first.high, second.high)
    if gap < max(first.width, second.width):
        return _no_change(second)
    # The two ranges are too far apart for one range to serve both, so one is mapped onto the other.
    before, after = ((plane.low + plane.high) / 2 for plane in (first, second))
    return IntensityChange(before, after, second.width / first.width, 0.0, 0.0)


def _find_jumps(changes: SliceChanges, correction: LinearMap, contrast: Values) -> LinearMap:
    """Return the large and significant changes that remain between slices once flicker is removed."""
    preceding_correction = LinearMap(*(neighbour_values(values, 1)[0] for values in correction))
    before = preceding_correction(changes.before)
    shift = correction(changes.after) - before
    gain = changes.gain * correction.gain / preceding_correction.gain

    # Ignore the changes that are small or uncertain: `firm_threshold` sets those within the tolerance to 0.
    level_tolerance = np.maximum(MIN_JUMP_SIGNIFICANCE * changes.level_error, MIN_RELATIVE_JUMP * contrast)
    gain_tolerance = np.maximum(MIN_JUMP_SIGNIFICANCE * changes.gain_error, MIN_RELATIVE_JUMP)
    shift = firm_threshold(shift, level_tolerance)
    gain = excess_to_gain(firm_threshold(gain_to_excess(gain), gain_tolerance))
    return LinearMap(gain, (1 - gain) * before + shift)


def _neighbour_ranges(ranges: Values, jumps: LinearMap, reach: int) -> Values:
    """Return the ranges of the neighbours (2, 2 * reach + 1, N) of each slice, in its own intensities."""
    return maps_from_neighbours(jumps, reach)(neighbour_values(ranges, reach).swapaxes(0, 1))


def _smooth_ranges(ranges: Values, is_changed: NDArray[np.bool_], jumps: LinearMap) -> Values:
    """Return ranges (2, N) that cover the usual ones nearby, and change slowly except at the jumps."""
    # A locally changed slice takes the narrowest range nearby.
    nearby = _neighbour_ranges(ranges, jumps, COMPARISON_RADIUS)
    widths = np.diff(nearby, axis=0)  # (1, neighbour, N)
    narrowest = widths.argmin(axis=1, keepdims=True)
    ranges = np.where(is_changed, np.take_along_axis(nearby, narrowest, axis=1)[:, 0], ranges)

    # A median filter removes unusual ranges.
    usual = np.median(_neighbour_ranges(ranges, jumps, OUTLIER_RADIUS), 1)

    # Widen each range to cover those nearby.
    lows, highs = _neighbour_ranges(usual, jumps, BLEND_RADIUS)
    covering = np.stack([lows.min(0), highs.max(0)])

    # Smooth the result with a triangular window.
    weights = np.bartlett(2 * BLEND_RADIUS + 3)[1:-1]  # without the zeros at its ends
    candidates = _neighbour_ranges(covering, jumps, BLEND_RADIUS)
    total = np.zeros_like(ranges)
    # The order of the sum is fixed, so that a part of a volume gets the same bits.
    for index, weight in enumerate(weights):
        total += weight * candidates[:, index]
    return np.asarray(total / weights.sum())
