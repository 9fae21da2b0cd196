"""Copy an image into formats with several resolution levels, box by box.

Existing coarser levels are copied; otherwise each is averaged from the one that was written before, so that
the image itself is read once. Labels are subsampled instead.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from math import inf
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.readers.contents import read_at_indices
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.array import SHARD_SHAPE, Box
from emdiffuse.stores.grids import grid_boxes, grid_shape
from emdiffuse.stores.pyramid import average_box, downsampling_step
from emdiffuse.writers.output_image import OutputImage

Scale = tuple[int, int, int]


def downsample(voxels: Voxels, step: Scale) -> LazyVoxels:
    """Average boxes of `step` voxels."""
    shape = grid_shape(voxels.shape, step)
    return LazyVoxels(shape, voxels.dtype, lambda box: average_box(voxels, box, step))


def subsample(voxels: Voxels, step: Scale) -> LazyVoxels:
    """Take the first of each box of `step` voxels, since labels cannot be averaged."""
    return _at_indices(
        voxels, [np.arange(0, length, stride) for length, stride in zip(voxels.shape, step, strict=True)]
    )


def pad_front(voxels: Voxels, widths: Sequence[int]) -> Voxels:
    """Repeat the first voxel along each axis `widths` times."""
    indices = [np.arange(-width, length).clip(0) for length, width in zip(voxels.shape, widths, strict=True)]
    return _at_indices(voxels, indices) if any(widths) else voxels


def _at_indices(voxels: Voxels, indices: Sequence[NDArray[np.intp]]) -> LazyVoxels:
    """Return a view of the voxels at some indices along each axis."""

    def read(box: Box) -> NDArray[Any]:
        return read_at_indices(
            voxels.__getitem__, [side[part] for side, part in zip(indices, box, strict=True)]
        )

    return LazyVoxels(tuple(len(side) for side in indices), voxels.dtype, read)


def read_shards(voxels: Voxels, label: str) -> Iterator[tuple[Box, NDArray[Any]]]:
    """Yield the box (z, y, x) and the values of each piece of `SHARD_SHAPE`; `label` names the progress."""
    boxes = grid_boxes(voxels.shape, SHARD_SHAPE)
    for box in progress(boxes, len(boxes), label, "part"):
        yield box, _read(voxels, box)


def write_levels(
    image: OutputImage,
    create: Callable[[int, Voxels, Scale], Any],
    destination: Path,
    offset: Sequence[int] = (0, 0, 0),
) -> list[Scale]:
    """Write all resolution levels, and return the downsampling factors (z, y, x) of each.

    * create: makes a level, an `Array` or a TensorStore, from its number, its voxels and its factors.
    * destination: the name of the output in progress messages.
    * offset: index of the first voxel in a global grid, where coarser voxels start at multiples of their
      factors.
    """
    # Existing levels can be copied only if the offset is a whole number of voxels in each of them.
    on_grid = not any(np.mod(offset, scale).any() for scale in image.scales)
    copy_levels = bool(image.coarser_levels) and on_grid
    spacing, *sides = (side or 1.0 for side in image.voxel_size)
    if image.display.frames or not image.volume:
        spacing = inf  # frames and separate images are never averaged with each other
    voxel_size = [spacing, *sides]

    # `scale` is the downsampling of a level against level 0, and `step` that against the level before.
    source = image.voxels
    scale = (1, 1, 1)
    scales: list[Scale] = []
    while True:
        number = len(scales)
        scales.append(scale)
        target = create(number, source, scale)
        for box, values in read_shards(source, f"writing {destination}, level {number}"):
            target[box] = values

        # The next level is either copied from the image, or computed from the one just written.
        if copy_levels:
            if number == len(image.coarser_levels):
                return scales
            source = image.coarser_levels[number]
            scale = image.scales[number]
            continue
        step = downsampling_step(source.shape, np.multiply(scale, voxel_size).tolist())
        if step is None:
            return scales
        # Padding in front makes the averaged blocks begin on the global grid.
        level_offset = [first // factor for first, factor in zip(offset, scale, strict=True)]
        widths = [first % stride for first, stride in zip(level_offset, step, strict=True)]
        written = LazyVoxels(source.shape, np.dtype(source.dtype.name), partial(_read, target))
        shrink = subsample if image.has_object_ids else downsample  # the mean of two object IDs is no object
        source = shrink(pad_front(written, widths), step)
        scale = tuple(np.multiply(scale, step).tolist())


def _read(level: Any, box: Box) -> NDArray[Any]:
    return np.asarray(level[box])
