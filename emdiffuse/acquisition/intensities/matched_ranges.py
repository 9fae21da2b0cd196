"""Give the slices of a volume intensity ranges in which the same tissue has the same value.

1. Each slice is compared with the preceding one (`same_tissue`).
2. These changes show the flicker of each slice (`slice_flicker`).
3. The *steady* range of a slice is that without flicker. It follows jumps of brightness or contrast at once.
   Otherwise it covers the content of the nearby slices, and changes so slowly that a network does not notice.
   A slice whose range is `locally_changed`, as by charging, has no say in it.
4. The *matched* range is the steady range with the flicker of the slice.

A network sees each slice scaled by its matched range, in training as in a restoration. Mapping the result
back by the steady range removes the flicker. Missing and uniform slices are skipped; both ranges depend on
`REACH` of the others on each side.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.intensities.ranges import (
    COMPARED,
    SliceStatistics,
    locally_changed,
    ranges_of,
    rounded,
)
from emdiffuse.acquisition.intensities.slice_flicker import (
    CONTRAST,
    FLICKER_REACH,
    Changes,
    LinearMap,
    Values,
    around_each,
    as_excess,
    as_gain,
    flicker_correction,
    from_neighbours,
)
from emdiffuse.imaging.same_tissue import Cells, Change, change_between
from emdiffuse.stores.intensity import firm_threshold

OUTLIER_REACH, BLEND_REACH = 2, 6
"""Slices on each side that outvote an unusual range, and that a range covers."""
REACH = FLICKER_REACH + COMPARED + OUTLIER_REACH + 2 * BLEND_REACH + 2
CERTAIN = 3.0
"""Standard errors up to which a jump is ignored; it counts in full from twice as many."""
SMALLEST_JUMP = 0.08
"""Lower limit for jumps of the contrast, and of the brightness relative to it. Tissue itself changes."""


class MatchedRanges(NamedTuple):
    """Low and high of each slice (2, N), with its flicker and without."""

    matched: Values
    steady: Values


def usable_slices(slices: Sequence[SliceStatistics], missing: Collection[int]) -> list[int]:
    """Return the indices of the slices that are neither `missing` nor uniform."""
    left_out = set(missing)
    return [z for z, plane in enumerate(slices) if plane.width > 0 and z not in left_out]


def matched_ranges(slices: Sequence[SliceStatistics], missing: Collection[int] = ()) -> MatchedRanges:
    """Return the ranges of consecutive slices, into which `missing` indexes."""
    numbers = usable_slices(slices, missing)
    if not numbers:
        lows, highs = ranges_of(slices)
        extremes = np.repeat([[lows.min()], [highs.max()]], len(slices), axis=1)
        return MatchedRanges(extremes, extremes)
    usable = [slices[z] for z in numbers]
    own = np.array([(plane.low, plane.high) for plane in usable]).T
    contrast = CONTRAST * np.array([plane.width for plane in usable])
    rows = [_no_change(usable[0]), *(_change(*pair) for pair in pairwise(usable))]
    changes = Changes(*np.array(rows).T)

    structure = np.array([Cells(*plane.cells).contrast for plane in usable])
    correction = flicker_correction(changes, contrast, structure)
    jumps = _jumps(changes, correction, contrast)
    is_changed = locally_changed(slices, numbers)[numbers]
    steady = _slowly_changing(correction(own), is_changed, jumps)
    matched = correction.undo(steady)

    def for_all_slices(ranges: Values) -> Values:
        return rounded(np.interp(np.arange(len(slices)), numbers, side) for side in ranges)

    return MatchedRanges(for_all_slices(matched), for_all_slices(steady))


def _no_change(plane: SliceStatistics) -> Change:
    middle = (plane.low + plane.high) / 2
    return Change(middle, middle, 1.0, 0.0, 0.0)


@lru_cache(8 * REACH)  # a volume that is read on demand asks for overlapping parts
def _change(first: SliceStatistics, second: SliceStatistics) -> Change:
    """Return the change between two slices; without common tissue, there is none that could be measured."""
    change = change_between(Cells(*first.cells), Cells(*second.cells))
    if change is not None:
        return change
    gap = max(first.low, second.low) - min(first.high, second.high)
    if gap < max(first.width, second.width):
        return _no_change(second)
    # No range could serve both, so each keeps its own.
    before, after = ((plane.low + plane.high) / 2 for plane in (first, second))
    return Change(before, after, second.width / first.width, 0.0, 0.0)


def _jumps(changes: Changes, correction: LinearMap, contrast: Values) -> LinearMap:
    """Return the large and certain changes that remain between slices without flicker."""
    of_preceding = LinearMap(*(around_each(values, 1)[0] for values in correction))
    before = of_preceding(changes.before)
    shift = correction(changes.after) - before
    gain = changes.gain * correction.gain / of_preceding.gain
    level_tolerance = np.maximum(CERTAIN * changes.level_error, SMALLEST_JUMP * contrast)
    gain_tolerance = np.maximum(CERTAIN * changes.gain_error, SMALLEST_JUMP)
    shift = firm_threshold(shift, level_tolerance)
    gain = as_gain(firm_threshold(as_excess(gain), gain_tolerance))
    return LinearMap(gain, (1 - gain) * before + shift)


def _mapped(ranges: Values, jumps: LinearMap, reach: int) -> Values:
    """Return the ranges of the neighbours (2, 2 * reach + 1, N) of each slice, in its own intensities."""
    return from_neighbours(jumps, reach)(around_each(ranges, reach).swapaxes(0, 1))


def _slowly_changing(ranges: Values, is_changed: NDArray[np.bool_], jumps: LinearMap) -> Values:
    """Return ranges (2, N) that cover the usual ones nearby, and change slowly except at the jumps."""
    # A locally changed slice takes the narrowest range nearby.
    nearby = _mapped(ranges, jumps, COMPARED)
    narrowest = np.diff(nearby, axis=0).argmin(1, keepdims=True)
    ranges = np.where(is_changed, np.take_along_axis(nearby, narrowest, 1)[:, 0], ranges)

    usual = np.median(_mapped(ranges, jumps, OUTLIER_REACH), 1)

    lows, highs = _mapped(usual, jumps, BLEND_REACH)
    covering = np.stack([lows.min(0), highs.max(0)])

    weights = np.bartlett(2 * BLEND_REACH + 3)[1:-1]
    candidates = _mapped(covering, jumps, BLEND_REACH)
    total = np.zeros_like(ranges)
    # The order of the sum is fixed, so that a part of a volume gets the same bits.
    for index, weight in enumerate(weights):
        total += weight * candidates[:, index]
    return np.asarray(total / weights.sum())
