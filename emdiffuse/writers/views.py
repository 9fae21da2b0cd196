"""Lazy views that change the voxel size or the data type of an array.

Conventions
-----------
* See `output_image`. Every value depends only on its position, not on the box that is read.
* Coarser voxels are averages of what they cover, finer ones are interpolated by cubic convolution; both keep
  the corner of the volume.
"""

from collections.abc import Sequence
from math import ceil, prod
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

from emdiffuse.config.reading import Reading
from emdiffuse.core.boxes import explicit_box
from emdiffuse.imaging.resampling import weighted_sum
from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.readers.contents import bounding_box
from emdiffuse.readers.labels import NearestNeighbourSource, open_labels
from emdiffuse.readers.resampled import cubic_kernel
from emdiffuse.stores.array import Box
from emdiffuse.stores.intensity import cast_to

MAX_STRIP_VOXELS = 2**25
"""Voxels of the original that are resampled at once, as float32."""


def rescale_intensity(voxels: Voxels, low: float, high: float, dtype: DTypeLike) -> LazyVoxels:
    """Map [low, high] to the full range of an unsigned type, clipping values outside."""
    target: np.dtype[Any] = np.dtype(dtype)

    def read(box: Box) -> NDArray[Any]:
        values = np.asarray(voxels[box])
        rescaled = np.empty(values.shape, target)
        for z, plane in enumerate(values):  # a whole box in float64 would take much memory
            plane = np.nan_to_num(plane.astype(np.float64), nan=low)
            rescaled[z] = cast_to((plane - low) / (high - low) * np.iinfo(target).max, target)
        return rescaled

    return LazyVoxels(voxels.shape, target, read)


def resample_voxels(voxels: Voxels, steps: Sequence[float]) -> LazyVoxels:
    """Resample an image; `steps` (z, y, x) is the size of a new voxel, in original voxels."""
    shape = tuple(max(1, round(n / step)) for n, step in zip(voxels.shape, steps, strict=True))

    def read(box: Box) -> NDArray[Any]:
        z, y, x = explicit_box(box, shape)
        # Work in strips of rows, to limit the number of original voxels in memory.
        voxels_per_row = (z.stop - z.start) * (x.stop - x.start) * prod(steps)
        rows = max(1, int(MAX_STRIP_VOXELS / max(voxels_per_row, 1)))
        strips = [slice(top, min(top + rows, y.stop)) for top in range(y.start, y.stop, rows)]
        return np.concatenate([_resample_box(voxels, steps, (z, strip, x)) for strip in strips], 1)

    return LazyVoxels(shape, voxels.dtype, read)


def resample_labels(labels: Voxels, steps: Sequence[float]) -> LazyVoxels:
    """Resample labels to the grid of `resample_voxels`, by nearest neighbour."""
    sides = zip(resample_voxels(labels, steps).shape, steps, labels.shape, strict=True)
    # The centres of the new voxels along each axis, as indices of the old ones.
    positions = [np.minimum((np.arange(new) + 0.5) * step - 0.5, old - 1) for new, step, old in sides]
    return NearestNeighbourSource(open_labels(labels, Reading(axes="zyx")), positions).voxels


def _resample_box(voxels: Voxels, steps: Sequence[float], box: Box) -> NDArray[Any]:
    """Compute a box of the new grid, one axis at a time; the taps are the old pixels that a new one mixes."""
    kernels = [
        _resampling_kernel(side, step, n) for side, step, n in zip(box, steps, voxels.shape, strict=True)
    ]
    values = np.asarray(voxels[bounding_box(taps for taps, _ in kernels)])
    for axis, (taps, weights) in enumerate(kernels):
        values = weighted_sum(values, taps - taps.min(), weights.astype(np.float32), axis)
    return cast_to(values, voxels.dtype)


def _resampling_kernel(side: slice, step: float, length: int) -> tuple[NDArray[np.intp], NDArray[np.float64]]:
    """Return the old pixels (n, k) that a range of n new pixels depends on, and their weights.

    `step` is the size of a new pixel in old pixels, and `length` the number of old pixels.
    """
    if step < 1:
        return cubic_kernel(side, step, length)

    # A new pixel spans `begin` to `end` in old pixels. It averages these, weighted by their overlap with it.
    indices = np.arange(side.start, side.stop)[:, None]
    begin = indices * step
    end = np.minimum((indices + 1) * step, length)
    tap_count = ceil(step) + (step % 1 > 0)  # a fractional step can straddle one more pixel
    pixels = begin.astype(int) + np.arange(tap_count)
    overlap = np.maximum(np.minimum(end, pixels + 1) - np.maximum(begin, pixels), 0)
    last_pixel = np.ceil(end).astype(int) - 1  # taps beyond it have no weight, and must not be read
    return np.minimum(pixels, last_pixel), overlap / (end - begin)
