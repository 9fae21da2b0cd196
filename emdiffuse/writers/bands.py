"""Copy an image into uncompressed files, band by band.

A *band* is a range of rows in a range of slices, across the whole width. It consists of whole *blocks*, which
are the pieces that the source decodes at once, so that each block is decoded only once. Each band is written
straight to its byte offsets in the files, independently of the others, so several threads can copy bands.

A *journal* records the finished bands, so that an interrupted call can resume. If its `folder` is None, it
records nothing.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from math import prod
from pathlib import Path
from typing import IO, Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.threads import thread_count
from emdiffuse.stores.grids import grid_boxes
from emdiffuse.writers.output_image import OutputImage

BAND_VOXELS = 2**24
"""Voxels of a band, unless a single row of blocks has more."""
MAX_BAND_BYTES = 2**28
"""Bytes of a band, unless a single slice of it has more."""
MAX_CORES = 8
"""Cores that copy bands; more would wait for the disk."""


class SliceLocation(NamedTuple):
    """The `file` that holds a slice, and the `offset` of its first stored row in bytes."""

    file: Path
    offset: int


def consecutive_locations(
    file: Path, start: int, shape: Sequence[int], dtype: np.dtype[Any]
) -> list[SliceLocation]:
    """Return the locations of uncompressed slices that follow each other in a file.

    * start: byte offset of the first slice.
    * shape: (z, y, x) of the stored image.
    """
    depth, height, width = shape
    return [SliceLocation(file, start + z * height * width * dtype.itemsize) for z in range(depth)]


def is_large(image: OutputImage) -> bool:
    """Return whether an image has more voxels than a band."""
    return prod(image.voxels.shape) > BAND_VOXELS


def band_boxes(image: OutputImage) -> list[Box]:
    """Return the bands (z, y, x) that cover an image."""
    shape = image.voxels.shape
    _, height, width = shape
    depth, rows, _ = np.minimum(image.block, shape).tolist()
    # First take more rows of blocks, and then, if the slices are small, more slices.
    rows = min(rows * max(BAND_VOXELS // (depth * rows * width), 1), height)
    depth *= max(BAND_VOXELS // (depth * rows * width), 1)
    # Limit the memory of a band, even if very deep blocks then have to be decoded several times.
    depth = min(depth, max(MAX_BAND_BYTES // (rows * width * image.voxels.dtype.itemsize), 1))
    return grid_boxes(shape, (depth, rows, width))


def with_whole_slice_bands(image: OutputImage) -> OutputImage:
    """Return an image whose bands are whole slices."""
    return replace(image, block=(image.block[0], *image.voxels.shape[1:]))


def begin_file(path: Path, create: Callable[[Path], object], journal: Journal) -> None:
    """Create a file with its header and room for the voxels, unless an interrupted call left one."""
    if journal.folder is None:
        create(path)
    elif not path.exists():
        remove(journal.folder / "bands")  # any recorded bands belong to a file that is gone
        with atomic_file(path) as temporary:
            create(temporary)


def copy_bands(
    image: OutputImage, write: Callable[[Box, NDArray[Any]], Any], destination: Path, journal: Journal
) -> list[Any]:
    """Read each band of an image and pass it to `write`; return the results of these calls.

    * write: function of a band's box and its voxels.
    * destination: the name of the output in progress messages.
    * journal: records the finished bands, so that an interrupted call resumes.
    """
    bands = band_boxes(image)

    def copy_range(numbers: range) -> Iterator[Any]:
        for number in numbers:
            yield write(bands[number], np.asarray(image.voxels[bands[number]]))

    threads = _band_thread_count(image, bands[0])
    return journal.map("bands", copy_range, len(bands), f"writing {destination}", "part", threads=threads)


def _band_thread_count(image: OutputImage, band: Box) -> int:
    """Return how many bands of an image are copied at once."""
    cores = thread_count(MAX_CORES) if image.parallel else 1
    if cores == 1:
        return 1
    bands_in_memory = MAX_BAND_BYTES // (prod(shape_of(band)) * image.voxels.dtype.itemsize)
    return min(cores + 1, max(bands_in_memory, 2))  # one thread is usually waiting for the disk


def write_bands(
    image: OutputImage,
    locations: Sequence[SliceLocation],
    as_stored: Callable[[NDArray[Any]], NDArray[Any]],
    destination: Path,
    journal: Journal,
    upright: bool = True,
    summarise: Callable[[NDArray[Any]], Any] = len,
) -> list[Any]:
    """Write each slice of an image to its location in a file, and return a summary of each band.

    * locations: the file and offset of each slice.
    * as_stored: converts a band to the type and orientation of the file.
    * destination, journal: see `copy_bands`.
    * upright: whether the top row is stored first.
    * summarise: computes the summary from a band's voxels.
    """
    height = image.voxels.shape[1]

    def write(box: Box, values: NDArray[Any]) -> Any:
        slices, rows, _ = box
        first_row = rows.start if upright else height - rows.stop
        _write_band(as_stored(values), locations[slices], first_row, durable=journal.folder is not None)
        return summarise(values)

    return copy_bands(image, write, destination, journal)


def _write_band(
    band: NDArray[Any], locations: Sequence[SliceLocation], first_row: int, durable: bool
) -> None:
    """Write a band. If it is `durable`, it reaches the disk before the journal can record it."""
    for location, rows in zip(locations, band, strict=True):
        bytes_per_row = rows[0].nbytes
        with location.file.open("r+b") as file:
            file.seek(location.offset + first_row * bytes_per_row)
            file.write(np.ascontiguousarray(rows).data)
            if durable and location == locations[-1]:
                flush_to_disk(file)


def flush_to_disk(file: IO[bytes]) -> None:
    """Wait until what was written to a file has reached the disk."""
    file.flush()
    os.fsync(file.fileno())
