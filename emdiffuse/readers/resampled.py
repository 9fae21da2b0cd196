"""Resampling of a source to square pixels.

Conventions
-----------
* Pixels are resampled to their shorter side, so that no detail is lost.
* Values between pixels are interpolated by cubic convolution over four pixels (Keys, IEEE Trans. ASSP 29,
  1981, doi 10.1109/TASSP.1981.1163711); beyond the borders the outermost pixels are repeated. Each value
  depends only on its position, so that any part equals the same part of the whole.
"""

from math import ceil
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.resampling import CUBIC_TAP_OFFSETS, keys_weights, weighted_sum
from emdiffuse.readers.base import Source
from emdiffuse.readers.contents import bounding_box
from emdiffuse.readers.labels import warp_labels
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.placement import CoordinateMap, GridStep


class SquarePixelSource(Source):
    """A source with a voxel size (z, y, x) in nanometers, resampled to square pixels."""

    def __init__(self, source: Source, voxel_size: tuple[float, float, float]) -> None:
        self.wrap(source)
        z, y, x = voxel_size
        side = min(y, x)
        axis = 1 if y > x else 2  # the axis (y or x) along which pixels are longer; only it is resampled
        step = side / max(y, x)  # size of an output pixel, in pixels of the source
        self._axis = axis
        self._step = step
        scale = (1, step, 1) if axis == 1 else (1, 1, step)
        depth, height, width = (round(n / s) for n, s in zip(source.shape, scale, strict=True))
        shape = (depth, height, width)
        self.shape = shape
        slices, rows, columns = (ceil(n / s) for n, s in zip(source.block, scale, strict=True))
        self.block = (slices, rows, columns)
        # The corner of the first pixel stays in place, so its centre moves.
        front, top, left = source.translation_at(voxel_size)
        self.start = (front, top + (side - y) / 2, left + (side - x) / 2)
        self.voxel_size = (z, side, side)
        self.bar = ceil(source.bar / step) if axis == 1 else source.bar
        self._uncropped_height = height
        resampling = GridStep.resampling(shape, scale)
        self.placement = source.placement.then(resampling)
        if source.damage:
            self.damage = warp_labels(source.damage, CoordinateMap.backwards([resampling]), shape)

    def _where(self, z: int) -> str:
        return self._source.where(z)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        axis = self._axis
        box = [slice(z0, z1), y, x]
        taps, weights = cubic_kernel(box[axis], self._step, self._source.shape[axis])
        # Along the resampled axis, replace the range of output pixels by that of the input pixels they need.
        (box[axis],) = bounding_box([taps])
        values = weighted_sum(self._source.voxels[box], taps - taps.min(), weights, axis)
        return cast_to(values, self.dtype)


def cubic_kernel(side: slice, step: float, length: int) -> tuple[NDArray[np.intp], NDArray[np.float64]]:
    """Return the indices (n, 4) of the input pixels on which n output pixels depend, and their weights.

    * side: range of the output pixels.
    * step: size of an output pixel, in input pixels.
    * length: number of input pixels.
    """
    positions = (np.arange(side.start, side.stop) + 0.5) * step - 0.5
    taps = np.floor(positions).astype(int)[:, None] + CUBIC_TAP_OFFSETS
    return taps.clip(0, length - 1), keys_weights(positions % 1)
