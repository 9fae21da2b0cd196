"""Read a tissue mask of any resolution onto a coarse grid over a volume; see `emdiffuse.stores.tissue`.

* The volume is divided into *cells*, which are small boxes of voxels. A cell is tissue if the mask marks any
  part of it.
* To bound the memory, a large mask is first max-pooled in *blocks* of its own voxels.
* A *placement* records where a stack lies in its raw file. From the placements of the volume and the mask,
  `placing.locate_layer` finds the *mapping* from positions in the volume to positions in the mask.
* Positions are in voxels, whose centres are integers, so voxel i extends from i - 0.5 to i + 0.5.
"""

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import log2, prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.core.boxes import Box, round_up_to_multiple
from emdiffuse.imaging.uniform import any_in_ranges
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import as_upright
from emdiffuse.readers.labels import open_mask
from emdiffuse.readers.mirroring import require_recorded_in_store
from emdiffuse.readers.placing import locate_layer, require_overlap
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.grids import covering_cells, grid_boxes, grid_shape
from emdiffuse.stores.placement import CoordinateMap, GridStep, Placement
from emdiffuse.stores.provenance import Provenance, digest, stage_provenance
from emdiffuse.stores.tissue import Mask, TissueMask
from emdiffuse.stores.volume import Volume

MIN_CELL_SIDE = 4
"""Side of the finest cells in which a mask is kept, in pixels."""
MAX_CELLS = 2**26
"""Number of cells beyond which they are made larger, to bound the memory."""
READ_SHAPE = (8, 2048, 2048)
"""Shape in which a mask is read, unless its format has larger chunks."""
OVERLAP_EPSILON = 1e-6
"""Overlap that is only a rounding error, in voxels."""
PROBE_INSET = 1e-3
"""Distance in voxels by which the two faces of a slice are moved inwards before they are mapped to a mask."""


def with_tissue_mask(volume: Volume, mask: Any) -> Volume:
    """Return a volume with a tissue mask, which is given as a path, a URL, an array or None."""
    if mask is None:
        return volume
    opened = open_tissue_mask(mask)
    require_recorded_in_store(opened, volume)
    return replace(volume, tissue_mask=read_tissue_mask(opened, volume.placement))


def open_tissue_mask(path_or_array: Any) -> Source:
    """Open a mask; a slice that has no file is read from the file of the nearest slice."""
    return as_upright(open_mask(path_or_array, "the tissue mask", gaps=True))


def locate_tissue(mask: Source, volume: Placement) -> CoordinateMap:
    """Return the mapping from a volume to its mask, and refuse a mask that does not suit it."""
    if mask.missing and mask.shape[0] not in (volume.raw.shape[0], volume.shape[0]):
        raise DataError(
            f"{mask.name}: there is no file for {describe_slices(mask.missing)} (counted from the first "
            "file); outline all slices, or at least the first and the last"
        )
    mapping = locate_layer(mask.placement.for_copy(), volume, mask.name, tissue=True)
    require_overlap(mapping, mask.placement, volume, mask.name)
    return mapping


def tissue_provenances(path_or_array: Any) -> tuple[Provenance, Provenance]:
    """Return the provenance of a mask, first without and then with its placement; see `_needs_placement`."""
    mask = open_tissue_mask(path_or_array)
    checksum = hashlib.sha256()
    for _, values in _read_blocks(mask):
        checksum.update(np.packbits(values).tobytes())
    return _provenances(mask, checksum.hexdigest())


def _needs_placement(mapping: CoordinateMap) -> bool:
    """Return whether a mask's placement belongs in its provenance.

    It does unless the mask simply covers the same region as the volume.
    """
    # A `rounded` mapping ends with one move that only resizes. Any other move changes the region.
    resizing_moves = 1 if mapping.rounded else 0
    return len(mapping.moves) > resizing_moves


