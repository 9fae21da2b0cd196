"""TIFF files (OME-TIFF, ImageJ, vendor formats, BigTIFF).

Conventions
-----------
* The meaning and order of pages come from tifffile's `series`: OME plane order, ImageJ hyperstacks,
  positions, pyramids. Pages that alternate between detectors are channels.
* Values are those that a viewer shows: pages with 0 as white are inverted, grey palettes are applied, and
  images stored upside down or rotated (Orientation) are upright. `PixelTransform` records this, so that an
  output can be stored like its input.
* Of a large page, only the strips or tiles that a window touches are decoded.
* Windows are rows and columns of the page as it is shown; see `tiff_transform`.
* The file is opened for each part, so threads do not wait for each other.
"""

from __future__ import annotations

import io
import logging
import re
import threading
import warnings
import weakref
from collections.abc import Sequence
from functools import partial
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
import tifffile
from numpy.typing import NDArray

from emdiffuse.core.boxes import cells_in, intersect, relative_to, shape_of
from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.readers.base import LARGE_SLICE_BYTES
from emdiffuse.readers.canvas import are_similar, canvas_shape, on_canvas, warn_of_canvas
from emdiffuse.readers.contents import (
    Axis,
    Channel,
    Image,
    Index,
    Level,
    Location,
    Planes,
    describe_array,
    from_other_end,
)
from emdiffuse.readers.flat import MappedArray
from emdiffuse.readers.formats.pictures import require_plausible, warn_of_loss
from emdiffuse.readers.formats.tiff_sizes import axes_of, channels_of, interleaved_detectors
from emdiffuse.readers.formats.tiff_transform import (
    COLOURS,
    FIRST_TRANSPOSED,
    REVERSED_COLUMNS,
    REVERSED_ROWS,
    PixelTransform,
    pixel_transform,
)
from emdiffuse.readers.formats.vendors import vendor_metadata
from emdiffuse.readers.reasons import Reason, read_errors, warn_once
from emdiffuse.stores.grids import whole_box
from emdiffuse.stores.placement import TIFF_TAG

SAME_ASPECT = 0.02
"""Relative tolerance between the aspect ratios of an overview and its image."""
LOSSY = (tifffile.COMPRESSION.OJPEG, tifffile.COMPRESSION.JPEG)
GRAY = (tifffile.PHOTOMETRIC.MINISBLACK, tifffile.PHOTOMETRIC.MINISWHITE)
COMPANION = re.compile(r'<(?:\w+:)?BinaryOnly\b[^>]*\bMetadataFile="([^"]+)"')
logging.getLogger("tifffile").setLevel(logging.CRITICAL)  # our errors cover what it logs about damaged files
warnings.filterwarnings("ignore", message=".*from closed file")  # for an image in several files


def images(location: Location) -> list[Image]:
    """Return the series of a file.

    Overviews accompany an image: pages marked as reduced, or showing the largest image at half its size or
    less; and so do colour photographs, as of the sample holder.
    """
    file = _OpenFile(_open(location))
    tif = file.tif
    if not tif.series:
        raise ValueError("there is no image in it")
    if location.canvas and _are_sections(tif.series):
        return [Image([partial(_sections, location, file)])]
    full = [series for series in tif.series if not series.keyframe.is_reduced] or tif.series[:1]
    largest = max(full, key=lambda series: (prod(_plane_shape(series)), series.keyframe.photometric in GRAY))
    contents = []
    for number, series in enumerate(tif.series):
        detectors = interleaved_detectors(tif, series)
        files = set()
        if series.is_multifile:
            files = {Path(page.parent.filehandle.path) for page in series.pages if page}
        levels = [
            partial(_level, location, file, number, level, len(detectors))
            for level in range(len(series.levels))
        ]
        contents.append(
            Image(
                levels,
                name=str(series.name or ""),
                summary=describe_array(series),
                channels=[Channel(name) for name in detectors] or channels_of(tif, number),
                auxiliary=series not in full or (series is not largest and _is_overview(series, largest)),
                files=sorted(files) or None,
                placement=series.keyframe.tags.valueof(TIFF_TAG),
            )
        )
    return contents


