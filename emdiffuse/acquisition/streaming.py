"""Copy pixels into an image array and measure them, in tasks that jobs can share (`runtime.journal`).

* The array is cut into *slabs*: the fewest whole shards that cover a block of the source, which it decodes at
  once. A slab is written by one process, and each of its shards by one thread.
* A slab of one shard is read directly. A larger one (the slices of a row of shards, for most TIFF files) is
  collected in memory up to `SLAB_MEMORY`, and beyond that in a scratch file beside the store.
* Slices are measured in the array, so that no number depends on the format, or on jobs and threads.
"""

from __future__ import annotations

import io
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple
from itertools import product
from math import ceil, prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

from emdiffuse.acquisition.ranges import SliceStatistics
from emdiffuse.acquisition.statistics import Statistics, extremes_of, measure, parts_of
from emdiffuse.core.boxes import relative_to, shape_of
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.threads import in_order, thread_count
from emdiffuse.stores.array import Array, Box, create_image_array

SLAB_MEMORY = 2**28
"""Largest slab that is kept in memory, in bytes."""
DECODING_MEMORY = 2**28
"""Bytes of the blocks that are decoded at a time; a decoder needs about three times as much."""
Valid = tuple[slice, slice]
Reader = Callable[[Box], NDArray[Any]]


def default_workers() -> int:
    """Return the default number of threads for converting a volume."""
    return thread_count(8)


def shared_array(path: Path, shape: Sequence[int], dtype: DTypeLike, journal: Journal) -> Array:
    """Open the image array that all processes write; creating it again changes nothing."""
    return create_image_array(path, shape, dtype, keep_chunks=True, check=journal.require_current)


def stream(
    array: Array,
    read: Reader,
    valid: Valid,
    label: str,
    journal: Journal,
    threads: int,
    block: Sequence[int] = (1, 1, 1),
) -> Statistics:
    """Fill an array with the boxes that `read` returns, and return the statistics of its `valid` part.

    `block` is the shape (z, y, x) that `read` decodes at once.
    """
    block = [min(side, length) for side, length in zip(block, array.shape, strict=True)]
    depth, height, width = array.chunk
    slab_shape = (depth, ceil(block[1] / height) * height, ceil(block[2] / width) * width)
    slabs = _cut(tuple(slice(0, length) for length in array.shape), slab_shape)
    direct = slab_shape == array.chunk

    def write(shard: Box, values: NDArray[Any]) -> tuple[float, float]:
        array[shard] = values
        return extremes_of(values[:, : max(valid[0].stop - shard[1].start, 0)])  # above the data bar

    def copy(numbers: range) -> Iterator[NDArray[np.float64]]:
        for slab in (slabs[number] for number in numbers):
            if direct:
                yield np.array(write(slab, read(slab)))
            else:
                ends = np.array(_copy_slab(array, slab, read, write, block, threads))
                yield np.array([ends[:, 0].min(), ends[:, 1].max()])

    def is_intact(number: int, _: object) -> bool:
        return all(map(array.is_complete, _cut(slabs[number], array.chunk)))

    ends = journal.map(
        "copy", copy, len(slabs), label, "block", threads=threads if direct else 1, is_intact=is_intact
    )
    lowest, highest = np.transpose(ends)
    slices = measure_slices(array, valid, f"{label}: intensities", journal, threads)
    return Statistics.of(array.dtype, slices, (float(lowest.min()), float(highest.max())))


def _cut(box: Box, shape: Sequence[int]) -> list[Box]:
    """Cut a box into parts of a shape; those at the far edges are smaller."""
    sides = (
        [slice(start, min(start + step, side.stop)) for start in range(side.start, side.stop, step)]
        for side, step in zip(box, shape, strict=True)
    )
    return list(product(*sides))


def _copy_slab(
    array: Array,
    slab: Box,
    read: Reader,
    write: Callable[[Box, NDArray[Any]], tuple[float, float]],
    block: Sequence[int],
    threads: int,
) -> list[tuple[float, float]]:
    """Read a slab layer by layer into a buffer, and return the results of writing it shard by shard."""
    shards, itemsize = _cut(slab, array.chunk), array.dtype.itemsize
    shapes = list(map(shape_of, shards))
    offsets = np.cumsum([0, *(prod(shape) * itemsize for shape in shapes)]).tolist()
    layer_shape = (block[0], *shape_of(slab[1:]))
    decoders = min(max(DECODING_MEMORY // (prod(layer_shape) * itemsize), 1), threads)
    turn = threading.Lock()

    def collect(layer: Box) -> None:
        values = read(layer)
        for shard, shape, offset in zip(shards, shapes, offsets, strict=False):
            part = np.ascontiguousarray(values[:, *relative_to(shard[1:], slab[1:])], array.dtype)
            with turn:
                buffer.seek(offset + (layer[0].start - slab[0].start) * prod(shape[1:]) * itemsize)
                buffer.write(part.data)

    def emit(number: int) -> tuple[float, float]:
        values = np.empty(shapes[number], array.dtype)
        with turn:
            buffer.seek(offsets[number])
            buffer.readinto(values.data)
        return write(shards[number], values)

    small = offsets[-1] <= SLAB_MEMORY
    with io.BytesIO(bytes(offsets[-1])) if small else tempfile.TemporaryFile(dir=array.path) as buffer:
        with ThreadPoolExecutor(decoders) as pool:
            list(in_order(pool, collect, _cut(slab, layer_shape), decoders))
        with ThreadPoolExecutor(threads) as pool:
            return list(in_order(pool, emit, range(len(shards)), threads))


def measure_slices(
    array: Array, valid: Valid, label: str, journal: Journal, threads: int
) -> list[SliceStatistics]:
    """Measure every slice of an array, one row of shards at a time."""

    def measure_row(zs: range) -> Iterator[tuple[Any, ...]]:
        statistics = Statistics(array.dtype)
        for y, x in parts_of(array.shape):
            box = (slice(zs.start, zs.stop), y, x)
            statistics.add(measure(array[box], box, array.shape, valid))
        return map(astuple, statistics.slices)

    rows = journal.map(
        "intensities", measure_row, array.shape[0], label, "slice", size=array.chunk[0], threads=threads
    )
    return [SliceStatistics(*row) for row in rows]