def read_tissue_mask(mask: Source, volume: Placement) -> TissueMask:
    """Read an opened mask onto the cells of a volume."""
    mapping = locate_tissue(mask, volume)
    cell_shape = _cell_shape(volume.shape, MIN_CELL_SIDE)
    pool_shape = _cell_shape(mask.shape, side=1)
    pooled, checksum, has_zeros = _max_pool(mask, pool_shape)
    if not pooled.any():
        raise DataError(f"{mask.name}: the tissue mask is 0 everywhere; mark the tissue with other values")
    cells = _overlapping_cells(
        pooled, pool_shape, _candidate_mappings(mapping, mask.shape), volume.shape, cell_shape
    )
    if not cells.any():
        raise DataError(
            f"{mask.name}: the tissue that it marks lies outside the volume; check it and any `crop`"
        )
    if cells.all() and not has_zeros:
        warn_once(
            "%s: this tissue mask excludes nothing, because none of its values is 0; if it numbers classes "
            "from 1, set all but the tissue to 0",
            mask.name,
        )
    without_placement, with_placement = _provenances(mask, checksum)
    return TissueMask(cells, cell_shape, with_placement if _needs_placement(mapping) else without_placement)


def _max_pool(mask: Source, pool_shape: Sequence[int]) -> tuple[Mask, str, bool]:
    """Max-pool a mask; return the result, the checksum of the mask, and whether any of its voxels is 0."""
    pooled = np.zeros(grid_shape(mask.shape, pool_shape), np.bool_)
    checksum = hashlib.sha256()
    has_zeros = False
    for box, values in _read_blocks(mask):
        checksum.update(np.packbits(values).tobytes())
        has_zeros |= not values.all()
        touched = covering_cells(box, pool_shape)  # the elements of `pooled` that this box contributes to
        for axis, side in enumerate(pool_shape):
            # Where their blocks begin, relative to the box; the first may begin before it.
            starts = np.arange(touched[axis].start, touched[axis].stop) * side - box[axis].start
            values = any_in_ranges(values, starts, starts + side, axis) if side > 1 else values
        pooled[touched] |= values
    return pooled, checksum.hexdigest(), has_zeros


def _read_blocks(mask: Source) -> Iterator[tuple[Box, Mask]]:
    read_shape = [
        round_up_to_multiple(side, block) for side, block in zip(READ_SHAPE, mask.block, strict=True)
    ]
    for box in grid_boxes(mask.shape, read_shape):
        yield box, mask.voxels[box]


def _provenances(mask: Source, checksum: str) -> tuple[Provenance, Provenance]:
    name = Path(mask.name).name
    voxels = {"shape": list(mask.shape), "sha256": checksum}
    placement = {"place": digest(mask.placement)}
    without_placement = stage_provenance("tissue mask", name, voxels)
    with_placement = stage_provenance("tissue mask", name, voxels | placement)
    return without_placement, with_placement


