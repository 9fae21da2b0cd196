"""A folder or pattern of files with one slice each, in any format; for files with several, see `parts`.

Conventions
-----------
* All slices have the same type and pixel size. Their shapes may differ only if they are placed on a *canvas*,
  which is as large as the largest slice; see the module `canvas`.
* When a whole TIFF or picture is read, its checksum is computed from the same bytes. That is not done for a
  slice so large that it is read in bands of rows.
* An *archived* file is one that an earlier run converted, and that has since been moved off the disk.
"""

import hashlib
import re
from collections.abc import Mapping, Sequence, Set
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.extensions import format_of_file
from emdiffuse.config.reading import Reading
from emdiffuse.core.boxes import shape_of
from emdiffuse.readers.base import LARGE_SLICE_BYTES, Source
from emdiffuse.readers.canvas import (
    CANVAS_ADVICE,
    UnequalSectionsError,
    canvas_shape,
    have_similar_shapes,
    read_on_canvas,
    warn_of_canvas,
)
from emdiffuse.readers.contents import Location, format_shape
from emdiffuse.readers.names import number_parts, number_slices, sort_slices, usual_step
from emdiffuse.readers.reasons import advise_cropping_on_error, read_errors, warn_once
from emdiffuse.readers.selection import SelectedStack, open_location
from emdiffuse.readers.sizes import Size
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.outputs import is_own_output

PIXEL_SIZE_TOLERANCE = 0.01
"""Relative tolerance of the pixel sizes of slices."""


