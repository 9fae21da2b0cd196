"""The reader of masks and labels, whose values are numbers of classes or objects, not intensities.

Conventions
-----------
* Values and types are those that are stored; booleans become uint8. No lookup table, palette or
  "0 is white" is applied, and nothing is detected or corrected.
* Masks are mostly 0, and most programs do not write such chunks, so a missing chunk is the fill value.
* The geometry is that of an image in the same format: axes, orientation, voxel size and position.
* Labels are resampled onto the grid of a volume by nearest neighbour. A `CoordinateMap` maps the voxels of
  the volume to positions in the labels; `placing.locate_layer` finds it.
* The classes here are views of another `Source`, which `Source.wrap` keeps as `_source`.
"""

import hashlib
import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, tee
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.reading import InMemoryMask, Reading
from emdiffuse.config.slice_numbers import describe_slices
from emdiffuse.core.boxes import Box, central_box, round_up_to_multiple, shape_of
from emdiffuse.imaging.segmentations import (
    is_enlarged_image,
    is_posterised_image,
    is_segmentation,
    is_shot_noise,
)
from emdiffuse.readers.arrays import ArraySource, snapshot
from emdiffuse.readers.base import Source
from emdiffuse.readers.contents import bounding_box, read_at_indices
from emdiffuse.readers.corrected import SourceView, UprightSource, as_upright
from emdiffuse.readers.mirroring import require_recorded_directions
from emdiffuse.readers.placing import locate_layer, require_overlap
from emdiffuse.readers.stacks import open_stack
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.grids import grid_boxes, grid_shape
from emdiffuse.stores.placement import CoordinateMap, nearest_voxel

MAX_READ_VOXELS = 2**25
"""Maximum number of stored voxels that are read at once for resampling."""
SAMPLE_SIDE = 512
"""Side of the patches that are examined to recognise a segmentation, in pixels."""
CENTRE_SIDE = 128
"""Side of the window in the centre of a stack that is enough to recognise most images."""
MAX_SAMPLED_PATCHES = 64
"""Number of patches that are examined before a restoration, if that window is not enough."""
MAX_SEARCHED_VOXELS = 2**30
"""Number of voxels that are searched if chunks are missing, since a damaged header may imply any size."""
MAX_SEARCHED_CHUNKS = 2**12
"""The same limit for small chunks, each of which takes its own request."""
BAND_PIXELS = 2**22
"""Number of pixels whose positions are computed at once."""
Indices = NDArray[np.intp]


def open_labels(
    path_or_array: Any, reading: Reading | None = None, name: str = "the labels", gaps: bool = False
) -> Source:
    """Open labels with their stored values.

    * path_or_array: a path, a URL or an array.
    * reading: only the keys that select a part of the data apply.
    * name: how messages refer to an array.
    * gaps: whether the nearest numbered file replaces a missing one, which is otherwise an error.
    """
    reading = reading or Reading()
    if isinstance(path_or_array, InMemoryMask):
        path_or_array = path_or_array.array
    if isinstance(path_or_array, str | os.PathLike):
        source = open_stack(path_or_array, reading, repair=True, labels=True, canvas=True)
        if source.missing and not gaps:
            raise DataError(
                f"{source.name}: there is no file for {describe_slices(source.missing)} (counted from 0); "
                "give one for every slice, which may be 0 everywhere"
            )
    else:
        source = ArraySource(snapshot(path_or_array), name, reading, labels=True)
    source.bar = 0
    source.display_range = None
    source.auto_correct = False
    source.odd_slices = "keep"
    if reading.crop is not None:
        source.crop(reading.crop)
    return source


def open_mask(path_or_array: Any, name: str = "the mask", gaps: bool = False) -> Source:
    """Open a mask like labels; it is read as booleans, which are true where its value is not 0 or NaN."""
    try:
        return _BooleanMask(open_labels(path_or_array, name=name, gaps=gaps))
    except DataError as error:
        # Messages have the form "problem; remedy", and name settings in backticks. Those settings apply to
        # the data, not to their mask, so such a remedy is replaced.
        problem, _, _ = str(error).partition("`")
        if problem == str(error):
            raise
        raise DataError(
            f"{problem.rpartition('; ')[0] or problem}; save the mask alone, as one stack (z, y, x) with one "
            "channel, or name its array, as in masks.h5:/tissue"
        ) from None


