"""TIFF files (OME-TIFF, ImageJ, vendor formats, BigTIFF).

Conventions
-----------
* The meaning and order of pages come from tifffile's `series`: OME plane order, ImageJ hyperstacks,
  positions, pyramids. Pages that alternate between detectors are channels.
* Values are those that a viewer shows: pages with 0 as white are inverted, grey palettes are applied, and
  images stored upside down or rotated (Orientation) are upright. `PixelTransform` records this, so that an
  output can be stored like its input.
* A *window* is a range of rows and columns of a page as it is shown; see `tiff_transform`. Of a large page,
  only the strips or tiles that a window touches are decoded.
* A `keyframe` is tifffile's term for the page whose tags describe all pages of a series.
* *Sections* are pages that differ a little in size. On request they are read as one stack; see `canvas`.
* The file is opened for each part, so threads do not wait for each other.
"""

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

from emdiffuse.config.text import decode_text
from emdiffuse.core.boxes import intersect, overlapping_cells, relative_to, shape_of
from emdiffuse.imaging.voxels import LazyVoxels, Voxels
from emdiffuse.readers.base import LARGE_SLICE_BYTES
from emdiffuse.readers.canvas import canvas_shape, have_similar_shapes, read_on_canvas, warn_of_canvas
from emdiffuse.readers.contents import (
    Axis,
    Channel,
    FileImage,
    Index,
    Level,
    Location,
    PlanewiseArray,
    describe_array,
    mirror_range,
)
from emdiffuse.readers.flat import MappedArray
from emdiffuse.readers.formats.pictures import require_plausible_shape, warn_of_lossy_format
from emdiffuse.readers.formats.tiff_sizes import interleaved_detectors, tiff_axes, tiff_channels
from emdiffuse.readers.formats.tiff_transform import (
    COLOUR_PHOTOMETRICS,
    COLUMN_FLIP_ORIENTATIONS,
    FIRST_TRANSPOSED_ORIENTATION,
    ROW_FLIP_ORIENTATIONS,
    PixelTransform,
    pixel_transform,
)
from emdiffuse.readers.formats.vendors import vendor_metadata
from emdiffuse.readers.reasons import ReadFailure, read_errors, warn_once
from emdiffuse.stores.grids import whole_box
from emdiffuse.stores.placement import PLACEMENT_TIFF_TAG

ASPECT_TOLERANCE = 0.02
"""Relative tolerance between the aspect ratios of an overview and its image."""
LOSSY_COMPRESSIONS = (tifffile.COMPRESSION.OJPEG, tifffile.COMPRESSION.JPEG)
GRAY_PHOTOMETRICS = (tifffile.PHOTOMETRIC.MINISBLACK, tifffile.PHOTOMETRIC.MINISWHITE)
COMPANION_REFERENCE = re.compile(r'<(?:\w+:)?BinaryOnly\b[^>]*\bMetadataFile="([^"]+)"')
logging.getLogger("tifffile").setLevel(logging.CRITICAL)  # our errors cover what it logs about damaged files
warnings.filterwarnings("ignore", message=".*from closed file")  # for an image in several files


