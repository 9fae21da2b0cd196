"""Intensity scaling between stored values and the network's range, [-1, 1].

* Every slice has its own *range*, `low` to `high`, which is mapped to -1 to 1 (or 1 to -1 for inverted
  contrast). Values on that scale are in *network units*. Separate images have independent ranges, whereas
  those of a volume vary smoothly along z (see `intensities.matched_ranges`).
* Ranges are measured once, at acquisition, and stored as metadata, so that every tile and worker scales
  alike. An *entry* is the stored range of one measured slice; a restored volume has more slices than entries.
* Between two slices the range is interpolated by cubics (`interpolate_ranges`), which follow wave-like
  changes of brightness; generated slices are mapped back to intensities by it. Beyond the ends it is that of
  the outermost slice.
* Nothing is clipped, but outliers and padding are hidden from networks.
* The networks of the EMDiffuse paper (by "the authors") were trained with another scaling. It is applied only
  to what the network sees; see `to_published_range`.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import ArrayLike, NDArray
from pydantic import BaseModel, ConfigDict, model_validator

from emdiffuse.imaging.fill import fill_mask

MAX_NETWORK_INPUT = 5.0
"""Largest value that a network is shown, in units of half the range from its middle."""
MEDIAN_RADIUS = 2
"""Half width in pixels of the neighbourhood whose median replaces a hidden pixel."""
INPAINT_PASSES = 4
"""Number of median passes that fill a particle from the outside in."""
PUBLISHED_RANGE_RATIO = 2.5
"""Ratio of the whole range of 8 bits to the measured one in the authors' scans; it varies from 2.3 to 2.8."""
Ranges = tuple[tuple[float, ...], tuple[float, ...]]
"""The low and the high end of the range of each slice."""


