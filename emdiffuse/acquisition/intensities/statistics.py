"""Measure the intensities of every slice of a dataset, in one pass.

* A slice is measured in parts (`_measured_parts`): all of a small slice, evenly spaced windows of a large
  one. Only the pixels on a regular grid are kept: at most about `MAX_SAMPLES`.
* Pixels without specimen are ignored: values that are not finite, *fill* (areas padded with a constant), and
  the *data bar* (the microscope's strip of text below the image).
* The range of a slice is that between the 0.5 and 99.5 percentiles of the rest. These depend on which
  structures are present rather than on how much of each, and are robust to outliers.
* Rare bright or dark objects that lie on tissue are *particles*, such as gold. On an empty background, such
  objects are the specimen itself, and the range includes them.
* `ranges` interprets the measurements.
"""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field
from functools import reduce
from math import ceil, prod, sqrt
from operator import xor
from typing import Any, NamedTuple

import numpy as np
import xxhash
from numpy.typing import NDArray

from emdiffuse.acquisition.intensities.matched_ranges import matched_ranges, usable_slices
from emdiffuse.acquisition.intensities.ranges import (
    FAINT_RANGE_FRACTION,
    SliceStatistics,
    TypicalSlice,
    find_doubtful_slices,
    find_locally_changed,
    image_ranges,
    raw_ranges,
    typical_slices,
    warn_low_contrast,
)
from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.same_tissue import measure_cells
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.threads import map_in_threads
from emdiffuse.stores.array import CHUNK_SHAPE, SHARD_SHAPE, Box, shard_shape
from emdiffuse.stores.intensity import Intensity

LOW_PERCENTILE = 0.5
"""Percentile at the low end of an intensity range."""
HIGH_PERCENTILE = 99.5
"""Percentile at its high end."""
MAX_SAMPLES = 2**16
"""Approximate maximum number of pixels that are sampled from a slice."""
MEASURED_SHARDS_PER_SIDE = 4
"""Slices of up to this many shards (files of the store) per side are measured in full. Larger ones are
measured in windows of about the same total area."""
MIN_SPECIMEN_FRACTION = 0.01
"""Fraction of specimen pixels from which a slice is measured."""
MIN_SPECIMEN_SAMPLES = 64
"""Number of samples that a smaller specimen needs to be measured."""
MAX_MODE_FRACTION = 0.2
"""If one value makes up this fraction of those samples or more, they show lettering rather than tissue."""
MIN_MEDIAN_SAMPLES = 112**2
"""Fewest samples for which a slice gets a median, which `ranges.find_locally_changed` needs. In smaller
fields, ordinary structures move one end of the range from slice to slice."""
PARTICLE_PERCENT = 5.0
"""Percentage of the darkest and of the brightest pixels of an image that may be particles."""
PARTICLE_DISTANCE_FACTOR = 4.0
"""Particles are further from the median than the other pixels on their side by more than this factor."""
BLOCK_SIDE = 8
"""Side of the blocks whose means are compared to detect structure, in pixels."""
MIN_TISSUE_STRUCTURE = 2.5
"""Factor by which these means vary more on tissue than they would with white noise alone."""
MEDIAN_NORMAL_DIFFERENCE = 0.954
"""Median absolute difference of two independent standard normal values."""
FILL_EDGE_WIDTH = 8
"""Width of the zone beside fill in which an alignment may have mixed it with the tissue, in pixels."""


class _PartSample(NamedTuple):
    """The samples from one part of a slice.

    * values: the finite pixels on the sampling grid.
    * fill, edge: masks of those values that are fill, and of those that lie near fill.
    * structure: how much neighbouring blocks differ, relative to white noise.
    * cells: the statistics of small squares, by which `same_tissue` compares consecutive slices.
    * digest: a fingerprint of values and positions; parts are combined by exclusive or.
    """

    values: NDArray[Any]
    fill: NDArray[np.bool_]
    edge: NDArray[np.bool_]
    structure: NDArray[np.float64]
    cells: NDArray[np.float64]
    digest: int


