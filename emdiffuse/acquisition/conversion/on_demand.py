"""Present a source as an acquired volume without writing it.

A *source* is a lazily read raw stack, which `acquire` would convert to a store. To *screen* it is to search
for defective slices. A slice is *trusted* unless it is missing or unusable. The *range* of a slice is the
pair of intensities by which it is normalised, and depends on the slices around it.

* `SourceVolume.measured_around` returns a `Volume` whose pixels and metadata equal those that `acquire`
  would store, for the requested slices and the trusted ones around them. It is not valid for other slices.
* Each slice is measured once; its statistics take a few hundred bytes.
* A large stack is screened in parts of `SCREENED_SLICES` slices, each when it is first read. That misses only
  a defect that lasts for many slices, or lies at the side of a very wide one; see `screening.MARGIN_SLICES`.
* Sources that decode only whole slices get an LRU cache of `CACHE_BYTES`.
"""

import itertools
from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property, partial
from math import prod
from pathlib import Path
from typing import Any, NamedTuple, cast

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.repair import (
    correct_odd_slices,
    is_screened_in_parts,
    nearest_trusted,
    untrusted_slices,
)
from emdiffuse.acquisition.intensities import matched_ranges as matching
from emdiffuse.acquisition.intensities.ranges import (
    SliceStatistics,
    TypicalSlice,
    apply_particle_option,
    find_doubtful_slices,
    image_ranges,
    typical_slices,
)
from emdiffuse.acquisition.intensities.statistics import measure_intensities
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers.base import WHOLE_AXIS, Source
from emdiffuse.runtime.threads import ThreadSafeCache, map_in_threads
from emdiffuse.stores.array import Array, Box
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.header import VolumeHeader
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.provenance import Provenance
from emdiffuse.stores.record import CellCache, LazyCellStatistics
from emdiffuse.stores.volume import Volume

CACHE_BYTES = 2**28
"""Memory for decoded slices, in bytes."""
SCREENED_SLICES = 32
"""Number of slices of a large stack that are screened at once."""
SUPPORT_SLICES = matching.INFLUENCE_RADIUS + 3
"""Number of usable slices on each side that can affect a slice's range, including three for interpolation."""


class _LocalMetadata(NamedTuple):
    """The metadata around a range of slices, and the trusted slice that replaces each missing one."""

    facts: VolumeMetadata
    substitutes: Mapping[int, int]


