"""Measure the intensities of every slice of a dataset, in one pass.

* A slice is measured in parts (`_parts_of`): all of a small slice, evenly spaced windows of a large one. Only
  the pixels on a regular grid are kept: at most about `SAMPLES`.
* Pixels without specimen are ignored: values that are not finite, fill (`imaging.fill`), and pixels outside
  the rectangle of the image (a data bar).
* The range of a slice is that between the 0.5 and 99.5 percentiles of the rest. These depend on which
  structures are present rather than on how much of each, and are robust to outliers.
* Rare bright or dark objects are particles if they lie on tissue. On an empty ground they are the specimen,
  and the range includes them.
* `ranges` interprets the measurements.
"""

from __future__ import annotations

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
    FAINT,
    SliceStatistics,
    TypicalSlice,
    doubtful,
    locally_changed,
    ranges_of,
    raw_ranges,
    typical_slices,
    warn_low_contrast,
)
from emdiffuse.imaging.fill import fill
from emdiffuse.imaging.same_tissue import measure_cells
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.array import CHUNK, SHARD, Box, shard_shape
from emdiffuse.stores.intensity import Intensity

LOW, HIGH = 0.5, 99.5
SAMPLES = 2**16
PARTS = 4
"""Slices of up to this many shards a side are measured in full, larger ones in windows of equal area."""
MIN_SPECIMEN = 0.01
"""Fraction of specimen pixels from which a slice is measured."""
FEWEST_SAMPLES, COMMONEST = 64, 0.2
"""A smaller specimen needs so many samples. In lettering, one value makes up more than this share of them."""
STEADY_SAMPLES = 112**2
"""In fewer pixels, ordinary structures move one end of the range from slice to slice."""
PARTICLES = 5.0
"""Percentage of the darkest and of the brightest pixels of an image that may be particles."""
FAR = 4.0
"""Particles are further from the median than the other pixels on their side by more than this factor."""
BLOCK, STRUCTURE = 8, 2.5
"""Side of blocks, and how much more their means vary on tissue than they would with white noise alone."""
EDGE = 8
"""Width of the zone beside fill in which an alignment may have mixed it with the tissue, in pixels."""


class _Sample(NamedTuple):
    """What is kept of one part of a slice.

    * values, fill, edge: the finite pixels on the sampling grid, which are fill, and which lie near fill.
    * structure: how much neighbouring blocks differ, relative to white noise.
    * cells: see `same_tissue`.
    * digest: a fingerprint of values and positions; parts are combined by exclusive or.
    """

    values: NDArray[Any]
    fill: NDArray[np.bool_]
    edge: NDArray[np.bool_]
    structure: NDArray[np.float64]
    cells: NDArray[np.float64]
    digest: int


