"""Present a source as an acquired volume without writing it.

* `SourceVolume.measured_around` returns a `Volume` whose pixels and facts equal those that `acquire` would
  store, for the requested slices and the trusted ones around them. It says nothing about other slices.
* Each slice is measured once; its statistics take a few hundred bytes.
* A large stack is screened in parts of `PART` slices, each when it is first read. That misses only a defect
  that lasts for many slices, or lies at the side of a very wide one; see `screening.MARGIN`.
* Sources that decode only whole slices get an LRU cache of `CACHE_BYTES`.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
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
    doubtful,
    ranges_of,
    typical_slices,
    with_particles,
)
from emdiffuse.acquisition.intensities.statistics import measure
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers.base import EVERYTHING, Source
from emdiffuse.runtime.threads import Memo, thread_count
from emdiffuse.stores.array import Array, Box
from emdiffuse.stores.facts import VolumeFacts
from emdiffuse.stores.header import Header
from emdiffuse.stores.intensity import Intensity
from emdiffuse.stores.provenance import Link
from emdiffuse.stores.record import LazyRecord, MeasuredCells
from emdiffuse.stores.volume import Volume

CACHE_BYTES = 2**28
"""Memory for decoded slices, in bytes."""
PART = 32
"""Number of slices of a large stack that are screened at once."""
SUPPORT = matching.REACH + 3
"""Usable slices on each side that affect a slice's range; three of them by its interpolation."""


class _Findings(NamedTuple):
    """The facts around some slices, and the trusted slice that stands in for each missing one."""

    facts: VolumeFacts
    substitutes: Mapping[int, int]


