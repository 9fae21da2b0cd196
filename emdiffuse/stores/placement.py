"""The mapping between the voxels of raw data and those of a volume that was made from them.

Conventions
-----------
* Positions are (z, y, x) in voxels. Voxel centres have integer coordinates, and row 0 is the top of the
  picture, also for files that store it last.
* Whatever moves voxels (a crop, an alignment, resampling, the restoration) adds a `Step` to the volume's
  `Placement`. Stores and output files record it; it is not part of any hash.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate
from math import isclose
from typing import Annotated, Any

import numpy as np
from numpy.typing import NDArray
from pydantic import Field, PositiveFloat, PositiveInt

from emdiffuse.config.settings import Record, added_field
from emdiffuse.config.voxel_sizes import UNKNOWN_SIZE

Coordinates = NDArray[np.float64]
Position = tuple[Any, Any, Any]
"""Coordinates along z, y and x: numbers, or arrays that broadcast."""
Side = Annotated[float, Field(gt=0)] | None

UNKNOWN_PIXEL = 1.0
"""Pixel size, in nanometers, that stands for an unknown one in a store."""
TOLERANCE = 0.01
"""Relative difference up to which two voxel sizes are the same."""
RECORD = "placement"
"""Name of the attribute that holds the record in an output."""
TIFF_TAG, MRC_MARK = 65420, b"emdiffuse placement: "
"""The private tag that holds it in a TIFF, and its beginning in the extended header of an MRC file."""
_FAR = 1e9
"""Distance in slices of two added knots, by which an interpolation extends beyond the ends."""


def known_size(pixel: float) -> float | None:
    """Return the pixel size of a store, or None if it only stands for an unknown one."""
    return None if pixel == UNKNOWN_PIXEL else pixel


class VoxelGrid(Record):
    """A shape, with any stated voxel size and centre of the first voxel, in nanometers.

    `upright` is false if the position along y refers to the lowest row, as in MRC files.
    """

    shape: tuple[PositiveInt, PositiveInt, PositiveInt]
    voxel_size: tuple[Side, Side, Side] = added_field(UNKNOWN_SIZE)
    origin: tuple[float, float, float] = added_field((0.0, 0.0, 0.0))
    upright: bool = added_field(True)

    @property
    def has_pixel_size(self) -> bool:
        """Whether the size of a pixel is known."""
        return all(self.voxel_size[1:])

    @property
    def has_position(self) -> bool:
        """Whether a position is stated; a file without one has the first centre, or its corner, at 0."""
        sides = zip(self.origin, self.voxel_size, strict=True)
        return any(first and not isclose(first, (size or 0.0) / 2) for first, size in sides)

    def after(self, step: Step) -> VoxelGrid:
        """Return the grid that a step makes of this one."""
        sides = list(zip(self.voxel_size, self.origin, step.start, step.scale, strict=True))
        return VoxelGrid(
            shape=step.shape,
            voxel_size=[size and size * scale for size, _, _, scale in sides],
            origin=[first + (size or 0.0) * start for size, first, start, _ in sides],
        )


class Step(Record):
    """How a grid of some `shape` is made from an earlier one.

    Its voxel p lies at ``start + scale * p`` in the earlier grid, unless one of these is given:

    * knots: for unevenly spaced slices, the new positions of the earlier z = -1/2, 0, 1/2, 1, ...
    * alignment: the transforms of the slices; see `Transforms.packed`.
    """

    shape: tuple[PositiveInt, PositiveInt, PositiveInt]
    start: tuple[float, float, float] = added_field((0.0, 0.0, 0.0))
    scale: tuple[PositiveFloat, PositiveFloat, PositiveFloat] = added_field((1.0, 1.0, 1.0))
    knots: tuple[float, ...] = added_field(())
    alignment: str = added_field("")

    @classmethod
    def resampling(cls, shape: Sequence[int], scale: Sequence[float]) -> Step:
        """Return the step to voxels that are `scale` times as large, and begin at the same corner."""
        return cls(shape=shape, start=[(side - 1) / 2 for side in scale], scale=scale)

    def back(self, z: Any, y: Any, x: Any) -> Position:
        """Return where positions lie in the earlier grid."""
        if self.alignment:
            return self._aligned(z, y, x, back=True)
        sides = zip((z, y, x), self.start, self.scale, strict=True)
        even, y, x = (start + scale * position for position, start, scale in sides)
        return np.interp(z, *self._slice_positions()) if self.knots else even, y, x

    def forward(self, z: Any, y: Any, x: Any) -> Position:
        """Return where positions of the earlier grid lie in this one."""
        if self.alignment:
            return self._aligned(z, y, x, back=False)
        sides = zip((z, y, x), self.start, self.scale, strict=True)
        even, y, x = ((position - start) / scale for position, start, scale in sides)
        z = np.interp(z, *self._slice_positions()[::-1]) if self.knots else even
        if self.scale[0] < 1:  # with a fractional factor, the last measured slice lies just beyond the end
            z = np.where(z < self.shape[0], np.minimum(z, self.shape[0] - 1), z)
        return z, y, x

    def _slice_positions(self) -> tuple[Coordinates, Coordinates]:
        """Return corresponding new and earlier positions along z, continued far beyond both ends."""
        new = np.array(self.knots)
        earlier = np.arange(len(self.knots)) / 2 - 0.5
        far = _FAR * self.scale[0]
        return np.r_[new[0] - _FAR, new, new[-1] + _FAR], np.r_[-0.5 - far, earlier, earlier[-1] + far]

    def _aligned(self, z: float, y: Any, x: Any, back: bool) -> Position:
        """Move positions in the plane z as the nearest slice was moved."""
        from emdiffuse.stores.transforms import unpacked  # which loads OpenCV

        transforms = unpacked(self.alignment, self.shape)
        number = int(np.clip(nearest(z), 0, self.shape[0] - 1))
        positions = np.stack(np.broadcast_arrays(*np.atleast_2d(y, x))).astype(np.float64)
        if back:
            other = transforms.order[number]
            y, x = transforms.origin(number, positions)
        else:
            other = transforms.order.index(number) if number in transforms.order else number
            y, x = transforms.destination(other, positions)
        return z + other - number, y, x


class Placement(Record):
    """The `steps` that lead from the grid of a `raw` file to a volume.

    `earlier` is the placement that this file records, if emdiffuse made it from another one.
    """

    raw: VoxelGrid
    steps: tuple[Step, ...] = added_field(())
    earlier: Placement | None = None

    @property
    def grids(self) -> list[VoxelGrid]:
        """The grid of the raw file, and that after each step."""
        return list(accumulate(self.steps, VoxelGrid.after, initial=self.raw))

    @property
    def shape(self) -> tuple[int, int, int]:
        """Shape of the volume."""
        return (self.steps[-1] if self.steps else self.raw).shape

    @property
    def all_steps(self) -> tuple[Step, ...]:
        """The steps from the earliest file to the volume."""
        return (*(self.earlier.all_steps if self.earlier else ()), *self.steps)

    @property
    def text(self) -> str:
        """The record in an output file; a file on the grid of its raw data needs none."""
        return self.model_dump_json(exclude_none=True) if self.all_steps else ""

    def then(self, step: Step) -> Placement:
        """Return the placement after one more step."""
        is_identity = step == Step(shape=self.shape)
        return self if is_identity else self.but(steps=(*self.steps, step))

    def of_copy(self) -> Placement:
        """Return the placement for a mere copy of the file, which has the same raw data."""
        if self.earlier is None:
            return self
        return self.earlier.but(steps=(*self.earlier.steps, *self.steps))

    def with_voxel_size(self, size: Sequence[float | None]) -> Placement:
        """Return the placement of a volume whose voxel size the user has completed or corrected."""
        if size[2] == UNKNOWN_PIXEL:
            return self
        scales = np.prod([(1.0, 1.0, 1.0), *(step.scale for step in self.steps)], axis=0).tolist()
        sides = zip(size, scales, self.raw.voxel_size, strict=True)
        raw_size = tuple(side / scale if side else stated for side, scale, stated in sides)
        return self.but(raw=self.raw.but(voxel_size=raw_size))

    def of_one_slice(self) -> Placement:
        """Return the placement of the average of the slices, which are frames of one field."""
        raw = self.raw.but(shape=(1, *self.raw.shape[1:]))
        steps = [
            Step(shape=(1, *step.shape[1:]), start=(0, *step.start[1:]), scale=step.scale)
            for step in self.steps
        ]
        return Placement(raw=raw, steps=steps)


@dataclass(frozen=True)
class Mapping:
    """Takes positions in a volume to those in labels or a mask: each move is a step, taken back or forward.

    `rounded` says that the last move joins two grids of the same region, whose ends may have been rounded.
    """

    moves: tuple[tuple[Step, bool], ...] = ()
    rounded: bool = False

    @classmethod
    def backwards(cls, steps: Sequence[Step]) -> Mapping:
        """Return the mapping from the grid after some steps to that before them."""
        return cls(tuple((step, True) for step in reversed(steps)))

    def then(self, steps: Sequence[Step]) -> Mapping:
        """Return the mapping that goes on to the grid after some steps."""
        moves = self.moves + tuple((step, False) for step in steps)
        return Mapping(moves, self.rounded and not steps)

    def __call__(self, z: Any, y: Any, x: Any) -> Position:
        """Map positions; if it `aligns`, z is a single number, and y and x have two axes."""
        for step, back in self.moves:
            z, y, x = step.back(z, y, x) if back else step.forward(z, y, x)
        return z, y, x

    @property
    def aligns(self) -> bool:
        """Whether slices are moved one by one; otherwise the three axes are independent."""
        return any(step.alignment for step, _ in self.moves)

    def along_axes(self, shape: Sequence[int]) -> list[Coordinates]:
        """Return the positions of a volume's slices, rows and columns, without any alignment."""
        straight = Mapping(tuple((step, back) for step, back in self.moves if not step.alignment))
        return list(straight(*(np.arange(n, dtype=np.float64) for n in shape)))


def nearest(positions: Any) -> NDArray[np.intp]:
    """Return the voxels that contain some positions; one between two voxels belongs to the second."""
    return np.asarray(np.floor(positions + 0.5 + 1e-6), np.intp)
