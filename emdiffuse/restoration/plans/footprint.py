"""Estimate the memory of a plan's workers from its tiles, shards and regions.

Conventions
-----------
* A *tile* is what the network computes at once: a field (y, x) of an image, or of the gap between two slices.
* A *shard* is one file of the output, and a *slab* a layer of shards along z. A *region* is a box of shards
  that a worker restores in one pass; the tiles that other regions need are saved to disk as *strips*.
* The *quantities* of a voxel are its restored value and, optionally, its uncertainty.
* Estimates are upper bounds in MB (10**6 bytes), for one tile at a time on a CPU. On a GPU they are for host
  memory, without that of the GPU driver.
"""

from math import prod

from emdiffuse.core.tiles import BlockGrid, TileAxis
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.specs import NativeSpec, PluginSpec
from emdiffuse.stores.array import SHARD_SHAPE
from emdiffuse.stores.cached import CACHE_BYTES

LIBRARY_MB = {"restore": 1000, "stitch": 150, "pyramid": 150}
"""Memory for the imports of each stage.

With torch, 580 to 890 MB were measured, depending on machine and build, mostly library pages; without it, 100
to 115 MB.
"""
WARM_UP_MB = 200
"""Libraries loaded at first calls, and memory kept by allocators: 50 to 100 MB were measured."""
NATIVE_BYTES_PER_VALUE = 40
"""Bytes that a native network holds at once, per channel and pixel of a tile."""
PUBLISHED_BYTES_PER_VALUE = 110
"""Bytes that a published network holds at once, per channel and pixel of each slice of a tile."""
PLUGIN_CHANNELS = 32
"""The network of a plug-in is assumed to need as much as a published one of this width."""
GPU_MEMORY_FRACTION = 0.25
"""Fraction of a GPU's memory that the tiles of a batch may need."""
DRIVER_MB = 2000
"""Host memory that the driver of a GPU needs in each process."""
MAX_PROCESSES_PER_GPU = 4
"""Maximum number of processes per GPU, which keeps it busy; see the `host_costs` benchmark."""
REGION_SHAPE = (16, 8, 4)
"""Shards along (z, y, x) of a region (`shards`). A wider one needs more memory, but fewer strips."""
MAX_CONCURRENT_SHARDS = 4
"""Largest number of shards that are assembled and compressed at a time."""
CARRIED_SLICES = 3
"""Denoised slices that two consecutive gaps share, and that are kept for each tile of a region."""
STITCH_BYTES_PER_VOXEL = 20
"""Bytes that the stages stitch and pyramid need for each voxel of a shard."""
FLOAT32_BYTES = 4
SAMPLED_GAPS = 1000
"""Maximum number of gaps that are examined to find the depth of a tile."""


def tile_bytes(grid: BlockGrid, description: ModelDescription) -> int:
    """Return the memory that a network needs for one tile."""
    network = description.network
    pixels = grid.y.tile * grid.x.tile
    if isinstance(network, NativeSpec):
        return NATIVE_BYTES_PER_VALUE * network.channels * pixels
    channels = PLUGIN_CHANNELS if isinstance(network, PluginSpec) else network.base_channels
    return PUBLISHED_BYTES_PER_VALUE * channels * pixels * _tile_depth(grid)


def _tile_depth(grid: BlockGrid) -> int:
    """Return the largest number of slices in a tile."""
    return max(len(grid.z.restored(gap)) for gap in range(min(grid.z.gaps, SAMPLED_GAPS)))


