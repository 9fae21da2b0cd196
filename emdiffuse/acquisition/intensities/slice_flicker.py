"""Find the flicker in a series of slices, from the changes of the same tissue between them.

*Flicker* is the deviation of a slice's brightness or contrast from the trend of the slices around it, so slow
drift and lasting jumps are not flicker. It is corrected only if it clearly exceeds the error of the
measurement.

The N slices are the last axis of all arrays. Axes before it hold separate series, such as those of different
regions. Arrays of *neighbours* have an extra first axis of length 2 * reach + 1, for the slices from `reach`
before to `reach` after each slice. The slice itself is at index `reach`.
"""

from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.stores.intensity import firm_threshold

FLICKER_RADIUS = 4
"""Number of slices on each side whose trend defines the flicker."""
NEAREST_RADIUS = 2
"""Number of slices on each side from which a single flickering slice must differ."""
FLICKER_SIGNIFICANCE_RANGE = (2.0, 8.0)
"""Median second difference along z, in standard errors, at which slices begin to count as flickering, and at
which they fully do."""
TREND_SIGMA = 2.0
"""Standard deviation of the weights with which a line is fitted to flickering slices."""
SLOPE_PENALTY = 1.0
"""Penalty on the slope of that line, which the few slices at an end of the stack leave uncertain."""
FLICKER_LIMIT_FACTOR = 1.8
"""Multiple of the usual second difference beyond which a slice differs by more than flicker. It equals three
standard deviations of the flicker."""
STRUCTURE_RATIO_RANGE = (1.9, 2.4)
"""Ratios of the most to the least detail among nearby slices, between which the correction fades to zero."""
MIN_SIGNIFICANCE = 2.0
"""Standard errors up to which flicker is ignored; it counts in full from twice as many."""
MIN_RELATIVE_ERROR = 0.005
"""Lower limit for errors of the contrast, and of the brightness relative to it. Tissue itself changes."""
STD_PER_RANGE = 0.2
"""Standard deviation of a slice, as a fraction of its range."""
Values = NDArray[np.float64]


class LinearMap(NamedTuple):
    """The mapping ``gain * intensity + offset``, for each slice."""

    gain: Values
    offset: Values

    def __call__(self, intensities: Values) -> Values:
        """Map intensities."""
        return self.gain * intensities + self.offset

    def undo(self, intensities: Values) -> Values:
        """Map intensities back."""
        return (intensities - self.offset) / self.gain


class SliceChanges(NamedTuple):
    """How the same tissue changes from the preceding slice to each slice; the first slice has no change.

    * before, after: the brightness of that tissue in the preceding slice, and in this one.
    * gain: its contrast in this slice, divided by that in the preceding one.
    * level_error, gain_error: the standard error of `after`, and the relative one of `gain`.
    """

    before: Values
    after: Values
    gain: Values
    level_error: Values
    gain_error: Values

    @property
    def mapping(self) -> LinearMap:
        """The mapping from the preceding slice."""
        return LinearMap(self.gain, self.after - self.gain * self.before)


def neighbour_values(values: Values, reach: int) -> Values:
    """Return the values (..., N) around each slice, (2 * reach + 1, ..., N); the ends are repeated."""
    count = values.shape[-1]
    indices = np.arange(count) + np.arange(-reach, reach + 1)[:, None]  # (neighbour, N)
    gathered = values[..., indices.clip(0, count - 1)]  # (..., neighbour, N)
    return np.ascontiguousarray(np.moveaxis(gathered, -2, 0))


def maps_from_neighbours(steps: LinearMap, reach: int) -> LinearMap:
    """Chain the steps between slices into mappings from the neighbours to each slice.

    `steps` maps the intensities of each slice's predecessor to its own. The result has an axis of neighbours.
    """
    count = steps.gain.shape[-1]
    # Beyond the ends, nothing changes.
    ends = [(0, 0)] * (steps.gain.ndim - 1) + [(reach, reach)]
    gain = np.pad(steps.gain, ends, constant_values=1)
    offset = np.pad(steps.offset, ends)
    gains = np.ones((2 * reach + 1, *steps.gain.shape))
    offsets = np.zeros_like(gains)
    for distance in range(1, reach + 1):
        # An earlier neighbour takes one step forward, and then the mapping of the next nearer neighbour.
        earlier = reach - distance
        step = slice(earlier + 1, earlier + 1 + count)
        gains[earlier] = gains[earlier + 1] * gain[..., step]
        offsets[earlier] = offsets[earlier + 1] + gains[earlier + 1] * offset[..., step]
        # A later neighbour takes one step backward, which is the inverse of its own step.
        later = reach + distance
        step = slice(later, later + count)
        gains[later] = gains[later - 1] / gain[..., step]
        offsets[later] = offsets[later - 1] - gains[later] * offset[..., step]
    return LinearMap(gains, offsets)


def _structure_similarity(structure: Values) -> Values:
    """Return 1 where the slices around each show a similar amount of structure, falling to 0 elsewhere.

    Where a specimen begins, it fades in over the whole field, which looks like flicker.
    """
    nearby = neighbour_values(structure, FLICKER_RADIUS)
    ratio = np.fmax.reduce(nearby) / np.fmin.reduce(nearby)
    return np.nan_to_num(np.interp(ratio, STRUCTURE_RATIO_RANGE, (1, 0)))