class Intensity(BaseModel):
    """The intensity ranges of the slices of a store.

    * minimum, maximum: extremes of all finite values.
    * low, high: the median range of the slices.
    * lows, highs: one entry per measured slice; empty if all have the median range.
    * distance, start: spacing of the entries and position of the first, in slices of a restored volume.
    * centres: the position of each entry instead, if they are unevenly spaced.
    * linear: whether ranges are interpolated linearly between the entries, and not by cubics.
    * invert: whether networks see inverted contrast.
    * matched, steady: the ranges in which the same tissue has the same value in neighbouring slices, and
      these without flicker, if there is any; see `intensities.matched_ranges`. Up to version 0.3.0, `lows`
      and `highs` differed from the matched ranges. Separate images and still older stores have none.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False)

    minimum: float | None = None
    maximum: float | None = None
    low: float
    high: float
    lows: tuple[float, ...] = ()
    highs: tuple[float, ...] = ()
    distance: float = 1.0
    start: float = 0.0
    centres: tuple[float, ...] = ()
    linear: bool = False
    invert: bool = False
    matched: Ranges | None = None
    steady: Ranges | None = None

    @model_validator(mode="after")
    def _check(self) -> Intensity:
        ranges = zip((self.low, *self.lows), (self.high, *self.highs), strict=True)
        if self.distance <= 0 or any(low >= high for low, high in ranges):
            raise ValueError("the intensity range is empty")
        for ends in (self.matched, self.steady):
            if not ends:
                continue
            lows, highs = ends
            if not lows or any(low >= high for low, high in zip(lows, highs, strict=True)):
                raise ValueError("the intensity range is empty")
        return self

    @cached_property
    def ranges(self) -> NDArray[np.float64]:
        """Low and high of each entry, (2, entries)."""
        return np.array([self.lows or (self.low,), self.highs or (self.high,)])

    @property
    def span(self) -> float:
        """High minus low of a typical slice."""
        return self.high - self.low

    def at(self, slices: ArrayLike | Iterable[float] | None = None) -> IntensityScaling:
        """Return the scaling of several slices, of one, or by default of a typical one.

        Slice numbers may be fractional.
        """
        sign = -1 if self.invert else 1
        if slices is None:
            return IntensityScaling(np.array(self.low), np.array(self.high), sign)
        has_entry_per_slice = (self.start, self.distance, self.centres) == (0, 1, ())
        if isinstance(slices, int) and has_entry_per_slice:  # nothing needs to be interpolated
            entry = min(max(slices, 0), self.ranges.shape[1] - 1)
            return IntensityScaling(self.ranges[0, entry, ...], self.ranges[1, entry, ...], sign)

        # Convert slice numbers to fractional indices of entries, and interpolate there.
        numbers = slices if np.isscalar(slices) else list(slices)  # type: ignore[arg-type]
        positions = (np.asarray(numbers, np.float64) - self.start) / self.distance
        if self.centres:
            positions = np.interp(positions, self.centres, np.arange(len(self.centres)))
        if self.linear:
            low, high = _interpolate_linearly(self.ranges, positions)
        else:
            low, high = interpolate_ranges(self.ranges, positions)
        shape = (-1, 1, 1) if positions.ndim else ()
        return IntensityScaling(np.reshape(low, shape), np.reshape(high, shape), sign)

    def single_image(self, entry: int) -> Intensity:
        """Return the intensity range of a single image of the stack."""
        low, high = self.ranges[:, min(entry, self.ranges.shape[1] - 1)].tolist()
        return Intensity(low=low, high=high, invert=self.invert)

    def with_ranges(self, ranges: ArrayLike) -> Intensity:
        """Return a copy with other `lows` and `highs`, given as (2, entries)."""
        lows, highs = _as_tuples(ranges)
        return self._replace(lows=lows, highs=highs)

    def with_matched(self, matched: ArrayLike, steady: ArrayLike) -> Intensity:
        """Return a copy with these ranges (2, entries); the matched ones also become `lows` and `highs`."""
        flickers = not np.array_equal(matched, steady)
        scaled = self.with_ranges(matched)
        return scaled._replace(matched=_as_tuples(matched), steady=_as_tuples(steady) if flickers else None)

    def without_matched(self) -> Intensity:
        """Return a copy without `matched` and `steady`."""
        return self._replace(matched=None, steady=None)

    def centred_at(self, centres: tuple[float, ...]) -> Intensity:
        """Return a copy whose entries lie at these positions along z."""
        return self._replace(centres=centres)

    def as_linear(self) -> Intensity:
        """Return a copy whose ranges are interpolated linearly."""
        return self._replace(linear=True)

    def _replace(self, **changes: Any) -> Intensity:
        """Return a changed copy; `model_copy` would keep the cached `ranges`."""
        fields = {name: getattr(self, name) for name in Intensity.model_fields}
        return Intensity.model_construct(**(fields | changes))

    def stretched(self, factor: float, start: float = 0.0) -> Intensity:
        """Return a copy for a volume with `factor` times as many slices, shifted by `start` slices."""
        return self._replace(distance=self.distance * factor, start=self.start * factor + start)

    def as_json(self) -> dict[str, Any]:
        """Return JSON data, without default values."""
        return self.model_dump(mode="json", exclude_defaults=True)


def _as_tuples(ranges: ArrayLike) -> Ranges:
    lows, highs = np.asarray(ranges, np.float64).tolist()
    return tuple(lows), tuple(highs)


def _interpolate_linearly(ranges: NDArray[np.float64], positions: NDArray[np.float64]) -> NDArray[np.float64]:
    return np.stack([np.interp(positions, np.arange(len(ends)), ends) for ends in ranges])


def interpolate_ranges(ranges: NDArray[np.float64], positions: NDArray[np.float64]) -> NDArray[np.float64]:
    """Interpolate ranges between slices by cubics, or linearly where a cubic would overshoot.

    The slope at a slice is a weighted mean of those on both sides, in which the flatter side counts more
    (Akima 1970, doi 10.1145/321607.321609, with MATLAB's makima weights), so that a range stays flat next to
    a jump. Interpolation is linear where a cubic would give a range less than half as wide as its neighbours.

    `ranges` is (2, N), low and high; the result is (2, *positions.shape), constant beyond the ends.
    """
    last = ranges.shape[1] - 1
    positions = np.clip(positions, 0, last)
    if not np.any(positions % 1):
        return ranges[:, positions.astype(int)]
    if last < 2:
        return _interpolate_linearly(ranges, positions)

    # Keep only the slices that the positions depend on.
    window_start = max(min(int(positions.min()), last - 1) - 2, 0)  # slopes depend on two slices on each side
    ranges = ranges[:, window_start : int(positions.max()) + 4]
    positions = positions - window_start
    last = ranges.shape[1] - 1

    # Extrapolate two further secants beyond each end.
    secants = np.diff(ranges)
    before = 2 * secants[:, :1] - secants[:, 1:2]
    after = 2 * secants[:, -1:] - secants[:, -2:-1]
    secants = np.concatenate(
        [2 * before - secants[:, :1], before, secants, after, 2 * after - secants[:, -1:]], 1
    )

    # The slope at a slice is a weighted mean of the secants to its left and right. Each is weighted by the
    # roughness on the opposite side.
    roughness = np.abs(np.diff(secants)) + np.abs(secants[:, 1:] + secants[:, :-1]) / 2
    left_weight = roughness[:, 2:]
    right_weight = roughness[:, :-2]
    total_weight = np.where(left_weight + right_weight > 0, left_weight + right_weight, 1)
    slopes = (left_weight * secants[:, 1:-2] + right_weight * secants[:, 2:-1]) / total_weight

    # Evaluate the cubic Hermite polynomial as a straight line plus a correction.
    start = np.minimum(positions.astype(int), last - 1)
    t = positions - start
    first = ranges[:, start]
    second = ranges[:, start + 1]
    linear = np.where(first == second, first, (1 - t) * first + t * second)  # exact at both ends
    rise = second - first
    curvature = (1 - t) * (slopes[:, start] - rise) - t * (slopes[:, start + 1] - rise)
    cubic = linear + t * (1 - t) * curvature

    # Fall back on the straight line where the range would become too narrow.
    min_span = np.minimum(first[1] - first[0], second[1] - second[0]) / 2
    result: NDArray[np.float64] = np.where(cubic[1] - cubic[0] >= min_span, cubic, linear)
    return result


@dataclass(frozen=True)
class IntensityScaling:
    """Intensity ranges that map to [-1, 1]: scalars, or (z, 1, 1); `sign` is -1 for inverted contrast."""

    low: NDArray[np.float64]
    high: NDArray[np.float64]
    sign: int = 1

    @property
    def span(self) -> NDArray[np.float64]:
        """High minus low."""
        return self.high - self.low

    def __getitem__(self, z: int) -> IntensityScaling:
        """Return the scaling of the z-th of several slices."""
        return IntensityScaling(self.low[z], self.high[z], self.sign)


def cast_to(values: NDArray[np.floating[Any]], dtype: np.dtype[Any]) -> NDArray[Any]:
    """Round and clip floating-point values to an integer type; other types are only converted."""
    if np.issubdtype(dtype, np.integer):
        limits = np.iinfo(dtype)
        return np.clip(np.rint(values), limits.min, limits.max).astype(dtype)
    return values.astype(dtype)


def firm_threshold(difference: NDArray[Any], tolerance: float | NDArray[Any]) -> NDArray[Any]:
    """Apply a firm threshold: 0 within `tolerance`, unchanged beyond twice that, and a ramp in between."""
    return difference * np.clip(np.abs(difference) / tolerance - 1, 0, 1)


def to_network_units(values: ArrayLike, scaling: IntensityScaling) -> NDArray[np.float32]:
    """Map intensities from [low, high] to [-1, 1], or [1, -1] if inverted, without clipping."""
    values = np.asarray(values)
    # floats may be far from 0, or tiny: their differences need float64 precision
    working_dtype = np.float64 if values.dtype.kind == "f" else np.float32
    factor = (scaling.sign * 2 / scaling.span).astype(working_dtype)
    scaled: NDArray[Any] = values.astype(working_dtype)
    scaled -= scaling.low.astype(working_dtype)
    scaled *= factor
    result: NDArray[np.float32] = scaled.astype(np.float32, copy=False)
    result -= np.float32(scaling.sign)
    return result


def from_network_units(values: ArrayLike, scaling: IntensityScaling) -> NDArray[np.float32]:
    """Map -1 to `low` and 1 to `high`, as float32 that is neither rounded nor clipped."""
    shifted: NDArray[np.float32] = np.asarray(values, np.float32) + np.float32(scaling.sign)
    return shifted * (scaling.sign * scaling.span / 2).astype(np.float32) + scaling.low.astype(np.float32)


def to_published_range(scaling: IntensityScaling, dtype: np.dtype[Any]) -> NDArray[np.float32]:
    """Return the gain and the offset, (2, ...), that convert network units to the authors' range.

    The authors map the ends of 8 bits to -1 and 1. Other types have no natural ends, since a detector may
    fill any part of them, so their measured range gets the contrast of the authors' scans.
    """
    middle = (scaling.low + scaling.high) / 2
    if dtype.itemsize == 1:
        limits = np.iinfo(dtype)
        width = limits.max - limits.min
        gain = scaling.span / width
        offset = scaling.sign * (middle - (limits.min + limits.max) / 2) / (width / 2)
    else:
        gain = np.full_like(middle, 1 / PUBLISHED_RANGE_RATIO)
        offset = np.zeros_like(middle)
    return np.array([gain, offset], np.float32)


def particle_mask(plane: NDArray[Any], scaling: IntensityScaling) -> NDArray[np.bool_]:
    """Return the mask (y, x) of particles: extremely bright or dark spots that are at least 2 pixels wide.

    A pixel is extreme if it exceeds `MAX_NETWORK_INPUT` in network units. Particles are hidden from networks,
    and keep their measured values. Single extreme pixels are not included, as they are detector defects.
    """
    with np.errstate(over="ignore", invalid="ignore"):
        if _is_moderate(to_network_units([[plane.min(), plane.max()]], scaling)):
            return np.zeros(plane.shape, np.bool_)
        outliers = np.abs(to_network_units(plane, scaling)) > MAX_NETWORK_INPUT
    from emdiffuse.imaging.morphology import dilate, remove_specks  # loads OpenCV

    return dilate(remove_specks(outliers), 1) & outliers


def _is_moderate(scaled: NDArray[np.float32]) -> bool:
    """Return whether values in network units have no NaN, and none beyond `MAX_NETWORK_INPUT`."""
    return bool(scaled.min(initial=0) >= -MAX_NETWORK_INPUT and scaled.max(initial=0) <= MAX_NETWORK_INPUT)


def network_input(
    values: ArrayLike, scaling: IntensityScaling, hides_fill: bool = False
) -> NDArray[np.float32]:
    """Map intensities (z, y, x) to network input: `to_network_units`, with outliers and padding inpainted.

    Voxels are hidden if they are not finite, or exceed `MAX_NETWORK_INPUT`. They take the median of nearby
    valid pixels, in several passes for larger spots. Remaining outliers are clipped; remaining NaN and
    padding (hidden runs of equal values) become 0.

    With `hides_fill`, all runs outside the range are hidden. That suits images, whose result copies them.
    Across a gap they must be continued instead, as they may be tissue that is clipped to black or white.
    """
    with np.errstate(over="ignore", invalid="ignore"):
        scaled = to_network_units(values, scaling)
    if not hides_fill and _is_moderate(scaled):
        return scaled
    magnitude = np.abs(scaled)
    hidden = ~(magnitude <= MAX_NETWORK_INPUT)  # the negation also catches NaN
    padding = np.stack([fill_mask(plane) for plane in np.asarray(values)])
    padding &= (magnitude > 1) if hides_fill else hidden
    hidden |= padding
    if not hidden.any():
        return scaled

    # Inpaint them from the outside in. Padding and NaN get only the first pass.
    valid = np.where(hidden, np.nan, scaled)
    for _ in range(INPAINT_PASSES):
        indices, medians = _neighbourhood_medians(valid, hidden)
        valid[indices] = medians
        hidden[indices] = False
        hidden &= ~(padding | np.isnan(scaled))
        if not hidden.any():
            break

    # Clip the outliers that remain, and set the remaining padding to 0.
    clipped = np.clip(
        np.nan_to_num(np.where(padding, np.nan, scaled), nan=0.0), -MAX_NETWORK_INPUT, MAX_NETWORK_INPUT
    )
    return np.where(np.isnan(valid), clipped, valid)


def _neighbourhood_medians(
    valid: NDArray[np.float32], hidden: NDArray[np.bool_]
) -> tuple[tuple[NDArray[np.int64], ...], NDArray[np.float32]]:
    """Return the indices of hidden pixels with valid (not NaN) neighbours, and the medians of these."""
    from emdiffuse.imaging.morphology import dilate  # loads OpenCV, which few stages need

    offsets = np.arange(2 * MEDIAN_RADIUS + 1)
    near_valid = np.stack([dilate(~np.isnan(plane), MEDIAN_RADIUS) for plane in valid])
    indices = np.nonzero(hidden & near_valid)
    medians = np.empty(len(indices[0]), np.float32)
    margin = (MEDIAN_RADIUS, MEDIAN_RADIUS)
    padded = np.pad(valid, ((0, 0), margin, margin), constant_values=np.nan)
    batch_size = 2**16
    for start in range(0, len(medians), batch_size):
        batch = slice(start, start + batch_size)
        z, y, x = (axis[batch, None, None] for axis in indices)
        windows = padded[z, y + offsets[:, None], x + offsets]  # (pixel, window row, window column)
        medians[batch] = np.nanmedian(windows, axis=(1, 2))
    return indices, medians
