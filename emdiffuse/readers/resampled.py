"""Resampling of a source to square pixels.

Conventions
-----------
* Pixels are resampled to their shorter side, so that no detail is lost.
* Values between pixels are interpolated by cubic convolution over four pixels (Keys, IEEE Trans. ASSP 29,
  1981, doi 10.1109/TASSP.1981.1163711); beyond the borders the outermost pixels are repeated. Each value
  depends only on its position, so that any part equals the same part of the whole.
"""

from __future__ import annotations

from math import ceil
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.resampling import TAPS, keys_weights, weighted_sum
from emdiffuse.readers.base import Source
from emdiffuse.readers.labels import placed
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.placement import Mapping, Step


class SquarePixels(Source):
    """A source with a voxel size (z, y, x) in nanometers, resampled to square pixels."""

    def __init__(self, source: Source, voxel_size: tuple[float, float, float]) -> None:
        self.wrap(source)
        z, y, x = voxel_size
        side = min(y, x)
        self._axis = axis = 1 if y > x else 2
        self._step = step = side / max(y, x)  # output pixel, in pixels of the source
        shape = list(source.shape)
        block = list(source.block)
        corner = list(source.translation_at(voxel_size))
        shape[axis] = max(1, round(shape[axis] / step))
        block[axis] = ceil(block[axis] / step)
        corner[axis] += (side - max(y, x)) / 2  # of the centre of the first pixel
        self.shape = (shape[0], shape[1], shape[2])
        self.block = (block[0], block[1], block[2])
        self.start = (corner[0], corner[1], corner[2])
        self.voxel_size = (z, side, side)
        self.bar = ceil(source.bar / step) if axis == 1 else source.bar
        self._rows = self.shape[1]
        resampling = Step.resampling(shape, (1, step, 1) if axis == 1 else (1, 1, step))
        self.placement = source.placement.then(resampling)
        if source.damage:
            self.damage = placed(source.damage, Mapping(((resampling, True),)), shape)

    def _where(self, z: int) -> str:
        return self._source.where(z)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        sides = [y, x]
        span = sides[self._axis - 1]
        positions = (np.arange(span.start, span.stop) + 0.5) * self._step - 0.5
        last = self._source.shape[self._axis] - 1
        pixels = np.clip(np.floor(positions).astype(int)[:, None] + TAPS, 0, last)
        first = int(pixels.min())
        sides[self._axis - 1] = slice(first, int(pixels.max()) + 1)
        weights = keys_weights(positions - np.floor(positions))
        values = weighted_sum(self._source.read(z0, z1, *sides), pixels - first, weights, self._axis)
        return cast_to(values, self.dtype)