class NumberedSlices(Source):
    """A stack with one file per slice.

    * slices: the file of each slice, or None if it is missing.
    * first: the first file, opened.
    * shapes: shape (y, x) of each file.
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
        is_large = height * width * first.stored.itemsize > LARGE_SLICE_BYTES
        self._shapes = shapes
        self._file_dtype = first.stored  # a conversion may set `stored` to float32
        self._canvas_shape = (height, width)
        self._reads_in_bands = is_large and not first.decodes_whole_slices
        super().__init__(
            name,
            (len(slices), height, width),
            first.stored,
            first.block if self._reads_in_bands else (1, height, width),
            list(present.values()),
            first.voxel_size,
            missing=tuple(z for z in range(len(slices)) if z not in present),
            separate=True,
            labels=first.labels,
        )
        self.copy_common_metadata(first)
        self._reading = reading
        self._slice_files = [  # a missing slice uses the file of the nearest one
            present.get(z) or present[min(present, key=lambda other: abs(other - z))]
            for z in range(len(slices))
        ]

    def _where(self, z: int) -> str:
        return str(self._slice_files[z])

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        planes = []
        is_whole = shape_of((y, x)) == self._canvas_shape and not self._reads_in_bands
        for z, file in enumerate(self._slice_files[z0:z1], z0):
            with advise_cropping_on_error(z), read_errors(str(file), "image"):
                content = None
                if format_of_file(file.name) == "image" and is_whole:
                    content = file.read_bytes()
                    self.checksums[file] = (len(content), hashlib.sha256(content).hexdigest())
                image = _open_file(file, self._reading, self.labels, content)
                if image.shape[1:] != self._shapes[file] or image.stored != self._file_dtype:
                    raise DataError(f"{file}: changed while being read; start again")
                planes.append(_read_slice_on_canvas(image, y, x))
                image.close()
        return np.stack(planes)


def _read_slice_on_canvas(image: SelectedStack, y: slice, x: slice) -> NDArray[Any]:
    return read_on_canvas(lambda *part: image._read(0, 1, *part)[0], image.shape[1:], y, x)


def _open_file(file: Path, reading: Reading, labels: bool, content: bytes | None = None) -> SelectedStack:
    location = Location(
        str(file),
        str(file),
        format_of_file(file.name),
        raw=reading.raw,
        content=content,
        labels=labels,
        is_slice=True,
    )
    return open_location(location, reading)


def _read_header(file: Path, earlier_slices: int, reading: Reading, labels: bool) -> SelectedStack | None:
    """Read the metadata of a file, and close it; return None if it is unreadable but beyond the crop."""
    try:
        with advise_cropping_on_error(earlier_slices), closing(_open_file(file, reading, labels)) as header:
            return header
    except DataError:
        if reading.ends_before(earlier_slices):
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

    * repair, images: see `open_source`.
    * archived: number of slices of each file that is no longer on disk. These files keep their positions in
      the stack, but cannot be read.
    """
    source = location.name
    labels = location.labels
    first = _open_file(files[0], reading, labels)
    # An OME-TIFF that spans several files lists them in order, so its first file opens the whole stack.
    if len(first.files) > 1 and format_of_file(files[0].name) == "image":
        if {path.resolve() for path in first.files} != {path.resolve() for path in files}:
            raise DataError(
                f"{source}: the OME metadata of '{files[0].name}' list {len(first.files)} files, but the "
                f"folder has {len(files)}; keep only those of one image in it"
            )
        return first
    # An existing file supplies the metadata of the archived ones.
    substitutes = dict.fromkeys(archived, files[0])
    files = [*archived, *files]
    # Files with several slices each are the parts of one stack.
    if max(first.shape[0], *archived.values(), 1) > 1 and not reading.step:
        numbers = number_parts(source, files)
        lowest_file = next(iter(numbers))  # `{z}` may have left out the first file
        if (archived.get(lowest_file) or _open_file(lowest_file, reading, labels).shape[0]) > 1:
            return _open_parts(location, numbers, reading, archived)
    # Otherwise each file is one slice, and must match the first.
    slices = sort_slices(source, files, repair=repair, step=reading.step, images=images)
    lowest_file = next(file for file in slices if file)
    first = _open_file(substitutes.get(lowest_file, lowest_file), reading, labels)
    shapes = {}
    nominal_sizes = set()
    for z, file in enumerate(slices):
        if file is None:
            continue
        image = _read_header(substitutes.get(file, file), z, reading, labels)
        if image is None:
            slices = slices[:z]
            break
        if image.shape[0] > 1:
            raise DataError(
                f"{file}: there are {image.shape[0]} pages, but this stack has one slice per file; move it"
            )
        require_same_format(image, first, canvas=location.canvas)
        shapes[file] = image.shape[1:]
        nominal_sizes.add(_nominal_size(image))
    first.close()
    stack = NumberedSlices(source, slices, first, reading, shapes)
    if first.tiff_transform:  # only a TIFF has this; it may also state the slice spacing
        stack.voxel_size = _size_with_spacing(first.files[0], list(shapes), len(slices)) or stack.voxel_size
        if stack.stated_size[0] and is_own_output(first.files[0]):  # others may state the stage's position
            stack.start = _first_position(first.files[0], stack.stated_size)
    if any(first.nominal_sides):
        skips_cuts = (
            not images and (reading.step or usual_step(list(number_slices(source, files).values()))) > 1
        )
        stack.voxel_size = _without_doubtful_sides(stack, nominal_sizes, skips_cuts)
    if len(set(shapes.values())) > 1 and not labels:
        warn_of_canvas(source, stack.shape[1:])
    return stack


def _nominal_size(image: Source) -> tuple[float | None, ...]:
    sides = zip(image.stated_size, image.nominal_sides, strict=True)
    return tuple(side if is_nominal else None for side, is_nominal in sides)


def _without_doubtful_sides(stack: Source, sizes: Set[tuple[float | None, ...]], skips_cuts: bool) -> Size:
    """Return a stack's voxel size without the nominal sides on which the `sizes` of its files disagree.

    The thickness of a cut is not the slice spacing either if the numbers of the files skip some cuts.
    """
    sides = zip(stack.stated_size, zip(*sizes, strict=True), strict=True)
    z, y, x = (side if len(set(values)) == 1 else None for side, values in sides)
    return None if skips_cuts and stack.nominal_sides[0] else z, y, x