def _cell_shape(shape: Sequence[int], side: int) -> tuple[int, ...]:
    """Return the smallest cell shape, at least `side` pixels wide, that gives at most about `MAX_CELLS`."""
    cell = (1, side, side)
    while prod(shape) > MAX_CELLS * prod(cell):
        # Double the width. The depth is a sixteenth of the new width, but at least one slice.
        cell = (max(cell[1] // 8, 1), 2 * cell[1], 2 * cell[2])
    return cell


def _candidate_mappings(mapping: CoordinateMap, mask_shape: Sequence[int]) -> list[CoordinateMap]:
    """Return all plausible mappings to a mask; a cell is tissue if any of them maps it onto tissue.

    A mask that covers a grid only up to rounding may have been resized to fit, or be a level of a pyramid,
    which has lost or gained a fraction of a voxel at its end.
    """
    if not mapping.rounded:
        return [mapping]
    # The last move, `fit`, only resizes. Compute two alternatives to its scale along each axis.
    *moves, (fit, _) = mapping.moves
    resized_scales = []
    pyramid_scales = []
    for length, mask_length in zip(fit.shape, mask_shape, strict=True):
        resized_scale = mask_length / length
        factors = (2**level for level in range(1, int(log2(length)) + 1))
        # A level of a pyramid has the length divided by its factor, rounded either down or up.
        fitting = (1 / n for n in factors if mask_length in (length // n, -(-length // n)))
        resized_scales.append(resized_scale)
        pyramid_scales.append(next(fitting, resized_scale))
    fits = dict.fromkeys(  # without duplicates
        (fit, GridStep.resampling(fit.shape, resized_scales), GridStep.resampling(fit.shape, pyramid_scales))
    )
    # True: like `fit`, each step is applied backwards.
    return [CoordinateMap((*moves, (step, True))) for step in fits]


def _overlapping_cells(
    pooled: Mask,
    pool_shape: Sequence[int],
    mappings: list[CoordinateMap],
    shape: Sequence[int],
    cell_shape: Sequence[int],
) -> Mask:
    """Return which cells of a volume overlap the tissue of a mask.

    * pooled: the mask, max-pooled in blocks of `pool_shape`.
    * mappings: the plausible mappings from the volume to the mask.
    * shape, cell_shape: shapes (z, y, x) of the volume and of a cell.
    """
    # The positions of the borders between cells, including both ends of the volume.
    _, row_edges, column_edges = (np.r_[0:n:side, n] - 0.5 for n, side in zip(shape, cell_shape, strict=True))
    cells = np.zeros(grid_shape(shape, cell_shape), np.bool_)
    # An alignment moves each slice differently, so then the slices are mapped one at a time.
    depth = 1 if mappings[0].aligns else cell_shape[0]
    boxes = None
    for z in range(0, shape[0], depth):
        # Merge the planes of the mask that these slices touch.
        ends = (z - 0.5 + PROBE_INSET, min(z + depth, shape[0]) - 0.5 - PROBE_INSET)
        mask_z = np.array([mapping(end, 0.0, 0.0)[0] for mapping in mappings for end in ends])
        first, last = _block_ranges(mask_z.min(), mask_z.max(), pool_shape[0], pooled.shape[0])
        plane = pooled[first:last].any(axis=0)
        if not plane.any():
            continue
        # Find the bounding box of each cell in the mask; only an alignment makes it vary with z.
        if boxes is None or mappings[0].aligns:
            # For each mapping, the positions (y, x) in the mask of the corners of all cells.
            corners = [mapping(z, row_edges[:, None], column_edges[None])[1:] for mapping in mappings]
            boxes = [
                _block_ranges(
                    *_corner_ranges([positions[axis] for positions in corners]),
                    side=pool_shape[axis + 1],
                    count=plane.shape[axis],
                )
                for axis in (0, 1)  # y and x
            ]
        (top, bottom), (left, right) = boxes  # in blocks; each has one value per cell, or broadcasts to that
        # A summed-area table counts the blocks of tissue in all boxes at once.
        sums = np.pad(plane.cumsum(0, np.int32).cumsum(1, np.int32), (1, 0))
        counts = sums[bottom, right] - sums[top, right] - sums[bottom, left] + sums[top, left]
        cells[z // cell_shape[0]] |= counts > 0
    return cells


def _corner_ranges(grids: list[NDArray[np.float64]]) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return the lowest and highest value of one coordinate over the four corners of each cell.

    Each of the `grids` holds that coordinate under one mapping, with shape (rows + 1, columns + 1) for rows x
    columns cells. Along an axis on which the coordinate does not depend, the length may be 1 instead.
    """
    # Along each axis, these select the first and the second corner of every cell.
    rows, columns = ((np.s_[:-1], np.s_[1:]) if n > 1 else (np.s_[:],) for n in grids[0].shape)
    corners = [grid[y, x] for grid in grids for y in rows for x in columns]
    return np.min(corners, axis=0), np.max(corners, axis=0)


def _block_ranges(low: Any, high: Any, side: int, count: int) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    """Return start and stop of the blocks that overlap each range of positions along an axis.

    * low, high: ends of the ranges, in voxels.
    * side, count: length of a block in voxels, and number of blocks.
    """
    start = np.floor((low + 0.5 + OVERLAP_EPSILON) / side)
    stop = np.ceil((high + 0.5 - OVERLAP_EPSILON) / side)
    return np.clip(start, 0, count).astype(np.intp), np.clip(stop, 0, count).astype(np.intp)