class SourceVolume:
    """A volume or separate images, read on demand; see `acquire` for the settings."""

    def __init__(
        self,
        source: Source,
        voxel_size: tuple[float, float, float],
        provenance: Provenance,
        images: bool = False,
        thickness: float = 0.0,
        positions: tuple[float, ...] = (),
    ) -> None:
        self.source = source
        self.voxel_size = voxel_size
        self.provenance = provenance
        self.images = images
        self.thickness = thickness
        self.positions = positions
        self._statistics: dict[int, SliceStatistics] = {}
        self._cells = CellCache()
        self._decoded_slices: ThreadSafeCache[NDArray[Any]] = ThreadSafeCache(
            CACHE_BYTES // (prod(source.shape[1:]) * source.dtype.itemsize)
        )
        self._is_screened_in_parts = not images and is_screened_in_parts(source)
        self._screened_parts: ThreadSafeCache[Source] = ThreadSafeCache(capacity=64)
        # Only metadata are cached. A `Volume` refers back to this object, and the cycle would keep files
        # open.
        self._metadata_cache: ThreadSafeCache[_LocalMetadata] = ThreadSafeCache(capacity=64)
        if self._is_screened_in_parts and source.damage is not None:
            from emdiffuse.acquisition.defects.damage_mask import check_damage_mask  # loads OpenCV

            check_damage_mask(source, source.damage)

    @property
    def header(self) -> VolumeHeader:
        """The metadata that are known without measuring any slice."""
        return VolumeHeader(
            path=Path(self.source.name),
            array=self._voxels({}),
            voxel_size=self.voxel_size,
            translation=self.source.translation_at(self.voxel_size),
            valid=self.source.valid,
            kind="images" if self.images else "volume",
            made=self.provenance,
            thickness=0.0 if self.images else self.thickness,
            positions=self.positions,
            placement=self.source.placement,
        )

    def _corrected_source(self, z: int) -> Source:
        """Return the source with the corrections that apply around slice `z`, found on first use."""
        if self.images:
            return self.source
        first = z // SCREENED_SLICES * SCREENED_SLICES
        among = range(first, first + SCREENED_SLICES) if self._is_screened_in_parts else None
        return self._screened_parts.get(among, partial(correct_odd_slices, self.source, among=among))

    def read(self, zs: range, y: slice = WHOLE_AXIS, x: slice = WHOLE_AXIS) -> NDArray[Any]:
        """Return a region (z, y, x) of consecutive slices."""
        if self.source.decodes_whole_slices and self._decoded_slices.capacity >= 4:
            planes = (
                self._decoded_slices.get(z, partial(self._corrected_source(z).read, z, z + 1)) for z in zs
            )
            return np.stack([plane[0, y, x] for plane in planes])
        # Consecutive slices that were screened together are read together.
        runs = ((source, list(run)) for source, run in itertools.groupby(zs, self._corrected_source))
        return np.concatenate([source.read(run[0], run[-1] + 1, y, x) for source, run in runs])

    def measured(self, slices: Iterable[int]) -> list[SliceStatistics]:
        """Measure slices, several at a time; those that are decoded together are read together."""
        requested = list(slices)
        unmeasured = [z for z in requested if z not in self._statistics]
        for z in unmeasured:  # screen first, because within the threads below it would use only one
            self._corrected_source(z)
        groups = [
            list(group) for _, group in itertools.groupby(unmeasured, lambda z: z // self.source.block[0])
        ]
        for group, statistics in zip(groups, map_in_threads(self._measure, groups, limit=4), strict=True):
            self._statistics.update(zip(group, statistics, strict=True))
        return [self._statistics[z] for z in requested]

    def _measure(self, slices: Sequence[int]) -> list[SliceStatistics]:
        zs = range(slices[0], slices[-1] + 1)
        chosen = [z - slices[0] for z in slices]
        return measure_intensities(
            lambda y, x: self.read(zs, y, x)[chosen], self.source.shape, self.source.valid
        )

    def _typical_slice(self, slices: range) -> TypicalSlice:
        numbers = typical_slices(slices)
        return TypicalSlice.of(dict(zip(numbers, self._sampling_volume.measured(numbers), strict=True)))

    @cached_property
    def _unscreened_volume(self) -> SourceVolume:
        return SourceVolume(self.source, self.voxel_size, self.provenance, images=True)

    @property
    def _sampling_volume(self) -> SourceVolume:
        """The volume for measuring typical slices; defects hardly matter there, so no part is screened."""
        return self._unscreened_volume if self._is_screened_in_parts else self

    def measured_around(self, first: int, last: int) -> Volume:
        """Return a volume whose metadata are valid for slices `first` to `last` and their neighbours."""
        metadata, substitutes = self._metadata_cache.get(
            (first, last), partial(self._measure_metadata, first, last)
        )
        pixels = cast(Array, self._voxels(substitutes))
        translation = self.source.translation_at(self.voxel_size)
        record = LazyCellStatistics(pixels, self.source.valid, metadata.missing, self._cells)
        return Volume(Path(self.source.name), pixels, self.voxel_size, metadata, translation, record=record)

    def _measure_metadata(self, first: int, last: int) -> _LocalMetadata:
        """Measure slices `first` to `last`, and as many around them as their ranges depend on."""
        count = self.source.shape[0]
        if self.images:
            examined = range(first, last + 1)
            images = apply_particle_option(
                self.measured(examined), self.source.particles == "restore", self.source.name
            )
            return self._local_metadata([], self._intensity(image_ranges(images), examined), examined)

        # Widen the range until it has enough usable slices on both sides.
        margin = SUPPORT_SLICES + 1
        while True:
            examined = range(max(first - margin, 0), min(last + 1 + margin, count))
            slices = self.measured(examined)
            missing = self._missing_slices(examined)
            indices = [z - examined.start for z in missing]
            usable = np.array(matching.usable_slices(slices, indices)) + examined.start
            enough_before = examined.start == 0 or np.sum(usable < first) > SUPPORT_SLICES
            enough_after = examined.stop == count or np.sum(usable > last) > SUPPORT_SLICES
            if enough_before and enough_after:
                break
            margin *= 2
        ranges = matching.matched_ranges(slices, indices)
        extended = (self._pad_ranges(values, examined) for values in ranges)
        intensity = self._intensity(ranges.matched, examined).with_matched(*extended)
        return self._local_metadata(missing, intensity, examined)

    def _pad_ranges(self, ranges: NDArray[np.float64], examined: range) -> NDArray[np.float64]:
        """Extend the ranges (2, N) of the `examined` slices to all slices."""
        padding = (examined.start, self.source.shape[0] - examined.stop)
        return np.pad(ranges, ((0, 0), padding), mode="edge")

    def _intensity(self, ranges: NDArray[np.float64], examined: range) -> Intensity:
        lows, highs = (tuple(row) for row in self._pad_ranges(ranges, examined).tolist())
        return Intensity(low=lows[0], high=highs[0], lows=lows, highs=highs)

    def _local_metadata(self, missing: list[int], intensity: Intensity, examined: range) -> _LocalMetadata:
        """Return metadata that are valid for the `examined` slices."""
        header = self.header
        metadata = VolumeMetadata(
            stage="acquire",
            kind=header.kind,
            made=header.made,
            thickness=header.thickness,
            positions=header.positions,
            placement=header.placement,
            missing=tuple(missing),
            intensity=intensity,
            valid=self.source.valid_bounds,
        )
        return _LocalMetadata(metadata, nearest_trusted(missing, examined))

    def _voxels(self, substitutes: Mapping[int, int]) -> LazyVoxels:
        """Return the voxels, in which each missing slice is replaced by a trusted one, as in a store."""
        return LazyVoxels(self.source.shape, self.source.dtype, partial(self._read_box, substitutes))

    def _read_box(self, substitutes: Mapping[int, int], box: Box) -> NDArray[Any]:
        zs = range(self.source.shape[0])[box[0]]
        values = self.read(zs, *box[1:])
        for z in substitutes.keys() & set(zs):
            other = substitutes[z]
            values[z - zs.start] = self.read(range(other, other + 1), *box[1:])[0]
        return values

    def _missing_slices(self, examined: range) -> list[int]:
        """Return which of these slices cannot be trusted."""
        slices = dict(zip(examined, self.measured(examined), strict=True))
        missing = {z for z in examined if z in self._corrected_source(z).missing}
        by_reason = find_doubtful_slices(slices, self.source.shape[0], self._typical_slice, missing)
        untrusted = untrusted_slices(self._corrected_source(examined.start), by_reason)
        return sorted(missing.union(untrusted).intersection(examined))
