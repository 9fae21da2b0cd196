"""Tiles that need no network call, because no voxel of the result depends on them.

A tile covers a field (y, x) of one *gap*, the space between two input slices, or of one image. It is skipped
in two cases:

* *Blank canvas*: the input slices beside a tile's gap have one value throughout, and the result there is
  copied from the input (`passthrough`) or interpolated (`empty`).
* *Outside the tissue*: the restored voxels have no weight (`tissue_border`).

`is_computed` decides, from the pixels around one tile. `expected_tiles` estimates the same for a whole volume
without reading it, which serves only to divide the work and to predict its time.
"""

import zlib
from collections.abc import Sequence
from contextlib import suppress
from typing import Any
from zipfile import BadZipFile

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, expand, shape_of
from emdiffuse.core.tiles import BlockGrid, Tile, tile_support, tiles_in_box
from emdiffuse.imaging.fill import MIN_RUN_LENGTH, OPEN_CANVAS_DISTANCE
from emdiffuse.imaging.uniform import any_in_ranges, uniform_value
from emdiffuse.restoration.corrections.empty import HALO_PIXELS
from emdiffuse.restoration.corrections.passthrough import PassthroughPixels
from emdiffuse.restoration.corrections.reach import required_box
from emdiffuse.restoration.corrections.tissue_border import (
    fade_distance,
    fading_gap_count,
    in_input_pixels,
    is_near_tissue,
)
from emdiffuse.restoration.plans.plan import Plan, open_input
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.stores.array import Array
from emdiffuse.stores.intensity import to_network_units
from emdiffuse.stores.occupancy import occupied_chunks
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.tissue import TissueMask
from emdiffuse.stores.volume import Volume, open_volume

Mask = NDArray[np.bool_]


def needed_tiles(plan: Plan, volume: Volume, box: Box) -> list[Tile]:
    """Return the tiles that must be computed for a box (z, y, x) of the outputs."""
    return [
        tile for tile in tiles_in_box(plan.grid, required_box(plan, box)) if is_computed(plan, volume, tile)
    ]


def is_computed(plan: Plan, volume: Volume, tile: Tile) -> bool:
    """Return whether the result depends on a tile; `volume` is the plan's input."""
    slices, yx_box = _required_input(plan, tile_support(plan.grid, tile))
    if volume.tissue_mask and not is_near_tissue(plan, volume.tissue_mask, slices, yx_box):
        return False
    pixels = in_input_pixels(plan, yx_box)
    value = _common_value(volume, slices, pixels)
    if value is None:
        return True
    if _is_padding(value, plan, volume, slices, pixels):
        return False
    # The tile is uniform, but is not padding. With the setting "plain", it is replaced by interpolation if
    # its surroundings are uniform too. Otherwise it is only skipped if all its pixels are copied.
    if plan.sampler.empty == "plain":
        return _common_value(volume, slices, expand(pixels, HALO_PIXELS, volume.array.shape[1:])) is None
    _, passes_through = PassthroughPixels(plan, volume, yx_box).at(slices)
    return not passes_through.all()


def canvas_value(plan: Plan, volume: Volume, box: Box) -> Any:
    """Return the value of a box (z, y, x) of the result if all of it is padding, and otherwise None."""
    slices, yx_box = _required_input(plan, box)
    pixels = in_input_pixels(plan, yx_box)
    value = _common_value(volume, slices, pixels)
    return value if value is not None and _is_padding(value, plan, volume, slices, pixels) else None


def _required_input(plan: Plan, box: Box) -> tuple[list[int], Box]:
    """Return the input slices and the output pixels (y, x) of all voxels that are assembled with a box."""
    zs, *yx_box = required_box(plan, box)
    return sorted({n for z in range(zs.start, zs.stop) for n in plan.grid.z.beside(z)}), tuple(yx_box)


def _common_value(volume: Volume, slices: Sequence[int], pixels: Box) -> Any:
    """Return the value of all pixels of a box (y, x) in some slices; None if they differ."""
    values = []
    for z in slices:
        values.append(uniform_value(volume.array[(slice(z, z + 1), *pixels)]))
        if values[-1] is None:
            return None
    return uniform_value(np.array(values))


def _is_padding(value: Any, plan: Plan, volume: Volume, slices: Sequence[int], pixels: Box) -> bool:
    """Return whether a box of uniform `value` is padding, which is copied from the input unchanged.

    It is if the value lies outside the intensity range of all the slices. With the setting ``empty: mark``,
    it also is if the same value extends well beyond the box.
    """
    if max(shape_of(pixels)) < MIN_RUN_LENGTH:
        return False
    with np.errstate(over="ignore", invalid="ignore"):
        if not any(abs(to_network_units([value], volume.intensity.at(z))) <= 1 for z in slices):
            return True
    surroundings = expand(pixels, OPEN_CANVAS_DISTANCE, volume.array.shape[1:])
    return plan.sampler.empty == "mark" and _common_value(volume, slices, surroundings) is not None


