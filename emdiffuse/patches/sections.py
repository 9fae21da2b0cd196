"""Blocks of real, thick sections, which have no isotropic truth; `training.sections` learns from them.

A block is `BLOCK_DEPTH` consecutive sections, scaled to [-1, 1]. The patch store holds the blocks in the
array ``sections``, and the anisotropy factor of each in ``section_factors``.
"""

from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import MINIMUM_FACTOR
from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.core.tiles import TILE_MULTIPLE
from emdiffuse.patches.origins import MIN_PATCH_STD, voxel_flaws
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.array import Array, create_array
from emdiffuse.stores.intensity import network_input
from emdiffuse.stores.provenance import SourceFile
from emdiffuse.stores.volume import Volume

BLOCK_DEPTH = 5
"""Sections in a block: one in the middle, and those from which the gaps on both its sides are filled."""
BLOCK_SIDE = 96
"""Side of a block in pixels. From smaller ones, a network does not learn to keep detail in large tiles."""
MIN_BLOCK_SIDE = 32
"""Side of the smallest sections that are used."""
MAX_BLOCKS = 256
"""Number of blocks in a store, which its volumes share equally."""
TRIES_PER_BLOCK = 4
"""Positions that are tried for each block, as some lie in padding or outside a mask."""
MIN_THICKNESS = 0.8
"""Thickness, as a fraction of the spacing, from which a slice counts as a section."""


class SectionBlocks(NamedTuple):
    """Blocks (N, `BLOCK_DEPTH`, y, x), and the anisotropy factor (N,) of each."""

    blocks: NDArray[np.float32]
    factors: NDArray[np.float32]


def write_sections(store: Path, volumes: Sequence[Volume]) -> tuple[SourceFile, ...]:
    """Write blocks of those volumes that have thick sections, and return the raw files that they show."""
    stacks = [volume for volume in volumes if _has_sections(volume)]
    side = min([BLOCK_SIDE, *map(_largest_side, stacks)])
    blocks: list[NDArray[np.float32]] = []
    factors: list[float] = []
    files: list[SourceFile] = []
    for volume in stacks:
        wanted = max(MAX_BLOCKS // len(stacks), 1)
        drawn = list(islice(_tissue_blocks(volume, side, TRIES_PER_BLOCK * wanted), wanted))
        if not drawn:
            continue
        logger.info("%s: the model also learns to return these sections", volume.path)
        blocks += drawn
        factors += [_factor(volume)] * len(drawn)
        files += [file.but(seen_as="noisy") for file in volume.facts.sources]
    if blocks:
        values = np.array(blocks, np.float16)
        array = create_array(store / "sections", values.shape, np.float16, chunk=values.shape)
        array[:, :, :, :] = values
        column = np.array(factors, np.float32)[:, None]
        create_array(store / "section_factors", column.shape, column.dtype, chunk=column.shape)[:, :] = column
    return tuple(files)


def read_sections(store: Path) -> SectionBlocks | None:
    """Return the blocks of a patch store, if it has any."""
    if not (store / "sections").exists():
        return None
    blocks = Array(store / "sections")[:, :, :, :]
    return SectionBlocks(blocks.astype(np.float32), Array(store / "section_factors")[:, :].ravel())


def _has_sections(volume: Volume) -> bool:
    is_thick = volume.facts.thickness >= MIN_THICKNESS and _factor(volume) >= MINIMUM_FACTOR
    is_large_enough = volume.array.shape[0] >= BLOCK_DEPTH and _largest_side(volume) >= MIN_BLOCK_SIDE
    return is_thick and is_large_enough


def _factor(volume: Volume) -> float:
    return volume.voxel_size[0] / volume.voxel_size[2]


def _largest_side(volume: Volume) -> int:
    return min(shape_of(volume.valid)) // TILE_MULTIPLE * TILE_MULTIPLE


def _tissue_blocks(volume: Volume, side: int, tries: int) -> Iterator[NDArray[np.float32]]:
    """Yield blocks from random positions, unless they are blank, padded, masked or have a missing section."""
    for box in _random_boxes(volume, side, tries):
        sections = range(box[0].start, box[0].stop)
        if set(sections) & set(volume.facts.missing) or voxel_flaws(volume, box).any():
            continue
        block = network_input(volume.array[box], volume.intensity.at(sections))
        if block.std() >= MIN_PATCH_STD:
            yield block


def _random_boxes(volume: Volume, side: int, count: int) -> Iterator[Box]:
    """Yield boxes of the shape of a block within the image, none of them twice."""
    shape = (BLOCK_DEPTH, side, side)
    ranges = (slice(0, volume.array.shape[0]), *volume.valid)
    last_corner = [whole.stop - length for whole, length in zip(ranges, shape, strict=True)]
    random = np.random.default_rng(0)
    corners = random.integers([whole.start for whole in ranges], last_corner, (count, 3), endpoint=True)
    for corner in dict.fromkeys(map(tuple, corners.tolist())):
        yield tuple(slice(start, start + length) for start, length in zip(corner, shape, strict=True))
