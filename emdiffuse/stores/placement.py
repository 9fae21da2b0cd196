"""The mapping between the voxels of raw data and those of a volume that was made from them.

Conventions
-----------
* Positions are (z, y, x) in voxels. Voxel centres have integer coordinates, and row 0 is the top of the
  picture, also for files that store it last.
* Whatever moves voxels (a crop, an alignment, resampling, the restoration) adds a `GridStep` to the volume's
  `Placement`. Stores and output files record the placement; it is not part of any hash.
* A step joins two grids: the *earlier* one that it starts from, and the new one. *Backward* maps positions
  from the new grid to the earlier one, that is, towards the raw data.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import accumulate
from math import isclose
from typing import Annotated, Any, Literal

import numpy as np
from numpy.typing import NDArray
from pydantic import Field, PositiveFloat, PositiveInt

from emdiffuse.config.settings import Record, added_field
from emdiffuse.config.voxel_sizes import UNKNOWN_SIZE

Coordinates = NDArray[np.float64]
Position = tuple[Any, Any, Any]
"""Coordinates along z, y and x: numbers, or arrays that broadcast."""
VoxelSide = Annotated[float, Field(gt=0)] | None
Sign = Literal[-1, 0, 1]

UNKNOWN_PIXEL_SIZE = 1.0
"""Placeholder, in nanometers, that a store records if its pixel size is unknown."""
VOXEL_SIZE_TOLERANCE = 0.01
"""Relative difference up to which two voxel sizes are the same."""
PLACEMENT_ATTRIBUTE = "placement"
"""Name of the attribute that holds the placement in an output."""
PLACEMENT_FILE = ".placement.json"
"""The file that holds the placement in a folder of slices."""
PLACEMENT_TIFF_TAG = 65420
"""The private tag that holds the placement in a TIFF file."""
PLACEMENT_MRC_PREFIX = b"emdiffuse placement: "
"""The bytes that precede the placement in the extended header of an MRC file."""
_EXTRAPOLATION_DISTANCE = 1e9
"""Distance in slices of two added knots, by which an interpolation extends beyond the ends."""


def known_pixel_size(pixel: float) -> float | None:
    """Return the pixel size of a store, or None if it is the placeholder for an unknown one."""
    return None if pixel == UNKNOWN_PIXEL_SIZE else pixel


class Directions(Record):
    """The directions in which a NIfTI or NRRD file stores its axes. They never change how it is read.

    * signs: for z, y and x, whether the coordinate rises (1) or falls (-1) with the index; 0 if not stated.
    * space: where the coordinates x, y and z point, such as "RAS" or "LPS"; empty if not stated.
    * starts_at_zero: whether all coordinates of the first voxel are 0, whatever their unit.
    """

    signs: tuple[Sign, Sign, Sign] = (0, 0, 0)
    space: str = Field("", pattern="^([A-Z]{3})?$")
    starts_at_zero: bool = added_field(False)

    @property
    def has_backward_axis(self) -> bool:
        """Whether a coordinate falls along its axis."""
        return -1 in self.signs

    @property
    def are_default(self) -> bool:
        """Whether a library gives these to a bare array; reorienting that would move its first voxel."""
        return self.starts_at_zero and not self.has_backward_axis

    def opposed_axes(self, other: Directions) -> list[str]:
        """Return the names of the axes that two files state to run in opposite directions."""
        if self.are_default and other.are_default:  # nibabel and ITK then merely name different spaces
            return []
        products = np.multiply(self.signs, other.signs)
        if self.space and other.space:
            is_turned = [ours != theirs for ours, theirs in zip(self.space, other.space, strict=True)]
            products[is_turned[::-1]] *= -1
        return [axis for axis, product in zip("zyx", products, strict=True) if product < 0]


class VoxelGrid(Record):
    """A grid of voxels in physical space; all tuples are (z, y, x).

    * voxel_size: in nanometers; None along the axes for which it is not stated.
    * origin: centre of the first voxel, in nanometers, counted along the stored direction of each axis.
    * upright: false if the position along y refers to the lowest row, as in MRC files.
    * directions: those of the NIfTI or NRRD file that the voxels come from, if any.
    """

    shape: tuple[PositiveInt, PositiveInt, PositiveInt]
    voxel_size: tuple[VoxelSide, VoxelSide, VoxelSide] = added_field(UNKNOWN_SIZE)
    origin: tuple[float, float, float] = added_field((0.0, 0.0, 0.0))
    upright: bool = added_field(True)
    directions: Directions | None = added_field(None)

    @property
    def has_pixel_size(self) -> bool:
        """Whether the size of a pixel is known."""
        return all(self.voxel_size[1:])

    @property
    def has_position(self) -> bool:
        """Whether a position is stated; a file without one has the first centre, or its corner, at 0.

        nibabel instead gives such a file a backward axis, and puts its middle at 0.
        """
        if self.has_backward_axis and self._is_centred:
            return False
        sides = zip(self.origin, self.voxel_size, strict=True)
        return any(centre != 0 and not isclose(centre, (size or 0.0) / 2) for centre, size in sides)

    @property
    def has_backward_axis(self) -> bool:
        """Whether the file states that a coordinate falls along its axis."""
        return self.directions is not None and self.directions.has_backward_axis

    @property
    def _is_centred(self) -> bool:
        sides = zip(self.origin, self.voxel_size, self.shape, strict=True)
        return all(isclose(-first, (size or 0.0) * (n - 1) / 2, rel_tol=1e-5) for first, size, n in sides)

    def after(self, step: GridStep) -> VoxelGrid:
        """Return the grid that results from applying a step to this one."""
        sides = list(zip(self.voxel_size, self.origin, step.start, step.scale, strict=True))
        # A voxel size of None is unknown: it stays None, and does not move the origin.
        return VoxelGrid(
            shape=step.shape,
            voxel_size=[size and size * scale for size, _, _, scale in sides],
            origin=[first + (size or 0.0) * start for size, first, start, _ in sides],
        )


class GridStep(Record):
    """The mapping from a voxel grid of the given `shape` to the earlier grid that it was made from.

    Its voxel p lies at ``start + scale * p`` in the earlier grid, unless one of these is given:

    * knots: for unevenly spaced slices, the new positions of the earlier z = -1/2, 0, 1/2, 1, ...
    * alignment: the transforms of the slices; see `SliceTransforms.packed`.
    """

    shape: tuple[PositiveInt, PositiveInt, PositiveInt]
    start: tuple[float, float, float] = added_field((0.0, 0.0, 0.0))
    scale: tuple[PositiveFloat, PositiveFloat, PositiveFloat] = added_field((1.0, 1.0, 1.0))
    knots: tuple[float, ...] = added_field(())
    alignment: str = added_field("")

    @classmethod
    def resampling(cls, shape: Sequence[int], scale: Sequence[float]) -> GridStep:
        """Return the step to voxels that are `scale` times as large, and begin at the same corner."""
        return cls(shape=shape, start=[(side - 1) / 2 for side in scale], scale=scale)

    def backward(self, z: Any, y: Any, x: Any) -> Position:
        """Map positions in this grid to the earlier grid."""
        if self.alignment:
            return self._map_through_alignment(z, y, x, back=True)
        sides = zip((z, y, x), self.start, self.scale, strict=True)
        linear_z, y, x = (start + scale * position for position, start, scale in sides)
        z = np.interp(z, *self._slice_positions()) if self.knots else linear_z
        return z, y, x

    def forward(self, z: Any, y: Any, x: Any) -> Position:
        """Map positions in the earlier grid to this grid."""
        if self.alignment:
            return self._map_through_alignment(z, y, x, back=False)
        sides = zip((z, y, x), self.start, self.scale, strict=True)
        linear_z, y, x = ((position - start) / scale for position, start, scale in sides)
        if self.knots:
            new_positions, earlier_positions = self._slice_positions()
            z = np.interp(z, earlier_positions, new_positions)
        else:
            z = linear_z
        if self.scale[0] < 1:  # with a fractional factor, the last measured slice lies just beyond the end
            z = np.where(z < self.shape[0], np.minimum(z, self.shape[0] - 1), z)
        return z, y, x

    def _slice_positions(self) -> tuple[Coordinates, Coordinates]:
        """Return corresponding new and earlier positions along z, continued far beyond both ends."""
        new = np.array(self.knots)
        earlier = np.arange(len(self.knots)) / 2 - 0.5  # -1/2, 0, 1/2, 1, ...
        # `np.interp` does not extrapolate, so add a distant knot at each end.
        far = _EXTRAPOLATION_DISTANCE * self.scale[0]
        extended_new = np.r_[new[0] - _EXTRAPOLATION_DISTANCE, new, new[-1] + _EXTRAPOLATION_DISTANCE]
        extended_earlier = np.r_[-0.5 - far, earlier, earlier[-1] + far]
        return extended_new, extended_earlier

    def _map_through_alignment(self, z: float, y: Any, x: Any, back: bool) -> Position:
        """Map positions in the plane z through the transform of the nearest slice."""
        from emdiffuse.stores.transforms import unpack_transforms  # which loads OpenCV

        transforms = unpack_transforms(self.alignment, self.shape)
        nearest_z = int(np.clip(nearest_voxel(z), 0, self.shape[0] - 1))
        positions = np.stack(np.broadcast_arrays(*np.atleast_2d(y, x))).astype(np.float64)
        # An alignment may also reorder the slices: `order` lists the earlier slice for each aligned one.
        if back:
            mapped_z = transforms.order[nearest_z]
            y, x = transforms.origin(nearest_z, positions)
        else:
            mapped_z = transforms.order.index(nearest_z) if nearest_z in transforms.order else nearest_z
            y, x = transforms.destination(mapped_z, positions)
        return z + mapped_z - nearest_z, y, x


class Placement(Record):
    """Where a volume lies in the raw file that it was made from.

    * raw: the grid of the raw file.
    * steps: the steps that lead from that grid to the volume.
    * earlier: the placement that the raw file itself records, if emdiffuse made it from another file.
    """

    raw: VoxelGrid
    steps: tuple[GridStep, ...] = added_field(())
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
    def all_steps(self) -> tuple[GridStep, ...]:
        """The steps from the earliest file to the volume."""
        return (*(self.earlier.all_steps if self.earlier else ()), *self.steps)

    @property
    def text(self) -> str:
        """The JSON that an output file records; empty if it has neither steps nor directions."""
        return self.model_dump_json(exclude_none=True) if self.all_steps or self.raw.directions else ""

    def then(self, step: GridStep) -> Placement:
        """Return the placement after one more step."""
        is_identity = step == GridStep(shape=self.shape)
        return self if is_identity else self.but(steps=(*self.steps, step))

    def for_copy(self) -> Placement:
        """Return the placement for a mere copy of the file, which has the same raw data."""
        if self.earlier is None:
            return self
        return self.earlier.but(steps=(*self.earlier.steps, *self.steps))

    def with_voxel_size(self, size: Sequence[float | None]) -> Placement:
        """Return the placement of a volume whose voxel size the user has completed or corrected."""
        if size[2] == UNKNOWN_PIXEL_SIZE:
            return self
        # Divide by the total scale of all steps to get the voxel size of the raw file.
        scales = np.prod([(1.0, 1.0, 1.0), *(step.scale for step in self.steps)], axis=0).tolist()
        sides = zip(size, scales, self.raw.voxel_size, strict=True)
        raw_size = tuple(side / scale if side else stated for side, scale, stated in sides)
        return self.but(raw=self.raw.but(voxel_size=raw_size))

    def for_averaged_frames(self) -> Placement:
        """Return the placement of the average of the slices, which are frames of one field."""
        raw = self.raw.but(shape=(1, *self.raw.shape[1:]))
        steps = [
            GridStep(shape=(1, *step.shape[1:]), start=(0, *step.start[1:]), scale=step.scale)
            for step in self.steps
        ]
        return Placement(raw=raw, steps=steps)


@dataclass(frozen=True)
class CoordinateMap:
    """Maps positions in a volume to those in labels or a mask.

    * moves: the steps to apply, each with a flag that is true if it is applied backwards.
    * rounded: whether the last move joins two grids of the same region, whose ends may have been rounded.
    """

    moves: tuple[tuple[GridStep, bool], ...] = ()
    rounded: bool = False

    @classmethod
    def backwards(cls, steps: Sequence[GridStep]) -> CoordinateMap:
        """Return the mapping from the grid after some steps to that before them."""
        return cls(tuple((step, True) for step in reversed(steps)))

    def then(self, steps: Sequence[GridStep]) -> CoordinateMap:
        """Return this mapping, continued forwards through further steps."""
        moves = self.moves + tuple((step, False) for step in steps)
        return CoordinateMap(moves, self.rounded and not steps)

    def __call__(self, z: Any, y: Any, x: Any) -> Position:
        """Map positions. If the mapping `aligns` slices, z must be a number, and y and x have two axes."""
        for step, back in self.moves:
            z, y, x = step.backward(z, y, x) if back else step.forward(z, y, x)
        return z, y, x

    @property
    def aligns(self) -> bool:
        """Whether slices are moved one by one; otherwise the three axes are independent."""
        return any(step.alignment for step, _ in self.moves)

    def along_axes(self, shape: Sequence[int]) -> list[Coordinates]:
        """Return the positions of a volume's slices, rows and columns, without any alignment."""
        unaligned = CoordinateMap(tuple((step, back) for step, back in self.moves if not step.alignment))
        return list(unaligned(*(np.arange(n, dtype=np.float64) for n in shape)))


def nearest_voxel(positions: Any) -> NDArray[np.intp]:
    """Return the indices of the voxels that contain the positions; ties are rounded up."""
    tolerance = 1e-6  # so that rounding errors do not decide a tie
    return np.asarray(np.floor(positions + 0.5 + tolerance), np.intp)