def max_held_voxels(grid: BlockGrid) -> int:
    """Return the maximum number of voxels of tiles that a region holds in memory.

    It holds tiles for the current shard, for the next row of shards, and for the next slab.
    """
    depth = _tile_depth(grid)
    length = grid.volume[0]
    # The extents (y, x) of the tiles that one shard, and one region, needs.
    shard = [_extent(axis, side) for axis, side in zip((grid.y, grid.x), SHARD_SHAPE[1:], strict=True)]
    region = [
        _extent(axis, n * side)
        for axis, n, side in zip((grid.y, grid.x), REGION_SHAPE[1:], SHARD_SHAPE[1:], strict=True)
    ]
    # The tiles of the current shard, and one row of tiles across the region.
    area = min(prod(shard) + grid.y.tile * region[1], prod(region))
    # Thick slices are corrected with the section on either side.
    reach = 2 * depth if grid.z.thick else 0
    voxels = min(SHARD_SHAPE[0] + 2 * depth + reach, length) * area
    if depth > 1:  # tiles may reach into the next slab, anywhere in the region
        voxels += (depth + reach) * prod(region)
    return voxels


def tiles_per_region(grid: BlockGrid) -> int:
    """Return the maximum number of tiles that a region needs in one gap."""
    rows = _needed_tiles(grid.y, REGION_SHAPE[1] * SHARD_SHAPE[1])
    columns = _needed_tiles(grid.x, REGION_SHAPE[2] * SHARD_SHAPE[2])
    return max(len(tiles) for tiles in rows) * max(len(tiles) for tiles in columns)


def _needed_tiles(axis: TileAxis, side: int) -> list[range]:
    """Return the tiles of each shard or region along an axis."""
    return [axis.overlapping(slice(start, start + side)) for start in range(0, axis.length, side)]


def _extent(axis: TileAxis, side: int) -> int:
    """Return the maximum number of voxels that the tiles of a shard or region cover along an axis."""
    needed = _needed_tiles(axis, side)
    return max(end - begin for begin, end in (axis.support(tiles.start, tiles.stop) for tiles in needed))


def gpu_batch_size(grid: BlockGrid, description: ModelDescription, memory: int) -> int:
    """Return how many tiles a GPU restores at once: a power of two, and at most those of a block.

    `memory` is the GPU's total memory, not what is free at the moment, because the batch size affects the
    rounding of the result.
    """
    tiles_that_fit = GPU_MEMORY_FRACTION * memory / tile_bytes(grid, description)
    max_tiles = min(grid.tiles_per_block, tiles_that_fit)
    exponent = max(int(max_tiles), 1).bit_length() - 1
    return 1 << exponent


def memory_mb(grid: BlockGrid, quantities: int, description: ModelDescription) -> dict[str, int]:
    """Return the memory in MB that a worker of each stage needs, for a number of quantities per voxel."""
    shard_voxels = prod(min(side, length) for side, length in zip(SHARD_SHAPE, grid.volume, strict=True))
    voxels = prod(grid.volume)
    # The input has two caches: one of small pieces, and one of whole slices.
    cache_bytes = 2 * min(CACHE_BYTES, FLOAT32_BYTES * grid.z.slices * prod(grid.volume[1:]))
    # Assembly holds one or two copies in float32, and 2 more bytes per voxel for the result and its encoding.
    copies = 2 if grid.z.thick or quantities > 1 else 1
    assembly_bytes = (FLOAT32_BYTES * copies + 2) * min(MAX_CONCURRENT_SHARDS * shard_voxels, 2 * voxels)
    # Tiles count twice, because they fragment the heap.
    held_bytes = 2 * FLOAT32_BYTES * quantities * max_held_voxels(grid)
    if description.fills_gaps:
        carried_pixels = CARRIED_SLICES * tiles_per_region(grid) * grid.y.tile * grid.x.tile
        images = quantities + grid.z.thick  # a thick slice comes with its erased tissue
        held_bytes += FLOAT32_BYTES * images * carried_pixels
    needed = {
        "restore": tile_bytes(grid, description) + held_bytes + cache_bytes + assembly_bytes,
        "stitch": cache_bytes + STITCH_BYTES_PER_VOXEL * shard_voxels,
        "pyramid": cache_bytes + STITCH_BYTES_PER_VOXEL * shard_voxels,
    }
    return {stage: LIBRARY_MB[stage] + WARM_UP_MB + int(size / 1e6) for stage, size in needed.items()}
