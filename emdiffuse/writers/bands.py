"""Copy an image into uncompressed files, band by band.

A *band* is a range of rows in a range of slices, across the whole width. It consists of whole *blocks*, which
are the pieces that the source decodes at once, so that each block is decoded only once. Each band is written
straight to its byte offsets in the files, independently of the others, so several threads can copy bands.

A *journal* records the finished bands, so that an interrupted call can resume. If its `folder` is None, it
records nothing. A record has the checksum of its band, and counts only if the file still matches it: a file
system may lose writes and report this to another thread, as Lustre does.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import replace
from functools import cache
from itertools import groupby
from math import prod
from operator import attrgetter
from pathlib import Path
from typing import IO, Any, NamedTuple

import numpy as np
import xxhash
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.runtime.files.atomic import atomic_file
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.journal import Journal
from emdiffuse.runtime.progress import Progress
from emdiffuse.runtime.threads import thread_count
from emdiffuse.stores.grids import grid_boxes
from emdiffuse.writers.output_image import OutputImage

BAND_VOXELS = 2**24
"""Voxels of a band, unless a single row of blocks has more."""
MAX_BAND_BYTES = 2**28
"""Bytes of a band, unless a single slice of it has more."""
MAX_CORES = 8
"""Cores that copy bands; more would wait for the disk."""
JOURNAL_STEP = "bands"


class SliceLocation(NamedTuple):
    """The `file` that holds a slice, and the `offset` of its first stored row in bytes."""

    file: Path
    offset: int


class Extent(NamedTuple):
    """Contiguous `values` that belong at a byte `offset` of a `file`."""

    file: Path
    offset: int
    values: NDArray[Any]


BandLayout = Callable[[Box, NDArray[Any]], Iterable[Extent]]
"""Divides a band into the extents of the files, given its box and its voxels."""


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
        remove(journal.folder / JOURNAL_STEP)  # any recorded bands belong to a file that is gone
        with atomic_file(path) as temporary:
            create(temporary)


def copy_bands(
    image: OutputImage,
    layout: BandLayout,
    destination: Path,
    journal: Journal,
    summarise: Callable[[NDArray[Any]], Any] = len,
) -> list[Any]:
    """Read each band of an image and write it to its extents; return a summary of each band.

    * destination: the name of the output in progress messages.
    * journal: records the finished bands, so that an interrupted call resumes.
    * summarise: computes the summary from a band's voxels.
    """
    bands = band_boxes(image)
    records = list(journal.folder.glob(f"{JOURNAL_STEP}/*.json")) if journal.folder else []
    checking = Progress(len(records), f"checking what was written of {destination}", "part")

    def copy_range(numbers: range) -> Iterator[tuple[int, Any]]:
        for number in numbers:
            values = np.asarray(image.voxels[bands[number]])
            checksum = _write_extents(layout(bands[number], values), durable=journal.folder is not None)
            yield checksum, summarise(values)

    @cache
    def stored_checksum(number: int) -> int:
        placeholder = np.zeros(shape_of(bands[number]), image.voxels.dtype)
        checksum = _read_checksum(layout(bands[number], placeholder))
        checking.advance()
        return checksum

    with checking.bar:
        results = journal.map(
            JOURNAL_STEP,
            copy_range,
            len(bands),
            f"writing {destination}",
            "part",
            threads=_band_thread_count(image, bands[0]),
            is_intact=lambda number, result: stored_checksum(number) == result[0],
        )
    return [summary for _, summary in results]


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
    * destination, journal, summarise: see `copy_bands`.
    * upright: whether the top row is stored first.
    """
    height = image.voxels.shape[1]

    def layout(box: Box, values: NDArray[Any]) -> Iterator[Extent]:
        slices, rows, _ = box
        first_row = rows.start if upright else height - rows.stop
        for (file, offset), stored in zip(locations[slices], as_stored(values), strict=True):
            yield Extent(file, offset + first_row * stored[0].nbytes, np.ascontiguousarray(stored))

    return copy_bands(image, layout, destination, journal, summarise)


def _write_extents(extents: Iterable[Extent], durable: bool) -> int:
    """Write extents, and return their checksum. If they are `durable`, wait until they reach the disk."""
    checksum = xxhash.xxh3_64()
    for path, in_one_file in groupby(extents, attrgetter("file")):
        with path.open("r+b") as file:
            for extent in in_one_file:
                file.seek(extent.offset)
                file.write(extent.values.data)
                checksum.update(extent.values.data)
            if durable:
                flush_to_disk(file)
    return checksum.intdigest()


def _read_checksum(extents: Iterable[Extent]) -> int:
    """Return the checksum of what the files hold in the place of some extents."""
    checksum = xxhash.xxh3_64()
    for path, in_one_file in groupby(extents, attrgetter("file")):
        with path.open("rb") as file:
            for extent in in_one_file:
                file.seek(extent.offset)
                checksum.update(file.read(extent.values.nbytes))
    return checksum.intdigest()


def flush_to_disk(file: IO[bytes]) -> None:
    """Wait until what was written to a file has reached the disk."""
    file.flush()
    os.fsync(file.fileno())
