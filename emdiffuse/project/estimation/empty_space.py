"""Estimate the share of a restoration's tiles that are computed, before there is a plan.

A tissue mask and a converted dataset are counted in full. Of raw files, a few rows of tiles are read.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import ceil
from pathlib import Path

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.tiles import BlockGrid
from emdiffuse.imaging.uniform import uniform_value
from emdiffuse.readers.base import Source
from emdiffuse.readers.tissue import read_tissue_mask
from emdiffuse.restoration.corrections.tissue_border import FADING_SLICES
from emdiffuse.restoration.running.skipping import occupied_tiles, tiles_near_tissue
from emdiffuse.stores.array import Array
from emdiffuse.stores.placement import Placement, Step
from emdiffuse.stores.volume import open_volume

FEWEST_ROWS, MOST_ROWS, MOST_PIXELS = 6, 48, 2**28
"""Rows of tiles that are read: the fewest if none holds a blank tile, and otherwise up to these limits."""
GOLDEN, SILVER = (5**0.5 - 1) / 2, 2**0.5 - 1
"""Steps that spread any number of samples evenly over two axes."""


def computed_share(
    grid: BlockGrid,
    scale: int,
    source: Source,
    store: Path | None,
    mask: str | None,
    size: Sequence[float] | None = None,
) -> float:
    """Return the share of the tiles that are neither blank nor outside a `mask`.

    `store` is the converted dataset, if it exists, and `source` holds the pixels that it is made from.
    `size` is its voxel size, if known.
    """
    shape = (grid.z.slices, grid.y.length // scale, grid.x.length // scale)
    near = np.broadcast_to(True, (grid.z.gaps, grid.y.count, grid.x.count))
    if mask:
        fading = ceil(FADING_SLICES / grid.z.factor)
        tissue = read_tissue_mask(mask, _placement(source, shape, size, store))
        near = tiles_near_tissue(grid, scale, tissue, fading)
    if near[0].size == 1:
        return float(near.mean())
    if store and (store / "0" / "zarr.json").exists() and (array := Array(store / "0")).shape == shape:
        return float((near & occupied_tiles(grid, scale, array)).mean())
    occupied: list[bool] = []
    for number, row in enumerate(_sampled_rows(grid, source, near), 1):
        occupied += row
        if number >= FEWEST_ROWS and all(occupied):
            break
    return float(near.mean()) * max(sum(occupied), 1) / max(len(occupied), 1)


def _placement(
    source: Source, shape: tuple[int, int, int], size: Sequence[float] | None, store: Path | None
) -> Placement:
    """Return the placement of a dataset; before its conversion, it is taken to cover what is read."""
    if store and (store / "zarr.json").exists() and (volume := open_volume(store)).array.shape == shape:
        return volume.placement
    placement = source.placement.then(Step.resampling(shape, np.divide(source.shape, shape).tolist()))
    return placement.with_voxel_size(size) if size and not placement.raw.has_pixel_size else placement


def _sampled_rows(grid: BlockGrid, source: Source, near: NDArray[np.bool_]) -> Iterator[list[bool]]:
    """Yield, for rows of tiles throughout a volume, whether each of the `near` ones is not blank."""
    depth, height, width = source.shape
    rows, columns = grid.y.supports * height // grid.y.length, grid.x.supports * width // grid.x.length
    for number in range(min(MOST_ROWS, ceil(MOST_PIXELS * grid.y.count / (height * width)))):
        position, row = (0.5 + number * SILVER) % 1, int((0.5 + number * GOLDEN) % 1 * grid.y.count)
        z, wanted = int(position * depth), near[int(position * grid.z.gaps), row]
        if wanted.any() and z not in source.missing:
            pixels = source.read(z, z + 1, slice(*rows[row].tolist()), slice(0, width))
            yield [uniform_value(pixels[..., begin:end]) is None for begin, end in columns[wanted]]
