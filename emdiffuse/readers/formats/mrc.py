"""MRC files (also .rec, .st, .ali and .map of tomography, and compressed ones).

Conventions
-----------
* The header's ``mapc``, ``mapr`` and ``maps`` name the axes of columns, rows and sections.
* The voxel size is the size of the unit cell (``cella``) divided by its number of samples (``mx``, ``my``,
  ``mz``). A stack of separate images (space group ``ispg`` 0) has no slice spacing.
* A part of a larger volume lies at ``origin``; if that is 0, at the voxel ``nxstart``, ``nystart``,
  ``nzstart``.
* Row 0 is the bottom of the picture, except in early files of FEI's variant of MRC 2014, and if ``mapr``
  is -2.
* 8-bit pixels are signed in MRC 2014. They are read as unsigned if IMOD's flags say so or, in files of other
  programs, if the header states a maximum of 128 or more.
* Old programs omit the machine stamp and the map identifier, which mrcfile's permissive mode tolerates.
"""

import warnings
from typing import Any

import numpy as np

from emdiffuse.readers.contents import Axis, FileImage, Level, Location, single_level_image
from emdiffuse.readers.flat import MappedArray, uncompressed_file
from emdiffuse.readers.reasons import ReadFailure, warn_once
from emdiffuse.runtime.extras import require
from emdiffuse.stores.placement import PLACEMENT_MRC_PREFIX

HEADER_BYTES = 1024
"""Bytes of the fixed header; the extended one follows it."""
IMOD_STAMP = 1146047817
"""The letters IMOD as an integer, which mark a header that has IMOD's flags."""
SIGNED_BYTES_FLAG = 1
"""IMOD's flag that bytes are signed."""
ORIGIN_SIGN_FLAG = 4
"""IMOD's flag that the origin is the position of the first voxel, rather than its negative."""
COMPLEX_MODES = (3, 4)
"""Modes of Fourier transforms."""
MAX_SINGLE_VOLUME_SPACE_GROUP = 400
"""Space groups above this contain several consecutive volumes."""


def images(location: Location) -> list[FileImage]:
    """Return the image of an MRC file."""
    mrcfile = require("mrcfile", "formats", f"{location.file}: reading MRC")
    with warnings.catch_warnings(record=True, action="ignore") as header_warnings:
        warnings.simplefilter("always", RuntimeWarning)  # mrcfile's findings; other warnings concern its code
        with mrcfile.open(location.file, header_only=True, permissive=True) as file:
            header = file.header
            extended = file.extended_header
        if header is None:
            raise EOFError("the header is incomplete")
        if int(header.mode) in COMPLEX_MODES:
            raise ReadFailure("pixels of type complex64 are not supported: this is a Fourier transform")
        stored = mrcfile.utils.data_dtype_from_header(header)
    if header_warnings:
        warn_once("%s: the header does not conform to MRC 2014; reading it anyway", location.name)
    # IMOD keeps its stamp and flags in the integers 10 and 11 of the header's spare bytes.
    stamp, flags = (int(n) for n in np.frombuffer(header.extra2.tobytes(), header.nx.dtype)[10:12])
    is_from_imod = stamp == IMOD_STAMP
    # Decide whether bytes are signed.
    if stored == np.int8:
        is_unsigned = not flags & SIGNED_BYTES_FLAG if is_from_imod else _has_unsigned_range(header)
        if is_unsigned:
            stored = np.dtype(np.uint8)
    lengths = [int(header[key]) for key in ("nz", "ny", "nx")]
    if min(lengths) < 1:
        raise ValueError(f"its header states {lengths} pixels")
    negated_origin = is_from_imod and int(header.nversion) == 0 and not flags & ORIGIN_SIGN_FLAG
    axes = _axes(header, lengths, origin_sign=-1 if negated_origin else 1)
    # Several consecutive volumes become time points.
    volume_depth = int(header.mz)
    if (
        int(header.ispg) > MAX_SINGLE_VOLUME_SPACE_GROUP
        and 0 < volume_depth < lengths[0]
        and lengths[0] % volume_depth == 0
    ):
        lengths = [lengths[0] // volume_depth, volume_depth, *lengths[1:]]
        axes = [Axis("t"), *axes]
    pixel_offset = HEADER_BYTES + int(header.nsymbt)  # `nsymbt` is the size of the extended header
    array = MappedArray(uncompressed_file(location), lengths, stored, pixel_offset)
    is_early_fei = (
        not is_from_imod and bytes(header.exttyp).startswith(b"FEI") and int(header.nversion) == 20140
    )
    # In its own outputs, emdiffuse records where they lie in the raw data; that text follows a prefix.
    placement = None if extended is None else extended.tobytes().partition(PLACEMENT_MRC_PREFIX)[2]
    return [
        single_level_image(
            Level(array, axes), upright=is_early_fei or int(header.mapr) == -2, placement=placement
        )
    ]


def _has_unsigned_range(header: Any) -> bool:
    """Return whether the minimum and maximum suggest unsigned bytes."""
    low = float(header.dmin)
    high = float(header.dmax)
    # The maximum exceeds the signed range, and by at least as much as the minimum lies below 0.
    return high >= 128 and high - 128 >= -low


def _axes(header: Any, lengths: list[int], origin_sign: int) -> list[Axis]:
    """Return the axes of sections, rows and columns; z, y and x if an old header has none.

    The unit cell and its numbers of samples are normally given along x, y and z. Some programs that permute
    the axes give them along columns, rows and sections instead. That is detected by comparing the numbers of
    samples with the `lengths` of the array.
    """
    numbers = [abs(int(header[key])) for key in ("maps", "mapr", "mapc")]
    letters = "".join("xyz"[n - 1] for n in numbers) if sorted(numbers) == [1, 2, 3] else "zyx"
    samples = [int(header[f"m{axis}"]) for axis in "zyx"]
    length_by_axis = dict(zip(letters, lengths, strict=True))
    zyx_lengths = [length_by_axis[axis] for axis in "zyx"]
    is_permuted = samples == lengths and lengths != zyx_lengths
    axes = []
    for letter, stored_letter in zip(letters, "zyx", strict=True):  # sections, rows and columns
        cell_letter = stored_letter if is_permuted else letter
        count = samples["zyx".index(cell_letter)]
        step = float(header.cella[cell_letter]) / count if count > 0 else None
        if letter == "z" and int(header.ispg) == 0 and samples[0] == 1 and lengths[0] > 1:
            step = None  # a stack of separate images
        start = origin_sign * float(header.origin[letter])
        if not any(header.origin.tolist()):
            start = int(header[f"n{stored_letter}start"]) * (step or 0.0)
        axes.append(Axis(letter, step, "angstrom", start))
    return axes
