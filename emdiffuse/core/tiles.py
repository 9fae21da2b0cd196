"""Tiles and windows: pure arithmetic on global voxel positions.

* Axes are (z, y, x) of the restored volume; boxes are half open. A *gap* lies between two measured slices.
* The tile grid is global: it depends only on the volume and the tile size, not on the workers. Along
  z a tile is one gap; along y and x tiles overlap, and their *windows* (blending weights) add up to one::

      tile i      |h h|------------------|~~~~|h h|
      tile i + 1                     |h h|~~~~|------------------|h h|
                                          seam            h: halo, discarded

* The *support* of a tile is the box in which its window is not zero, so neighbours overlap only by a seam.
* A *block* is a box of tiles, which limits the size of a batch.
"""

import itertools
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import cached_property
from math import ceil, prod
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, round_up_to_multiple
from emdiffuse.core.slice_grid import ImageStack, SliceGrid

Bounds = tuple[tuple[int, int], ...]
"""A hashable box: begin and end along each axis."""
TILE_MULTIPLE = 16
"""Tiles start at multiples of this, so that strided layers sample every tile on the same grid."""


@dataclass(frozen=True)
class TileAxis:
    """The tiles along one axis. All lengths are in voxels.

    * length: the length of the axis.
    * size: the requested length of a tile, a multiple of `TILE_MULTIPLE`.
    * halo: the margin of a tile that is discarded.
    * blend: the width of a seam, an even number. ``2 * halo + 3 * blend <= size`` ensures that seams never
      cross.
    """

    length: int
    size: int
    halo: int
    blend: int

    @property
    def tile(self) -> int:
        """Length of every tile; extends past the end of the volume by less than `TILE_MULTIPLE`."""
        return min(self.size, round_up_to_multiple(self.length, TILE_MULTIPLE))

    @property
    def last(self) -> int:
        """First voxel of the last tile."""
        return round_up_to_multiple(max(self.length - self.tile, 0), TILE_MULTIPLE)

    @property
    def count(self) -> int:
        """Number of tiles."""
        stride = (self.size - 2 * self.halo - self.blend) // TILE_MULTIPLE * TILE_MULTIPLE
        return 1 + -(-self.last // stride)  # rounded up, as `stride` is the largest allowed distance

    @cached_property
    def starts(self) -> tuple[int, ...]:
        """First voxel of every tile: evenly spaced from 0 to `last`, rounded down to a `TILE_MULTIPLE`."""
        steps = max(self.count - 1, 1)
        return tuple(self.last // TILE_MULTIPLE * i // steps * TILE_MULTIPLE for i in range(self.count))

    @cached_property
    def seams(self) -> tuple[int, ...]:
        """Centre of the seam after every tile but the last."""
        return tuple((a + self.tile + b) // 2 for a, b in itertools.pairwise(self.starts))

    def support(self, first: int, last: int) -> tuple[int, int]:
        """Return begin and end of the voxels where the windows of tiles first to last - 1 are not zero."""
        begin = 0 if first == 0 else self.seams[first - 1] - self.blend // 2
        end = self.length if last == len(self.starts) else self.seams[last - 1] + self.blend // 2
        return begin, end

    @cached_property
    def supports(self) -> NDArray[np.int64]:
        """Begin and end of the support of every tile, (tile, 2)."""
        return np.array([self.support(n, n + 1) for n in range(self.count)])

    def overlapping(self, side: slice) -> range:
        """Return the tiles whose windows are not zero somewhere in a range of voxels."""
        return _overlapping_spans(len(self.starts), lambda n: slice(*self.support(n, n + 1)), side)

    def window(self, index: int) -> NDArray[np.float32]:
        """Return a tile's weights over its support; at raised-cosine seams, neighbours add up to one."""
        begin, end = self.support(index, index + 1)
        weights = np.ones(end - begin, np.float32)
        ramp = (0.5 - 0.5 * np.cos(np.pi * (np.arange(self.blend) + 0.5) / self.blend)).astype(np.float32)
        if index > 0:
            weights[: self.blend] = ramp
        if index + 1 < len(self.starts):
            weights[-self.blend :] = 1 - ramp
        return weights


@dataclass(frozen=True)
class BlockGrid:
    """All tiles of a volume, computed on demand. Its length is the number of blocks.

    * z, y, x: the tiles along each axis.
    * block: the number of gaps, rows and columns of tiles in a block.
    """

    z: SliceGrid | ImageStack
    y: TileAxis
    x: TileAxis
    block: tuple[int, int, int]

    @property
    def volume(self) -> tuple[int, int, int]:
        """Shape (z, y, x) of the output volume."""
        return (self.z.length, self.y.length, self.x.length)

    @property
    def tiles_per_block(self) -> int:
        """Number of tiles in the largest block."""
        return prod(map(min, self._tile_counts, self.block, strict=True))

    def __len__(self) -> int:
        return prod(ceil(tiles / size) for tiles, size in zip(self._tile_counts, self.block, strict=True))

    @property
    def _tile_counts(self) -> tuple[int, int, int]:
        return (self.z.gaps, self.y.count, self.x.count)


def _overlapping_spans(count: int, span: Callable[[int], slice], side: slice) -> range:
    """Return the indices of the spans that overlap a range of voxels; ``span(n)`` must ascend with n."""
    first = bisect_right(range(count), side.start, key=lambda n: span(n).stop)
    return range(first, bisect_left(range(count), side.stop, key=lambda n: span(n).start))


class Tile(NamedTuple):
    """A tile: its gap (or image), and its position in the grid along y and x."""

    gap: int
    row: int
    column: int


def tiles_in_box(grid: BlockGrid, box: Box) -> list[Tile]:
    """Return the tiles that contribute to a box (z, y, x); those that share slices are consecutive."""
    zs = box[0]
    candidates = _overlapping_spans(grid.z.gaps, lambda n: slice(grid.z.first(n), grid.z.first(n + 1)), zs)
    slices = {gap: grid.z.restored(gap) for gap in candidates}
    gaps = [
        gap for gap, restored in slices.items() if max(restored.start, zs.start) < min(restored.stop, zs.stop)
    ]
    tiles = itertools.product(grid.y.overlapping(box[1]), grid.x.overlapping(box[2]), gaps)
    return [Tile(gap, row, column) for row, column, gap in tiles]


def batch_tiles(grid: BlockGrid, tiles: Iterable[Tile], size: int) -> Iterator[list[Tile]]:
    """Yield batches of at most `size` consecutive tiles that have the same number of slices."""
    for _, group in itertools.groupby(tiles, lambda tile: len(grid.z.generated(tile.gap))):
        while batch := list(itertools.islice(group, size)):
            yield batch


def tile_support(grid: BlockGrid, tile: Tile) -> Box:
    """Return the box (z, y, x) of the voxels that a tile contributes to."""
    zs = grid.z.restored(tile.gap)
    y = slice(*grid.y.support(tile.row, tile.row + 1))
    x = slice(*grid.x.support(tile.column, tile.column + 1))
    return (slice(zs.start, zs.stop), y, x)


def worker_indices(count: int, worker: int, workers: int) -> range:
    """Return the indices of the items that one worker processes; workers are counted from 1."""
    require_worker(worker, workers)
    return range(worker - 1, count, workers)


def require_worker(worker: int, workers: int) -> None:
    """Raise `ValueError` unless a worker, counted from 1, exists."""
    if not 1 <= worker <= workers:
        raise ValueError(f"worker {worker} of {workers} does not exist")
