"""Give the slices of a volume intensity ranges in which the same tissue has the same value.

1. Each slice is compared with the preceding one (`same_tissue`).
2. *Flicker* is what distinguishes a slice from the trend of those around it, so drift and lasting jumps are
   not flicker. It counts only if it clearly exceeds the error of the comparison.
3. The *steady* range of a slice is that without flicker. It follows jumps of brightness or contrast at once.
   Otherwise it covers the content of the nearby slices, and changes so slowly that a network does not notice.
4. The *matched* range is the steady range with the flicker of the slice.

A network sees each slice scaled by its matched range. Mapping the result back by the steady range removes
the flicker. Missing and uniform slices are skipped; both ranges depend on `REACH` of the others on each side.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import lru_cache
from itertools import pairwise
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.ranges import SliceStatistics
from emdiffuse.acquisition.same_tissue import Cells, Change, change_between
from emdiffuse.stores.intensity import firm_threshold

FLICKER_REACH, OUTLIER_REACH, BLEND_REACH = 4, 2, 6
"""Slices on each side that define the flicker, that outvote an unusual range, and that a range covers."""
REACH = FLICKER_REACH + OUTLIER_REACH + 2 * BLEND_REACH + 2
NEAREST = 2
"""Slices on each side from which a single flickering slice must differ."""
RESTLESS = (2.0, 8.0)
"""Usual second difference along z, in standard errors, over which slices begin to count as flickering."""
TREND_WIDTH = 2.0
"""Standard deviation of the weights with which a line is fitted to flickering slices."""
RIDGE = 1.0
"""Penalty on the slope of that line, which the few slices at an end of the stack leave uncertain."""
FARTHEST_FLICKER = 1.8
"""Multiple of the usual second difference beyond which a slice differs by more than flicker. It equals three
standard deviations of the flicker."""
OTHER_STRUCTURE = (1.9, 2.4)
"""Ratio of the contrasts of nearby slices over which less and less of their flicker is removed."""
SIGNIFICANT, CERTAIN = 2.0, 3.0
"""Standard errors up to which flicker, and a jump, are ignored; they count in full from twice as many."""
SMALLEST_ERROR, SMALLEST_JUMP = 0.005, 0.08
"""Lower limits for changes of the contrast, and of the brightness relative to it. Tissue itself changes."""
CONTRAST = 0.2
"""Standard deviation of a slice, as a fraction of its range."""
Values = NDArray[np.float64]


class MatchedRanges(NamedTuple):
    """Low and high of each slice (2, N), with its flicker and without."""

    matched: Values
    steady: Values


class _Mapping(NamedTuple):
    """The mapping ``gain * intensity + offset``, for each slice."""

    gain: Values
    offset: Values

    def __call__(self, intensities: Values) -> Values:
        return self.gain * intensities + self.offset

    def undo(self, intensities: Values) -> Values:
        return (intensities - self.offset) / self.gain


class _Changes(NamedTuple):
    """The `Change` from the preceding slice to each slice; there is none for the first."""

    before: Values
    after: Values
    gain: Values
    level_error: Values
    gain_error: Values

    @property
    def mapping(self) -> _Mapping:
        return _Mapping(self.gain, self.after - self.gain * self.before)


def usable_slices(slices: Sequence[SliceStatistics], missing: Collection[int]) -> list[int]:
    """Return the indices of the slices that are neither `missing` nor uniform."""
    left_out = set(missing)
    return [z for z, plane in enumerate(slices) if plane.width > 0 and z not in left_out]


def matched_ranges(slices: Sequence[SliceStatistics], missing: Collection[int] = ()) -> MatchedRanges | None:
    """Return the ranges of consecutive slices, into which `missing` indexes; None if none has an image."""
    numbers = usable_slices(slices, missing)
    if not numbers:
        return None
    usable = [slices[z] for z in numbers]
    own = np.array([(plane.low, plane.high) for plane in usable]).T
    contrast = CONTRAST * np.array([plane.width for plane in usable])
    rows = [_no_change(usable[0]), *(_change(*pair) for pair in pairwise(usable))]
    changes = _Changes(*np.array(rows).T)

    correction = _flicker_correction(changes, contrast, _sameness(usable))
    jumps = _jumps(changes, correction, contrast)
    steady = _slowly_changing(correction(own), jumps)
    matched = correction.undo(steady)

    def for_all_slices(ranges: Values) -> Values:
        sides = (np.interp(np.arange(len(slices)), numbers, side) for side in ranges)
        return np.array([[float(f"{end:.9g}") for end in side] for side in sides])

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


def _neighbours(values: Values, reach: int) -> Values:
    """Return the values (..., N) around each slice, (..., 2 * reach + 1, N); the ends are repeated."""
    count = values.shape[-1]
    indices = np.arange(count) + np.arange(-reach, reach + 1)[:, None]
    return values[..., indices.clip(0, count - 1)]


def _from_neighbours(steps: _Mapping, reach: int) -> _Mapping:
    """Chain the steps between slices into mappings (2 * reach + 1, N) from the neighbours to each slice."""
    count = len(steps.gain)
    # Beyond the ends, nothing changes.
    gain = np.pad(steps.gain, reach, constant_values=1)
    offset = np.pad(steps.offset, reach)
    gains = np.ones((2 * reach + 1, count))
    offsets = np.zeros_like(gains)
    for distance in range(1, reach + 1):
        earlier = reach - distance
        step = slice(earlier + 1, earlier + 1 + count)
        gains[earlier] = gains[earlier + 1] * gain[step]
        offsets[earlier] = offsets[earlier + 1] + gains[earlier + 1] * offset[step]
        later = reach + distance
        step = slice(later, later + count)
        gains[later] = gains[later - 1] / gain[step]
        offsets[later] = offsets[later - 1] - gains[later] * offset[step]
    return _Mapping(gains, offsets)


def _sameness(slices: Sequence[SliceStatistics]) -> Values:
    """Return 1 where the slices around each show a similar amount of structure, falling to 0 elsewhere.

    Where a specimen begins, it fades in over the whole field, which looks like flicker.
    """
    structure = np.array([Cells(*plane.cells).contrast for plane in slices])
    nearby = _neighbours(structure, FLICKER_REACH)
    return np.nan_to_num(np.interp(nearby.max(0) / nearby.min(0), OTHER_STRUCTURE, (1, 0)))


def _flicker_correction(changes: _Changes, contrast: Values, share: Values) -> _Mapping:
    """Return the mapping that gives each slice the brightness and contrast of those around it."""
    neighbours = _from_neighbours(changes.mapping, FLICKER_REACH)
    level = changes.after
    level_error = np.maximum(changes.level_error, SMALLEST_ERROR * contrast)
    shift = share * _flicker(neighbours.undo(level) - level, level_error)
    gain_error = np.maximum(changes.gain_error, SMALLEST_ERROR)
    gain = _as_gain(share * _flicker(_as_excess(1 / neighbours.gain), gain_error))
    return _Mapping(gain, (1 - gain) * level + shift)


def _flicker(differences: Values, errors: Values) -> Values:
    """Return by how much each slice must change, from the `differences` of its neighbours to it.

    `errors` (N,) are those of the steps between slices. Among steady slices, one must differ significantly
    from most of the nearest ones. Where all slices flicker, each is brought to their `_trend`.
    """
    if len(errors) < 3:
        return np.zeros_like(errors)
    own = FLICKER_REACH
    nearest = slice(own - NEAREST, own + NEAREST + 1)
    # Errors are added in full, since a growing structure biases consecutive steps in the same way.
    totals = np.cumsum(_neighbours(errors, FLICKER_REACH), 0)
    tolerance = SIGNIFICANT * np.maximum(np.abs(totals - totals[own]), errors)
    isolated = np.median(firm_threshold(differences, tolerance)[nearest], 0)

    bends = np.abs(differences[own - 1] + differences[own + 1])
    general = _trend(differences, FARTHEST_FLICKER * np.median(_neighbours(bends, FLICKER_REACH), 0))

    significance = bends / _neighbours(errors, 1)[1:].max(0)
    significance[[0, -1]] = np.nan
    usual = np.nanmedian(_neighbours(significance, FLICKER_REACH), 0)
    share = np.interp(usual, RESTLESS, (0, 1))
    return np.asarray(isolated + share * (general - isolated))


def _trend(differences: Values, limits: Values) -> Values:
    """Return the value at each slice of a line through the `differences` of its neighbours to it.

    Unlike a median, a line also tells flicker from drift at the ends of the stack. Differences count only
    within `limits` (N,) of their median, so that a jump or an odd slice hardly moves the line.
    """
    count = differences.shape[1]
    distances = np.arange(-FLICKER_REACH, FLICKER_REACH + 1)[:, None]
    numbers = np.arange(count) + distances
    in_stack = (numbers >= 0) & (numbers < count)
    median = np.nanmedian(np.where(in_stack & in_stack[::-1], differences, np.nan), 0)
    values = differences.clip(median - limits, median + limits)

    weights = in_stack * np.exp(-0.5 * (distances / TREND_WIDTH) ** 2)
    centre = np.average(np.broadcast_to(distances, weights.shape), 0, weights)
    offsets = distances - centre
    variance = np.average(offsets**2, 0, weights)
    slope = np.average(offsets * values, 0, weights) / (variance + RIDGE)
    return np.asarray(np.average(values, 0, weights) - slope * centre)


def _jumps(changes: _Changes, correction: _Mapping, contrast: Values) -> _Mapping:
    """Return the large and certain changes that remain between slices without flicker."""
    of_preceding = _Mapping(*(_neighbours(values, 1)[0] for values in correction))
    before = of_preceding(changes.before)
    shift = correction(changes.after) - before
    gain = changes.gain * correction.gain / of_preceding.gain
    level_tolerance = np.maximum(CERTAIN * changes.level_error, SMALLEST_JUMP * contrast)
    gain_tolerance = np.maximum(CERTAIN * changes.gain_error, SMALLEST_JUMP)
    shift = firm_threshold(shift, level_tolerance)
    gain = _as_gain(firm_threshold(_as_excess(gain), gain_tolerance))
    return _Mapping(gain, (1 - gain) * before + shift)


def _as_excess(gain: Values) -> Values:
    """Return by how much a gain exceeds 1, or minus that of its inverse: nearly the logarithm, but exact."""
    return np.where(gain > 1, gain - 1, 1 - 1 / gain)


def _as_gain(excess: Values) -> Values:
    factor = 1 + np.abs(excess)
    return np.where(excess > 0, factor, 1 / factor)


def _slowly_changing(ranges: Values, jumps: _Mapping) -> Values:
    """Return ranges (2, N) that cover the usual ones nearby, and change slowly except at the jumps."""
    nearby = _from_neighbours(jumps, OUTLIER_REACH)
    usual = np.median(nearby(_neighbours(ranges, OUTLIER_REACH)), 1)

    nearby = _from_neighbours(jumps, BLEND_REACH)
    lows, highs = nearby(_neighbours(usual, BLEND_REACH))
    covering = np.stack([lows.min(0), highs.max(0)])

    weights = np.bartlett(2 * BLEND_REACH + 3)[1:-1]
    candidates = nearby(_neighbours(covering, BLEND_REACH))
    total = np.zeros_like(ranges)
    # The order of the sum is fixed, so that a part of a volume gets the same bits.
    for index, weight in enumerate(weights):
        total += weight * candidates[:, index]
    return np.asarray(total / weights.sum())
