"""Copy an image into formats with several resolution levels, box by box.

Existing coarser levels are copied; otherwise each is averaged from the one that was written before, so that
the image itself is read once. Labels are subsampled instead.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from math import inf
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import cells_in
from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.array import SHARD, Box
from emdiffuse.stores.pyramid import average_box, halving
from emdiffuse.writers.output_image import OutputImage

Scale = tuple[int, int, int]


def downsample(voxels: Voxels, step: Scale) -> LazyVoxels:
    """Average boxes of `step` voxels."""
    shape = tuple(-(-n // s) for n, s in zip(voxels.shape, step, strict=True))
    return LazyVoxels(shape, voxels.dtype, lambda box: average_box(voxels, box, step))


def subsample(voxels: Voxels, step: Scale) -> LazyVoxels:
    """Take the first of each box of `step` voxels, since labels cannot be averaged."""

    def read(box: Box) -> NDArray[Any]:
        finer = tuple(slice(a.start * s, (a.stop - 1) * s + 1) for a, s in zip(box, step, strict=True))
        return np.asarray(voxels[finer])[:: step[0], :: step[1], :: step[2]]

    return LazyVoxels(downsample(voxels, step).shape, voxels.dtype, read)


def pad_front(voxels: Voxels, widths: Sequence[int]) -> Voxels:
    """Repeat the first voxel along each axis `widths` times."""

    def read(box: Box) -> NDArray[Any]:
        indices = [np.maximum(np.arange(s.start, s.stop) - w, 0) for s, w in zip(box, widths, strict=True)]
        values = np.asarray(voxels[tuple(slice(index[0], index[-1] + 1) for index in indices)])
        return values[np.ix_(*(index - index[0] for index in indices))]

    shape = tuple(n + width for n, width in zip(voxels.shape, widths, strict=True))
    return LazyVoxels(shape, voxels.dtype, read) if any(widths) else voxels


def boxes_of(shape: Sequence[int]) -> list[Box]:
    """Return the shards (z, y, x) that cover a shape."""
    return [box for _, box in cells_in(tuple(slice(0, n) for n in shape), SHARD, shape)]


def write_levels(
    image: OutputImage,
    create: Callable[[int, Voxels, Scale], Any],
    destination: Path,
    offset: Sequence[int] = (0, 0, 0),
) -> list[Scale]:
    """Write all resolution levels, and return the downsampling factors (z, y, x) of each.

    `create` makes a level, an `Array` or a TensorStore, from its number, its voxels and its factors. `offset`
    is the index of the first voxel in a global grid, where coarser ones start at multiples of their factors.
    """
    on_grid = not any(np.mod(offset, scale).any() for scale in image.scales)
    copy_levels = bool(image.coarser) and on_grid
    spacing, *sides = (side or 1.0 for side in image.voxel_size)
    if image.display.frames or not image.volume:
        spacing = inf  # frames and separate images are never averaged with each other
    size = [spacing, *sides]
    source = image.voxels
    scales = [(1, 1, 1)]
    while True:
        number = len(scales) - 1
        target = create(number, source, scales[-1])
        boxes = boxes_of(source.shape)
        for box in progress(boxes, len(boxes), f"writing {destination}, level {number}", "part"):
            target[box] = np.asarray(source[box])
        if copy_levels:
            if number == len(image.coarser):
                return scales
            source = image.coarser[number]
            scales.append(image.scales[number])
            continue
        level_size = [scale * side for scale, side in zip(scales[-1], size, strict=True)]
        step = halving(source.shape, level_size)
        if step is None:
            return scales
        # Padding in front makes the averaged blocks begin on the global grid.
        widths = [first // scale % s for first, scale, s in zip(offset, scales[-1], step, strict=True)]
        written = LazyVoxels(source.shape, np.dtype(source.dtype.name), partial(_read, target))
        shrink = subsample if image.objects else downsample  # the mean of two object IDs is no object
        source = shrink(pad_front(written, widths), step)
        z, y, x = (a * b for a, b in zip(scales[-1], step, strict=True))
        scales.append((z, y, x))


def _read(level: Any, box: Box) -> NDArray[Any]:
    return np.asarray(level[box])