class _OpenFile:
    """A TIFF that is closed as soon as no image or array needs it.

    tifffile's objects refer to each other, so they would stay open until the next garbage collection, and
    Windows locks open files.
    """

    def __init__(self, tif: tifffile.TiffFile) -> None:
        self.tif = tif
        weakref.finalize(self, tif.close)

    def close(self) -> None:
        """Close the file now."""
        self.tif.close()


class _TiffInMemory(tifffile.TiffFile):  # type: ignore[misc]
    """A TIFF whose bytes are freed on closing; reference cycles would keep them until garbage collection."""

    def __init__(self, content: bytes) -> None:
        self._stream = io.BytesIO(content)
        super().__init__(self._stream)

    def close(self) -> None:
        super().close()
        self._stream.close()


def _open(location: Location) -> tifffile.TiffFile:
    """Open a file, with its OME metadata if these are in another one."""
    tif = tifffile.TiffFile(location.file) if location.content is None else _TiffInMemory(location.content)
    companion = COMPANION.search(tif.pages.first.description or "")
    if companion is None:
        return tif
    companion_file = location.file.parent / Path(companion[1]).name
    if not companion_file.is_file():
        raise Reason(
            f"what its pages mean is stated in '{companion_file.name}', which is not beside it; copy it there"
        )
    tif.close()
    return tifffile.TiffFile(location.file, omexml=companion_file.read_text(encoding="utf-8"))


def _plane_shape(series: Any) -> tuple[int, int]:
    return series.keyframe.imagelength, series.keyframe.imagewidth


def _is_overview(series: Any, image: Any) -> bool:
    (height, width) = _plane_shape(series)
    (full_height, full_width) = _plane_shape(image)
    ratio = full_height / max(height, 1)
    if series.keyframe.photometric in COLOURS and image.keyframe.photometric in GRAY:
        return True
    return ratio >= 2 and abs(full_width / max(width, 1) - ratio) <= SAME_ASPECT * ratio