def flicker_correction(changes: SliceChanges, contrast: Values, structure: Values) -> LinearMap:
    """Return the mapping that gives each slice the brightness and contrast of those around it.

    `contrast` is in the units of the changes, and `structure` is any measure of the detail in each slice.
    """
    weight = _structure_similarity(structure)
    neighbours = maps_from_neighbours(changes.mapping, FLICKER_RADIUS)
    level = changes.after
    level_error = np.maximum(changes.level_error, MIN_RELATIVE_ERROR * contrast)
    shift = weight * _estimate_flicker(neighbours.undo(level) - level, level_error)
    gain_error = np.maximum(changes.gain_error, MIN_RELATIVE_ERROR)
    gain = excess_to_gain(weight * _estimate_flicker(gain_to_excess(1 / neighbours.gain), gain_error))
    return LinearMap(gain, (1 - gain) * level + shift)


def _estimate_flicker(differences: Values, errors: Values) -> Values:
    """Return by how much each slice must change to remove its flicker.

    Among steady slices, one must differ significantly from most of the nearest ones. Where all slices
    flicker, each is brought to their `_local_trend`.

    * differences: how each neighbour differs from the slice, (2 * `FLICKER_RADIUS` + 1, ..., N).
    * errors: the standard errors of the steps between consecutive slices, (..., N).
    """
    if errors.shape[-1] < 3:
        return np.zeros_like(errors)
    centre = FLICKER_RADIUS
    nearest = slice(centre - NEAREST_RADIUS, centre + NEAREST_RADIUS + 1)

    # Estimate the flicker as if the neighbours were steady. `firm_threshold` sets differences within the
    # tolerance to zero, and keeps those beyond twice the tolerance.
    # Errors are added in full, since a growing structure biases consecutive steps in the same way.
    cumulative_errors = np.cumsum(neighbour_values(errors, FLICKER_RADIUS), 0)
    from_centre = np.abs(cumulative_errors - cumulative_errors[centre])
    tolerance = MIN_SIGNIFICANCE * np.maximum(from_centre, errors)
    isolated = np.median(firm_threshold(differences, tolerance)[nearest], 0)

    # Estimate it as if all slices flickered.
    second_differences = np.abs(differences[centre - 1] + differences[centre + 1])
    limits = FLICKER_LIMIT_FACTOR * np.median(neighbour_values(second_differences, FLICKER_RADIUS), axis=0)
    trend = _local_trend(differences, limits)

    # Blend the two by how significantly the nearby slices flicker.
    _, error_from_previous, error_to_next = neighbour_values(errors, reach=1)
    significance = second_differences / np.maximum(error_from_previous, error_to_next)
    significance[..., [0, -1]] = np.nan  # the end slices have no second difference
    typical_significance = np.nanmedian(neighbour_values(significance, FLICKER_RADIUS), 0)
    trend_weight = np.interp(typical_significance, FLICKER_SIGNIFICANCE_RANGE, (0, 1))
    return np.asarray(isolated + trend_weight * (trend - isolated))


def _local_trend(differences: Values, limits: Values) -> Values:
    """Return the value at each slice of a line through the `differences` of its neighbours to it.

    Unlike a median, a line also tells flicker from drift at the ends of the stack. Differences count only
    within `limits` of their median, so that a jump or an odd slice hardly moves the line.
    """
    count = differences.shape[-1]
    distances = np.arange(-FLICKER_RADIUS, FLICKER_RADIUS + 1).reshape(-1, *[1] * limits.ndim)
    indices = np.arange(count) + distances
    in_stack = (indices >= 0) & (indices < count)
    in_symmetric_window = in_stack & in_stack[::-1]  # equally many neighbours on both sides
    median = np.nanmedian(np.where(in_symmetric_window, differences, np.nan), axis=0)
    values = differences.clip(median - limits, median + limits)

    # Fit the line by weighted ridge regression, and evaluate it at distance 0.
    weights = in_stack * np.exp(-0.5 * (distances / TREND_SIGMA) ** 2) * np.ones_like(values)
    centre = np.average(np.broadcast_to(distances, weights.shape), axis=0, weights=weights)
    offsets = distances - centre
    variance = np.average(offsets**2, axis=0, weights=weights)
    slope = np.average(offsets * values, axis=0, weights=weights) / (variance + SLOPE_PENALTY)
    return np.asarray(np.average(values, axis=0, weights=weights) - slope * centre)


def gain_to_excess(gain: Values) -> Values:
    """Put a gain on a scale that is symmetric about 0: a gain of 1.2 becomes 0.2, and 1 / 1.2 becomes -0.2.

    This resembles the logarithm, but needs only basic arithmetic.
    """
    return np.where(gain > 1, gain - 1, 1 - 1 / gain)


def excess_to_gain(excess: Values) -> Values:
    """Undo `gain_to_excess`."""
    factor = 1 + np.abs(excess)
    return np.where(excess > 0, factor, 1 / factor)
