"""Positions of the slices of the restored volume relative to the real slices.

* *Real* slices are those of the input, *output* slices those of the restored volume, whose voxels are cubes
  with the input's lateral size. Output slice 0 is real slice 0.
* A real slice may be *thick*: it averages over more than one output slice, starting with its own, and its
  position is the centre of these. Within the extent of thick slices every output slice is generated; a thin
  slice is itself an output slice, and stays unchanged::

      output slices            0   1   2   3   4   5   6   7   8   9  10  11      (factor 6)
      thickness 0 (thin)       *                       *
      thickness 1/2            [---*---]               [---*---]
      thickness 1              [---------*---------]   [---------*---------]

* A *gap* is the space between the centres of two neighbouring trusted real slices; it is wider where slices
  are missing.
"""

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass
from fractions import Fraction
from functools import cached_property
from math import ceil, floor

import numpy as np
from numpy.typing import NDArray

CONDITION_OFFSETS = (-1, 0, 1, 2)
"""Real slices that condition a gap, relative to the one before it; missing ones repeat the nearest."""


@dataclass(frozen=True)
class SliceGrid:
    """Positions of the output slices relative to two or more real ones.

    * slices: number of real slices.
    * factor: (mean) spacing of the real slices in output voxels; need not be an integer.
    * missing: untrusted real slices, in order. Those at either end of the stack cannot be interpolated, so
      they still bound gaps.
    * thickness: fraction of the distance to the next slice that a real slice integrates over, 0 to 1.
    * offsets: for uneven spacing, the distance of each real slice from the first, in output voxels.
    * restores_real: whether the tiles of a gap also hold the thin real slices, so that they can be denoised.
    """

    slices: int
    factor: Fraction
    missing: tuple[int, ...] = ()
    thickness: Fraction = Fraction(0)
    offsets: tuple[float, ...] = ()
    restores_real: bool = False

    @cached_property
    def window(self) -> Fraction:
        """Number of output slices that a typical real slice integrates over, at least one."""
        return max(self.thickness * self.factor, Fraction(1))

    @property
    def thick(self) -> bool:
        """Whether real slices integrate over more than one output slice."""
        return self.window > 1

    def start(self, real: int) -> Fraction:
        """Return where a real slice begins, in output slices."""
        return Fraction(self.offsets[real]).limit_denominator(1000) if self.offsets else real * self.factor

    def slab_depth(self, real: int) -> Fraction:
        """Return how many output slices a real slice integrates over; the last is like its predecessor."""
        if not (self.offsets and self.thick):
            return self.window
        real = min(real, self.slices - 2)
        return max(self.thickness * (self.start(real + 1) - self.start(real)), Fraction(1))

    def preceding_slice(self, z: int) -> int:
        """Return the last real slice that begins at or before an output slice."""
        return bisect_right(range(self.slices), Fraction(z), key=self.start) - 1

    def nearest(self, z: int) -> int:
        """Return the real slice whose centre is closest to an output slice."""
        return min(max(round(self._real_position(z)), 0), self.slices - 1)

    def centre(self, real: int) -> Fraction:
        """Return the position of a real slice in output slices: the centre of its thickness."""
        return self.start(real) + (self.slab_depth(real) - 1) / 2

    @cached_property
    def bounding_slices(self) -> Sequence[int]:
        """The real slices that bound the gaps: all but the missing ones inside the stack."""
        missing = frozenset(self.missing)
        if not missing:
            return range(self.slices)
        trusted = [z for z in range(self.slices) if z not in missing]
        if not trusted:
            return range(self.slices)
        return [*range(trusted[0]), *trusted, *range(trusted[-1] + 1, self.slices)]

    @property
    def gaps(self) -> int:
        """Number of gaps between the `bounding_slices`."""
        return len(self.bounding_slices) - 1

    @cached_property
    def length(self) -> int:
        """Number of output slices; the last real slice ends at the last one, or just after it."""
        return floor(self.start(self.slices - 1) + self.slab_depth(self.slices - 1))

    def first(self, gap: int) -> int:
        """Return the first output slice of a gap, or the end of the last gap if `gap` is one past it."""
        if self.thick and gap == 0:
            return 0
        if (self.thick or self.restores_real) and gap == self.gaps:
            return self.length
        return ceil(self.centre(self.bounding_slices[gap]))

    def generated(self, gap: int) -> range:
        """Return the output slices of a gap that are not real."""
        begin = self.first(gap) if self.thick else floor(self.centre(self.bounding_slices[gap])) + 1
        end = self.first(gap + 1) if self.thick else ceil(self.centre(self.bounding_slices[gap + 1]))
        return range(begin, min(end, self.length))

    def restored(self, gap: int) -> range:
        """Return the output slices that the tiles of a gap hold."""
        if not self.restores_real:
            return self.generated(gap)
        return range(self.first(gap), min(self.first(gap + 1), self.length))

    def width(self, gap: int) -> Fraction:
        """Return the distance between the slices around a gap, in output voxels."""
        return self.centre(self.bounding_slices[gap + 1]) - self.centre(self.bounding_slices[gap])

    def relative_thickness(self, gap: int) -> Fraction:
        """Return the fraction of a gap's width that a real slice integrates over; 0 if it is thin."""
        if not self.thick:
            return Fraction(0)
        depth_before = self.slab_depth(self.bounding_slices[gap])
        depth_after = self.slab_depth(self.bounding_slices[gap + 1])
        return (depth_before + depth_after) / 2 / self.width(gap)

    def positions(self, gap: int) -> NDArray[np.float32]:
        """Return the positions of a gap's slices: 0 at the real slice before it, 1 at the one after it.

        At the ends of a volume of thick slices they extend from -1/2 to 3/2.
        """
        before = self.centre(self.bounding_slices[gap])
        width = self.width(gap)
        return np.array([float((z - before) / width) for z in self.generated(gap)], np.float32)

    def position(self, gap: int, z: int) -> Fraction:
        """Return the position of an output slice in a gap."""
        return (z - self.centre(self.bounding_slices[gap])) / self.width(gap)

    def around(self, gap: int) -> list[int]:
        """Return the real slices at `CONDITION_OFFSETS` of a gap, repeating the outermost at the ends."""
        last = len(self.bounding_slices) - 1
        return [self.bounding_slices[min(max(gap + offset, 0), last)] for offset in CONDITION_OFFSETS]

    def gap_of(self, z: int) -> int:
        """Return the gap that contains an output slice; the outermost gaps extend to the ends."""
        return self._locate(z)[0]

    def beside(self, z: int) -> tuple[int, ...]:
        """Return the two real slices around the gap of an output slice."""
        gap = self.gap_of(z)
        return self.bounding_slices[gap], self.bounding_slices[gap + 1]

    def nearest_present(self, z: int) -> int:
        """Return the real slice that is closest to an output slice, of those that are not missing."""
        return min(self.beside(z), key=lambda real: abs(self.centre(real) - z))

    def _real_position(self, z: int) -> Fraction:
        """Return the position of an output slice as a fractional index into the real slices."""
        if not self.offsets:
            return (z - (self.window - 1) / 2) / self.factor
        # Interpolate between the two nearest centres; beyond the ends, extrapolate from the outermost two.
        before = bisect_right(range(self.slices), Fraction(z), lo=1, hi=self.slices - 1, key=self.centre) - 1
        return before + (z - self.centre(before)) / (self.centre(before + 1) - self.centre(before))

    def integration_weights(self, real: int) -> tuple[int, NDArray[np.float64]]:
        """Return the first output slice that a real slice integrates over, and the weights from there on."""
        if real not in self._weight_cache:
            begin = self.start(real)  # output slice z extends from z to z + 1
            end = begin + self.slab_depth(real)
            zs = range(floor(begin), min(ceil(end), self.length))
            overlaps = [min(z + 1.0, float(end)) - max(float(z), float(begin)) for z in zs]
            self._weight_cache[real] = zs.start, overlaps
        first, overlaps = self._weight_cache[real]
        return first, np.array(overlaps) / sum(overlaps)

    @cached_property
    def _weight_cache(self) -> dict[int, tuple[int, list[float]]]:
        """The cache of `integration_weights`, because fractions are slow."""
        return {}

    def real(self, z: int) -> int | None:
        """Return the real slice at output slice z, or None if z is generated."""
        return self._locate(z)[1]

    @cached_property
    def _location_cache(self) -> dict[int, tuple[int, int | None]]:
        """The cache of `_locate`."""
        return {}

    def _locate(self, z: int) -> tuple[int, int | None]:
        """Return the gap and the real slice of an output slice; cached, because fractions are slow."""
        if z not in self._location_cache:
            index = self._real_position(z)
            following = bisect_right(self.bounding_slices, index)
            is_real = not self.thick and self.bounding_slices[following - 1] == index
            gap = min(max(following, 1), self.gaps) - 1  # clamped to the outermost gaps
            self._location_cache[z] = (gap, int(index) if is_real else None)
        return self._location_cache[z]


