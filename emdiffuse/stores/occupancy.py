"""Estimate where a stored volume is not blank, in a time that hardly depends on its size.

A blank chunk is compressed to almost nothing, and the index at the end of each shard lists the sizes of its
chunks. So blank chunks are found without decoding anything. On request, the remaining chunks are decoded if
they are few, which shows which of their slices are blank.

In an `Array`, `read_chunk` is the shape of a chunk, and `chunk` is the shape of a shard (a file of chunks).
"""

import os
from collections.abc import Iterator
from math import prod

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.stores.array import Array
from emdiffuse.stores.grids import covering_cells, grid_shape, whole_box

MAX_DECODED_VOXELS = 2**27
"""Largest number of voxels, in chunks that are not blank, that are decoded."""
HEADER_BYTES = 64
"""Allowance for the headers of a compressed chunk."""
BLANK_COMPRESSION_RATIO = 512
"""A chunk counts as blank if, without its headers, it is compressed by this ratio."""
PIXEL_STRIDE = 4
"""Distance between the decoded pixels that are compared."""
Mask = NDArray[np.bool_]


def occupied_chunks(array: Array, decode: bool) -> Iterator[tuple[slice, Mask]]:
    """Yield ranges of slices, each with a mask (rows, columns) of the chunks that are not blank in it."""
    depth = array.read_chunk[0]
    occupied = np.ones(grid_shape(array.shape, array.read_chunk), np.bool_)

    # Judge each chunk by its compressed size.
    max_blank_bytes = HEADER_BYTES + prod(array.read_chunk) * array.dtype.itemsize / BLANK_COMPRESSION_RATIO
    if array.read_chunk != array.chunk:
        for index in np.ndindex(*array.grid):
            chunks = covering_cells(array.box(index), array.read_chunk)
            within_array = whole_box(shape_of(chunks))  # the last shards extend beyond the array
            occupied[chunks] = _stored_bytes(array, index)[within_array] > max_blank_bytes
    voxels = occupied.sum() * min(depth, array.shape[0]) * prod(array.read_chunk[1:])
    if not decode or voxels > MAX_DECODED_VOXELS:
        yield from ((slice(n * depth, (n + 1) * depth), chunks) for n, chunks in enumerate(occupied))
        return

    # Decode the shards that are not blank, to judge each slice separately.
    for slab in range(array.grid[0]):
        zs = array.box((slab, 0, 0))[0]
        planes = np.zeros((zs.stop - zs.start, *occupied.shape[1:]), np.bool_)
        for position in np.ndindex(*array.grid[1:]):
            box = array.box((slab, *position))
            chunks = covering_cells(box, array.read_chunk)
            if occupied[chunks].any():
                planes[:, *chunks[1:]] = _non_uniform_mask(array, box)
        yield from ((slice(z, z + 1), plane) for z, plane in enumerate(planes, zs.start))


def _stored_bytes(array: Array, index: tuple[int, ...]) -> NDArray[np.uint64]:
    """Return the compressed size of each chunk of a shard, in bytes."""
    shape = grid_shape(array.chunk, array.read_chunk)
    # A shard ends with a table of two uint64 per chunk, its offset and its size, followed by a checksum.
    table_bytes = 16 * prod(shape)
    checksum_bytes = 4
    try:
        with array.chunk_path(index).open("rb") as file:
            file.seek(-table_bytes - checksum_bytes, os.SEEK_END)
            offsets_and_sizes = np.frombuffer(file.read(table_bytes), "<u8")
            return offsets_and_sizes[1::2].reshape(shape)
    except OSError:  # count the shard as occupied; reading its voxels will report the error
        return np.full(shape, np.iinfo(np.uint64).max)


def _non_uniform_mask(array: Array, box: Box) -> Mask:
    """Return a mask (slice, chunk row, chunk column) of where the pixels of a box are not all equal."""
    # Compare the smallest and the largest bit pattern in each chunk; as integers, NaN compare equal too.
    lowest = highest = array[box][:, ::PIXEL_STRIDE, ::PIXEL_STRIDE].view(f"u{array.dtype.itemsize}")
    for axis in (1, 2):
        starts = np.arange(0, lowest.shape[axis], array.read_chunk[axis] // PIXEL_STRIDE)
        lowest = np.minimum.reduceat(lowest, starts, axis)
        highest = np.maximum.reduceat(highest, starts, axis)
    return np.asarray(lowest != highest)