def expected_tiles(plan: Plan) -> Mask:
    """Return which tiles (gap, row, column) will probably be computed.

    All workers must get the same answer. It is kept in the plan's work folder, unless it is all of them.
    """
    grid = plan.grid
    path = plan.work / "expected.npz"
    if not plan.skipped:
        return np.broadcast_to(True, (grid.z.gaps, grid.y.count, grid.x.count))
    with suppress(OSError, EOFError, ValueError, KeyError, BadZipFile, zlib.error), path.open("rb") as file:
        return np.asarray(np.load(file)["tiles"])
    return save_expected_tiles(plan, estimate_tiles(plan, open_input(plan)))


def save_expected_tiles(plan: Plan, tiles: Mask) -> Mask:
    """Store and return the tiles for `expected_tiles`."""
    with atomic_file(plan.work / "expected.npz", plan.require_current) as path, path.open("wb") as file:
        np.savez_compressed(file, tiles=tiles)
    return tiles


def estimate_tiles(plan: Plan, volume: Volume) -> Mask:
    """Estimate which tiles (gap, row, column) of a plan are computed; `volume` is its stored input."""
    grid = plan.grid
    tissue = volume.tissue_mask
    near = tiles_near_tissue(grid, plan.scale, tissue, fading_gap_count(plan)) if tissue else np.True_
    occupied = occupied_tiles(grid, plan.scale, open_volume(plan.input).array, decode=False)

    # Test the first and the last blank tile to learn whether the canvas is skipped.
    blank = (near & ~occupied).ravel()
    first_blank = blank.argmax()
    last_blank = len(blank) - 1 - blank[::-1].argmax()
    for number in (first_blank, last_blank):
        tile = Tile(*(int(index) for index in np.unravel_index(number, occupied.shape)))
        if not (blank[number] and grid.z.restored(tile.gap) and _restores_canvas(plan, volume, tile)):
            return np.asarray(occupied & near)
    return np.asarray(np.ones_like(occupied) & near)  # a canvas of this value is restored like tissue


@np.errstate(over="ignore", invalid="ignore")
def _restores_canvas(plan: Plan, volume: Volume, tile: Tile) -> bool:
    """Return whether a blank tile is computed, judging by the padding in its cell statistics."""
    slices, yx_box = _required_input(plan, tile_support(plan.grid, tile))
    statistics = cell_statistics(volume)
    cells = statistics.grid.cells(in_input_pixels(plan, yx_box))
    padding = np.concatenate([statistics.read(range(z, z + 1), cells).padding for z in slices])
    # `padding` is the padding value of each cell, (slice, row, column).
    changes = np.abs(padding - padding[0]).max(0) > 0
    is_in_range = np.abs(to_network_units(padding, volume.intensity.at(slices))) <= 1
    return bool(changes.all() or (plan.sampler.empty == "restore" and is_in_range.any()))


def occupied_tiles(grid: BlockGrid, scale: int, array: Array, decode: bool = True) -> Mask:
    """Estimate which tiles (gap, row, column) are not blank in the stored input."""
    in_slices = np.empty((array.shape[0], grid.y.count, grid.x.count), np.bool_)
    for zs, chunks in occupied_chunks(array, decode):
        in_slices[zs] = _any_in_tiles(chunks, grid, array.read_chunk[1] * scale, margin=0)
    return _any_in_gaps(in_slices, grid, depth=1, margin=0)


def tiles_near_tissue(grid: BlockGrid, scale: int, tissue: TissueMask, fading: int) -> Mask:
    """Return which tiles (gap, row, column) lie in a tissue mask, or in the border where it fades out.

    `fading` is the width of that border along z; see `fading_gap_count`.
    """
    in_cells = [
        _any_in_tiles(cells, grid, tissue.cell[1] * scale, fade_distance(tissue) * scale)
        for cells in tissue.cells
    ]
    return _any_in_gaps(np.stack(in_cells), grid, tissue.cell[0], fading)


def _any_in_tiles(cells: Mask, grid: BlockGrid, size: int, margin: int) -> Mask:
    """Return which tiles (row, column) lie within `margin` of marked cells that are `size` pixels wide."""
    for number, axis in enumerate((grid.y, grid.x)):
        begins, ends = axis.supports.T
        cells = any_in_ranges(cells, (begins - margin) // size, -(-(ends + margin) // size), number)
    return cells


def _any_in_gaps(layers: Mask, grid: BlockGrid, depth: int, margin: int) -> Mask:
    """Return for each gap the union of the masks that lie within `margin` slices of it.

    `layers` is (layer, row, column), and each layer stands for `depth` input slices.
    """
    slices = np.array(grid.z.bounding_slices)
    first = slices[: grid.z.gaps]
    last = slices[-grid.z.gaps :]
    return any_in_ranges(layers, (first - margin) // depth, (last + margin) // depth + 1, 0)
