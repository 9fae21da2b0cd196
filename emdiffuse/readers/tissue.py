"""Read a tissue mask of any resolution onto the cells of a volume; see `emdiffuse.stores.tissue`."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from math import log2, prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.compat.unrecorded import was_cropped
from emdiffuse.config.slice_numbers import in_words
from emdiffuse.core.boxes import Box, ceil_to
from emdiffuse.imaging.uniform import any_in_ranges
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import upright
from emdiffuse.readers.labels import open_mask
from emdiffuse.readers.placing import locate, require_overlap
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.grids import covering_cells, grid_boxes, grid_shape
from emdiffuse.stores.placement import Mapping, Placement, Step
from emdiffuse.stores.provenance import Link, digest, made_by
from emdiffuse.stores.tissue import Mask, TissueMask
from emdiffuse.stores.volume import Volume

SMALLEST_CELL = 4
"""Side of the finest cells in which a mask is kept, in pixels."""
MAX_CELLS = 2**26
"""Number of cells beyond which they are made larger, to bound the memory."""
PART = (8, 2048, 2048)
"""Shape in which a mask is read, unless its format has larger chunks."""
EPSILON, INSET = 1e-6, 1e-3
"""Overlap that is only a rounding error, and the distance from its faces at which a slice is probed."""


def masked(volume: Volume, given: Any) -> Volume:
    """Return a volume with a tissue mask, which is given as a path, a URL, an array or None."""
    if given is None:
        return volume
    if volume.facts.placement is None and was_cropped(volume.facts.made):
        warn_once(
            "%s: an earlier version cropped this, so a tissue mask that states no voxel size is taken to "
            "cover the crop, not the whole file",
            volume.path,
        )
    return replace(volume, tissue_mask=read_tissue_mask(given, volume.placement))


def open_tissue_mask(given: Any) -> Source:
    """Open a mask; a slice that has no file of its own takes the nearest one."""
    return upright(open_mask(given, "the tissue mask", gaps=True))


def locate_tissue(mask: Source, volume: Placement) -> Mapping:
    """Return the mapping from a volume to its mask, and refuse a mask that does not suit it."""
    if mask.missing and mask.shape[0] not in (volume.raw.shape[0], volume.shape[0]):
        raise DataError(
            f"{mask.name}: there is no file for {in_words(mask.missing)} (counted from the first file); "
            "outline all slices, or at least the first and the last"
        )
    mapping = locate(mask.placement.of_copy(), volume, mask.name, tissue=True)
    require_overlap(mapping, mask.placement, volume, mask.name)
    return mapping


def tissue_links(given: Any) -> tuple[Link, Link]:
    """Return the provenance of a mask that just covers its volume, and that of one whose place matters."""
    mask = open_tissue_mask(given)
    checksum = hashlib.sha256()
    for _, values in _parts(mask):
        checksum.update(np.packbits(values).tobytes())
    return _links(mask, checksum.hexdigest())


def is_placed(given: Any, volume: Placement) -> bool:
    """Return whether a mask does not just cover a volume, so that the second of `tissue_links` applies."""
    return _is_placed(locate_tissue(open_tissue_mask(given), volume))


def _is_placed(mapping: Mapping) -> bool:
    return len(mapping.moves) > mapping.rounded


def read_tissue_mask(given: Any, volume: Placement) -> TissueMask:
    """Read a mask, given as a path, a URL or an array, onto the cells of a volume."""
    mask = open_tissue_mask(given)
    mapping = locate_tissue(mask, volume)
    cell = _cell(volume.shape, SMALLEST_CELL)
    pool = _cell(mask.shape, 1)
    pooled, checksum, has_zeros = _pooled(mask, pool)
    if not pooled.any():
        raise DataError(f"{mask.name}: the tissue mask is 0 everywhere; mark the tissue with other values")
    cells = _cells(pooled, pool, _readings(mapping, mask.shape), volume.shape, cell)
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
    return TissueMask(cells, cell, _links(mask, checksum)[_is_placed(mapping)])


def _pooled(mask: Source, pool: Sequence[int]) -> tuple[Mask, str, bool]:
    """Return the blocks of the shape `pool` that hold a marked voxel, the checksum, and whether any is 0."""
    pooled = np.zeros(grid_shape(mask.shape, pool), np.bool_)
    checksum = hashlib.sha256()
    has_zeros = False
    for box, values in _parts(mask):
        checksum.update(np.packbits(values).tobytes())
        has_zeros |= not values.all()
        touched = covering_cells(box, pool)
        for axis, n in enumerate(pool):
            starts = np.arange(touched[axis].start, touched[axis].stop) * n - box[axis].start
            values = any_in_ranges(values, starts, starts + n, axis) if n > 1 else values
        pooled[touched] |= values
    return pooled, checksum.hexdigest(), has_zeros


def _parts(mask: Source) -> Iterator[tuple[Box, Mask]]:
    for box in grid_boxes(mask.shape, list(map(ceil_to, PART, mask.block))):
        yield box, mask.voxels[box]


def _links(mask: Source, checksum: str) -> tuple[Link, Link]:
    name = Path(mask.name).name
    voxels = {"shape": list(mask.shape), "sha256": checksum}
    place = {"place": digest(mask.placement)}
    return made_by("tissue mask", name, voxels), made_by("tissue mask", name, voxels | place)


def _cell(shape: Sequence[int], side: int) -> tuple[int, ...]:
    """Return the smallest cells, at least `side` pixels wide, that number at most about `MAX_CELLS`."""
    cell = (1, side, side)
    while prod(shape) > MAX_CELLS * prod(cell):
        cell = (max(cell[1] // 8, 1), 2 * cell[1], 2 * cell[2])
    return cell


def _readings(mapping: Mapping, mask_shape: Sequence[int]) -> list[Mapping]:
    """Return the mappings under which the voxels of a mask count.

    A mask that covers a grid only up to rounding may have been resized to fit, or be a level of a pyramid,
    which has lost or gained a fraction of a voxel at its end.
    """
    if not mapping.rounded:
        return [mapping]
    *moves, (fit, _) = mapping.moves
    resized, levels = [], []
    for length, mask_length in zip(fit.shape, mask_shape, strict=True):
        factors = (2**level for level in range(1, int(log2(length)) + 1))
        fitting = (1 / n for n in factors if mask_length in (length // n, -(-length // n)))
        resized.append(mask_length / length)
        levels.append(next(fitting, resized[-1]))
    fits = dict.fromkeys((fit, Step.resampling(fit.shape, resized), Step.resampling(fit.shape, levels)))
    return [Mapping((*moves, (step, True))) for step in fits]


def _cells(
    pooled: Mask, pool: Sequence[int], readings: list[Mapping], shape: Sequence[int], cell: Sequence[int]
) -> Mask:
    """Return the cells of a volume that overlap a mask, which is pooled in blocks of the shape `pool`."""
    _, ys, xs = (np.r_[0:n:side, n] - 0.5 for n, side in zip(shape, cell, strict=True))
    cells = np.zeros(grid_shape(shape, cell), np.bool_)
    depth = 1 if readings[0].aligns else cell[0]
    boxes = None
    for z in range(0, shape[0], depth):
        ends = (z - 0.5 + INSET, min(z + depth, shape[0]) - 0.5 - INSET)
        planes = np.array([reading(end, 0.0, 0.0)[0] for reading in readings for end in ends])
        first, last = _blocks(planes.min(), planes.max(), pool[0], pooled.shape[0])
        plane = pooled[first:last].any(0)
        if not plane.any():
            continue
        if boxes is None or readings[0].aligns:
            corners = [reading(z, ys[:, None], xs[None])[1:] for reading in readings]
            boxes = [
                _blocks(*_extremes([each[axis] for each in corners]), pool[axis + 1], plane.shape[axis])
                for axis in (0, 1)
            ]
        (top, bottom), (left, right) = boxes
        # A summed-area table counts the blocks of tissue in all boxes at once.
        sums = np.pad(plane.cumsum(0, np.int32).cumsum(1, np.int32), (1, 0))
        counts = sums[bottom, right] - sums[top, right] - sums[bottom, left] + sums[top, left]
        cells[z // cell[0]] |= counts > 0
    return cells


def _extremes(grids: list[NDArray[np.float64]]) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return the extreme values at the corners of each cell; an axis of length 1 is constant."""
    rows, columns = ((np.s_[:-1], np.s_[1:]) if n > 1 else (np.s_[:],) for n in grids[0].shape)
    corners = [grid[y, x] for grid in grids for y in rows for x in columns]
    return np.min(corners, 0), np.max(corners, 0)


def _blocks(low: Any, high: Any, side: int, count: int) -> tuple[NDArray[np.intp], NDArray[np.intp]]:
    """Return start and stop of the blocks of `side` voxels that overlap ranges of positions."""
    start = np.floor((low + 0.5 + EPSILON) / side)
    stop = np.ceil((high + 0.5 - EPSILON) / side)
    return np.clip(start, 0, count).astype(np.intp), np.clip(stop, 0, count).astype(np.intp)
