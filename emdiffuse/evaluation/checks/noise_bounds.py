"""Bound the noise of a slice by its plainest regions, whatever a denoiser makes of them.

The bound is the largest power that noise can have in each frequency band; see `corrections.cell_spectra`.
The *colour* of the noise, its spectrum relative to its local level, is taken to be the same everywhere.
It is measured in `BLOCKS_PER_SIDE` x `BLOCKS_PER_SIDE` blocks of a fixed grid, or in all of a smaller slice.
"""

from functools import partial
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.restoration.corrections.cell_spectra import CELL_SIZE, band_powers, has_noise, pool_powers
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.intensity import to_network_units
from emdiffuse.stores.volume import Volume

BLOCK_SIZE = 512
"""Side of a block in pixels, which is also that of the pieces in which the input is cached."""
BLOCKS_PER_SIDE = 3
"""Number of blocks along each axis from which a bound is measured."""
MAX_CACHED_BLOCKS = 1024
"""Number of blocks whose powers are kept, at 20 kB each."""
NOISE_ONLY_QUANTILE = 0.07
"""Fraction of the cells that is taken to show only noise, in each band."""
ENLARGED_POWER_RATIO = 3.0
"""Ratio of the second band to the third above which an image may have been enlarged."""

Floats = NDArray[np.float32]


class NoiseBound(NamedTuple):
    """The maximum power that noise can have in each band but the finest.

    * colour: the bound relative to the local noise level.
    * least: a floor of the bound, since resampling and clipping lower the level more than the other bands.
    """

    colour: Floats
    least: Floats

    def at(self, level: Tensor) -> Tensor:
        """Return the bound (band, row, column) in cells with a level (row, column)."""
        colour, least = torch.from_numpy(np.stack(self))[:, :, None, None]
        return torch.maximum(colour * level, least)


def noise_bound(powers: Tensor) -> NoiseBound | None:
    """Return the bound that the plainest cells give, or None if none shows noise."""
    is_flat = ~has_noise(powers[-1])
    usable = (F.max_pool2d(is_flat[None].float(), 3, stride=1, padding=1)[0] == 0).numpy()
    if not usable.any():
        return None

    # Take a low quantile of each band as its noise.
    cells = pool_powers(powers).numpy()[:, usable]  # (band, cell); the last band is the level
    ratios = cells[:-1] / cells[-1]
    colour = np.quantile(ratios, NOISE_ONLY_QUANTILE, axis=1)
    least = np.quantile(cells[:-1], NOISE_ONLY_QUANTILE, axis=1)
    fraction = _noise_fraction(colour)
    return NoiseBound((fraction * colour).astype(np.float32), (fraction * least).astype(np.float32))


def _noise_fraction(spectrum: Floats) -> Floats:
    """Return, for each band, the fraction of the power of the plainest cells that can be noise.

    Even these cells may show tissue, mainly in the coarse bands, which come first. But the spectrum of noise
    flattens towards the coarse bands: from band n + 1 to band n it rises by no larger a factor than from
    n + 2 to n + 1. The exception is the noise of an enlarged image, which lies in the coarse bands alone.
    """
    is_enlarged = spectrum[1] > ENLARGED_POWER_RATIO * spectrum[2]
    if is_enlarged:
        return np.ones_like(spectrum)
    noise = spectrum.copy()
    for band in reversed(range(len(noise) - 2)):
        rise = max(noise[band + 1] / noise[band + 2], 1)
        noise[band] = min(noise[band], rise * noise[band + 1])
    return noise / spectrum


class NoiseBoundEstimator:
    """Measures the noise bounds of one input, in network units, and caches what tiles have in common."""

    def __init__(self) -> None:
        self._blocks: ThreadSafeCache[Tensor] = ThreadSafeCache(MAX_CACHED_BLOCKS)
        self._bounds: ThreadSafeCache[NoiseBound | None] = ThreadSafeCache(MAX_CACHED_BLOCKS)

    def around(self, volume: Volume, z: int, yx_box: Box) -> NoiseBound | None:
        """Return the bound for some rows and columns of a slice."""
        rows = _blocks_around(yx_box[0], volume.array.shape[1])
        columns = _blocks_around(yx_box[1], volume.array.shape[2])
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


def _blocks_around(side: slice, length: int) -> list[slice]:
    """Return the blocks along an axis that surround the centre of a range of pixels."""
    end = length // CELL_SIZE * CELL_SIZE
    starts = range(0, end, BLOCK_SIZE)
    centre = (side.start + side.stop) // 2 // BLOCK_SIZE
    first = max(min(centre - BLOCKS_PER_SIDE // 2, len(starts) - BLOCKS_PER_SIDE), 0)
    return [slice(start, min(start + BLOCK_SIZE, end)) for start in starts[first : first + BLOCKS_PER_SIDE]]