def attach_damage_mask(source: Source, path_or_array: Any) -> None:
    """Attach the user's mask of damaged regions to a source, and include it in the source's fingerprint."""
    mask = as_upright(open_mask(path_or_array))
    require_recorded_directions([mask, source])
    mapping = locate_layer(mask.placement.for_copy(), source.placement, mask.name)
    require_overlap(mapping, mask.placement, source.placement, mask.name)
    damage = warp_labels(mask, mapping, source.shape)
    # The mask needs the row order of the source. `UprightSource` is used here only to reverse the rows.
    source.damage = damage if source.upright else UprightSource(damage)
    # A source without files, such as an array, is fingerprinted by the mask's paths and times instead.
    if source.files:
        source.files = [*source.files, *mask.files]
    else:
        files = [file for path in mask.files for file in (path, *sorted(path.rglob("*")))]
        source.correction_history += f"masked by {[(str(file), file.stat().st_mtime_ns) for file in files]} "


def open_segmentation(path: str | os.PathLike[str], reading: Reading) -> Source | None:
    """Open a file as labels if the user, its metadata or its values say that it is; else return None."""
    if reading.labels is not None:
        return open_labels(path, reading) if reading.labels else None
    with suppress(DataError):  # opening the file as an image will report the error
        labels = open_labels(path, reading)
        if labels.declared_labels or is_segmentation(_random_patches(labels)):
            return labels
    return None


def require_intensities(source: Source, reading: Reading) -> None:
    """Refuse a segmentation that was opened as an image, unless the user says that it is one."""
    if reading.labels is False:
        return
    if reading.labels or _looks_like_labels(source):
        raise DataError(
            f"{source.name}: this looks like a segmentation, whose numbers would be mixed; take it onto the "
            "grid of a result with `emdiffuse export --like`, or, if it is an image, add `labels: false`"
        )


