"""A view of a stack that applies its alignment transforms on reading.

Each pixel is interpolated once from the stored slice, independently of the region that is read. Unmoved
slices are returned unchanged. Outside a slice its edge is repeated for `EDGE_MARGIN_PIXELS` pixels; beyond
that, pixels are 0, unless the edge is NaN. Labels take the value of the nearest pixel. A data bar is no
part of the slice in this sense, and stays where it is.

The *origin* of an aligned pixel is its position (y, x) in the stored slice. *Padding* is a region of constant
value in a stored slice, and *masked* pixels are NaN.
"""

from collections.abc import Callable
from functools import cache, partial
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import intersect, overlapping_cells, relative_to, shape_of
from emdiffuse.imaging.fill import MIN_RUN_LENGTH, fill_mask
from emdiffuse.imaging.morphology import dilate
from emdiffuse.imaging.warping import (
    MAX_KERNEL_RADIUS,
    SUBPIXEL_STEPS,
    Image,
    PositionMap,
    morphological_gradient,
    resample,
    resample_shifted,
    warp,
)
from emdiffuse.readers.base import Source
from emdiffuse.readers.canvas import EDGE_MARGIN_PIXELS
from emdiffuse.readers.corrected import SourceView
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.placement import GridStep
from emdiffuse.stores.transforms import SliceTransforms

TILE_SIDE = 1024
"""Maximum side of a tile that is interpolated at once, in pixels; larger ones leave the cache."""
NEIGHBOURHOOD = np.ones((3, 3), np.uint8)
LOWEST_FLOAT = np.finfo(np.float32).min
Interpolator = Callable[[NDArray[Any]], Image]


class AlignedSource(SourceView):
    """A source whose slices are moved by transforms.

    `wrap` takes over the attributes of the unaligned source, and keeps that source as `_source`. Among them,
    `labels` says whether it is a segmentation, `masked` whether NaN marks pixels without data, and `upright`
    whether row 0 is at the top.
    """

    def __init__(self, source: Source, transforms: SliceTransforms) -> None:
        if (len(transforms.order), *transforms.size) != source.shape:
            raise DataError(f"{source.name}: the transforms belong to a stack of another shape")
        self.wrap(source)
        self.unaligned = source
        self.transforms = transforms
        self._image = source.valid
        self.stored = self.dtype = source.dtype
        aligned_index = {stored: z for z, stored in enumerate(transforms.order)}
        self.missing = tuple(sorted(aligned_index.get(z, z) for z in source.missing))
        self.correction_history = f"{source.correction_history}aligned {transforms.identity}"
        self._moves = cache(transforms.moves)
        # The placement records how the voxels relate to the raw data; it counts rows from the top.
        if any(self._moves(z) for z in range(source.shape[0])):
            from_top = transforms if source.upright else transforms.flipped()
            self.placement = source.placement.then(GridStep(shape=source.shape, alignment=from_top.packed()))

    def _where(self, z: int) -> str:
        return self._source.where(self.transforms.order[z])

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        moved = [self._moves(z) for z in range(z0, z1)]
        if not any(moved):
            return self._source.read(z0, z1, y, x)
        out = np.empty((z1 - z0, y.stop - y.start, x.stop - x.start), self.dtype)
        image = intersect((y, x), self._image)
        cells = overlapping_cells(image, (TILE_SIDE, TILE_SIDE), self.transforms.size)
        tiles = [intersect(cell, image) for _, cell in cells if min(shape_of(image)) > 0]
        bar = slice(max(y.start, self._image[0].stop), y.stop)
        for z, plane, moves in zip(range(z0, z1), out, moved, strict=True):
            if not moves:
                plane[:] = self._source.read(z, z + 1, y, x)[0]
                continue
            for tile in tiles:
                plane[relative_to(tile, (y, x))] = self._tile(z, *tile)
            if bar.start < bar.stop:
                stored = self.transforms.order[z]
                plane[bar.start - y.start :] = self._source.read(stored, stored + 1, bar, x)[0]
        return out

    def _tile(self, z: int, rows: slice, columns: slice) -> NDArray[Any]:
        """Resample one tile of a moved slice."""
        origins = self.transforms.origins(z, rows, columns)
        # The bounding box of the origins, (axis, lowest or highest, 1), is a quick test for pixels outside
        # the slice.
        extremes = np.stack([origins.min((1, 2)), origins.max((1, 2))], 1)[..., None]
        is_outside = self._is_outside(origins) if self._is_outside(extremes).any() else np.False_
        if is_outside.all() and not self.masked:
            return np.zeros(origins.shape[1:], self.dtype)
        values, corner = self._stored_around(z, extremes)
        if self.labels:
            nearest = (np.rint(origins) - corner).astype(int)
            tile: NDArray[Any] = values[*np.clip(nearest, 0, np.array(values.shape)[:, None, None] - 1)]
        else:
            origins -= corner  # exact, so that the positions do not depend on the region
            lanczos: Interpolator = partial(resample, positions=origins)
            if (shift := self.transforms.pure_shift(z)) is not None:
                # A pure shift has a faster, separable filter. The shift is rounded to the sub-pixel steps
                # that `resample` uses.
                first_origin = (
                    np.rint(shift * SUBPIXEL_STEPS) / SUBPIXEL_STEPS
                    + (rows.start, columns.start)
                    - corner.ravel()
                )
                lanczos = partial(resample_shifted, first=first_origin, shape=origins.shape[1:])
            tile = resample_with_padding(values, origins, lanczos)
        tile[is_outside & ~np.isnan(tile)] = 0
        return tile

    def _is_outside(self, origins: PositionMap) -> NDArray[np.bool_]:
        """Return which positions (2, y, x) lie beyond the margin of a stored slice."""
        last = np.array(shape_of(self._image), np.float32)[:, None, None] - 1
        return np.asarray(((origins < -EDGE_MARGIN_PIXELS) | (origins > last + EDGE_MARGIN_PIXELS)).any(0))

    def _stored_around(self, z: int, positions: PositionMap) -> tuple[NDArray[Any], PositionMap]:
        """Read the part of a slice that positions (2, y, x) need; also return its corner."""
        size = np.array(shape_of(self._image))
        stored = self.transforms.order[z]
        # The margin covers the interpolation kernel, and the runs of equal pixels that identify padding.
        reach = MAX_KERNEL_RADIUS + MIN_RUN_LENGTH + 2
        low = np.clip(np.floor(positions.min((1, 2))) - reach, 0, size - 1).astype(int)
        high = np.clip(np.ceil(positions.max((1, 2))) + reach + 1, low + 1, size).astype(int)
        rows, columns = (slice(start, stop) for start, stop in zip(low, high, strict=True))
        values = self._source.read(stored, stored + 1, rows, columns)[0]
        return values, low[:, None, None].astype(np.float32)