def _measured_parts(shape: Sequence[int]) -> list[tuple[slice, slice]]:
    """Return the parts (y, x) of every slice that are measured, for a volume of this shape (z, y, x).

    In a small slice, each part is a whole shard. In a large one, it is the top left corner of one of some
    evenly spaced shards.
    """
    sides = []
    for length, step in zip(shape[1:], shard_shape(shape)[1:], strict=True):
        shard_count = ceil(length / step)
        part_count = min(shard_count, 4 * MEASURED_SHARDS_PER_SIDE)
        if shard_count <= MEASURED_SHARDS_PER_SIDE:
            size = step
        else:
            # The parts share the measured length, and each is rounded down to whole chunks.
            size = MEASURED_SHARDS_PER_SIDE * step // part_count // CHUNK_SHAPE[1] * CHUNK_SHAPE[1]
        # Divide the axis into `part_count` equal intervals, and take the shard at the middle of each.
        starts = [(2 * i + 1) * shard_count // (2 * part_count) * step for i in range(part_count)]
        sides.append([slice(start, min(start + size, length)) for start in starts])
    return [(y, x) for y in sides[0] for x in sides[1]]


def measure_intensities(
    read: Callable[[slice, slice], NDArray[Any]], shape: Sequence[int], valid: Box
) -> list[SliceStatistics]:
    """Measure the `valid` part of some slices of a stack; `read` returns their given rows and columns."""
    parts = [
        [_sample_part(plane, (y.start, x.start), shape[1:], valid) for plane in read(y, x)]
        for y, x in _measured_parts(shape)
    ]
    return list(map_in_threads(_statistics_from_samples, zip(*parts, strict=True)))


def measure_image(image: NDArray[Any]) -> SliceStatistics:
    """Measure an image (y, x) in one part."""
    whole = tuple(slice(side) for side in image.shape)
    return _statistics_from_samples([_sample_part(image, corner=(0, 0), size=image.shape, valid=whole)])


def finite_extremes(plane: NDArray[Any]) -> tuple[float, float]:
    """Return the extremes of the finite pixels; (inf, -inf) if there are none."""
    finite = plane[np.isfinite(plane)] if plane.dtype.kind == "f" else plane
    return (float(finite.min()), float(finite.max())) if finite.size else (np.inf, -np.inf)


def _sample_part(
    plane: NDArray[Any], corner: tuple[int, int], size: Sequence[int], valid: Box
) -> _PartSample:
    """Sample one part of a slice.

    * plane: the pixels (y, x) of the part.
    * corner: the position (y, x) of its first pixel in the slice.
    * size: the shape of the whole slice.
    * valid: the region of the slice without its data bar.
    """
    measured_sides = [
        min(side, MEASURED_SHARDS_PER_SIDE * shard_side)
        for side, shard_side in zip(size, SHARD_SHAPE[1:], strict=False)
    ]
    step = ceil(sqrt(prod(measured_sides) / MAX_SAMPLES))
    digest = xxhash.xxh3_128(repr(list(corner)).encode())
    digest.update(np.ascontiguousarray(plane).data)
    rows, columns = (max(side.stop - start, 0) for side, start in zip(valid, corner, strict=True))
    plane = plane[:rows, :columns]  # the data bar follows the image
    # The sampled pixels are those whose coordinates in the whole slice are multiples of `step`.
    grid = tuple(slice(-start % step, None, step) for start in corner)
    filled = fill_mask(plane)
    near_fill = _near_fill(filled)
    finite = np.isfinite(plane[grid])
    return _PartSample(
        values=plane[grid][finite],
        fill=filled[grid][finite],
        edge=near_fill[grid][finite],
        structure=_structure_ratios(plane, step),
        cells=measure_cells(plane, near_fill, step),
        digest=digest.intdigest(),
    )


def _near_fill(filled: NDArray[np.bool_]) -> NDArray[np.bool_]:
    """Return the mask of the pixels within `FILL_EDGE_WIDTH` of fill."""
    if not filled.any():
        return filled
    from emdiffuse.imaging.morphology import dilate  # loads OpenCV, which few images need

    return dilate(filled, FILL_EDGE_WIDTH)


def _structure_ratios(plane: NDArray[Any], step: int) -> NDArray[np.float64]:
    """Return how much the means of horizontally adjacent blocks differ, relative to the noise within them.

    Only every `step`-th row of blocks is used. The median of the ratios is 1 for white noise.
    """
    rows, columns = (side // BLOCK_SIDE for side in plane.shape)
    whole_blocks = plane[: rows * BLOCK_SIDE, : columns * BLOCK_SIDE]
    blocks = whole_blocks.reshape(rows, BLOCK_SIDE, columns, BLOCK_SIDE)[::step]  # (row, y, column, x)
    # Reorder to (y, x, row, column), because sums over the first axes are fastest.
    pixels = blocks.transpose(1, 3, 0, 2).astype(np.float64, order="C")
    with np.errstate(all="ignore"):
        means = pixels.mean(axis=(0, 1))
        noise = pixels.std(axis=(0, 1))
        pair_noise = np.minimum(noise[:, 1:], noise[:, :-1])
        # With white noise, the mean of a block has a standard deviation of noise / BLOCK_SIDE.
        ratios = BLOCK_SIDE * np.abs(np.diff(means)) / (MEDIAN_NORMAL_DIFFERENCE * pair_noise)
    return np.asarray(ratios[np.isfinite(ratios)])


def _statistics_from_samples(samples: Sequence[_PartSample]) -> SliceStatistics:
    """Measure a slice from the samples of all its parts."""
    *arrays, digests = zip(*samples, strict=True)
    values, fill, edge, structure, cells = (np.concatenate(parts, -1) for parts in arrays)

    # Find the range of the specimen, and its variants without particles (`tissue`) and with all (`extent`).
    low = high = np.nan
    tissue = extent = (np.nan, np.nan)
    specimen = _specimen_values(values, fill, edge)
    # Percentiles of sorted values are found several times as fast, and NumPy sorts floats fastest.
    ordered = np.sort(specimen.astype(np.promote_types(specimen.dtype, np.float32))).astype(specimen.dtype)
    if len(specimen) > MIN_SPECIMEN_FRACTION * len(values) or _is_small_specimen(specimen):
        low, high = _percentile_range(ordered)
        extent = _range_with_particles(specimen, low, high)
        if not structure.size or np.median(structure) > MIN_TISSUE_STRUCTURE:
            tissue = _range_without_particles(ordered, low, high)
        else:
            # The background is empty, so rare objects are the specimen. Include them if they stand far out.
            if extent[1] - extent[0] > 2 * (high - low):
                low, high = extent
            tissue = (low, high)

    # Find the extremes, and how many pixels are clipped at them.
    extremes = (0.0, 0.0)
    clipped = 1.0
    if len(values):
        extremes = (float(values.min()), float(values.max()))
        clipped = max(float(np.mean(values == extreme)) for extreme in extremes)
    median = float(np.median(ordered)) if len(specimen) >= MIN_MEDIAN_SAMPLES else np.nan
    return SliceStatistics(low, high, *extremes, clipped, reduce(xor, digests), tissue, extent, median, cells)


def _specimen_values(values: NDArray[Any], fill: NDArray[np.bool_], edge: NDArray[np.bool_]) -> NDArray[Any]:
    """Return the samples that are neither fill, nor evidently a mixture of fill and tissue at its edge."""
    inner = values[~edge]
    if 2 * len(inner) <= np.count_nonzero(~fill):  # the fill is scattered, as in an image of few counts
        return np.asarray(values[~fill])
    lowest = np.float64(inner.min())
    highest = np.float64(inner.max())
    margin = (highest - lowest) / 4
    mixed = (values < lowest - margin) | (values > highest + margin)
    return np.asarray(values[~fill & ~mixed])


def _is_small_specimen(values: NDArray[Any]) -> bool:
    """Return whether the few samples on a blank canvas show tissue, rather than lettering or hot pixels."""
    if len(values) < MIN_SPECIMEN_SAMPLES:
        return False
    return bool(np.unique(values, return_counts=True)[1].max() < MAX_MODE_FRACTION * len(values))


def _range_with_particles(specimen: NDArray[Any], low: float, high: float) -> tuple[float, float]:
    """Widen an intensity range to every object that covers two consecutive samples, unlike a hot pixel."""
    pairs = specimen[1:], specimen[:-1]
    darkest = np.maximum(*pairs).astype(float)
    brightest = np.minimum(*pairs).astype(float)
    return float(darkest.min(initial=low)), float(brightest.max(initial=high))


def _range_without_particles(specimen: NDArray[Any], low: float, high: float) -> tuple[float, float]:
    """Narrow an intensity range to exclude particles."""
    percentiles = np.percentile(specimen, [PARTICLE_PERCENT, 50, 100 - PARTICLE_PERCENT])
    dark, middle, bright = percentiles.astype(float)
    lower_limit = middle - PARTICLE_DISTANCE_FACTOR * (middle - dark)
    upper_limit = middle + PARTICLE_DISTANCE_FACTOR * (bright - middle)
    if not (dark < middle < bright) or (lower_limit <= low and high <= upper_limit):
        return low, high
    return _percentile_range(specimen[(specimen >= lower_limit) & (specimen <= upper_limit)])


def _percentile_range(values: NDArray[Any]) -> tuple[float, float]:
    low, high = np.percentile(values, [LOW_PERCENTILE, HIGH_PERCENTILE], method="inverted_cdf")
    return float(low), float(high)


@dataclass
class StackStatistics:
    """The intensity statistics of a volume or a stack of images.

    * slices: the statistics of each slice.
    * ends: the lowest and highest finite value of all slices.
    * digests: the digest of each slice, if the slices are stored.
    """

    dtype: np.dtype[Any]
    slices: list[SliceStatistics] = field(default_factory=list)
    ends: tuple[float, float] = (np.inf, -np.inf)
    digests: Sequence[str] = ()

    def add_image(self, image: NDArray[Any]) -> None:
        """Add an image (y, x) as the next slice."""
        self.slices.append(measure_image(image))
        lowest, highest = finite_extremes(image)
        self.ends = min(self.ends[0], lowest), max(self.ends[1], highest)

    @property
    def typical(self) -> TypicalSlice:
        """The reference statistics of the volume."""
        return self._typical_slice(range(len(self.slices)))

    def _typical_slice(self, slices: range) -> TypicalSlice:
        return TypicalSlice.of({z: self.slices[z] for z in typical_slices(slices)})

    def doubtful(self, missing: Collection[int] = ()) -> dict[str, list[int]]:
        """Return the blank, repeated and saturated slices by reason; see `ranges.find_doubtful_slices`."""
        return find_doubtful_slices(
            dict(enumerate(self.slices)), len(self.slices), self._typical_slice, missing
        )

    def locally_changed(self, missing: Collection[int]) -> list[int]:
        """Return the indices of the slices with a one-sided range; see `ranges.find_locally_changed`."""
        min_width = FAINT_RANGE_FRACTION * self.typical.width
        usable = [z for z in usable_slices(self.slices, missing) if self.slices[z].width >= min_width]
        return np.flatnonzero(find_locally_changed(self.slices, usable)).tolist()

    def extremes(self, where: str) -> tuple[float, float]:
        """Return the lowest and highest finite value; refuse data that are constant or have none."""
        lowest, highest = self.ends
        if lowest > highest:
            raise DataError(f"{where}: no voxel is a finite number; there is no image")
        if lowest == highest:
            raise DataError(f"{where}: every voxel is {lowest:g}; there is no image")
        return lowest, highest

    def intensity(
        self, where: str, *, images: bool = False, missing: Collection[int] = (), invert: bool = False
    ) -> Intensity:
        """Return the intensity ranges of all slices, as they are stored in the metadata.

        * where: the name of the data, for messages.
        * images: whether each slice is a separate image with its own range, rather than part of a volume.
        * missing: the slices that are ignored in a volume.
        * invert: whether networks see the contrast inverted.
        """
        lowest, highest = self.extremes(where)
        raw = raw_ranges(self.slices, images)
        if images:
            ranges = image_ranges(self.slices)
            warn_low_contrast(where, raw, ranges[1] - ranges[0], self.dtype)
            low, high = np.median(ranges, axis=1).tolist()
            intensity = Intensity(minimum=lowest, maximum=highest, low=low, high=high, invert=invert)
            return intensity if (ranges == ranges[:, :1]).all() else intensity.with_ranges(ranges)

        # In a volume, `matched` ranges follow the brightness flicker of each slice, and `steady` ones do not.
        matched, steady = matched_ranges(self.slices, missing)
        raw[:, sorted(missing)] = np.nan
        warn_low_contrast(where, raw, np.maximum(matched[1] - matched[0], self.typical.width), self.dtype)
        low, high = np.median(np.where(np.isnan(raw), matched, raw), axis=1).tolist()
        intensity = Intensity(minimum=lowest, maximum=highest, low=low, high=high, invert=invert)
        return intensity.with_matched(matched, steady)
