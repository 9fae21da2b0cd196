"""Complete restorations that earlier versions began in a tile store, ``tiles.zarr``. No new plan has one.

A *block* is a box of tiles, and its *sums* are these tiles, weighted by their blending windows and added. The
store is one float32 array (quantity, z, y, x), in the network's range of [-1, 1]. The quantities are the
restored values and, optionally, their uncertainty. Each block has one chunk, at the block's position in the
grid of blocks. A block without generated slices has no chunk.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing, suppress
from functools import partial
from itertools import product

import numpy as np
import torch
from torch import Tensor

from emdiffuse.core.boxes import Box, intersect, relative_to, shape_of
from emdiffuse.core.tiles import Block, tiles_of_block, worker_indices
from emdiffuse.restoration.output.assembly import TileValues, add_parts, assemble, blend_tiles
from emdiffuse.restoration.planning.plan import Plan, open_plan_array
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.restoration.running.shards import Index, OutputShards
from emdiffuse.runtime.errors import DamagedChunkError
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.volume import Volume


class TileStore:
    """The tile store of a plan, whose input is `volume`."""

    def __init__(self, plan: Plan, volume: Volume) -> None:
        self.plan = plan
        self.volume = volume
        self._array = open_plan_array(plan, plan.tiles)

    def restore(self, engine: Engine, worker: int, workers: int, label: str) -> None:
        """Compute the missing and damaged blocks of a worker (counted from 1)."""
        grid = self.plan.grid
        blocks = (grid[number] for number in worker_indices(len(grid), worker, workers))
        pending = [
            block
            for block in blocks
            if not (grid.is_empty_block(block) or self._array.is_intact((0, *block.index)))
        ]
        for block in progress(pending, len(pending), label, "block"):
            self._restore_block(block, engine)

    def write_shards(self, indices: Iterable[Index]) -> None:
        """Assemble and write the given shards, except those that exist or depend on a damaged block."""
        for index, (name, array) in product(indices, OutputShards(self.plan).outputs.items()):
            if not array.exists(index):
                with suppress(DamagedChunkError):  # a later stage reports the shard as missing
                    array[array.box(index)] = assemble(
                        self.plan, self.volume, self._read_sums, name, array.box(index)
                    )

    def _restore_block(self, block: Block, engine: Engine) -> None:
        tiles = tiles_of_block(self.plan.grid, block)
        chunk = np.zeros(self._array.chunk, np.float32)
        with closing(engine.compute(self.plan, self.volume, tiles, lambda _: None)) as parts:
            read_sums = partial(blend_tiles, self.plan.grid, dict(zip(tiles, parts, strict=True)))
        for quantity, sums in enumerate(chunk):
            filled = tuple(slice(length) for length in shape_of(block.box))
            sums[filled] = read_sums(quantity, block.box).cpu().numpy()
        self._array[self._array.box((0, *block.index))] = chunk

    def _read_sums(self, quantity: int, box: Box) -> Tensor:
        """Return the blended tiles in a box of the output, by adding the blocks that overlap it."""
        grid = self.plan.grid
        parts = (
            self._read_block(block, quantity, box)
            for block in grid.overlapping(box)
            if not grid.is_empty_block(block)
        )
        return add_parts(torch.zeros(shape_of(box)), box, parts)

    def _read_block(self, block: Block, quantity: int, box: Box) -> TileValues:
        """Return the sums of one block where it overlaps a box of the output."""
        overlap = intersect(block.box, box)
        # Convert the overlap to the store's coordinates, in which the block begins at its chunk's corner.
        chunk_box = self._array.box((0, *block.index))[1:]
        sides = zip(chunk_box, relative_to(overlap, block.box), strict=True)
        stored = (slice(chunk.start + side.start, chunk.start + side.stop) for chunk, side in sides)
        return TileValues(overlap, torch.from_numpy(self._array[slice(quantity, quantity + 1), *stored][0]))