def _looks_like_labels(source: Source) -> bool:
    """Return whether a few patches show a segmentation. Of most images, only the centre is read."""
    with suppress(DataError):  # it is reported when those voxels are needed
        centre = source.plane(source.shape[0] // 2, *central_box(source.shape[1:], CENTRE_SIDE))
        is_blank = (centre == centre[0, 0]).all()
        if not (is_blank or is_segmentation([centre])):
            return False
        cells = random_cells(source.shape, (1, SAMPLE_SIDE, SAMPLE_SIDE), MAX_SAMPLED_PATCHES)
        patches, same_patches = tee(chain([centre], (source.voxels[cell][0] for cell in cells)))
        if not is_segmentation(patch for patch in patches if not is_shot_noise(patch)):
            return False
        richest = max(same_patches, key=lambda patch: np.unique(patch).size)
        return not (is_enlarged_image(richest) or is_posterised_image(richest))
    return False


def random_cells(shape: Sequence[int], cell: Sequence[int], max_cells: int) -> Iterator[Box]:
    """Yield up to `max_cells` cells of a regular grid over a shape, in a random but reproducible order."""
    counts = grid_shape(shape, cell)
    total = prod(counts)
    for number in np.random.default_rng(0).choice(total, min(max_cells, total), replace=False):
        corner = np.array(np.unravel_index(number, counts)) * cell
        end = np.minimum(corner + cell, shape)
        yield tuple(slice(start, stop) for start, stop in zip(corner.tolist(), end.tolist(), strict=True))


def _random_patches(labels: Source) -> Iterator[NDArray[Any]]:
    """Yield patches (y, x) of slices in random order, since a mask may be empty almost everywhere."""
    cell = [
        round_up_to_multiple(side, block)
        for side, block in zip((1, SAMPLE_SIDE, SAMPLE_SIDE), labels.block, strict=True)
    ]
    may_be_sparse = "://" in labels.name or next(labels.missing_chunks(), None) is not None
    max_voxels = min(MAX_SEARCHED_VOXELS, MAX_SEARCHED_CHUNKS * prod(labels.block))
    max_cells = max_voxels // prod(cell) + 1 if may_be_sparse else prod(labels.shape)
    for box in random_cells(labels.shape, cell, max_cells):
        for plane in labels.voxels[box]:
            yield from (plane[part] for part in grid_boxes(plane.shape, (SAMPLE_SIDE, SAMPLE_SIDE)))


def mask_as_setting(mask: Any) -> Any:
    """Return a mask as the value of a setting: a path unchanged, and an array named by its checksum."""
    if not hasattr(mask, "shape"):
        return mask
    array = snapshot(mask)
    name = InMemoryMask(f"the array {hashlib.sha256(open_labels(array).metadata).hexdigest()[:16]}")
    name.array = array
    return name


class _BooleanMask(SourceView):
    def __init__(self, labels: Source) -> None:
        self.wrap(labels)
        self.dtype = np.dtype(np.bool_)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[np.bool_]:
        values = self._source.read(z0, z1, y, x)
        return (values > 0) | (values < 0)  # unlike `!= 0`, this is false for NaN


class NearestNeighbourSource(Source):
    """Labels on another grid, by nearest neighbour; 0 where that grid reaches beyond them.

    `positions` are the centres of the new voxels along z, y and x, in old voxels from the first centre. A
    centre that lies between two old voxels belongs to the second.
    """

    def __init__(self, labels: Source, positions: Sequence[NDArray[np.float64]]) -> None:
        self.wrap(labels)
        self._indices = [nearest_voxel(side) for side in positions]
        z, y, x = self._indices
        self.shape = (len(z), len(y), len(x))
        self._uncropped_height = len(y)
        self.voxel_size = None
        self.start = (0.0, 0.0, 0.0)
        self.placement = None
        # A block that spans a whole axis of the labels also spans the new axis; others keep their length.
        sides = zip(self.shape, labels.shape, labels.block, strict=True)
        depth, height, width = (new if block >= old else min(block, new) for new, old, block in sides)
        self.block = (min(depth, labels.block[0]), height, width)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        # For each axis: the index in the labels of each requested voxel, and whether it lies within them.
        indices = [side[part] for side, part in zip(self._indices, (slice(z0, z1), y, x), strict=True)]
        values = np.zeros([len(side) for side in indices], self.dtype)
        inside = [(side >= 0) & (side < n) for side, n in zip(indices, self._source.shape, strict=True)]
        if all(side.any() for side in inside):
            values[np.ix_(*inside)] = self._gather(
                [side[ok] for side, ok in zip(indices, inside, strict=True)]
            )
        return values

    def _gather(self, indices: list[Indices]) -> NDArray[Any]:
        """Return the stored voxels at the indices along z, y and x, halving a region that is too large."""
        if prod(shape_of(bounding_box(indices))) <= MAX_READ_VOXELS:
            return read_at_indices(self._source.voxels.read, indices)
        # Halve the axis that spans the most blocks.
        axis = int(np.argmax([np.ptp(side) / n for side, n in zip(indices, self._source.block, strict=True)]))
        halves = ([*indices[:axis], half, *indices[axis + 1 :]] for half in np.array_split(indices[axis], 2))
        return np.concatenate([self._gather(half) for half in halves], axis)


class _RealignedLabels(NearestNeighbourSource):
    """Labels on the grid of a volume whose slices were moved one by one."""

    def __init__(self, labels: Source, mapping: CoordinateMap, shape: Sequence[int]) -> None:
        super().__init__(labels, mapping.along_axes(shape))
        self._mapping = mapping

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        rows, columns = (np.arange(side.start, side.stop, dtype=np.float64) for side in (y, x))
        # Warp each slice in bands of rows, to bound the memory for the positions.
        bands = np.array_split(rows, min(len(rows) * len(columns) // BAND_PIXELS + 1, len(rows)))
        planes = [
            np.concatenate([self._warp_band(z, band, columns) for band in bands]) for z in range(z0, z1)
        ]
        return np.stack(planes)

    def _warp_band(self, z: int, rows: NDArray[np.float64], columns: NDArray[np.float64]) -> NDArray[Any]:
        """Return the labels at some rows and columns of slice z of the volume; 0 outside the labels."""
        positions = self._mapping(z, rows[:, None], columns[None])
        source_z, y, x = (nearest_voxel(position) for position in positions)
        depth, height, width = self._source.shape
        inside = (y >= 0) & (y < height) & (x >= 0) & (x < width) & (0 <= source_z < depth)
        values = np.zeros(inside.shape, self.dtype)
        if inside.any():
            y = y[inside]
            x = x[inside]
            plane = self._source.plane(int(source_z), *bounding_box((y, x)))
            values[inside] = plane[y - y.min(), x - x.min()]
        return values


def warp_labels(labels: Source, mapping: CoordinateMap, shape: Sequence[int]) -> Source:
    """Warp upright labels onto the grid of a volume, by nearest neighbour; see `locate_layer`."""
    if mapping.aligns:  # each slice has its own transform
        return _RealignedLabels(labels, mapping, shape)
    return NearestNeighbourSource(labels, mapping.along_axes(shape)) if mapping.moves else labels
