"""Derive each slice's intensity range from its statistics, and find slices that cannot be trusted.

* The *range* of a slice is the pair of low and high intensities by which it is normalised. The ranges of N
  slices form an array (2, N).
* A separate image has its own range, which ignores particles (gold, precipitates). The slices of a volume
  get their ranges from `matched_ranges`. That ignores a slice whose range is widened by only a part of its
  field, as by charging (`find_locally_changed`).
* A *doubtful* slice is identical to the previous one, uniform between slices that are not, or faint or
  saturated between slices that show the specimen. Elsewhere, such a slice may be plain resin or padding.
* These decisions depend only on the slices nearby (`SLICES_PER_PART`), so any part of a volume can be
  processed alone (`on_demand`).
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.result_warnings import warn_of_result
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.stores.intensity import MAX_NETWORK_INPUT

TYPICAL_SLICE_COUNT = 16
"""Number of evenly spaced slices that represent a volume, or a part of it."""
SLICES_PER_PART = 64
"""Slices are judged in parts of this length, by the typical slices of that part and the adjacent ones."""
BLANK_RANGE_FRACTION = 0.05
"""A slice whose range is at most this fraction of the median slice's is blank."""
FAINT_RANGE_FRACTION = 0.2
"""A slice whose range is below this fraction of the median slice's is faint."""
MAX_EXTRA_CLIPPING = 0.5
"""A slice is saturated if its clipped fraction exceeds the median slice's by this much."""
MIN_GREY_LEVELS = 24
"""Number of grey levels between low and high below which a warning is given."""
MIN_ASYMMETRY = 1.3
"""Factor by which one side of a range must grow more than the other for the change to count as local."""
COMPARISON_RADIUS = 3
"""Number of slices on each side with which a slice is compared."""
MAX_RANGE_GROWTH = 2.5
"""A range that grows by more than this factor marks the beginning of the specimen in its resin."""
EMPTY_ENDS = "ends"
"""Key of the uniform slices before and after the specimen, which are kept."""


@dataclass(frozen=True)
class SliceStatistics:
    """Intensity statistics of a slice.

    * low, high: the intensity range; NaN if too few pixels show specimen.
    * lowest, highest: the extremes of the sampled pixels; 0 if there are none.
    * clipped: the fraction of pixels at the more frequent extreme.
    * digest: a fingerprint of the values.
    * tissue: the intensity range without particles.
    * extent: the intensity range including even the rarest particles.
    * median: the median of the pixels that show specimen; NaN in a small field.
    * cells: the fields of `same_tissue.BlockStatistics`, (3, cells).
    """

    low: float
    high: float
    lowest: float
    highest: float
    clipped: float
    digest: int
    tissue: tuple[float, float]
    extent: tuple[float, float]
    median: float = np.nan
    cells: NDArray[np.float64] = field(default_factory=lambda: np.empty((3, 0)), compare=False)

    @property
    def width(self) -> float:
        """Width of the intensity range; 0 if there is none."""
        return float(np.nan_to_num(self.high - self.low))


@dataclass(frozen=True)
class TypicalSlice:
    """The median width of the intensity range, and the median clipped fraction, of a volume's slices.

    `sampled` holds the statistics of the `typical_slices` by their numbers.
    """

    width: float
    clipped: float
    sampled: Mapping[int, SliceStatistics]

    @classmethod
    def of(cls, sampled: Mapping[int, SliceStatistics]) -> TypicalSlice:
        """Compute the medians from the statistics of the `typical_slices`."""
        width, clipped = np.median([(plane.width, plane.clipped) for plane in sampled.values()], axis=0)
        return cls(float(width), float(clipped), sampled)

    def flanking_slices(self, z: int) -> list[SliceStatistics]:
        """Return the nearest non-uniform sampled slices before and after `z`, or none if one is lacking."""
        usable = [number for number, plane in self.sampled.items() if plane.width]
        sides = [n for n in usable if n < z][-1:] + [n for n in usable if n > z][:1]
        return [self.sampled[n] for n in sides] if len(sides) == 2 else []

    def is_inside_specimen(self, z: int) -> bool:
        """Return whether the sampled slices on both sides of slice `z` show the specimen."""
        sides = self.flanking_slices(z)
        return bool(sides) and all(
            plane.width >= FAINT_RANGE_FRACTION * self.width and not self.is_saturated(plane)
            for plane in sides
        )

    def is_saturated(self, plane: SliceStatistics) -> bool:
        """Return whether much more of a slice is clipped than is usual."""
        return plane.clipped > MAX_EXTRA_CLIPPING + self.clipped


def typical_slices(slices: range) -> list[int]:
    """Return the indices of evenly spaced slices that represent a range of slices."""
    return [
        slices[int(index)]
        for index in np.unique(np.linspace(0, len(slices) - 1, TYPICAL_SLICE_COUNT).round())
    ]


