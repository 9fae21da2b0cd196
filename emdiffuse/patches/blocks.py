"""Blocks of the training data, from which a patch can be cropped at any offset.

Conventions
-----------
* The positions (*origins*) at which a patch fits into a dataset form a grid, which is divided into *tiles*.
  A *block* holds the pixels of all patches that begin in one tile, so neighbouring blocks overlap.
* A block is a stack of 2D *planes*, (planes, H, W). For a volume, these are consecutive sections along the
  axis that the network learns to interpolate. For images, they are the inputs, followed by the target.
* An *offset* is the position of a patch within its block. It is valid if the patch is not blank, and avoids
  padding and masked voxels. Valid offsets are listed as boxes, the *cells*. A cell is about half a patch
  wide, and all cells are equally likely in training.
* The group ``blocks`` of a patch store has the float16 ``values`` of all blocks end to end, and three tables:
  ``origin`` (`PatchOrigin`) and ``layout`` (`BlockLayout`) for each block, and ``cells``. A row of the cells
  has the number of its block, its first offset (3), and its number of offsets (3).
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from itertools import product
from math import ceil, prod
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box
from emdiffuse.patches.origins import (
    TRAINING,
    OriginGrid,
    PatchOrigin,
    PatchSource,
    balanced_order,
    sample_tiles,
)
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.progress import Progress, logger
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.array import Array, create_array
from emdiffuse.stores.volume import write_group

BLOCKS_FOLDER = "blocks"
TILE_SIDE_IN_PATCHES = 2
"""Side of the tile of a block, in patches: a larger one stores less overlap, but spreads the blocks less."""
MAX_TILE_SIDE = 256
"""Largest side of a tile in voxels, which bounds the memory."""
VALUES_PER_CHUNK = 2**16
"""Number of values that are compressed together."""
VALUES_PER_SHARD = 2**22
"""Number of values in one file."""
UNKNOWN_LENGTH = 2**50
"""Length of the array of values while it is written."""


class BlockLayout(NamedTuple):
    """The position and shape of a block in the flat array of values.

    * start: index of the block's first value.
    * planes, height, width: shape of the block.
    * depth: number of planes in one patch.
    * step: the offsets of a patch along rows and columns are multiples of this.
    """

    start: int
    planes: int
    height: int
    width: int
    depth: int
    step: int

    @property
    def size(self) -> int:
        """The number of values."""
        return self.planes * self.height * self.width


@dataclass(frozen=True)
class Blocks:
    """The blocks of a patch store.

    * origins, layouts: one entry per block.
    * cells: (N, 7), the boxes of valid offsets; see the module.
    * read: returns the values of one block.
    * positions: only if each block is a finished patch: where its target slices lie between its input slices.
    """

    origins: list[PatchOrigin]
    layouts: list[BlockLayout]
    cells: NDArray[np.int64]
    read: Callable[[BlockLayout], NDArray[np.float16]]
    positions: NDArray[np.float32] | None = None
    _partitions: ThreadSafeCache[tuple[list[int], NDArray[np.int64]]] = field(
        default_factory=lambda: ThreadSafeCache(64)
    )

    @cached_property
    def size(self) -> int:
        """The number of values in all blocks."""
        return sum(layout.size for layout in self.layouts)

    def partition(self, part: int, parts: int, dataset: int | None) -> tuple[list[int], NDArray[np.int64]]:
        """Return the block numbers in one partition of the blocks, and the row numbers of their cells.

        Blocks are assigned round-robin, and are reused if there are fewer blocks than partitions.

        * part, parts: index of the partition, and number of partitions.
        * dataset: number of the dataset whose blocks are partitioned, or None for all.
        """

        def select() -> tuple[list[int], NDArray[np.int64]]:
            candidates = [
                number for number, origin in enumerate(self.origins) if dataset in (None, origin.dataset)
            ]
            first = part % max(len(candidates), 1)  # wraps around if there are fewer blocks than partitions
            numbers = candidates[first::parts]
            block_of_cell = self.cells[:, 0]
            return numbers, np.flatnonzero(np.isin(block_of_cell, numbers))

        return self._partitions.get((part, parts, dataset), select)

    @classmethod
    def open(cls, store: Path) -> Blocks:
        """Open the blocks of a patch store."""
        origins, layouts, cells = (
            Array(store / BLOCKS_FOLDER / name)[:, :] for name in ("origin", "layout", "cells")
        )
        values = Array(store / BLOCKS_FOLDER / "values")
        return cls(
            [PatchOrigin(*row) for row in origins.tolist()],
            [BlockLayout(*row) for row in layouts.tolist()],
            cells,
            lambda layout: values[(slice(layout.start, layout.start + layout.size),)],
        )


def write_blocks(store: Path, sources: Sequence[PatchSource], budget: int) -> set[int]:
    """Write the blocks of a store, and return the anisotropy factors for which there are blocks.

    Writing stops at about `budget` values, but includes at least one block of each dataset and factor.
    """
    folder = store / BLOCKS_FOLDER
    create_values = partial(
        create_array,
        folder / "values",
        dtype=np.float16,
        chunk=(VALUES_PER_CHUNK,),
        shard=(VALUES_PER_SHARD,),
    )
    values = create_values((UNKNOWN_LENGTH,))
    origins: list[PatchOrigin] = []
    layouts: list[BlockLayout] = []
    cells: list[list[int]] = []
    pending = np.empty(0, np.float16)
    written = 0
    # Buffer the values, and write them one whole shard at a time.
    for origin, layout, block_cells, planes in _usable_blocks(sources, budget):
        cells += [[len(origins), *cell] for cell in block_cells]
        origins.append(origin)
        layouts.append(layout._replace(start=written + len(pending)))
        pending = np.concatenate([pending, planes.astype(np.float16).ravel()])
        while len(pending) > VALUES_PER_SHARD:
            values[(slice(written, written + VALUES_PER_SHARD),)] = pending[:VALUES_PER_SHARD]
            pending = pending[VALUES_PER_SHARD:]
            written += VALUES_PER_SHARD
    if not origins:
        raise DataError(f"{sources[0].path}: nearly all training patches are blank; raise `patches.size`")
    # Shrink the array to its final length, and write the remaining values and the tables.
    length = written + len(pending)
    create_values((length,), keep_chunks=True)[(slice(written, length),)] = pending
    for name, rows in (("origin", origins), ("layout", layouts), ("cells", cells)):
        table = np.array(rows, np.int64)
        create_array(folder / name, table.shape, table.dtype, chunk=table.shape)[:, :] = table
    write_group(folder, {})
    offset_count = sum(prod(cell[4:]) for cell in cells)  # the last three columns are the shape of a cell
    megabytes = length / 5e5  # at two bytes per value
    logger.info(
        "stored %d blocks (%.0f MB), with %d places for a patch", len(origins), megabytes, offset_count
    )
    return {origin.factor for origin in origins}


def _usable_blocks(
    sources: Sequence[PatchSource], budget: int
) -> Iterator[tuple[PatchOrigin, BlockLayout, list[list[int]], NDArray[np.float32]]]:
    """Yield the origin, layout, cells and planes of blocks in random order, up to about `budget` values."""
    random = np.random.default_rng(0)
    tiles = [
        tile
        for number, source in enumerate(sources)
        for tile in sample_tiles(source.grids(number, TRAINING), partial(_tile_shape, source), random)
    ]
    order = balanced_order([tile.kind for tile in tiles]).tolist()
    stored_kinds = set()
    stored_values = 0
    tracker = Progress(100, "blocks", "percent")
    with tracker.bar:
        for tried, tile in enumerate((tiles[index] for index in order), 1):
            kind = (tile.kind.dataset, tile.kind.factor)
            is_needed = stored_values < budget or kind not in stored_kinds
            if is_needed and (block := _cut_block(sources[tile.kind.dataset], tile)):
                layout = block[0]
                stored_kinds.add(kind)
                stored_values += layout.size
                yield tile.first, *block
            # The work ends when either the budget or the tiles run out.
            percent = min(100 * max(stored_values / budget, tried / len(tiles)), 100)
            if percent > tracker.completed:
                tracker.advance(percent - tracker.completed)


def _tile_shape(source: PatchSource, grid: OriginGrid) -> list[int]:
    """Return the number of origins in a block along each axis."""
    longest = (min(TILE_SIDE_IN_PATCHES * length, MAX_TILE_SIDE) for length in source.extent(grid.kind))
    return [_origins_per_part(corners, length) for corners, length in zip(grid.corners, longest, strict=True)]


def _origins_per_part(corners: range, voxels: float) -> int:
    """Return the origins per part when a range is split into the fewest equal parts of at most `voxels`."""
    count = max(len(corners), 1)
    part_count = ceil(count * corners.step / voxels)
    return ceil(count / part_count)


def _cut_block(
    source: PatchSource, tile: OriginGrid
) -> tuple[BlockLayout, list[list[int]], NDArray[np.float32]] | None:
    """Return the layout, the cells and the planes of a tile, if a patch in it is usable."""
    origin = tile.first
    extent = source.extent(origin)
    # Find the offsets at which a patch avoids padding and masked voxels.
    box = tuple(
        slice(corners[0], corners[-1] + patch_side)
        for corners, patch_side in zip(tile.corners, extent, strict=True)
    )
    offsets = [range(0, len(corners) * corners.step, corners.step) for corners in tile.corners]
    on_grid = tuple(slice(None, None, side.step) for side in offsets)
    is_valid = source.valid_offsets(origin, box)[on_grid]
    if not is_valid.any():
        return None
    planes = source.planes(origin, box)
    # The patch at the last offset ends with the last plane, which gives the number of planes in a patch.
    depth_offsets = source.to_plane_offsets(origin, offsets)[0]
    depth = len(planes) - depth_offsets[-1]
    # Group the valid offsets into cells, and keep the cells whose central patch is not blank.
    cell_shape = [_origins_per_part(side, length / 2) for side, length in zip(offsets, extent, strict=True)]
    cells = []
    for part in _valid_boxes(is_valid, cell_shape):
        voxel_offsets = [side[chosen] for side, chosen in zip(offsets, part, strict=True)]
        cell = source.to_plane_offsets(origin, voxel_offsets)
        z, y, x = (side[len(side) // 2] for side in cell)
        if source.has_contrast(planes[z : z + depth, y : y + source.size, x : x + source.size]):
            cells.append([*(side.start for side in cell), *map(len, cell)])
    count, height, width = planes.shape
    if not cells:
        return None
    # `write_blocks` fills in the start.
    layout = BlockLayout(start=0, planes=count, height=height, width=width, depth=depth, step=offsets[2].step)
    return layout, cells, planes


def _valid_boxes(mask: NDArray[np.bool_], tile_shape: Sequence[int]) -> Iterator[Box]:
    """Tile a mask, and yield one box of true values from each tile that has any."""
    for corner in product(
        *(range(0, length, side) for length, side in zip(mask.shape, tile_shape, strict=True))
    ):
        part = mask[tuple(slice(start, start + side) for start, side in zip(corner, tile_shape, strict=True))]
        if not part.any():
            continue
        # Start with the first true value, and grow the box along each axis in turn while it stays all true.
        seed = np.unravel_index(part.argmax(), part.shape)
        box = [slice(int(i), int(i) + 1) for i in seed]
        for axis, first in enumerate(box):
            box[axis] = slice(first.start, None)
            is_layer_valid = np.moveaxis(part[tuple(box)], axis, 0).all(axis=(1, 2))
            leading_valid_layers = int(np.cumprod(is_layer_valid).sum())
            box[axis] = slice(first.start, first.start + leading_valid_layers)
        # Convert from the coordinates of the tile to those of the mask.
        yield tuple(
            slice(start + side.start, start + side.stop) for start, side in zip(corner, box, strict=True)
        )
