"""Copy pixels into an image array and measure them, in tasks for several jobs (`runtime.journal`).

* A *shard* is a box of the array that is stored as one file; its shape is `array.chunk`. A *block* is a box
  that the source decodes at once.
* The array is cut into *slabs*, each the fewest whole shards that cover a block. A slab is written by one
  process, and each of its shards by one thread.
* A slab of one shard is read directly. A larger one (the slices of a row of shards, for most TIFF files) is
  collected in memory up to `MAX_SLAB_BYTES`, and beyond that in a scratch file beside the store.
* Intensities are measured in the written array, so they do not depend on the source's format, or on the
  number of jobs and threads.
"""

import io
import tempfile
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import astuple
from functools import partial
from itertools import accumulate
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import DTypeLike, NDArray

from emdiffuse.acquisition.intensities.ranges import SliceStatistics
from emdiffuse.acquisition.intensities.statistics import StackStatistics, finite_extremes, measure_intensities
from emdiffuse.core.boxes import overlapping_cells, relative_to, round_up_to_multiple, shape_of
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.threads import thread_count
from emdiffuse.stores.array import Array, Box, create_image_array
from emdiffuse.stores.digests import record_pixel_digests
from emdiffuse.stores.grids import grid_boxes

MAX_SLAB_BYTES = 2**28
"""Largest slab that is kept in memory, in bytes."""
MAX_DECODING_BYTES = 2**28
"""Bytes of the blocks that are decoded at a time; a decoder needs about three times as much."""
ValidRegion = tuple[slice, slice]
BoxReader = Callable[[Box], NDArray[Any]]


def default_thread_count() -> int:
    """Return the default number of threads for converting a volume."""
    return thread_count(limit=8)


def open_shared_array(path: Path, shape: Sequence[int], dtype: DTypeLike, journal: Journal) -> Array:
    """Open the image array that all processes write; creating it again changes nothing."""
    array = create_image_array(path, shape, dtype, keep_chunks=True, check=journal.require_current)
    # Chunks that equal those of an earlier version of the store are hard-linked to them, to save space.
    if journal.memory and journal.memory.earlier:
        array.earlier = journal.memory.earlier / path.name
    return array


def copy_into_array(
    array: Array,
    read: BoxReader,
    valid: ValidRegion,
    label: str,
    journal: Journal,
    threads: int,
    block: Sequence[int] = (1, 1, 1),
) -> StackStatistics:
    """Fill an array with the boxes that `read` returns, and return its intensity statistics.

    * valid: the rows and columns that are measured, which exclude any data bar.
    * label: the name of the work, for the progress display.
    * block: the shape (z, y, x) that `read` decodes at once.
    """
    block = [min(side, limit) for side, limit in zip(block, array.shape, strict=False)]
    depth, height, width = array.chunk
    slab_shape = (depth, round_up_to_multiple(block[1], height), round_up_to_multiple(block[2], width))
    slabs = grid_boxes(array.shape, slab_shape)
    is_single_shard = slab_shape == array.chunk

    def write_shard(shard: Box, values: NDArray[Any]) -> tuple[float, float]:
        """Write a shard, and return its lowest and highest value."""
        array[shard] = values
        return finite_extremes(values[:, : max(valid[0].stop - shard[1].start, 0)])  # above the data bar

    def copy_slabs(numbers: range) -> Iterator[NDArray[np.float64]]:
        for slab in (slabs[number] for number in numbers):
            if is_single_shard:
                yield np.array(write_shard(slab, read(slab)))
            else:
                lows, highs = np.transpose(_copy_slab(array, slab, read, write_shard, block, threads))
                yield np.array([lows.min(), highs.max()])

    def is_intact(number: int, _: object) -> bool:
        return all(
            array.is_complete(shard)
            for _, shard in overlapping_cells(slabs[number], array.chunk, array.shape)
        )

    extremes = journal.map(
        "copy",
        copy_slabs,
        len(slabs),
        label,
        "block",
        threads=threads if is_single_shard else 1,
        is_intact=is_intact,
    )
    lowest, highest = np.transpose(extremes)
    slices, digests = measure_slices(array, valid, f"{label}: intensities", journal, threads)
    return StackStatistics(array.dtype, slices, (float(lowest.min()), float(highest.max())), digests)


def _copy_slab(
    array: Array,
    slab: Box,
    read: BoxReader,
    write: Callable[[Box, NDArray[Any]], tuple[float, float]],
    block: Sequence[int],
    threads: int,
) -> list[tuple[float, float]]:
    """Read a slab layer by layer into a buffer, and return the results of writing it shard by shard."""
    shards = [box for _, box in overlapping_cells(slab, array.chunk, array.shape)]
    itemsize = array.dtype.itemsize
    # The buffer holds the shards one after another, each in C order. `offsets` are their starts, in bytes.
    offsets = list(accumulate((prod(shape_of(shard)) * itemsize for shard in shards), initial=0))
    zs, rows, columns = slab
    depth = block[0]
    layer_bytes = depth * prod(shape_of((rows, columns))) * itemsize
    decoders = min(max(MAX_DECODING_BYTES // layer_bytes, 1), threads)
    buffer_lock = threading.Lock()

    def buffer_layer(z: int) -> None:
        values = read((slice(z, min(z + depth, zs.stop)), rows, columns))
        for shard, offset in zip(shards, offsets, strict=False):
            _, y, x = relative_to(shard, slab)
            part = np.ascontiguousarray(values[:, y, x], array.dtype)
            with buffer_lock:
                buffer.seek(offset + (z - zs.start) * part[0].nbytes)
                buffer.write(part.data)

    def flush_shard(number: int) -> tuple[float, float]:
        values = np.empty(shape_of(shards[number]), array.dtype)
        with buffer_lock:
            buffer.seek(offsets[number])
            buffer.readinto(values.data)
        return write(shards[number], values)

    size = offsets[-1]
    with (
        io.BytesIO(bytes(size))
        if size <= MAX_SLAB_BYTES
        else tempfile.TemporaryFile(dir=array.path) as buffer
    ):
        with ThreadPoolExecutor(decoders) as pool:
            list(pool.map(buffer_layer, range(zs.start, zs.stop, depth), buffersize=decoders))
        with ThreadPoolExecutor(threads) as pool:
            return list(pool.map(flush_shard, range(len(shards)), buffersize=threads))


def measure_slices(
    array: Array, valid: ValidRegion, label: str, journal: Journal, threads: int
) -> tuple[list[SliceStatistics], list[str]]:
    """Return the intensities and the digest of every slice of an array, and record the digests in it."""
    digests = record_pixel_digests(array, f"{label} (digests)", journal, threads)

    def measure_row(zs: range) -> list[tuple[Any, ...]]:
        measured = measure_intensities(lambda y, x: array[slice(zs.start, zs.stop), y, x], array.shape, valid)
        return [astuple(statistics) for statistics in measured]

    def cached_row(zs: range) -> list[tuple[Any, ...]]:
        inputs = ("intensities", array.dtype.name, array.shape[1:], valid, digests[zs.start : zs.stop])
        return journal.cached_result(inputs, partial(measure_row, zs))

    rows = journal.map(
        "intensities", cached_row, array.shape[0], label, "slice", size=array.chunk[0], threads=threads
    )
    return [SliceStatistics(*row) for row in rows], digests