def find_doubtful_slices(
    slices: Mapping[int, SliceStatistics],
    count: int,
    typical_of: Callable[[range], TypicalSlice],
    missing: Collection[int] = (),
) -> dict[str, list[int]]:
    """Return the indices of the doubtful slices by reason: "blank", "repeated", "saturated" or `EMPTY_ENDS`.

    * slices: the statistics of the slices to judge, by index.
    * count: the number of slices in the whole volume.
    * typical_of: returns the typical statistics of a range of slices.
    * missing: the slices to skip.
    """

    @cache
    def typical_around(part: int) -> TypicalSlice:
        return typical_of(
            range(max((part - 1) * SLICES_PER_PART, 0), min((part + 2) * SLICES_PER_PART, count))
        )

    by_reason: dict[str, list[int]] = {EMPTY_ENDS: [], "blank": [], "repeated": [], "saturated": []}
    previous_digest = None
    for z, plane in slices.items():
        if z in missing:
            continue
        typical = typical_around(z // SLICES_PER_PART)
        if not plane.width and not typical.flanking_slices(z):
            by_reason[EMPTY_ENDS].append(z)
        elif not plane.width or (
            plane.width <= BLANK_RANGE_FRACTION * typical.width and typical.is_inside_specimen(z)
        ):
            by_reason["blank"].append(z)
        elif plane.digest == previous_digest:
            by_reason["repeated"].append(z)
        elif typical.is_saturated(plane) and typical.is_inside_specimen(z):
            by_reason["saturated"].append(z)
        previous_digest = plane.digest
    return by_reason


def image_ranges(images: Sequence[SliceStatistics]) -> NDArray[np.float64]:
    """Return the scaling range (2, N) of separate images."""
    raw = raw_ranges(images, images=True)
    extremes = np.array([(image.lowest, image.highest) for image in images]).T
    # A uniform image has no range, so it gets one around its value that is wide enough to survive rounding.
    lowest, highest = extremes
    rounding = 1e-6 * np.abs(lowest)
    padding = np.where(lowest == highest, np.maximum(0.5, rounding), 0.0)
    return round_ranges(np.where(np.isnan(raw), extremes + padding * [[-1], [1]], raw))


def round_ranges(ranges: Iterable[NDArray[np.float64]]) -> NDArray[np.float64]:
    """Return ranges (2, N) with the nine digits that a store keeps."""
    return np.array([[float(f"{end:.9g}") for end in side] for side in ranges])


def find_locally_changed(slices: Sequence[SliceStatistics], usable: Sequence[int]) -> NDArray[np.bool_]:
    """Return a mask (N,) of the slices whose range is much wider on one side than that of two nearby ones.

    A change of brightness or contrast affects the halves of the range below and above the median alike. If
    only one half grows, a part of the field has changed, and scaling by this range would give all other
    tissue of the slice another brightness. Only the `usable` slices are compared.
    """
    levels = np.full((3, len(slices)), np.nan)
    for z in usable:
        levels[:, z] = slices[z].low, slices[z].median, slices[z].high

    # How much the dark and the bright half of each range exceed those of each nearby slice.
    padded = np.pad(levels, ((0, 0), (COMPARISON_RADIUS, COMPARISON_RADIUS)), constant_values=np.nan)
    own = levels[..., None]  # (low, median or high; N; 1)
    others = sliding_window_view(padded, 2 * COMPARISON_RADIUS + 1, axis=1)  # (3, N, neighbour)
    with np.errstate(all="ignore"):
        growth = np.diff(own, axis=0) / np.diff(others, axis=0)  # (dark or bright half, N, neighbour)

    # One half must have grown more than the other, and by moving its own end rather than the median.
    end_movement = np.abs(own - others)[::2]  # of the low end and of the high end
    other_half_growth = growth[::-1]
    other_end_movement = end_movement[::-1]
    wider = growth > MIN_ASYMMETRY * np.maximum(other_half_growth, 1)
    wider &= end_movement > 2 * other_end_movement
    wider &= own[2] - own[0] < MAX_RANGE_GROWTH * (others[2] - others[0])  # the widths of the whole ranges
    neighbours_exceeded = wider.sum(axis=2)
    return np.asarray((neighbours_exceeded >= 2).any(axis=0))


def raw_ranges(slices: Sequence[SliceStatistics], images: bool = False) -> NDArray[np.float64]:
    """Return each slice's own range, (2, N); NaN where almost all pixels are equal, or fill."""
    raw = np.array([plane.tissue if images else (plane.low, plane.high) for plane in slices]).T
    raw[:, ~(raw[0] < raw[1])] = np.nan
    return raw


def apply_particle_option(
    slices: Sequence[SliceStatistics], restored: bool, where: str
) -> list[SliceStatistics]:
    """Widen each image's range to include its particles if they are `restored`; otherwise warn of any."""
    if restored:
        return [replace(plane, tissue=plane.extent) for plane in slices]
    # Both ranges are (2, N). Warn if the particles, scaled so that the tissue spans -1 to 1, exceed what a
    # network accepts.
    tissue, extent = np.array([(plane.tissue, plane.extent) for plane in slices]).transpose(1, 2, 0)
    if (2 * np.abs(extent - tissue.mean(0)) > MAX_NETWORK_INPUT * np.ptp(tissue, axis=0)).any():
        warn_once(
            "%s: particles far brighter or darker than the tissue keep their values; `particles: restore` "
            "denoises them too",
            where,
        )
    return list(slices)


def warn_low_contrast(
    where: str, raw: NDArray[np.float64], used: NDArray[np.float64], dtype: np.dtype[Any]
) -> None:
    """Warn about slices that have little contrast or few grey levels.

    * where: the name of the data, for the message.
    * raw: each slice's own range, (2, N).
    * used: the width of the range by which each slice is scaled, (N,).
    """
    widths = raw[1] - raw[0]
    few_levels = dtype.kind in "iu" and used < MIN_GREY_LEVELS
    faint = np.flatnonzero((widths < FAINT_RANGE_FRACTION * used) | few_levels)
    if len(faint):
        widest = float(np.nan_to_num(widths[faint]).max())
        advice = "unless they are empty, check their contrast, because lost detail cannot be restored"
        if np.any(few_levels):
            advice = "the result is rounded to whole numbers too, unless the input is converted to float32"
        slices = f"slices {abbreviated_list(faint.tolist())} (counted from 0)"
        warn_of_result(where, f"{slices} use little of the intensity range: {widest:.3g} at most; {advice}")
