"""The cubes of a volume in which gaps are simulated.

Those of dataset n are in the array ``blocks_n`` of the patch store.
"""

from functools import lru_cache
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.imaging.fill import inner_rectangle
from emdiffuse.patches.cut import PatchStore
from emdiffuse.patches.gaps import MAX_BLOCK_SIDE, GapSource
from emdiffuse.patches.origins import MAX_PADDING_FRACTION, MIN_PATCH_STD, TRAINING, padding_mask
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.array import Array, create_array

MAX_CUBES = 8
"""Largest number of cubes per volume; training holds them in memory."""


def write_cubes(store: Path, number: int, source: GapSource) -> None:
    """Add the cubes of the dataset with this number to a patch store."""
    cubes = cut_cubes(source)
    array = create_array(store / f"blocks_{number}", cubes.shape, np.float16, chunk=(1, *cubes.shape[1:]))
    array[:, :, :, :] = cubes


@lru_cache(1)  # every example of a training reads them
def read_cubes(patches: PatchStore) -> dict[int, NDArray[np.float32]]:
    """Return the cubes (N, z, y, x) of a patch store, by dataset number."""
    paths = enumerate(patches.path / f"blocks_{number}" for number in range(len(patches.facts.datasets)))
    return {number: Array(path)[:, :, :, :].astype(np.float32) for number, path in paths if path.exists()}


def cut_cubes(source: GapSource) -> NDArray[np.float16]:
    """Return blocks of tissue (N, z, y, x) from the training region of a volume."""
    blocks = []
    for tile in source.shuffled_tiles(TRAINING, (MAX_BLOCK_SIDE,) * 3):
        box = _without_margins(source, tile)
        is_intact = not source.overlaps_missing(box[0].start, box[0].stop)
        if not (is_intact and source.volume.is_tissue(box)):
            continue
        padding_per_slice = padding_mask(source.volume, box).mean(axis=(1, 2))
        if padding_per_slice.max() > MAX_PADDING_FRACTION:
            continue
        block = source.read(box)
        if block.std() >= MIN_PATCH_STD:
            blocks.append(block.astype(np.float16))
        if len(blocks) == MAX_CUBES:
            break
    if not blocks:
        raise DataError(
            f"{source.path}: no block of up to {MAX_BLOCK_SIDE} voxels on each side is all tissue without "
            "padding or missing slices; `crop` the volume, or move it to `examples.recorded`"
        )

    # Trimming the margins gives blocks of different shapes, but they are stored as one array.
    largest = max(blocks, key=np.size)
    return np.stack([block for block in blocks if block.shape == largest.shape])


def _without_margins(source: GapSource, box: Box) -> Box:
    """Return a box without the padding along its sides, unless that leaves no room for a patch."""
    never_padded = padding_mask(source.volume, box).sum(axis=0) == 0  # (y, x)
    ends = zip(box[1:], inner_rectangle(never_padded), strict=True)
    sides = [slice(side.start + first, side.start + last) for side, (first, last) in ends]
    return (box[0], *sides) if min(shape_of(tuple(sides))) >= source.size else box
