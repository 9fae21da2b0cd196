"""Readers of raw data in any supported format, as lazy stacks of slices.

Conventions
-----------
* A *source* is what the user names as input: a file, a folder or pattern of files, or a URL; see
  `emdiffuse.config.sources`. Once opened, it is a `base.Source`. A `Reading` holds the user's options for it.
* Each module in `formats` describes the contents of a file with the classes in `contents`. The module
  `selection` turns the part that the user selects into a `Source`.
* A format imports its library when a file is opened. Importing this package, and listing the files of a
  source, imports none, because the workflow does so at every start.
"""

from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from emdiffuse.config.extensions import COMPRESSION_EXTENSIONS, FORMAT_BY_EXTENSION, SUFFIXES, format_of_file
from emdiffuse.config.reading import Reading
from emdiffuse.config.sources import image_files, parse_source, require_source, source_files, source_text
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.paths import PathLike
from emdiffuse.runtime.remedies import opening
from emdiffuse.runtime.system import as_posix

if TYPE_CHECKING:
    from emdiffuse.readers.base import Source

__all__ = ["READABLE", "SUFFIXES", "open_source", "source_files"]

READABLE = (
    *FORMAT_BY_EXTENSION,
    *(f"{ending}{packed}" for ending in FORMAT_BY_EXTENSION for packed in COMPRESSION_EXTENSIONS),
)
"""Extensions of all readable files."""


def open_source(
    source: PathLike,
    repair: bool = False,
    reading: Reading | None = None,
    images: bool = False,
    canvas: bool = False,
) -> "Source":
    """Open raw data, and check the metadata of all its files.

    Parameters
    ----------
    source : str or path
        A file, a folder or pattern of files with one slice each, an array in an HDF5 file
        (``file.h5:/path``), a store, or its URL: see `emdiffuse.config.sources`.
    repair : bool
        Whether gaps in the slice numbers are marked as missing, rather than refused.
    reading : Reading, optional
        Which part to read: series, channel, level, crop, ...
    images : bool
        Whether these are separate images, whose names need no numbers.
    canvas : bool
        Whether slices of different sizes are placed on a common canvas, for alignment, rather than refused.

    Returns
    -------
    Source
        The stack; no pixel has been read yet.

    Raises
    ------
    DataError
        If the data do not exist, a slice is missing, repeated, unreadable or unlike the others, a choice is
        needed, or the pixel type is not supported.
    """
    reading = reading or Reading()
    return apply_reading(open_stack(source, reading, repair=repair, images=images, canvas=canvas), reading)


def apply_reading(source: Source, reading: Reading) -> Source:
    """Apply the reading options: crop, data bar, NaN mask, missing chunks and omitted slices."""
    source.masked = reading.nan == "mask"
    source.trusted_axes = reading.axes is not None
    if reading.data_bar != "auto":
        source.bar = reading.data_bar
    if source.bar >= source.shape[1]:
        raise DataError(f"{source.name}: `data_bar` is {source.bar} of {source.shape[1]} rows; give fewer")
    if reading.crop is not None:
        source.crop(reading.crop)
    if reading.damage_mask is not None:
        from emdiffuse.readers.labels import attach_damage_mask

        attach_damage_mask(source, reading.damage_mask)
    source.require_chunks(fill=reading.missing_chunks == "fill")
    source.auto_correct = reading.auto_correct
    source.particles = reading.particles
    source.odd_slices = reading.odd_slices if reading.auto_correct else "keep"
    source.evenly_spaced = not reading.positions
    if reading.without:
        from emdiffuse.readers.corrected import exclude_slices

        exclude_slices(source, reading.without)
    return source


def open_stack(
    source: PathLike,
    reading: Reading,
    repair: bool = False,
    images: bool = False,
    labels: bool = False,
    canvas: bool = False,
) -> Source:
    """Open the files of a source, without the options of `apply_reading`.

    * repair, images, canvas: see `open_source`.
    * labels: whether to open it as a mask or as labels, which keep their stored values and type.
    """
    from emdiffuse.readers.arrivals import arrived_files
    from emdiffuse.readers.contents import Location
    from emdiffuse.readers.selection import open_location

    source = source_text(source)
    parsed = parse_source(source)
    path = parsed.path
    kind = parsed.kind
    file = Path(parsed.path)
    is_local = not parsed.remote and file.exists()
    if is_local and not (file.is_file() or file.is_dir()):
        raise DataError(
            f"{source}: not a file or a folder, but a pipe or a device; save the data to a file first"
        )
    location = Location(
        source, as_posix(path), kind, parsed.inside, reading.raw, labels=labels, canvas=canvas
    )
    if kind == "image":  # a TIFF or another picture, or a folder or pattern of files
        files = arrived_files(source, image_files(path), reading)
        if len(files) > 1 or (reading.step is not None and file.is_dir()):
            from emdiffuse.readers.series import open_series

            with opening(source):
                return open_series(location, files, reading, repair, images)
        location = replace(location, path=files[0].as_posix(), kind=format_of_file(files[0].name))
    else:
        require_source(source, parsed)
    # What remains is a single file or store.
    if reading.step is not None:
        raise DataError(f"{source}: `step` is for numbered files, but this is a single one; remove it")
    with opening(source):
        return open_location(replace(location, canvas=canvas and reading.series is None), reading)