def images(location: Location) -> list[FileImage]:
    """Return the series of a file.

    Overviews are marked as auxiliary, so they are read only if the user chooses them. These are pages that
    are flagged as reduced, or show the largest image at half its size or less, and colour photographs, such
    as those of the sample holder.
    """
    file = _OpenFile(_open_tiff(location))
    tif = file.tif
    if not tif.series:
        raise ValueError("there is no image in it")
    if location.canvas and _are_sections(tif.series):
        return [FileImage([partial(_open_sections, location, file)])]
    full_size_series = [series for series in tif.series if not series.keyframe.is_reduced] or tif.series[:1]
    largest = max(
        full_size_series,
        key=lambda series: (prod(_plane_shape(series)), series.keyframe.photometric in GRAY_PHOTOMETRICS),
    )
    contents = []
    for number, series in enumerate(tif.series):
        detectors = interleaved_detectors(tif, series)
        files = set()
        if series.is_multifile:
            files = {Path(page.parent.filehandle.path) for page in series.pages if page}
        levels = [
            partial(_open_level, location, file, number, level, len(detectors))
            for level in range(len(series.levels))
        ]
        contents.append(
            FileImage(
                levels,
                name=str(series.name or ""),
                summary=describe_array(series),
                channels=[Channel(name) for name in detectors] or tiff_channels(tif, number),
                auxiliary=series not in full_size_series
                or (series is not largest and _is_overview(series, largest)),
                files=sorted(files) or None,
                placement=series.keyframe.tags.valueof(PLACEMENT_TIFF_TAG),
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


def _open_tiff(location: Location) -> tifffile.TiffFile:
    """Open a file, with its OME metadata if these are in another one."""
    tif = tifffile.TiffFile(location.file) if location.content is None else _TiffInMemory(location.content)
    companion = COMPANION_REFERENCE.search(tif.pages.first.description or "")
    if companion is None:
        return tif
    companion_file = location.file.parent / Path(companion[1]).name
    if not companion_file.is_file():
        raise ReadFailure(
            f"what its pages mean is stated in '{companion_file.name}', which is not beside it; copy it there"
        )
    tif.close()
    return tifffile.TiffFile(location.file, omexml=decode_text(companion_file.read_bytes()))


def _plane_shape(series: Any) -> tuple[int, int]:
    return series.keyframe.imagelength, series.keyframe.imagewidth


def _is_overview(series: Any, image: Any) -> bool:
    height, width = _plane_shape(series)
    full_height, full_width = _plane_shape(image)
    ratio = full_height / max(height, 1)
    if series.keyframe.photometric in COLOUR_PHOTOMETRICS and image.keyframe.photometric in GRAY_PHOTOMETRICS:
        return True
    return ratio >= 2 and abs(full_width / max(width, 1) - ratio) <= ASPECT_TOLERANCE * ratio


def _open_level(
    location: Location, file: _OpenFile, series_index: int, level: int, detector_count: int
) -> Level:
    """Open one resolution level of a series.

    * series_index, level: indices of the series and of its level.
    * detector_count: number of detectors between which the pages alternate; 0 if they do not.
    """
    tif = file.tif
    series = tif.series[series_index].levels[level]
    keyframe = series.keyframe
    transform, dtype = pixel_transform(location.file, keyframe, series.dtype, location.labels)
    names = _axis_names(tif, series)
    lengths = list(series.shape)
    plane_count = prod(lengths[: -keyframe.ndim])
    array: Voxels
    if len(series.pages) == 1 and plane_count > 1:  # as ImageJ stores a large stack
        array = _open_contiguous(location, tif, series, transform, dtype)
        block = None
    else:
        letters = "".join(names[-keyframe.ndim :])
        if not {"y", "x"} <= set(letters):
            raise ReadFailure(
                f"a page is not a plane of rows and columns ({series.axes}); export it as plain slices"
            )
        _check_pages(tif, series, plane_count)
        _check_imagej_count(location.file, tif, series)
        if transform.inverted:
            warn_once("%s: the file states that 0 is white; read inverted, as viewers show it", location.file)
        if keyframe.compression in LOSSY_COMPRESSIONS:
            warn_of_lossy_format(location.file, "JPEG")
        # Split the axis of alternating pages into slices and channels.
        if detector_count > 1 and len(lengths) == keyframe.ndim + 1:
            names = ["z", "c", *names[1:]]
            lengths = [plane_count // detector_count, detector_count, *lengths[1:]]
        array = _open_pages(location.name, file, series, lengths, letters, transform, dtype)
        # What is decoded at once is one page, or a band of rows of a large page.
        block = [*(1,) * (len(lengths) - keyframe.ndim), *array.shape[-keyframe.ndim :]]
        if height := band_height(keyframe):
            # The stored rows of a transposed page are shown as columns.
            axis_in_page = 1 if transform.transposed else 0
            block[axis_in_page - keyframe.ndim] = height
    axes = tiff_axes(tif, names, series_index, level, location.file, transform.orientation)
    bar = vendor_metadata(keyframe, location.file).bar if transform.orientation == 1 else 0
    return Level(array, axes, block, tiff_transform=transform, bar=bar or 0)


def _open_contiguous(
    location: Location, tif: Any, series: Any, transform: PixelTransform, dtype: np.dtype[Any]
) -> Voxels:
    """Return a series whose planes follow each other in the file, with the tags of only a single page."""
    stored = series.dtype.newbyteorder(tif.byteorder)
    pixels = MappedArray(location.file, list(series.shape), stored, series.dataoffset or 0)
    if series.dataoffset is None or pixels.available_bytes < pixels.needed_bytes:
        raise ReadFailure("the file is truncated; copy or export it again")
    if transform.orientation != 1 or transform.palette is not None:
        raise ReadFailure("a rotated or indexed stack with a single directory; save it again")
    return LazyVoxels(tuple(series.shape), dtype, lambda part: transform.apply(pixels[part]))


def _are_sections(all_series: Sequence[Any]) -> bool:
    """Return whether series are plain pages of one type that differ a little in size."""
    if len({_plane_shape(series) for series in all_series}) <= 1:
        return False
    return all(_is_section(series, all_series[0]) for series in all_series)


def _is_section(series: Any, first: Any) -> bool:
    if series.name or series.keyframe.is_reduced:
        return False
    shape = _plane_shape(series)
    has_only_planes = series.ndim <= 3 and series.size == len(series.pages) * prod(shape)
    return has_only_planes and series.dtype == first.dtype and have_similar_shapes(shape, _plane_shape(first))


def _open_sections(location: Location, file: _OpenFile) -> Level:
    """Return all pages on a canvas, in the order of the file; tifffile groups them by their size."""
    tif: Any = file.tif
    levels = [
        _open_level(location, file, number, level=0, detector_count=0) for number in range(len(tif.series))
    ]
    # For each page: the array of its series, and its index in that array, which is (z,), or () in a 2D array.
    pages = {
        page.index: (level.array, (z,) * (series.ndim - 2))
        for series, level in zip(tif.series, levels, strict=True)
        for z, page in enumerate(series.pages)
    }
    order = sorted(pages)
    shape = canvas_shape(level.array.shape[-2:] for level in levels)

    def read(position: tuple[int, ...], part: Index) -> NDArray[Any]:
        array, z = pages[order[position[0]]]
        return read_on_canvas(lambda y, x: array[(*z, y, x)], array.shape[-2:], *part)  # type: ignore[arg-type]

    if not location.labels:
        warn_of_canvas(location.name, shape)
    planes = PlanewiseArray([len(order)], shape, levels[0].array.dtype, read, file.close)
    return Level(planes, [Axis("z"), *levels[0].axes[-2:]], (1, *shape))


def _check_pages(tif: tifffile.TiffFile, series: Any, plane_count: int) -> None:
    """Check that all pages of a series exist, without decoding; tifffile reads missing parts as zeros."""
    if len(series.pages) < plane_count or any(page is None for page in series.pages):
        subject = "files beside it" if series.is_multifile else "file"
        raise ReadFailure(
            f"the metadata name {plane_count} planes, but some are not in the {subject}; export it again"
        )
    for index, frame in enumerate(series.pages):
        page = frame.aspage()
        file_bytes = frame.parent.filehandle.size
        subject = f"page {index} (counted from 0): " if len(series.pages) > 1 else ""
        shape = (page.imagelength, page.imagewidth)
        if 0 in shape:
            raise ReadFailure(f"{subject}the image has no height or width; export it again")
        require_plausible_shape(shape, file_bytes)
        # Count the strips or tiles that are not empty and lie within the file.
        segments = zip(page.dataoffsets, page.databytecounts, strict=False)
        present = sum(0 < offset < offset + count <= file_bytes for offset, count in segments)
        expected = prod(page.chunked)
        if present < expected:
            raise ReadFailure(
                f"{subject}only {present} of {expected} strips (or tiles) of its pixels exist: the file is "
                "truncated, or was not completely written; copy or export it again"
            )
    # Counting the pages makes tifffile walk to the last one. In a complete file, the offset of the page after
    # that is zero.
    len(tif.pages)
    tif.filehandle.seek(tif.pages.next_page_offset or 0)
    if tif.filehandle.read(tif.tiff.offsetsize) != bytes(tif.tiff.offsetsize):
        raise ReadFailure("the list of pages is incomplete: the file is truncated; copy or export it again")


def _check_imagej_count(file: Path, tif: tifffile.TiffFile, series: Any) -> None:
    """Check the pages against ImageJ's metadata, which tifffile ignores if they state too many images.

    Programs that cut slices out of a stack often keep its metadata, so fewer pages need not be a fault.
    """
    properties = tif.imagej_metadata or {}
    is_ignored = series.kind in ("generic", "uniform")
    if not properties or not (is_ignored or series.kind == "imagej"):
        return
    stated, present = int(properties.get("images", 1)), len(tif.pages)
    if present >= stated:
        return
    page = series.keyframe
    if present == 1:  # a large stack has only its first page, which the pixels of the others follow
        if is_ignored and page.is_final and page.dataoffsets[0] + 2 * page.nbytes <= tif.filehandle.size:
            raise ReadFailure("the file is truncated; copy or export it again")
        return
    mismatch = f"ImageJ's metadata state {stated} images, but there are {present}"
    if is_ignored and 1 < int(properties.get("channels", 1)) < stated:
        raise ReadFailure(f"{mismatch}, so its channels cannot be told apart; export it again")
    warn_once("%s: %s; these are read", file, mismatch)


def _open_pages(
    name: str,
    file: _OpenFile,
    series: Any,
    lengths: Sequence[int],
    letters: str,
    transform: PixelTransform,
    dtype: Any,
) -> PlanewiseArray:
    """Return the pages of a series as they are shown; the file is kept open.

    * lengths: stored shape of the whole series.
    * letters: axes of one page, such as "yx" or "yxs".
    """
    leading_shape = tuple(lengths[: -len(letters)])
    page_shape = lengths[-len(letters) :]
    y_axis = letters.index("y")
    x_axis = letters.index("x")
    lock = threading.RLock()

    def read(position: tuple[int, ...], part: Index) -> NDArray[Any]:
        number = int(np.ravel_multi_index(position, leading_shape)) if position else 0
        subject = f"{name}: page {number} (counted from 0)" if prod(leading_shape) > 1 else name
        with read_errors(subject, "TIFF"):
            with lock:
                page = series.pages[number]
            if band_height(series.keyframe):
                values = read_window(page, part[0], part[1], transform.orientation)  # type: ignore[arg-type]
                part = (slice(None), slice(None), *part[2:])  # only the samples remain to be selected
            else:
                values = page.asarray(lock=lock, maxworkers=1).reshape(page_shape)
            # The transform expects y and x as the last axes; move them there, and back again.
            planes = transform.apply(np.moveaxis(values, (y_axis, x_axis), (-2, -1)))
            return np.moveaxis(planes, (-2, -1), (y_axis, x_axis))[part]

    shape = list(page_shape)
    if transform.transposed:
        shape[y_axis], shape[x_axis] = page_shape[x_axis], page_shape[y_axis]
    return PlanewiseArray(leading_shape, shape, dtype, read, file.close)


def _axis_names(tif: tifffile.TiffFile, series: Any) -> list[str]:
    """Return the axes of a series as named in the file, ignoring tifffile's guesses."""
    names = list(series.axes.lower())
    page = series.keyframe
    if "s" in names and page.photometric in GRAY_PHOTOMETRICS:
        extra = [int(kind) for kind in page.extrasamples]
        sample_count = series.shape[names.index("s")]
        # In the tag ExtraSamples, 1 and 2 are the two kinds of alpha channel.
        is_grey_with_alpha = sample_count == 2 and len(extra) == 1 and extra[0] in (1, 2)
        if not is_grey_with_alpha:
            names[names.index("s")] = "c"  # detectors side by side, not colours
    # Unless ImageJ's metadata state channels, such an axis is only a guess of tifffile.
    if series.kind == "imagej" and "channels" not in (tif.imagej_metadata or {}) and "c" in names:
        names[names.index("c")] = "?"
    return names


def band_height(page: Any) -> int | None:
    """Return how many stored rows of a page are decoded together; None if it is always read whole."""
    if page.nbytes <= LARGE_SLICE_BYTES or page.axes not in ("YX", "YXS"):
        return None
    height = 1 if _is_uncompressed_strip(page) else int(page.chunks[0])
    return height if height < page.imagelength else None


def _is_uncompressed_strip(page: Any) -> bool:
    """Return whether a page is a single uncompressed strip."""
    return bool(page.is_final and len(page.dataoffsets) == 1 and not page.is_tiled)


def read_window(frame: Any, rows: slice, columns: slice, orientation: int) -> NDArray[Any]:
    """Return the stored pixels (y, x, and any samples) that are shown in a window of a page."""
    page = frame.keyframe
    file = Path(frame.parent.filehandle.path)
    # Convert the window from shown to stored rows and columns: undo the flips, and then the transposition.
    height, width = page.shape[:2]
    if orientation >= FIRST_TRANSPOSED_ORIENTATION:
        height, width = width, height
    if orientation in COLUMN_FLIP_ORIENTATIONS:
        columns = mirror_range(columns, width)
    if orientation in ROW_FLIP_ORIENTATIONS:
        rows = mirror_range(rows, height)
    if orientation >= FIRST_TRANSPOSED_ORIENTATION:
        rows, columns = columns, rows
    if not _is_uncompressed_strip(page):
        return _decode_window(frame, file, rows, columns)
    stored = page.dtype.newbyteorder(page.parent.byteorder)
    pixels = MappedArray(file, page.shape, stored, frame.dataoffsets[0])
    return pixels[rows, columns, *whole_box(page.shape[2:])]


def _decode_window(frame: Any, file: Path, rows: slice, columns: slice) -> NDArray[Any]:
    """Decode the strips or tiles under a stored window."""
    page = frame.keyframe
    box = (rows, columns)
    segments_per_row = -(-page.imagewidth // page.chunks[1])  # rounded up; a segment is a strip or a tile
    window = np.empty((*shape_of(box), page.samplesperpixel), page.dtype)
    with file.open("rb") as stream:
        for (row, column), cell in overlapping_cells(box, page.chunks[:2], page.shape[:2]):
            number = row * segments_per_row + column
            overlap = intersect(cell, box)
            stream.seek(frame.dataoffsets[number])
            encoded = stream.read(frame.databytecounts[number])
            segment = page.decode(encoded, number, jpegtables=frame.jpegtables, jpegheader=page.jpegheader)[0]
            # The decoded segment has the shape (1, rows, columns, samples).
            window[relative_to(overlap, box)] = segment[0][relative_to(overlap, cell)]
    return window.reshape(*window.shape[:2], *page.shape[2:])  # without an axis for a single sample
