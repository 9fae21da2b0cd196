"""Measure the `NoiseBound` of a tile in the part of its slice that surrounds it.

The surroundings are `REACH` x `REACH` blocks of a grid that is fixed in the slice, or all of a smaller slice.
The bound thus depends on one slice alone, and not on which other tiles are computed.
"""

from __future__ import annotations

from functools import partial

import numpy as np
import torch
from torch import Tensor

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.restoration.corrections.texture import CELL, NoiseBound, band_powers, noise_bound
from emdiffuse.runtime.threads import Memo
from emdiffuse.stores.intensity import to_unit
from emdiffuse.stores.volume import Volume

BLOCK, REACH = 512, 3
"""Side of a block in pixels, which is that of the cells in which the input is cached, and their number."""
REMEMBERED = 1024
"""Number of blocks whose powers are kept, at 20 kB each."""


class NoiseBounds:
    """The bounds of one input, in network units. It remembers what several tiles share."""

    def __init__(self) -> None:
        self._blocks: Memo[Tensor] = Memo(REMEMBERED)
        self._bounds: Memo[NoiseBound | None] = Memo(REMEMBERED)

    def around(self, volume: Volume, z: int, sides: Box) -> NoiseBound | None:
        """Return the bound for some rows and columns of a slice."""
        rows, columns = map(_blocks_around, sides, volume.array.shape[1:])
        if not (rows and columns):
            return None
        key = (z, rows[0].start, columns[0].start)
        return self._bounds.get(key, partial(self._of_blocks, volume, z, rows, columns))

    def _of_blocks(
        self, volume: Volume, z: int, rows: list[slice], columns: list[slice]
    ) -> NoiseBound | None:
        strips = []
        for y in rows:
            strips.append(torch.cat([self.powers(volume, z, y, x) for x in columns], 2))
        return noise_bound(torch.cat(strips, 1))

    def powers(self, volume: Volume, z: int, y: slice, x: slice) -> Tensor:
        """Return the powers of a block."""
        return self._blocks.get((z, y.start, x.start), partial(_read_powers, volume, z, (y, x)))


def _read_powers(volume: Volume, z: int, sides: Box) -> Tensor:
    """Return the powers of the whole cells in some rows and columns of a slice, in network units."""
    height, width = (length // CELL * CELL for length in shape_of(sides))
    pixels = volume.array[(slice(z, z + 1), *sides)][:, :height, :width]
    with np.errstate(over="ignore", invalid="ignore"):  # cells that are not finite are ignored
        (image,) = to_unit(pixels, volume.intensity.at(range(z, z + 1)))
    return band_powers(torch.from_numpy(image))


def _blocks_around(side: slice, length: int) -> list[slice]:
    """Return the blocks along an axis that surround the centre of a range of pixels."""
    end = length // CELL * CELL
    starts = range(0, end, BLOCK)
    centre = (side.start + side.stop) // 2 // BLOCK
    first = max(min(centre - REACH // 2, len(starts) - REACH), 0)
    return [slice(start, min(start + BLOCK, end)) for start in starts[first : first + REACH]]
