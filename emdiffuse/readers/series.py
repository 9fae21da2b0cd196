"""A folder or pattern of files with one slice each, in any format; for files with several, see `parts`.

Conventions
-----------
* All slices have the same type and pixel size. Their shapes may differ only on a `canvas`.
* A TIFF or image file that is read whole gives both its pixels and its checksum, unless it is so large that
  it is read in bands.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import kind_of
from emdiffuse.core.boxes import shape_of
from emdiffuse.readers.base import LARGE_SLICE_BYTES, Source
from emdiffuse.readers.canvas import (
    REMEDY,
    UnequalSectionsError,
    are_similar,
    canvas_shape,
    on_canvas,
    warn_of_canvas,
)
from emdiffuse.readers.contents import Location, times
from emdiffuse.readers.names import number_parts, sort_slices
from emdiffuse.readers.reasons import perhaps_incomplete, read_errors, warn_once
from emdiffuse.readers.selection import Stack, open_location
from emdiffuse.readers.sizes import Size
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.outputs import is_own

PIXEL_TOLERANCE = 0.01
"""Relative tolerance of the pixel sizes of slices."""


class NumberedSlices(Source):
    """A stack with one file per slice, or None where it is missing.

    `first` is the first one, opened, and `shapes` are the shapes (y, x) of all.
    """

    def __init__(
        self,
        name: str,
        slices: Sequence[Path | None],
        first: Source,
        reading: Reading,
        shapes: Mapping[Path, tuple[int, int]],
    ) -> None:
        present = {z: file for z, file in enumerate(slices) if file is not None}
        height, width = canvas_shape(shapes.values())
        large = height * width * first.stored.itemsize > LARGE_SLICE_BYTES
        self._shapes = shapes
        self._file_type = first.stored  # a conversion may set `stored` to float32
        self._canvas = (height, width)
        self._in_bands = large and not first.decodes_whole_slices
        super().__init__(
            name,
            (len(slices), height, width),
            first.stored,
            first.block if self._in_bands else (1, height, width),
            list(present.values()),
            first.voxel_size,
            missing=tuple(z for z in range(len(slices)) if z not in present),
            separate=True,
            labels=first.labels,
        )
        self.take_description(first)
        self._reading = reading
        self._file_of = [  # or of the nearest slice
            present.get(z) or present[min(present, key=lambda other: abs(other - z))]
            for z in range(len(slices))
        ]

    def _where(self, z: int) -> str:
        return str(self._file_of[z])

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        planes = []
        is_whole = shape_of((y, x)) == self._canvas and not self._in_bands
        for z, file in enumerate(self._file_of[z0:z1], z0):
            with perhaps_incomplete(z), read_errors(str(file), "image"):
                content = None
                if kind_of(file.name) == "image" and is_whole:
                    content = file.read_bytes()
                    self.checksums[file] = (len(content), hashlib.sha256(content).hexdigest())
                image = _open(file, self._reading, self.labels, content)
                if image.shape[1:] != self._shapes[file] or image.stored != self._file_type:
                    raise DataError(f"{file}: changed while being read; start again")
                planes.append(_on_canvas(image, y, x))
                image.close()
        return np.stack(planes)


def _on_canvas(image: Stack, y: slice, x: slice) -> NDArray[Any]:
    return on_canvas(lambda *part: image._read(0, 1, *part)[0], image.shape[1:], y, x)


def _open(file: Path, reading: Reading, labels: bool, content: bytes | None = None) -> Stack:
    location = Location(str(file), str(file), kind_of(file.name), "", reading.raw, content, labels)
    return open_location(location, reading)


def _header(file: Path, earlier: int, reading: Reading, labels: bool) -> Stack | None:
    """Describe the file that follows some `earlier` slices; None if it is unreadable, and beyond the crop."""
    try:
        with perhaps_incomplete(earlier), closing(_open(file, reading, labels)) as header:
            return header
    except DataError:
        if reading.ends_before(earlier):
            return None
        raise


def open_series(
    location: Location,
    files: Sequence[Path],
    reading: Reading,
    repair: bool,
    images: bool,
    archived: Mapping[Path, int] = {},
) -> Source:
    """Open a folder or pattern of files as one stack; on a canvas, the sizes of slices may differ.

    `archived` has the number of slices of further files. These take their places, but cannot be read.
    """
    source, labels = location.name, location.labels
    first = _open(files[0], reading, labels)
    if len(first.files) > 1 and kind_of(files[0].name) == "image":  # an OME-TIFF, which states their order
        if {path.resolve() for path in first.files} != {path.resolve() for path in files}:
            raise DataError(
                f"{source}: the OME metadata of '{files[0].name}' list {len(first.files)} files, but the "
                f"folder has {len(files)}; keep only those of one image in it"
            )
        return first
    stand_ins = dict.fromkeys(archived, files[0])
    files = [*archived, *files]
    if max(first.shape[0], *archived.values(), 1) > 1 and not reading.step:
        numbers = number_parts(source, files)
        lowest = next(iter(numbers))  # `{z}` may have left out the first file
        if (archived.get(lowest) or _open(lowest, reading, labels).shape[0]) > 1:
            return _open_parts(source, numbers, reading, labels, archived)
    slices = sort_slices(source, files, repair, reading.step, images)
    lowest = next(filter(None, slices))
    first = _open(stand_ins.get(lowest, lowest), reading, labels)
    shapes = {}
    for z, file in enumerate(slices):
        if file is None:
            continue
        image = _header(stand_ins.get(file, file), z, reading, labels)
        if image is None:
            slices = slices[:z]
            break
        if image.shape[0] > 1:
            raise DataError(
                f"{file}: there are {image.shape[0]} pages, but this stack has one slice per file; move it"
            )
        _require_same_format(image, first, location.canvas)
        shapes[file] = image.shape[1:]
    first.close()
    stack = NumberedSlices(source, slices, first, reading, shapes)
    if first.shown:  # a TIFF
        stack.voxel_size = _size_with_spacing(first.files[0], list(shapes), len(slices)) or stack.voxel_size
    if len(set(shapes.values())) > 1 and not labels:
        warn_of_canvas(source, stack.shape[1:])
    return stack


def _open_parts(
    source: str, numbers: dict[Path, int], reading: Reading, labels: bool, archived: Mapping[Path, int]
) -> Source:
    """Open numbered files with several slices each."""
    from emdiffuse.readers.parts import JoinedParts, require_one_stack

    files = list(numbers)
    stand_ins = dict.fromkeys(archived, next(file for file in files if file not in archived))

    def open_part(file: Path) -> Stack:
        return _open(stand_ins.get(file, file), reading, labels)

    first = open_part(files[0])
    first.close()
    depths: dict[Path, int] = {}
    for file in files:
        part = _header(stand_ins.get(file, file), sum(depths.values()), reading, labels)
        if part is None:
            break
        if part.shape[1:] != first.shape[1:] or not _have_same_spacing(part, first):
            raise DataError(
                f"{source}: '{files[0].name}' and '{file.name}' are volumes whose pages differ in size or "
                "spacing, so they are not one stack; give each on its own"
            )
        _require_same_format(part, first, canvas=False)
        depths[file] = archived.get(file) or part.shape[0]
    if len(depths) == 1:
        return open_part(files[0])
    stack = JoinedParts(source, depths, open_part)
    require_one_stack(stack, numbers, was_joined=bool(archived))
    return stack


def _have_same_spacing(*parts: Source) -> bool:
    spacings = [spacing for part in parts if (spacing := part.stated_size[0])]
    return max(spacings, default=0) <= (1 + PIXEL_TOLERANCE) * min(spacings, default=0)


def _size_with_spacing(tiff: Path, files: Sequence[Path], depth: int) -> Size | None:
    """Return the voxel size of slices that emdiffuse or MIB wrote; others often state a dummy spacing."""
    from tifffile import TiffFile

    from emdiffuse.readers.formats.tiff_sizes import MIB_BOX, voxel_size

    with TiffFile(tiff) as tif:
        size = voxel_size(tif, 0, tiff, depth)
        is_of_mib = tif.pages.first.description.startswith(MIB_BOX)
    if not size[0]:
        return None
    if is_of_mib:
        message = (
            "%s: MIB states only the extent of its stack; if these are all %d slices, they lie %.4g nm apart"
        )
        warn_once(message, tiff.parent, depth, size[0])
        return size
    first, last = (re.fullmatch(r"slice_(\d+)\.tif", file.name) for file in (files[0], files[-1]))
    are_successive = first and last and int(last[1]) - int(first[1]) == depth - 1
    return size if are_successive and is_own(tiff) else None


def _require_same_format(candidate: Source, first: Source, canvas: bool) -> None:
    """Refuse a slice with another shape, type or pixel size than the first; see also `canvas`."""
    shape, first_shape = candidate.shape[1:], first.shape[1:]
    similar = candidate.stored == first.stored and are_similar(shape, first_shape)
    if not similar or (shape != first_shape and not canvas):
        actual, other = (f"{times(s.shape[1:])} pixels of {s.stored.name}" for s in (candidate, first))
        problem = (
            f"{candidate.name}: {actual}, unlike {first.name} with {other}; all slices must have "
            "the same shape and type"
        )
        raise UnequalSectionsError(f"{problem}, but {REMEDY}") if similar else DataError(problem)
    sizes = (source.stated_size[1:] for source in (candidate, first))
    for size, expected in zip(*sizes, strict=True):
        if size and expected and abs(size - expected) > PIXEL_TOLERANCE * expected:
            raise DataError(
                f"{candidate.name}: pixels are {size:.4g} nm, unlike {first.name} with {expected:.4g} nm; "
                "all slices must have the same magnification"
            )
