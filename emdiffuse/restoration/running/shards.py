"""The shards of a restored volume: which tiles each of them needs, and which worker writes it.

* A *shard* is one file of the output, and a *slab* is a layer of shards along z.
* A *region* is a box of shards that is restored in one pass, slab by slab and row by row, so that a tile
  stays in memory only until the next row or slab. The shards are ordered region by region.
* A shard is *busy* if tiles must be computed for it. The others are blank, or were kept from an earlier plan.

Each worker owns a run of consecutive busy shards, with about the same amount of computation, and a run of the
other shards.
"""

import itertools
from collections.abc import Iterable
from functools import cached_property
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, bounding_box, intersect
from emdiffuse.core.tiles import Tile, TileAxis, require_worker, tile_support
from emdiffuse.restoration.corrections.reach import required_box
from emdiffuse.restoration.planning.skipping import expected_tiles
from emdiffuse.restoration.plans.footprint import REGION_SHAPE
from emdiffuse.restoration.plans.plan import Plan, kept_slabs, open_plan_array

Index = tuple[int, ...]


class OutputShards:
    """The shards of level 0, which all outputs of a plan have in common."""

    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.grid = plan.grid
        self.outputs = {name: open_plan_array(plan, plan.restored / name / "0") for name in plan.outputs}
        self._array = self.outputs["restored"]
        self.box = self._array.box
        # `_required_ranges[axis][n]` is the range of voxels that the n-th shard along an axis is assembled
        # from. It does not depend on the other axes, so the shard with index 0 along these stands for all.
        self._required_ranges = [
            [required_box(plan, self.box([n * (a == axis) for a in range(3)]))[axis] for n in range(count)]
            for axis, count in enumerate(self._array.grid)
        ]

    def written(self, index: Index) -> bool:
        """Return whether a shard exists in every output."""
        return all(array.exists(index) for array in self.outputs.values())

    @cached_property
    def work(self) -> NDArray[np.float64]:
        """For each shard, the estimated number of its voxels that come from tiles that this plan computes."""
        work = self._restored_voxels().copy()
        work[kept_slabs(self.plan)] = 0
        return work

    def _restored_voxels(self) -> NDArray[np.float64]:
        """Return the estimated number of voxels in each shard (z, y, x) whose tiles are not skipped."""
        if not self.plan.skipped:
            return self._voxel_counts
        array = self._array
        zs = self.grid.z
        expected = expected_tiles(self.plan)
        rows = _overlap_fractions(self.grid.y, array.chunk[1])
        columns = _overlap_fractions(self.grid.x, array.chunk[2])
        fractions = []
        # For each slab, average the mask (gap, row, column) of computed tiles over its gaps, and convert it
        # from tiles to shards along y and x.
        for side in (self.box((n, 0, 0))[0] for n in range(array.grid[0])):
            gaps = expected[zs.gap_of(side.start) : zs.gap_of(side.stop - 1) + 1]
            fractions.append(rows @ gaps.mean(0) @ columns.T)
        return np.asarray(np.round(fractions, 6) * self._voxel_counts)  # so that all machines agree

    @cached_property
    def _voxel_counts(self) -> NDArray[np.float64]:
        """The number of voxels in each shard (z, y, x); the last along each axis may be smaller."""
        sides = zip(self._array.shape, self._array.chunk, strict=True)
        z, y, x = (np.diff([*range(0, length, size), length]).astype(np.float64) for length, size in sides)
        return z[:, None, None] * y[:, None] * x

    def owned(self, worker: int, workers: int) -> list[Index]:
        """Return the shards of a worker (counted from 1), in the order in which it writes them."""
        require_worker(worker, workers)
        indices = np.indices(self._array.grid, np.int32).reshape(3, -1).T  # arrays, as there may be millions
        # Sort the indices (shard, 3) by region. The keys are reversed, as `lexsort` sorts by the last first.
        indices = indices[np.lexsort(region_index(indices.T)[::-1])]

        # Divide the busy shards by their work, and the others by their size.
        work = self.work[*indices.T]
        voxels = self._voxel_counts[*indices.T]
        owners = np.where(
            work > 0, assign_workers(work, workers), assign_workers(voxels * (work == 0), workers)
        )
        return [tuple(index) for index in indices[owners == worker].tolist()]

    def remove_damaged(self) -> None:
        """Read all written shards, and delete those that are damaged."""
        for array in self.outputs.values():
            for index in array.written():
                array.is_intact(index)

    def shards_needing(self, tile: Tile) -> list[Index]:
        """Return the shards that need a tile."""
        along_axes = (
            [n for n, side in enumerate(sides) if side.start < covered.stop and covered.start < side.stop]
            for sides, covered in zip(self._required_ranges, tile_support(self.grid, tile), strict=True)
        )
        return list(itertools.product(*along_axes))

    def unwritten_shards_needing(self, tile: Tile) -> list[Index]:
        """Return the shards that still need a tile."""
        return [index for index in self.shards_needing(tile) if not self.written(index)]

    def central_shard(self, tile: Tile) -> Index:
        """Return the shard that holds the centre of a tile."""
        sides = zip(tile_support(self.grid, tile), self._array.chunk, strict=True)
        return tuple((side.start + side.stop) // 2 // size for side, size in sides)

    def needed_box(self, tile: Tile, indices: Iterable[Index]) -> Box:
        """Return the box of a tile that the given shards need."""
        boxes = (
            tuple(sides[n] for sides, n in zip(self._required_ranges, index, strict=True))
            for index in indices
        )
        return intersect(tile_support(self.grid, tile), bounding_box(boxes))


def _overlap_fractions(axis: TileAxis, size: int) -> NDArray[np.float64]:
    """Return the fraction (shard, tile) that each tile contributes to each shard along an axis."""
    starts = np.arange(0, axis.length, size)[:, None]
    begins, ends = axis.supports.T
    lengths = np.maximum(np.minimum(ends, starts + size) - np.maximum(begins, starts), 0)
    return np.asarray(lengths / lengths.sum(1, keepdims=True))


def assign_workers(weights: NDArray[np.float64], workers: int) -> NDArray[np.int64]:
    """Return the worker (counted from 1) of each item, so that all get runs of about equal weight."""
    midpoints = (weights.cumsum() - weights / 2) / (weights.sum() or 1)  # of the items, from 0 to 1
    return np.asarray(midpoints * workers, np.int64) + 1


def region_index(index: Iterable[Any]) -> tuple[Any, Any, Any]:
    """Return the position (y, x, z) of a shard's region; consecutive regions lie on top of each other."""
    z, y, x = (n // size for n, size in zip(index, REGION_SHAPE, strict=True))
    return y, x, z
