"""Measure the `NoiseBound` of a tile in the part of its slice that surrounds it.

The bound is the largest power that noise can have in each frequency band. It follows from the *powers*
(band, row, column) of small square *cells*; see `corrections.texture`.

The surroundings are `BLOCKS_PER_SIDE` x `BLOCKS_PER_SIDE` blocks of a grid that is fixed in the slice, or all
of a smaller slice. The bound thus depends on one slice alone, and not on which other tiles are computed.
"""

from functools import partial

import numpy as np
import torch
from torch import Tensor

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.restoration.corrections.texture import CELL_SIZE, NoiseBound, band_powers, noise_bound
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.intensity import to_network_units
from emdiffuse.stores.volume import Volume

BLOCK_SIZE = 512
"""Side of a block in pixels, which is also that of the pieces in which the input is cached."""
BLOCKS_PER_SIDE = 3
"""Number of blocks along each axis from which a bound is measured."""
MAX_CACHED_BLOCKS = 1024
"""Number of blocks whose powers are kept, at 20 kB each."""


class NoiseBoundEstimator:
    """Measures the noise bounds of one input, in network units, and caches what tiles have in common."""

    def __init__(self) -> None:
        self._blocks: ThreadSafeCache[Tensor] = ThreadSafeCache(MAX_CACHED_BLOCKS)
        self._bounds: ThreadSafeCache[NoiseBound | None] = ThreadSafeCache(MAX_CACHED_BLOCKS)

    def around(self, volume: Volume, z: int, yx_box: Box) -> NoiseBound | None:
        """Return the bound for some rows and columns of a slice."""
        rows = blocks_around(yx_box[0], volume.array.shape[1])
        columns = blocks_around(yx_box[1], volume.array.shape[2])
        if not (rows and columns):
            return None
        key = (z, rows[0].start, columns[0].start)
        return self._bounds.get(key, partial(self._of_blocks, volume, z, rows, columns))

    def _of_blocks(
        self, volume: Volume, z: int, rows: list[slice], columns: list[slice]
    ) -> NoiseBound | None:
        """Return the bound from the powers of a grid of blocks, joined into one array."""
        strips = []
        for y in rows:
            strips.append(torch.cat([self.powers(volume, z, y, x) for x in columns], 2))
        return noise_bound(torch.cat(strips, 1))

    def powers(self, volume: Volume, z: int, y: slice, x: slice) -> Tensor:
        """Return the powers of a block."""
        return self._blocks.get((z, y.start, x.start), partial(_read_powers, volume, z, (y, x)))


def _read_powers(volume: Volume, z: int, yx_box: Box) -> Tensor:
    """Return the powers of the whole cells in some rows and columns of a slice, in network units."""
    height, width = (length // CELL_SIZE * CELL_SIZE for length in shape_of(yx_box))
    pixels = volume.array[(slice(z, z + 1), *yx_box)][:, :height, :width]
    with np.errstate(over="ignore", invalid="ignore"):  # cells that are not finite are ignored
        (image,) = to_network_units(pixels, volume.intensity.at(range(z, z + 1)))
    return band_powers(torch.from_numpy(image))


def blocks_around(side: slice, length: int) -> list[slice]:
    """Return the blocks along an axis that surround the centre of a range of pixels."""
    end = length // CELL_SIZE * CELL_SIZE
    starts = range(0, end, BLOCK_SIZE)
    centre = (side.start + side.stop) // 2 // BLOCK_SIZE
    first = max(min(centre - BLOCKS_PER_SIDE // 2, len(starts) - BLOCKS_PER_SIDE), 0)
    return [slice(start, min(start + BLOCK_SIZE, end)) for start in starts[first : first + BLOCKS_PER_SIDE]]