@dataclass(frozen=True)
class ImageStack:
    """The counterpart of `SliceGrid` for images restored one by one: each is its own gap, and none real."""

    slices: int
    factor: Fraction = Fraction(1)
    thick = False

    @property
    def bounding_slices(self) -> Sequence[int]:
        """All slices."""
        return range(self.slices)

    @property
    def gaps(self) -> int:
        """Number of slices."""
        return self.slices

    def centre(self, real: int) -> Fraction:
        """Return the position of a slice in output slices."""
        return Fraction(real)

    @property
    def length(self) -> int:
        """Number of slices."""
        return self.slices

    def first(self, gap: int) -> int:
        """Return the slice itself, which is its own gap."""
        return gap

    def generated(self, gap: int) -> range:
        """Return the slice itself, which is its own gap."""
        return range(gap, gap + 1)

    restored = generated

    def gap_of(self, z: int) -> int:
        """Return the gap of a slice: itself."""
        return z

    preceding_slice = nearest = gap_of

    def beside(self, z: int) -> tuple[int, ...]:
        """Return the slice itself, from which it is restored."""
        return (z,)

    def width(self, gap: int) -> Fraction:
        """Return 1: there is nothing between images."""
        return self.factor

    def relative_thickness(self, gap: int) -> Fraction:
        """Return 0: images have no thickness."""
        return Fraction(0)

    def positions(self, gap: int) -> NDArray[np.float32]:
        """Return the position of an image, which is 1/2 by convention (`batch`)."""
        return np.array([0.5], np.float32)

    def real(self, z: int) -> int | None:
        """Return None: no slice stays unchanged."""
        return None
