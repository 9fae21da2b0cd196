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

from emdiffuse.core.boxes import Box, ceil_to, cells_in
from emdiffuse.imaging.uniform import any_in_ranges
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import upright
from emdiffuse.readers.labels import open_mask
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.provenance import Link, made_by
from emdiffuse.stores.tissue import Mask, TissueMask
from emdiffuse.stores.volume import Volume

SMALLEST_CELL, MAX_CELLS = 4, 2**26
PART = (8, 2048, 2048)
"""Shape in which a mask is read, unless its format has larger chunks."""
DISTORTION = 1.1
"""Largest ratio of a mask's scales along y and x, beyond what rounding explains."""


def masked(volume: Volume, given: Any) -> Volume:
    """Return a volume with a tissue mask, which is given as a path, a URL, an array or None."""
    return (
        volume if given is None else replace(volume, tissue_mask=read_tissue_mask(given, volume.array.shape))
    )


def open_tissue_mask(given: Any, shape: Sequence[int] | None = None) -> Source:
    """Open a mask, and refuse one whose proportions are not those of a volume of the given shape."""
    mask = upright(open_mask(given, "the tissue mask"))
    if shape is not None:
        scales = [((m - 1) / n, (m + 1) / n) for m, n in zip(mask.shape[1:], shape[1:], strict=True)]
        if max(low for low, _ in scales) > DISTORTION * min(high for _, high in scales):
            raise DataError(
                f"{mask.name}: a tissue mask of {mask.shape[1]} x {mask.shape[2]} pixels does not have the "
                f"proportions of slices of {shape[1]} x {shape[2]}; give one that covers the same region"
            )
    return mask


def tissue_link(given: Any) -> Link:
    """Return the provenance of a mask: which of its voxels are marked."""
    mask, checksum = open_tissue_mask(given), hashlib.sha256()
    for _, values in _parts(mask):
        checksum.update(np.packbits(values).tobytes())
    return _link(mask, checksum.hexdigest())


def read_tissue_mask(given: Any, shape: Sequence[int]) -> TissueMask:
    """Read a mask, given as a path, a URL or an array, for a volume of the given shape."""
    mask, checksum, cell = open_tissue_mask(given, shape), hashlib.sha256(), _cell(shape)
    ranges = list(map(_covered, shape, cell, mask.shape))
    cells = np.zeros([len(starts) for starts, _ in ranges], np.bool_)
    for box, values in _parts(mask):
        checksum.update(np.packbits(values).tobytes())
        touched = []
        for axis, (side, (starts, stops)) in enumerate(zip(box, ranges, strict=True)):
            numbers = slice(np.searchsorted(stops, side.start, "right"), np.searchsorted(starts, side.stop))
            values = any_in_ranges(values, starts[numbers] - side.start, stops[numbers] - side.start, axis)
            touched.append(numbers)
        cells[tuple(touched)] |= values
    if not cells.any():
        raise DataError(f"{mask.name}: the tissue mask is 0 everywhere; mark the tissue with other values")
    return TissueMask(cells, cell, _link(mask, checksum.hexdigest()))


def _parts(mask: Source) -> Iterator[tuple[Box, Mask]]:
    whole = tuple(slice(0, n) for n in mask.shape)
    for _, box in cells_in(whole, list(map(ceil_to, PART, mask.block)), mask.shape):
        yield box, mask.read(box[0].start, box[0].stop, *box[1:])


def _link(mask: Source, checksum: str) -> Link:
    return made_by("tissue mask", Path(mask.name).name, {"shape": list(mask.shape), "sha256": checksum})


def _cell(shape: Sequence[int]) -> tuple[int, ...]:
    """Return the shape of the smallest cells of which a volume has at most about `MAX_CELLS`."""
    cell = (1, SMALLEST_CELL, SMALLEST_CELL)
    while prod(shape) > MAX_CELLS * prod(cell):
        cell = (max(cell[1] // 8, 1), 2 * cell[1], 2 * cell[2])
    return cell


def _covered(length: int, cell: int, mask_length: int) -> tuple[NDArray[np.int64], NDArray[np.int64]]:
    """Return start and stop of the voxels of a mask that each cell overlaps, along one axis.

    A level of a pyramid may have lost or gained a fraction of a voxel at its end. If the mask could be such a
    level, the voxels count under both readings.
    """
    begins = np.arange(0, length, cell)
    ends = np.minimum(begins + cell, length)
    starts, stops = begins * mask_length // length, -(-ends * mask_length // length)
    for factor in (2**level for level in range(1, int(log2(length)) + 1)):
        if mask_length in (length // factor, -(-length // factor)):
            starts = np.minimum(starts, begins // factor)
            stops = np.maximum(stops, np.minimum(-(-ends // factor), mask_length))
    return starts, stops