def _parts_of(shape: Sequence[int]) -> list[tuple[slice, slice]]:
    """Return the parts (y, x) of every slice that are measured, for a volume of this shape (z, y, x).

    Each is a shard of a small slice, or the first corner of one of the evenly spaced shards of a large one.
    """
    sides = []
    for length, step in zip(shape[1:], shard_shape(shape)[1:], strict=True):
        count = ceil(length / step)
        most = min(count, 4 * PARTS)
        size = step if count <= PARTS else PARTS * step // most // CHUNK[1] * CHUNK[1]
        starts = [(2 * i + 1) * count // (2 * most) * step for i in range(most)]
        sides.append([slice(start, min(start + size, length)) for start in starts])
    return [(y, x) for y in sides[0] for x in sides[1]]


def measure(
    read: Callable[[slice, slice], NDArray[Any]], shape: Sequence[int], valid: Box
) -> list[SliceStatistics]:
    """Measure the `valid` part of some slices of a stack; `read` returns their given rows and columns."""
    parts = [
        [_sample(plane, (y.start, x.start), shape[1:], valid) for plane in read(y, x)]
        for y, x in _parts_of(shape)
    ]
    return [_measured(samples) for samples in zip(*parts, strict=True)]


def measure_image(image: NDArray[Any]) -> SliceStatistics:
    """Measure an image (y, x) in one part."""
    return _measured([_sample(image, (0, 0), image.shape, tuple(map(slice, image.shape)))])


def extremes_of(plane: NDArray[Any]) -> tuple[float, float]:
    """Return the extremes of the finite pixels; (inf, -inf) if there are none."""
    finite = plane[np.isfinite(plane)] if plane.dtype.kind == "f" else plane
    return (float(finite.min()), float(finite.max())) if finite.size else (np.inf, -np.inf)


def _sample(plane: NDArray[Any], corner: tuple[int, int], size: Sequence[int], valid: Box) -> _Sample:
    """Sample the part of a slice of a `size` (y, x) that begins at a `corner`."""
    step = ceil(sqrt(prod(map(min, size, (PARTS * side for side in SHARD[1:]))) / SAMPLES))
    digest = xxhash.xxh3_128(repr(list(corner)).encode())
    digest.update(np.ascontiguousarray(plane).data)
    rows, columns = (max(side.stop - start, 0) for side, start in zip(valid, corner, strict=True))
    plane = plane[:rows, :columns]  # the data bar follows the image
    grid = tuple(slice(-start % step, None, step) for start in corner)
    filled = fill(plane)
    near_fill = _near(filled)
    finite = np.isfinite(plane[grid])
    return _Sample(
        values=plane[grid][finite],
        fill=filled[grid][finite],
        edge=near_fill[grid][finite],
        structure=_structure(plane, step),
        cells=measure_cells(plane, near_fill, step),
        digest=digest.intdigest(),
    )


def _near(filled: NDArray[np.bool_]) -> NDArray[np.bool_]:
    """Return the mask of the pixels within `EDGE` of fill."""
    if not filled.any():
        return filled
    from emdiffuse.imaging.morphology import dilate  # loads OpenCV, which few images need

    return dilate(filled, EDGE)


def _structure(plane: NDArray[Any], step: int) -> NDArray[np.float64]:
    """Return how much neighbouring blocks differ, in every `step`-th row; the median is 1 for white noise."""
    rows, columns = (side // BLOCK for side in plane.shape)
    blocks = plane[: rows * BLOCK, : columns * BLOCK].reshape(rows, BLOCK, columns, BLOCK)[::step]
    pixels = blocks.transpose(1, 3, 0, 2).astype(np.float64, "C")  # sums over the first axes are fastest
    with np.errstate(all="ignore"):
        means = pixels.mean((0, 1))
        noise = pixels.std((0, 1))
        ratios = BLOCK * np.abs(np.diff(means)) / (0.954 * np.minimum(noise[:, 1:], noise[:, :-1]))
    return np.asarray(ratios[np.isfinite(ratios)])


def _measured(samples: Sequence[_Sample]) -> SliceStatistics:
    """Measure a slice from the samples of all its parts."""
    *arrays, digests = zip(*samples, strict=True)
    values, fill, edge, structure, cells = (np.concatenate(parts, -1) for parts in arrays)
    tissue = extent = low, high = np.nan, np.nan
    clipped = 1.0
    ends = (0.0, 0.0)
    specimen = _specimen(values, fill, edge)
    if len(specimen) > MIN_SPECIMEN * len(values) or _is_small_specimen(specimen):
        low, high = np.percentile(specimen, [LOW, HIGH], method="inverted_cdf").astype(float)
        extent = _extent(specimen, low, high)
        if not structure.size or np.median(structure) > STRUCTURE:
            tissue = _without_particles(specimen, low, high)
        else:
            tissue = low, high = extent if extent[1] - extent[0] > 2 * (high - low) else (low, high)
    if len(values):
        ends = (float(values.min()), float(values.max()))
        clipped = max(float(np.mean(values == end)) for end in ends)
    median = float(np.median(specimen)) if len(specimen) >= STEADY_SAMPLES else np.nan
    return SliceStatistics(low, high, *ends, clipped, reduce(xor, digests), tissue, extent, median, cells)


def _specimen(values: NDArray[Any], fill: NDArray[np.bool_], edge: NDArray[np.bool_]) -> NDArray[Any]:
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
    if len(values) < FEWEST_SAMPLES:
        return False
    return bool(np.unique(values, return_counts=True)[1].max() < COMMONEST * len(values))


def _extent(specimen: NDArray[Any], low: float, high: float) -> tuple[float, float]:
    """Widen an intensity range to all that covers two consecutive samples, which a hot pixel does not."""
    pairs = specimen[1:], specimen[:-1]
    darkest = np.maximum(*pairs).astype(float)
    brightest = np.minimum(*pairs).astype(float)
    return float(darkest.min(initial=low)), float(brightest.max(initial=high))


def _without_particles(specimen: NDArray[Any], low: float, high: float) -> tuple[float, float]:
    """Narrow an intensity range to exclude particles."""
    dark, middle, bright = np.percentile(specimen, [PARTICLES, 50, 100 - PARTICLES]).astype(float)
    least = middle - FAR * (middle - dark)
    most = middle + FAR * (bright - middle)
    if not (dark < middle < bright) or (least <= low and high <= most):
        return low, high
    kept = specimen[(specimen >= least) & (specimen <= most)]
    low, high = np.percentile(kept, [LOW, HIGH], method="inverted_cdf").astype(float).tolist()
    return low, high


@dataclass
class Statistics:
    """The measured `slices` of a volume or a stack of images, and their lowest and highest finite values.

    Slices that are stored have `digests`.
    """

    dtype: np.dtype[Any]
    slices: list[SliceStatistics] = field(default_factory=list)
    ends: tuple[float, float] = (np.inf, -np.inf)
    digests: Sequence[str] = ()

    def add_image(self, image: NDArray[Any]) -> None:
        """Add an image (y, x) as the next slice."""
        self.slices.append(measure_image(image))
        lowest, highest = extremes_of(image)
        self.ends = min(self.ends[0], lowest), max(self.ends[1], highest)

    @property
    def typical(self) -> TypicalSlice:
        """The reference statistics of the volume."""
        return self._typical_of(range(len(self.slices)))

    def _typical_of(self, slices: range) -> TypicalSlice:
        return TypicalSlice.of({z: self.slices[z] for z in typical_slices(slices)})

    def doubtful(self, missing: Collection[int] = ()) -> dict[str, list[int]]:
        """Return the numbers of blank, repeated and saturated slices, by reason; see the function."""
        return doubtful(dict(enumerate(self.slices)), len(self.slices), self._typical_of, missing)

    def locally_changed(self, missing: Collection[int]) -> list[int]:
        """Return the numbers of the slices whose range is set by a part of their field; see the function."""
        least = FAINT * self.typical.width
        usable = [z for z in usable_slices(self.slices, missing) if self.slices[z].width >= least]
        return np.flatnonzero(locally_changed(self.slices, usable)).tolist()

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
        """Return the intensity facts of all slices."""
        lowest, highest = self.extremes(where)
        raw = raw_ranges(self.slices, images)
        if images:
            ranges = ranges_of(self.slices)
            warn_low_contrast(where, raw, ranges[1] - ranges[0], self.dtype)
            low, high = np.median(ranges, axis=1).tolist()
            intensity = Intensity(minimum=lowest, maximum=highest, low=low, high=high, invert=invert)
            return intensity if (ranges == ranges[:, :1]).all() else intensity.with_ranges(ranges)

        matched, steady = matched_ranges(self.slices, missing)
        raw[:, sorted(missing)] = np.nan
        warn_low_contrast(where, raw, np.maximum(matched[1] - matched[0], self.typical.width), self.dtype)
        low, high = np.median(np.where(np.isnan(raw), matched, raw), axis=1).tolist()
        intensity = Intensity(minimum=lowest, maximum=highest, low=low, high=high, invert=invert)
        return intensity.with_matched(matched, steady)