def resample_with_padding(
    values: NDArray[Any], positions: PositionMap, lanczos: Interpolator
) -> NDArray[Any]:
    """Sample an image at positions (2, ...) with the function `lanczos`, and keep its data type.

    Shifts by whole pixels are exact. Masked pixels and padding of any value do not mix with the tissue: a
    pixel that touches them becomes masked or padding too.
    """
    masked = np.isnan(values)
    padding = _padding(values)
    unknown = masked | padding
    if not unknown.any():
        return cast_to(lanczos(values), values.dtype)
    touches_unknown = _touches(unknown, positions)
    # The known pixels are interpolated alone, and renormalised by their weight.
    known_weight = np.where(touches_unknown, np.float32(1), 1 - lanczos(unknown))
    image = lanczos(np.where(unknown, 0, values)) / known_weight
    # Pixels that touch padding take its value.
    nearby = cv2.dilate(np.where(padding, values, LOWEST_FLOAT).astype(np.float32), NEIGHBOURHOOD)
    image[touches_unknown] = resample(nearby, positions, cv2.INTER_NEAREST)[touches_unknown]
    if masked.any():
        image[_touches(masked, positions)] = np.nan
    return cast_to(image, values.dtype)


def _padding(values: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the mask of the padding, which consists of runs of equal pixels.

    Runs of zeros always count. Runs of another value must be at least three pixels wide, because an intensity
    ramp also has thin lines of equal pixels.
    """
    runs = fill_mask(values)
    if not runs.any():
        return runs
    image = np.nan_to_num(values.astype(np.float32))
    is_flat = runs & (morphological_gradient(image) == 0)
    return np.asarray((runs & (values == 0)) | dilate(is_flat, 1))


def _touches(mask: NDArray[np.bool_], positions: PositionMap) -> NDArray[np.bool_]:
    """Return at which positions (2, ...) linear interpolation would use a pixel of the mask."""
    return warp(mask.astype(np.float32), positions, cubic=False) > 0
