"""A view of a stack that applies its alignment transforms on reading.

Each pixel is interpolated once from the stored slice, independently of the region that is read. Unmoved
slices are returned unchanged. Outside a slice its edge is repeated for `EDGE_MARGIN` pixels; beyond that,
pixels are 0, or NaN in a masked source. Labels take the value of the nearest pixel.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import product
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.warping import binned, identity, resample
from emdiffuse.readers.base import Source
from emdiffuse.readers.canvas import EDGE_MARGIN
from emdiffuse.readers.corrected import SourceView
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.placement import Step
from emdiffuse.stores.transforms import Transforms

TILE = 2048
"""Maximum side of a tile that is interpolated at once, in pixels."""
TAPS = 4
"""Radius of the Lanczos kernel, in pixels."""


class Aligned(SourceView):
    """A source whose slices are moved by transforms."""

    def __init__(self, source: Source, transforms: Transforms) -> None:
        if (len(transforms.order), *transforms.size) != source.shape:
            raise DataError(f"{source.name}: the transforms belong to a stack of another shape")
        self.wrap(source)
        self.unaligned, self.transforms = source, transforms
        self.stored = self.dtype = source.dtype
        aligned_index = {stored: z for z, stored in enumerate(transforms.order)}
        self.missing = tuple(sorted(aligned_index.get(z, z) for z in source.missing))
        self.altered = f"{source.altered}aligned {transforms.identity}"
        if any(map(transforms.moves, range(source.shape[0]))):
            from_top = transforms if source.upright else transforms.flipped()
            self.placement = source.placement.then(Step(shape=source.shape, alignment=from_top.packed()))

    def _where(self, z: int) -> str:
        return self._source.where(self.transforms.order[z])

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        moved = [self.transforms.moves(z) for z in range(z0, z1)]
        if not any(moved):
            return self._source.read(z0, z1, y, x)
        out = np.empty((z1 - z0, y.stop - y.start, x.stop - x.start), self.dtype)
        for z, plane, moves in zip(range(z0, z1), out, moved, strict=True):
            if not moves:
                plane[:] = self._source.read(z, z + 1, y, x)[0]
                continue
            for top in range(y.start, y.stop, TILE):
                for left in range(x.start, x.stop, TILE):
                    rows, columns = slice(top, min(top + TILE, y.stop)), slice(left, min(left + TILE, x.stop))
                    part = (
                        slice(top - y.start, rows.stop - y.start),
                        slice(left - x.start, columns.stop - x.start),
                    )
                    plane[part] = self._tile(z, rows, columns)
        return out

    def thumbnails(self, zs: Sequence[int], binning: int) -> list[NDArray[np.float32]]:
        """Return binned slices; binning before warping is faster and nearly as accurate."""
        step, order = max(TILE // binning, 1), self.transforms.order
        rows, columns = (n // binning for n in self.transforms.size)
        images = np.empty((len(zs), rows, columns), np.float32)
        for y, x in product(range(0, rows, step), range(0, columns, step)):
            parts = images[:, y : y + step, x : x + step]
            box = [
                slice(a * binning, (a + n) * binning) for a, n in zip((y, x), parts.shape[1:], strict=True)
            ]
            for z, part in zip(zs, parts, strict=True):
                part[:] = binned(self._source.read(order[z], order[z] + 1, *box)[0], binning)
        return [self._warp_binned(z, image, binning) for z, image in zip(zs, images, strict=True)]

    def _warp_binned(self, z: int, image: NDArray[np.float32], binning: int) -> NDArray[np.float32]:
        if not self.transforms.moves(z):
            return image
        positions = (identity(image.shape).astype(np.float64) + 0.5) * binning - 0.5
        origins = self.transforms.origin(z, positions)
        beyond = (origins < -EDGE_MARGIN) | (
            origins > np.array(self.transforms.size)[:, None, None] + EDGE_MARGIN
        )
        return np.where(beyond.any(0), np.float32(0), resampled(image, (origins + 0.5) / binning - 0.5))

    def _tile(self, z: int, rows: slice, columns: slice) -> NDArray[Any]:
        """Resample one tile of a moved slice."""
        origins = self.transforms.origins(z, rows, columns)
        size = np.array(self.transforms.size)[:, None, None]
        beyond = np.maximum(np.maximum(-origins, origins - (size - 1)), 0).max(0)
        unknown = beyond > EDGE_MARGIN
        fill_value = np.nan if self.masked and self.dtype.kind == "f" else 0
        if unknown.all():
            return np.full(unknown.shape, fill_value, self.dtype)
        low = np.clip(np.floor(origins.min((1, 2))) - TAPS, 0, size[:, 0, 0] - 1).astype(int)
        high = np.clip(np.ceil(origins.max((1, 2))) + TAPS + 1, low + 1, size[:, 0, 0]).astype(int)
        stored = self.transforms.order[z]
        values = self._source.read(stored, stored + 1, slice(low[0], high[0]), slice(low[1], high[1]))[0]
        if self.labels:
            y, x = np.clip(np.rint(origins).astype(int), 0, size - 1) - low[:, None, None]
            return np.where(unknown, 0, values[y, x])
        # rounded before the corner is subtracted, so that the positions do not depend on the region
        result = resampled(values, origins.astype(np.float32) - low[:, None, None])
        return np.where(unknown, np.asarray(fill_value, self.dtype), cast_to(result, self.dtype))


def resampled(values: NDArray[Any], positions: NDArray[np.float64]) -> NDArray[np.float32]:
    """Sample an image at positions (2, ...) by Lanczos interpolation; integer shifts are exact."""
    masked = np.isnan(values)
    if not masked.any():
        return resample(values, positions.astype(np.float32))
    y, x = points = positions.astype(np.float32)
    touches_mask = (
        cv2.remap(masked.astype(np.float32), x, y, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE) > 0
    )
    known_weight = np.where(touches_mask, np.float32(np.nan), 1 - resample(masked, points))
    return (resample(np.where(masked, 0, values), points) / known_weight).astype(np.float32)