class SourceVolume:
    """A volume or separate images, read on demand; see `acquire` for the settings."""

    def __init__(
        self,
        source: Source,
        voxel_size: tuple[float, float, float],
        provenance: Link,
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
        self._measured: dict[int, SliceStatistics] = {}
        self._cells = MeasuredCells()
        self._decoded: Memo[NDArray[Any]] = Memo(
            CACHE_BYTES // (prod(source.shape[1:]) * source.dtype.itemsize)
        )
        self._in_parts = not images and is_screened_in_parts(source)
        self._screened: Memo[Source] = Memo(64)
        # Not whole volumes, which refer back to this object: such a cycle would keep the file open.
        self._findings: Memo[_Findings] = Memo(64)
        if self._in_parts and source.damage is not None:
            from emdiffuse.acquisition.defects.damage_mask import check_damage_mask  # loads OpenCV

            check_damage_mask(source, source.damage)

    @property
    def header(self) -> Header:
        """What is known without measuring any slice."""
        return Header(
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

    def _corrected(self, z: int) -> Source:
        """Return the source with the corrections that hold around a slice, found when first needed."""
        if self.images:
            return self.source
        first = z // PART * PART
        among = range(first, first + PART) if self._in_parts else None
        return self._screened.get(among, partial(correct_odd_slices, self.source, among=among))

    def read(self, zs: range, y: slice = EVERYTHING, x: slice = EVERYTHING) -> NDArray[Any]:
        """Return a part (z, y, x) of neighbouring slices."""
        if self.source.decodes_whole_slices and self._decoded.capacity >= 4:
            planes = (self._decoded.get(z, partial(self._corrected(z).read, z, z + 1)) for z in zs)
            return np.stack([plane[0, y, x] for plane in planes])
        runs = ((source, list(run)) for source, run in itertools.groupby(zs, self._corrected))
        return np.concatenate([source.read(run[0], run[-1] + 1, y, x) for source, run in runs])

    def measured(self, slices: Iterable[int]) -> list[SliceStatistics]:
        """Measure slices, several at a time; those that are decoded together are read together."""
        requested = list(slices)
        todo = [z for z in requested if z not in self._measured]
        groups = [list(group) for _, group in itertools.groupby(todo, lambda z: z // self.source.block[0])]
        with ThreadPoolExecutor(thread_count(4)) as pool:
            for group, statistics in zip(groups, pool.map(self._measure, groups), strict=True):
                self._measured.update(zip(group, statistics, strict=True))
        return [self._measured[z] for z in requested]

    def _measure(self, slices: Sequence[int]) -> list[SliceStatistics]:
        zs = range(slices[0], slices[-1] + 1)
        chosen = [z - slices[0] for z in slices]
        return measure(lambda y, x: self.read(zs, y, x)[chosen], self.source.shape, self.source.valid)

    def _typical_of(self, slices: range) -> TypicalSlice:
        numbers = typical_slices(slices)
        return TypicalSlice.of(dict(zip(numbers, self._sampled.measured(numbers), strict=True)))

    @cached_property
    def _unscreened(self) -> SourceVolume:
        return SourceVolume(self.source, self.voxel_size, self.provenance, images=True)

    @property
    def _sampled(self) -> SourceVolume:
        """The volume of the typical slices. Odd ones among them hardly matter, so no part is screened."""
        return self._unscreened if self._in_parts else self

    def measured_around(self, first: int, last: int) -> Volume:
        """Return a volume whose facts are valid for slices `first` to `last` and their neighbours."""
        facts, substitutes = self._findings.get((first, last), partial(self._examine, first, last))
        pixels = cast(Array, self._voxels(substitutes))
        translation = self.source.translation_at(self.voxel_size)
        record = LazyRecord(pixels, self.source.valid, facts.missing, self._cells)
        return Volume(Path(self.source.name), pixels, self.voxel_size, facts, translation, record=record)

    def _examine(self, first: int, last: int) -> _Findings:
        """Measure slices `first` to `last`, and as many around them as their ranges depend on."""
        count = self.source.shape[0]
        if self.images:
            judged = range(first, last + 1)
            images = with_particles(
                self.measured(judged), self.source.particles == "restore", self.source.name
            )
            return self._findings_of([], self._intensity(ranges_of(images), judged), judged)
        margin = SUPPORT + 1
        while True:
            judged = range(max(first - margin, 0), min(last + 1 + margin, count))
            slices = self.measured(judged)
            missing = self._missing(judged)
            indices = [z - judged.start for z in missing]
            usable = np.array(matching.usable_slices(slices, indices)) + judged.start
            enough_before = judged.start == 0 or np.sum(usable < first) > SUPPORT
            enough_after = judged.stop == count or np.sum(usable > last) > SUPPORT
            if enough_before and enough_after:
                break
            margin *= 2
        ranges = matching.matched_ranges(slices, indices)
        extended = (self._extended(each, judged) for each in ranges)
        intensity = self._intensity(ranges.matched, judged).with_matched(*extended)
        return self._findings_of(missing, intensity, judged)

    def _extended(self, ranges: NDArray[np.float64], judged: range) -> NDArray[np.float64]:
        """Extend the ranges (2, N) of the `judged` slices to all slices."""
        others = (judged.start, self.source.shape[0] - judged.stop)
        return np.pad(ranges, ((0, 0), others), mode="edge")

    def _intensity(self, ranges: NDArray[np.float64], judged: range) -> Intensity:
        lows, highs = map(tuple, self._extended(ranges, judged).tolist())
        return Intensity(low=lows[0], high=highs[0], lows=lows, highs=highs)

    def _findings_of(self, missing: list[int], intensity: Intensity, judged: range) -> _Findings:
        """Return findings that are valid for the `judged` slices."""
        header = self.header
        facts = VolumeFacts(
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
        return _Findings(facts, nearest_trusted(missing, judged))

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

    def _missing(self, judged: range) -> list[int]:
        """Return which of these slices cannot be trusted."""
        slices = dict(zip(judged, self.measured(judged), strict=True))
        missing = {z for z in judged if z in self._corrected(z).missing}
        by_reason = doubtful(slices, self.source.shape[0], self._typical_of, missing)
        untrusted = untrusted_slices(self._corrected(judged.start), by_reason)
        return sorted(missing.union(untrusted).intersection(judged))
