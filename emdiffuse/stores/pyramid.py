"""Coarser levels of an image, each averaged from the previous one.

* Level 0 has the full resolution. Along each axis that is halved, voxel i of a level averages the voxels 2i
  and 2i + 1 of the next finer level, the level *below*.
* A *shard* is one file of a level; an `Array` calls its shape `chunk`. A shard is finished if it exists.
* To divide the work, each worker builds some shards of a coarse level, and all the shards below them.
"""

import contextlib
from collections.abc import Iterator, Sequence
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import intersect, overlapping_cells, relative_to, shape_of
from emdiffuse.runtime.errors import DamagedChunkError, StoreError
from emdiffuse.stores.array import CHUNK_SHAPE, Array, Box, create_image_array
from emdiffuse.stores.grids import covering_cells, grid_shape
from emdiffuse.stores.intensity import cast_to

MAX_COARSEST_SIDE = 64
"""The last level is the first whose lateral sides are at most this, in pixels."""
MIN_SHARDS_PER_WORKER = 4
"""Minimum number of shards of a coarse level per worker, so that the workloads are about equal."""
SLICES_PER_PASS = 2
"""Slices of a row of chunks that are averaged at a time, so that they stay in a CPU's cache."""
Index = tuple[int, ...]


class Pyramid:
    """The resolution levels 0, 1, 2, ... of an image; the coarser ones are created if necessary.

    An axis is halved while its voxel is at most twice the smallest, so that anisotropic volumes become
    isotropic first. Axes of one voxel are ignored.

    * image: the folder that holds the levels.
    * image_hash: existing levels with this hash are completed instead of replaced.
    * scales: the downsampling factors (z, y, x) of every level.
    """

    def __init__(self, image: Path, voxel_size: Sequence[float], image_hash: str = "") -> None:
        self.levels = [Array(image / "0")]
        finest = self.levels[0]
        self.scales = level_scales(finest.shape, voxel_size)
        for number, scale in enumerate(self.scales[1:], 1):
            self.levels.append(
                _open_or_create_level(
                    image / str(number), grid_shape(finest.shape, scale), finest, image_hash
                )
            )

    def level_to_divide(self, workers: int) -> int:
        """Return the coarsest level that has enough shards to divide them among the workers."""
        min_shards = 1 if workers == 1 else MIN_SHARDS_PER_WORKER * workers
        suitable = [n for n, level in enumerate(self.levels) if prod(level.grid) >= min_shards]
        coarsest = max([1, *suitable])
        return min(coarsest, len(self.levels) - 1)  # a small image has only level 0

    def dependencies(self, level: int, index: Index) -> Iterator[tuple[int, Index]]:
        """Yield level and index of the shards that a shard depends on, sources first, and then its own."""
        if level:
            source = self.levels[level - 1]
            box = _finer_box(self.levels[level].box(index), self._factors(level), source.shape)
            for child, _ in overlapping_cells(box, source.chunk, source.shape):
                yield from self.dependencies(level - 1, child)
        yield level, index

    def build(self, level: int, index: Index) -> None:
        """Write a missing shard of a coarser level; raise `DamagedChunkError` if level 0 is damaged."""
        target = self.levels[level]
        while not target.exists(index):
            try:
                target[target.box(index)] = self._downsample(level, target.box(index))
            except DamagedChunkError as error:
                if level == 1:
                    raise
                # Rebuild the damaged shard of the level below, whose path ends in z/y/x, and try again.
                error.chunk.unlink(missing_ok=True)
                damaged_index = tuple(int(name) for name in error.chunk.parts[-3:])
                self.build(level - 1, damaged_index)

    def complete(self) -> None:
        """Write all missing shards of the coarser levels."""
        for number, level in enumerate(self.levels[1:], 1):
            for index in np.ndindex(*level.grid):
                self.build(number, index)

    def _downsample(self, level: int, box: Box) -> NDArray[Any]:
        """Return a box of a level, averaged from the shards below it; blank ones are not decoded."""
        source = self.levels[level - 1]
        step = self._factors(level)
        values = np.empty(shape_of(box), source.dtype)
        for index, shard in overlapping_cells(
            _finer_box(box, step, source.shape), source.chunk, source.shape
        ):
            part = intersect(covering_cells(shard, step), box)
            value = source.uniform_value(index)
            values[relative_to(part, box)] = average_box(source, part, step) if value is None else value
        return values

    def _factors(self, level: int) -> tuple[int, ...]:
        """Return the downsampling (z, y, x) of a level relative to the level below."""
        pairs = zip(self.scales[level], self.scales[level - 1], strict=True)
        return tuple(coarse // fine for coarse, fine in pairs)


def level_scales(shape: Sequence[int], voxel_size: Sequence[float]) -> list[tuple[int, int, int]]:
    """Return the downsampling (z, y, x) of every level of an image."""
    scale = (1, 1, 1)
    scales = [scale]
    while step := downsampling_step(grid_shape(shape, scale), np.multiply(voxel_size, scale).tolist()):
        scale = tuple(np.multiply(scale, step).tolist())
        scales.append(scale)
    return scales


def downsampling_step(shape: Sequence[int], voxel_size: Sequence[float]) -> tuple[int, int, int] | None:
    """Return how many voxels along (z, y, x) the next coarser level averages; None after the last level."""
    if max(shape[1:]) <= MAX_COARSEST_SIDE:
        return None
    smallest = min(size for length, size in zip(shape, voxel_size, strict=True) if length > 1)
    z, y, x = (
        2 if length > 1 and size < 2 * smallest else 1 for length, size in zip(shape, voxel_size, strict=True)
    )
    return (z, y, x)


def _open_or_create_level(path: Path, shape: Sequence[int], finest: Array, image_hash: str) -> Array:
    """Open an unfinished level of the same image, or create one."""
    with contextlib.suppress(StoreError):
        level = Array(path)
        if image_hash and level.attributes.get("hash") == image_hash and level.shape == tuple(shape):
            return level
    attributes = {"hash": image_hash} if image_hash else None
    return create_image_array(
        path, shape, finest.dtype, attributes, keep_chunks=bool(image_hash), check=finest.require_current
    )


def _finer_box(box: Box, step: Sequence[int], shape: Sequence[int]) -> Box:
    """Return the box of the level below, of the given shape, that a box averages."""
    sides = zip(box, step, shape, strict=True)
    return tuple(
        slice(side.start * factor, min(side.stop * factor, length)) for side, factor, length in sides
    )


def average_box(source: Any, box: Box, step: tuple[int, ...]) -> NDArray[Any]:
    """Downsample a source array by `step`, and return a box (z, y, x) of the result.

    The source is read one row of chunks at a time.
    """
    values = np.empty(shape_of(box), source.dtype)
    row_shape = (*CHUNK_SHAPE[:2], box[2].stop)  # as deep and as high as a chunk, and as wide as needed
    for _, cell in overlapping_cells(box, row_shape, [side.stop for side in box]):
        row = intersect(cell, box)
        finer = source[_finer_box(row, step, source.shape)]
        out = values[relative_to(row, box)]
        for z in range(0, len(out), SLICES_PER_PASS):
            finer_slices = slice(z * step[0], (z + SLICES_PER_PASS) * step[0])
            out[z : z + SLICES_PER_PASS] = _average(finer[finer_slices], step)
    return values


def _average(values: NDArray[Any], step: tuple[int, ...]) -> NDArray[Any]:
    """Average boxes of `step` voxels; at odd ends the last voxel is repeated."""
    dtype = values.dtype
    padding = [(0, -length % factor) for length, factor in zip(values.shape, step, strict=True)]
    if any(after for _, after in padding):
        values = np.pad(values, padding, mode="edge")
    scale = np.float32(1 / prod(step))
    if dtype.kind == "f":  # divide first, since the sum of two huge values could overflow
        values = values * scale
        scale = np.float32(1)
    sum_dtype = np.int16 if dtype.itemsize == 1 else np.float32  # holds sums of eight integers exactly
    values = values.astype(sum_dtype, copy=False)

    # Add pairs of voxels along each axis that is halved.
    for axis in np.flatnonzero(np.equal(step, 2)):
        leading_axes = [slice(None)] * axis
        even = values[*leading_axes, 0::2]
        odd = values[*leading_axes, 1::2]
        values = even + odd
    return cast_to(values * scale, dtype)