def _open_parts(
    location: Location, numbers: dict[Path, int], reading: Reading, archived: Mapping[Path, int]
) -> Source:
    """Open numbered files with several slices each."""
    from emdiffuse.readers.parts import JoinedParts, require_adjoining, require_one_stack

    source = location.name
    labels = location.labels
    files = list(numbers)
    substitutes = dict.fromkeys(archived, next(file for file in files if file not in archived))

    def open_part(file: Path) -> SelectedStack:
        return _open_file(substitutes.get(file, file), reading, labels)

    first = open_part(files[0])
    first.close()
    depths: dict[Path, int] = {}
    positions = {}
    for file in files:
        part = _read_header(substitutes.get(file, file), sum(depths.values()), reading, labels)
        if part is None:
            break
        if part.shape[1:] != first.shape[1:] or not _have_same_spacing(part, first):
            raise DataError(
                f"{source}: '{files[0].name}' and '{file.name}' are volumes whose pages differ in size or "
                "spacing, so they are not one stack; give each on its own"
            )
        require_same_format(part, first, canvas=False)
        depths[file] = archived.get(file) or part.shape[0]
        if file not in archived:
            positions[file] = part.translation
    if len(depths) == 1:
        return open_part(files[0])
    stack = JoinedParts(source, depths, open_part)
    require_one_stack(stack, numbers, was_joined=bool(archived))
    require_adjoining(stack, positions, may_shift=location.canvas or stack.frames)
    return stack


def _have_same_spacing(*parts: Source) -> bool:
    spacings = [spacing for part in parts if (spacing := part.stated_size[0])]
    return max(spacings, default=0) <= (1 + PIXEL_SIZE_TOLERANCE) * min(spacings, default=0)


def _size_with_spacing(tiff: Path, files: Sequence[Path], depth: int) -> Size | None:
    """Return the voxel size of a stack of single-slice TIFFs if its slice spacing can be trusted; else None.

    It is trusted if emdiffuse or Microscopy Image Browser (MIB) wrote the files. Other programs often state a
    dummy spacing.
    """
    from tifffile import TiffFile

    from emdiffuse.readers.formats.tiff_sizes import MIB_PREFIX, voxel_size

    with TiffFile(tiff) as tif:
        size = voxel_size(tif, series=0, file=tiff, file_count=depth)
        is_from_mib = tif.pages.first.description.startswith(MIB_PREFIX)
    if not size[0]:
        return None
    if is_from_mib:
        message = (
            "%s: MIB states only the extent of its stack; if these are all %d slices, they lie %.4g nm apart"
        )
        warn_once(message, tiff.parent, depth, size[0])
        return size
    # The spacing that emdiffuse wrote holds only if none of the slices in between has been removed.
    first, last = (re.fullmatch(r"slice_(\d+)\.tif", file.name) for file in (files[0], files[-1]))
    are_successive = first and last and int(last[1]) - int(first[1]) == depth - 1
    return size if are_successive and is_own_output(tiff) else None


def _first_position(tiff: Path, size: Size) -> tuple[float, float, float]:
    """Return the position of a stack's first voxel, which the file of its first slice states."""
    from tifffile import TiffFile

    from emdiffuse.readers.formats.tiff_sizes import stated_position

    with TiffFile(tiff) as tif:
        z, y, x = stated_position(tif, 0, size)
    return z, y, x


def require_same_format(candidate: Source, first: Source, canvas: bool) -> None:
    """Refuse a slice with another shape, type or pixel size than the first; see also `canvas`."""
    shape = candidate.shape[1:]
    first_shape = first.shape[1:]
    fits_canvas = candidate.stored == first.stored and have_similar_shapes(shape, first_shape)
    if not fits_canvas or (shape != first_shape and not canvas):
        actual, other = (f"{format_shape(s.shape[1:])} pixels of {s.stored.name}" for s in (candidate, first))
        problem = (
            f"{candidate.name}: {actual}, unlike {first.name} with {other}; all slices must have "
            "the same shape and type"
        )
        advice = f"{CANVAS_ADVICE}, and separate images can have a dataset for each size"
        raise UnequalSectionsError(f"{problem}, but {advice}") if fits_canvas else DataError(problem)
    if any(candidate.nominal_sides[1:] + first.nominal_sides[1:]):
        return
    sizes = (source.stated_size[1:] for source in (candidate, first))
    for size, expected in zip(*sizes, strict=True):
        if size and expected and abs(size - expected) > PIXEL_SIZE_TOLERANCE * expected:
            raise DataError(
                f"{candidate.name}: pixels are {size:.4g} nm, unlike {first.name} with {expected:.4g} nm; "
                "all slices must have the same magnification"
            )