def _level(location: Location, file: _OpenFile, number: int, level: int, detectors: int) -> Level:
    tif = file.tif
    series = tif.series[number].levels[level]
    keyframe = series.keyframe
    transform, dtype = pixel_transform(location.file, keyframe, series.dtype, location.labels)
    names = _axis_names(location.file, tif, series)
    lengths = list(series.shape)
    planes = prod(lengths[: -keyframe.ndim])
    array: Voxels
    if len(series.pages) == 1 and planes > 1:  # as ImageJ stores a large stack
        array = _contiguous(location, tif, series, transform, dtype)
        block = None
    else:
        letters = "".join(names[-keyframe.ndim :])
        if not {"y", "x"} <= set(letters):
            raise Reason(
                f"a page is not a plane of rows and columns ({series.axes}); export it as plain slices"
            )
        _check_pages(tif, series, planes)
        if transform.inverted:
            warn_once("%s: the file states that 0 is white; read inverted, as viewers show it", location.file)
        if keyframe.compression in LOSSY:
            warn_of_loss(location.file, "JPEG")
        if detectors > 1 and len(lengths) == keyframe.ndim + 1:
            names = ["z", "c", *names[1:]]
            lengths = [planes // detectors, detectors, *lengths[1:]]
        array = _pages(location.name, file, series, lengths, letters, transform, dtype)
        block = [*(1,) * (len(lengths) - keyframe.ndim), *array.shape[-keyframe.ndim :]]
        if height := band_height(keyframe):
            # The stored rows of a transposed page are shown as columns.
            axis_in_page = 1 if transform.transposed else 0
            block[axis_in_page - keyframe.ndim] = height
    axes = axes_of(tif, names, number, level, location.file, transform.orientation)
    bar = vendor_metadata(keyframe, location.file).bar if transform.orientation == 1 else 0
    return Level(array, axes, block, shown=transform, bar=bar or 0)


def _contiguous(
    location: Location, tif: Any, series: Any, transform: PixelTransform, dtype: np.dtype[Any]
) -> Voxels:
    """Return the planes of a series that follow each other in the file, behind a single directory."""
    stored = series.dtype.newbyteorder(tif.byteorder)
    pixels = MappedArray(location.file, list(series.shape), stored, series.dataoffset or 0)
    if series.dataoffset is None or pixels.available < pixels.needed:
        raise Reason("the file is truncated; copy or export it again")
    if transform.orientation != 1 or transform.palette is not None:
        raise Reason("a rotated or indexed stack with a single directory; save it again")
    return LazyVoxels(tuple(series.shape), dtype, lambda part: transform.apply(pixels[part]))


def _are_sections(all_series: Sequence[Any]) -> bool:
    """Return whether series are plain pages of one type that differ a little in size."""
    if len(set(map(_plane_shape, all_series))) <= 1:
        return False
    return all(_is_section(series, all_series[0]) for series in all_series)


def _is_section(series: Any, first: Any) -> bool:
    if series.name or series.keyframe.is_reduced:
        return False
    shape = _plane_shape(series)
    has_only_planes = series.ndim <= 3 and series.size == len(series.pages) * prod(shape)
    return has_only_planes and series.dtype == first.dtype and are_similar(shape, _plane_shape(first))


def _sections(location: Location, file: _OpenFile) -> Level:
    """Return all pages on a canvas, in the order of the file; tifffile groups them by their size."""
    tif: Any = file.tif
    levels = [_level(location, file, number, 0, 0) for number in range(len(tif.series))]
    pages = {
        page.index: (level.array, (z,) * (series.ndim - 2))
        for series, level in zip(tif.series, levels, strict=True)
        for z, page in enumerate(series.pages)
    }
    order = sorted(pages)
    shape = canvas_shape(level.array.shape[-2:] for level in levels)

    def read(position: tuple[int, ...], part: Index) -> NDArray[Any]:
        array, z = pages[order[position[0]]]
        return on_canvas(lambda y, x: array[(*z, y, x)], array.shape[-2:], *part)  # type: ignore[arg-type]

    if not location.labels:
        warn_of_canvas(location.name, shape)
    planes = Planes([len(order)], shape, levels[0].array.dtype, read, file.close)
    return Level(planes, [Axis("z"), *levels[0].axes[-2:]], (1, *shape))


def _check_pages(tif: tifffile.TiffFile, series: Any, planes: int) -> None:
    """Check that all pages of a series exist, without decoding; tifffile reads missing parts as zeros."""
    if len(series.pages) < planes or any(page is None for page in series.pages):
        subject = "files beside it" if series.is_multifile else "file"
        raise Reason(f"the metadata name {planes} planes, but some are not in the {subject}; export it again")
    for index, frame in enumerate(series.pages):
        page = frame.aspage()
        size = frame.parent.filehandle.size
        subject = f"page {index} (counted from 0): " if len(series.pages) > 1 else ""
        shape = (page.imagelength, page.imagewidth)
        if 0 in shape:
            raise Reason(f"{subject}the image has no height or width; export it again")
        require_plausible(shape, size)
        parts = zip(page.dataoffsets, page.databytecounts, strict=False)
        present = sum(0 < offset < offset + count <= size for offset, count in parts)
        expected = prod(page.chunked)
        if present < expected:
            raise Reason(
                f"{subject}only {present} of {expected} strips (or tiles) of its pixels exist: the file is "
                "truncated, or was not completely written; copy or export it again"
            )
    len(tif.pages)  # walks to the last one, which is marked by a next offset of zero
    tif.filehandle.seek(tif.pages.next_page_offset or 0)
    if tif.filehandle.read(tif.tiff.offsetsize) != bytes(tif.tiff.offsetsize):
        raise Reason("the list of pages is incomplete: the file is truncated; copy or export it again")


def _pages(
    name: str,
    file: _OpenFile,
    series: Any,
    lengths: Sequence[int],
    letters: str,
    transform: PixelTransform,
    dtype: Any,
) -> Planes:
    """Return the pages of a series as they are shown; the file is kept open."""
    loops = tuple(lengths[: -len(letters)])
    stored = lengths[-len(letters) :]
    y, x = letters.index("y"), letters.index("x")
    lock = threading.RLock()

    def read(position: tuple[int, ...], part: Index) -> NDArray[Any]:
        number = int(np.ravel_multi_index(position, loops)) if position else 0
        subject = f"{name}: page {number} (counted from 0)" if prod(loops) > 1 else name
        with read_errors(subject, "TIFF"):
            with lock:
                page = series.pages[number]
            if band_height(series.keyframe):
                values = read_window(page, part[0], part[1], transform.orientation)  # type: ignore[arg-type]
                part = (slice(None), slice(None), *part[2:])
            else:
                values = page.asarray(lock=lock, maxworkers=1).reshape(stored)
            planes = transform.apply(np.moveaxis(values, (y, x), (-2, -1)))
            return np.moveaxis(planes, (-2, -1), (y, x))[part]

    shape = list(stored)
    if transform.transposed:
        shape[y], shape[x] = stored[x], stored[y]
    return Planes(loops, shape, dtype, read, file.close)


def _axis_names(file: Path, tif: tifffile.TiffFile, series: Any) -> list[str]:
    """Return the axes of a series as named in the file, ignoring tifffile's guesses."""
    names = list(series.axes.lower())
    page = series.keyframe
    if "s" in names and page.photometric in GRAY:
        extra = [int(kind) for kind in page.extrasamples]
        if not (len(extra) == series.shape[names.index("s")] - 1 == 1 and extra[0] in (1, 2)):
            names[names.index("s")] = "c"  # detectors side by side, not colours
    if series.kind == "imagej":
        properties = tif.imagej_metadata or {}
        if "channels" not in properties and "c" in names:
            names[names.index("c")] = "?"
        pages = len(tif.pages)
        images = int(properties.get("images", 1))
        if 1 < pages < images:
            message = "%s: ImageJ's metadata state %d images, but there are %d; these are read"
            warn_once(message, file, images, pages)
    return names


def band_height(page: Any) -> int | None:
    """Return how many stored rows of a page are decoded together; None if it is always read whole."""
    if page.nbytes <= LARGE_SLICE_BYTES or page.axes not in ("YX", "YXS"):
        return None
    height = 1 if _is_flat(page) else int(page.chunks[0])
    return height if height < page.imagelength else None


def _is_flat(page: Any) -> bool:
    """Return whether a page is a single uncompressed strip."""
    return bool(page.is_final and len(page.dataoffsets) == 1 and not page.is_tiled)


def read_window(frame: Any, rows: slice, columns: slice, orientation: int) -> NDArray[Any]:
    """Return the stored pixels (y, x, and any samples) that are shown in a window of a page."""
    page = frame.keyframe
    file = Path(frame.parent.filehandle.path)
    height, width = page.shape[1::-1] if orientation >= FIRST_TRANSPOSED else page.shape[:2]
    if orientation in REVERSED_COLUMNS:
        columns = from_other_end(columns, width)
    if orientation in REVERSED_ROWS:
        rows = from_other_end(rows, height)
    if orientation >= FIRST_TRANSPOSED:
        rows, columns = columns, rows
    if not _is_flat(page):
        return _decode(frame, file, rows, columns)
    stored = page.dtype.newbyteorder(page.parent.byteorder)
    pixels = MappedArray(file, page.shape, stored, frame.dataoffsets[0])
    return pixels[rows, columns, *whole_box(page.shape[2:])]


def _decode(frame: Any, file: Path, rows: slice, columns: slice) -> NDArray[Any]:
    """Decode the strips or tiles under a stored window."""
    page = frame.keyframe
    box = (rows, columns)
    across = -(-page.imagewidth // page.chunks[1])
    window = np.empty((*shape_of(box), page.samplesperpixel), page.dtype)
    with file.open("rb") as content:
        for (row, column), cell in cells_in(box, page.chunks[:2], page.shape[:2]):
            number = row * across + column
            overlap = intersect(cell, box)
            content.seek(frame.dataoffsets[number])
            encoded = content.read(frame.databytecounts[number])
            segment = page.decode(encoded, number, jpegtables=frame.jpegtables, jpegheader=page.jpegheader)[0]
            window[relative_to(overlap, box)] = segment[0][relative_to(overlap, cell)]
    return window.reshape(*window.shape[:2], *page.shape[2:])
