"""Choose the size of tiles from the image, so that their overlaps cost as little as possible.

Tiles of 256 pixels overlap by a third, so a network computes 2.25 times the pixels of a large image. Larger
tiles overlap less, but need more memory, and tiles that do not divide the image well overlap more than they
must. The size follows from the image and the network alone, so it is the same on every machine.
"""

from collections.abc import Sequence
from functools import lru_cache
from itertools import product

from emdiffuse.config import Tiling
from emdiffuse.core.tiles import TILE_MULTIPLE, TileAxis
from emdiffuse.models.specs import NativeSpec, NetworkSpec, PluginSpec
from emdiffuse.restoration.plans.footprint import NATIVE_BYTES_PER_VALUE

MAX_TILE_BYTES = 8e8
"""Bytes that a network may need for one tile. A kept pixel took 4 to 10 % less time than with 0.6 GB, but
beyond this, the misses of the CPU's cache can cost as much as the smaller overlap saves."""
COST_TOLERANCE = 1.05
"""The smallest tile within this factor of the minimum cost is chosen, so that more cores share the work."""


def fit_tiling(
    tiling: Tiling, shape: Sequence[int], network: NetworkSpec, memory: float = MAX_TILE_BYTES
) -> Tiling:
    """Return the tiling of an image (y, x), with the size of tiles that `tiling.fit` asks for.

    Published networks keep `tiling.tile`: they normalise over a whole tile, so their result depends on it.

    `memory` is the number of bytes that the network may need for one tile.
    """
    if isinstance(network, PluginSpec) and network.halo > tiling.halo:
        tiling = _with_halo(tiling, network.halo)
    if not tiling.fit:
        return tiling
    height = width = tiling.tile
    if isinstance(network, NativeSpec):
        max_pixels = int(memory / (NATIVE_BYTES_PER_VALUE * network.channels))  # pixels of a tile

        # The cost of a tiling is the number of pixels that the network computes, overlaps included.
        axes = product(*(_candidate_axes(tiling, length, max_pixels // tiling.tile) for length in shape))
        # The keys are (area, height, width), so the smallest key is the smallest tile.
        costs = {
            (y.tile * x.tile, y.size, x.size): y.count * y.tile * x.count * x.tile
            for y, x in axes
            if y.tile * x.tile <= max_pixels
        }
        min_cost = min(costs.values(), default=0)
        candidates = (size for size, cost in costs.items() if cost <= COST_TOLERANCE * min_cost)
        _, height, width = min(candidates, default=(0, height, width))

    # Let a block (a group of tiles) cover about as many pixels as with the requested tile size.
    gaps, rows, columns = tiling.block
    block = (gaps, max(rows * tiling.tile // height, 1), max(columns * tiling.tile // width, 1))
    return tiling.but(fit=False, tile=height, width=None if width == height else width, block=block)


def _with_halo(tiling: Tiling, halo: int) -> Tiling:
    """Return a tiling with a wider halo, whose tiles grow so that they keep as many pixels."""
    # Twice the added halo, rounded up to a multiple of `TILE_MULTIPLE`.
    growth = -(-2 * (halo - tiling.halo) // TILE_MULTIPLE) * TILE_MULTIPLE
    width = None if tiling.width is None else tiling.width + growth
    return tiling.but(halo=halo, tile=tiling.tile + growth, width=width)


@lru_cache(16)  # the images in a folder mostly have one size
def _candidate_axes(tiling: Tiling, length: int, longest: int) -> list[TileAxis]:
    """Return, for each possible number of tiles, the shortest tiling that covers an axis."""
    sizes = range(tiling.tile, max(longest, tiling.tile) + 1, TILE_MULTIPLE)
    axes = (TileAxis(length, size, tiling.halo, tiling.blend) for size in reversed(sizes))
    # The sizes descend, so the dictionary keeps the smallest for each number of tiles.
    return list({axis.count: axis for axis in axes}.values())
