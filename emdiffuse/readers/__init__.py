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

from typing import TYPE_CHECKING, Any

from emdiffuse.config.extensions import COMPRESSION_EXTENSIONS, FORMAT_BY_EXTENSION, SUFFIXES
from emdiffuse.config.reading import Reading
from emdiffuse.readers.listing import source_files
from emdiffuse.readers.stacks import open_stack
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.paths import PathLike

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


def open_array(array: Any, reading: Reading) -> Source:
    """Open an array that `arrays.snapshot` has accepted as a stack of slices."""
    from emdiffuse.readers.arrays import as_source

    return apply_reading(as_source(array, reading), reading)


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
