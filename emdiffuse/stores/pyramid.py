"""Coarser levels of an image, each averaged from the previous one.

* See `volume`: the pixel at index i of level n averages the voxels from i to i + 1 of the level below.
* A shard is done if it exists. A worker owns some shards of a coarse level, and all the shards below them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import cells_in, intersect, relative_to, shape_of
from emdiffuse.runtime.errors import DamagedError, StoreError
from emdiffuse.stores.array import CHUNK, Array, Box, create_image_array
from emdiffuse.stores.grids import covering_cells, grid_shape
from emdiffuse.stores.intensity import cast_to

SMALLEST_LEVEL = 64
"""The last level is the first whose lateral sides are at most this, in pixels."""
SHARDS_PER_WORKER = 4
"""Fewest shards of a coarse level that a worker should own, so that the shares are about equal."""
CACHED_SLICES = 2
"""Slices of a row of chunks that are averaged at a time, so that they stay in a CPU's cache."""
Index = tuple[int, ...]


class Pyramid:
    """The levels 0, 1, 2, ... of an image, whose coarser levels are created if necessary.

    An axis is halved while its voxel is at most twice the smallest, so that anisotropic volumes become
    isotropic first; axes of one voxel are ignored. Levels with `image_hash` are completed, not replaced.
    `scales` holds the downsampling (z, y, x) of every level.
    """

    def __init__(self, image: Path, voxel_size: Sequence[float], image_hash: str = "") -> None:
        self.levels = [Array(image / "0")]
        finest = self.levels[0]
        self.scales = level_scales(finest.shape, voxel_size)
        for number, scale in enumerate(self.scales[1:], 1):
            self.levels.append(
                _level(image / str(number), grid_shape(finest.shape, scale), finest, image_hash)
            )

    def shared_level(self, workers: int) -> int:
        """Return the coarsest level whose shards are numerous enough to be shared among workers."""
        wanted = 1 if workers == 1 else SHARDS_PER_WORKER * workers
        suitable = [n for n, level in enumerate(self.levels) if prod(level.grid) >= wanted]
        return min(max([1, *suitable]), len(self.levels) - 1)

    def below(self, level: int, index: Index) -> Iterator[tuple[int, Index]]:
        """Yield level and position of the shards that a shard depends on, sources first, and then itself."""
        if level:
            source = self.levels[level - 1]
            box = _finer(self.levels[level].box(index), self._step(level), source.shape)
            for child, _ in cells_in(box, source.chunk, source.shape):
                yield from self.below(level - 1, child)
        yield level, index

    def build(self, level: int, index: Index) -> None:
        """Write a shard of a coarser level unless it exists; raise `DamagedError` if level 0 is damaged."""
        target = self.levels[level]
        while not target.exists(index):
            try:
                target[target.box(index)] = self._averaged(level, target.box(index))
            except DamagedError as error:
                if level == 1:
                    raise
                error.chunk.unlink(missing_ok=True)
                self.build(level - 1, tuple(map(int, error.chunk.parts[-3:])))

    def complete(self) -> None:
        """Write all missing shards of the coarser levels."""
        for number, level in enumerate(self.levels[1:], 1):
            for index in np.ndindex(*level.grid):
                self.build(number, index)

    def _averaged(self, level: int, box: Box) -> NDArray[Any]:
        """Return a box of a level, averaged from the shards below it; blank ones are not decoded."""
        source = self.levels[level - 1]
        step = self._step(level)
        values = np.empty(shape_of(box), source.dtype)
        for index, shard in cells_in(_finer(box, step, source.shape), source.chunk, source.shape):
            part = intersect(covering_cells(shard, step), box)
            value = source.uniform_value(index)
            values[relative_to(part, box)] = average_box(source, part, step) if value is None else value
        return values

    def _step(self, level: int) -> tuple[int, ...]:
        return tuple(a // b for a, b in zip(self.scales[level], self.scales[level - 1], strict=True))


def build_pyramid(image: Path, voxel_size: Sequence[float]) -> list[tuple[int, int, int]]:
    """Add the coarser levels beside level ``0`` of an image; return the downsampling of every level."""
    pyramid = Pyramid(image, voxel_size)
    pyramid.complete()
    return pyramid.scales


def level_scales(shape: Sequence[int], voxel_size: Sequence[float]) -> list[tuple[int, int, int]]:
    """Return the downsampling (z, y, x) of every level of an image."""
    scale = (1, 1, 1)
    scales = [scale]
    while step := halving(grid_shape(shape, scale), np.multiply(voxel_size, scale).tolist()):
        scale = tuple(np.multiply(scale, step).tolist())
        scales.append(scale)
    return scales


def halving(shape: Sequence[int], voxel_size: Sequence[float]) -> tuple[int, int, int] | None:
    """Return how many voxels along (z, y, x) the next coarser level averages; None after the last level."""
    if max(shape[1:]) <= SMALLEST_LEVEL:
        return None
    smallest = min(size for n, size in zip(shape, voxel_size, strict=True) if n > 1)
    z, y, x = (2 if n > 1 and s < 2 * smallest else 1 for n, s in zip(shape, voxel_size, strict=True))
    return (z, y, x)


def _level(path: Path, shape: Sequence[int], finest: Array, image_hash: str) -> Array:
    """Open an unfinished level of the same image, or create one."""
    with contextlib.suppress(StoreError):
        level = Array(path)
        if image_hash and level.attributes.get("hash") == image_hash and level.shape == tuple(shape):
            return level
    attributes = {"hash": image_hash} if image_hash else None
    return create_image_array(
        path, shape, finest.dtype, attributes, keep_chunks=bool(image_hash), check=finest.require_current
    )


def _finer(box: Box, step: Sequence[int], shape: Sequence[int]) -> Box:
    """Return the box of the level below, of the given shape, that a box averages."""
    sides = zip(box, step, shape, strict=True)
    return tuple(slice(side.start * s, min(side.stop * s, n)) for side, s, n in sides)


def average_box(source: Any, box: Box, step: tuple[int, ...]) -> NDArray[Any]:
    """Return a box (z, y, x) of the level above a source (any array), row of chunks by row of chunks."""
    values = np.empty(shape_of(box), source.dtype)
    for _, cell in cells_in(box, (*CHUNK[:2], box[2].stop), [side.stop for side in box]):
        row = intersect(cell, box)
        finer = source[_finer(row, step, source.shape)]
        out = values[relative_to(row, box)]
        for z in range(0, len(out), CACHED_SLICES):
            out[z : z + CACHED_SLICES] = _average(finer[z * step[0] : (z + CACHED_SLICES) * step[0]], step)
    return values


def _average(values: NDArray[Any], step: tuple[int, ...]) -> NDArray[Any]:
    """Average boxes of `step` voxels; at odd ends the last voxel is repeated."""
    dtype = values.dtype
    padding = [(0, -n % s) for n, s in zip(values.shape, step, strict=True)]
    if any(after for _, after in padding):
        values = np.pad(values, padding, mode="edge")
    scale = np.float32(1 / prod(step))
    if dtype.kind == "f":  # the sum of two spikes may be infinite
        values = values * scale
        scale = np.float32(1)
    wide = np.int16 if dtype.itemsize == 1 else np.float32  # holds sums of eight integers exactly
    values = values.astype(wide, copy=False)
    for axis in np.flatnonzero(np.equal(step, 2)):
        even, odd = (values[(*[slice(None)] * axis, slice(first, None, 2))] for first in (0, 1))
        values = even + odd
    return cast_to(values * scale, dtype)
