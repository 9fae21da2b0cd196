"""Side views of a whole volume: one xz plane through all slices, binned to the size of a picture."""

from collections.abc import Sequence
from math import ceil

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import central_slice
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.stores.array import CHUNK_SHAPE, SHARD_SHAPE, Array
from emdiffuse.stores.volume import Volume

MAX_HEIGHT = 1000
"""Maximum height of a side view, in pixels."""
WIDTH_RANGE = (480, 1280)
"""Maximum width of a side view in pixels: for `MAX_HEIGHT` slices or more, and for a shallow stack."""
MAX_ACQUIRED_VOXELS = 2**33
"""Maximum number of voxels decoded for a plane of the input, which has no pyramid; enough for a teravoxel."""
MAX_RESTORED_VOXELS = 2**29
"""Maximum number of voxels decoded for a plane of the result."""
Plane = NDArray[np.float32]


def affordable_columns(array: Array) -> slice:
    """Return the columns that the side views show: all, or the central ones of a huge volume."""
    depth, _, width = array.shape
    # Reading a single row decodes the whole height of a chunk.
    return central_slice(width, max(MAX_ACQUIRED_VOXELS // (depth * CHUNK_SHAPE[1]), min(WIDTH_RANGE)))


def side_view(array: Array, row: int, columns: slice) -> Plane:
    """Return a row of every slice, binned along x."""
    narrowest, widest = WIDTH_RANGE
    width = int(np.clip(narrowest * MAX_HEIGHT // array.shape[0], narrowest, widest))
    slabs = []
    for z in range(0, array.shape[0], SHARD_SHAPE[0]):
        slab = array[z : min(z + SHARD_SHAPE[0], array.shape[0]), row : row + 1, columns][:, 0]
        slabs.append(_shrink(np.nan_to_num(slab.astype(np.float32), posinf=0, neginf=0), len(slab), width))
    return np.concatenate(slabs)


def restored_side_view(volume: Volume, grid: SliceGrid | ImageStack, y: float, xs: Sequence[float]) -> Plane:
    """Return a side view of a result, in which each measured slice takes the same height.

    `y` and the limits `xs` are fractions of the height and the width of a slice.
    """
    level = _affordable_level(volume.array)
    depth, height, width = level.shape
    plane = side_view(level, int(y * height), slice(int(xs[0] * width), ceil(xs[1] * width)))

    # Space the rows of the picture evenly among the measured slices, in units of these slices.
    row_count = max(depth, MAX_HEIGHT) if depth > grid.slices else depth
    input_positions = (np.arange(row_count) + 0.5) * grid.slices / row_count - 0.5

    # Convert them to slices of the result, by interpolating between the centres of the measured slices. One
    # more knot at each end covers the outer halves of the first and the last slice.
    centres = slice_centres(grid)
    spacing = grid.length / grid.slices
    knots = [centres[0] - spacing, *centres, centres[-1] + spacing]
    result_positions = np.interp(input_positions, range(-1, grid.slices + 1), knots)

    # Convert these to rows of the plane, which may come from a coarser level of the pyramid.
    rows = ((result_positions + 0.5) * depth / grid.length).astype(int)
    return limit_height(plane[rows.clip(0, depth - 1)])


def slice_centres(grid: SliceGrid | ImageStack) -> list[float]:
    """Return the position of each measured slice in the result."""
    if isinstance(grid, ImageStack):
        return list(range(grid.slices))
    return [float(grid.centre(z)) for z in range(grid.slices)]


def _affordable_level(level: Array) -> Array:
    """Return the finest level of a pyramid of which a whole plane can be read quickly."""
    while level.shape[0] * CHUNK_SHAPE[1] * level.shape[2] > MAX_RESTORED_VOXELS:
        coarser = level.path.with_name(str(int(level.path.name) + 1))
        if not coarser.exists():
            break
        level = Array(coarser)
    return level


def limit_height(plane: Plane) -> Plane:
    """Shrink a plane along z, so that it is no higher than a side view may be."""
    return _shrink(plane, MAX_HEIGHT, plane.shape[1])


def _shrink(plane: Plane, height: int, width: int) -> Plane:
    """Shrink a plane by averaging, so that it is no larger than a size."""
    size = (min(plane.shape[1], width), min(plane.shape[0], height))  # OpenCV takes (width, height)
    return np.asarray(cv2.resize(plane, size, interpolation=cv2.INTER_AREA), np.float32)
