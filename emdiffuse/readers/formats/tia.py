"""Files of TIA, the software of FEI's transmission microscopes (``.emi``, ``.ser``), through RosettaSciIO.

Conventions
-----------
* ``scan.emi`` holds only settings. The pixels of each detector are in ``scan_1.ser``, ``scan_2.ser`` and so
  on, which can also be read alone.
* The images of a series are time points. Spectra are auxiliary, and are read only if the user chooses them.
* The library reads a whole file at once, and turns its rows so that the top one is first.
"""

import glob
import io
import struct
from collections.abc import Mapping
from pathlib import Path
from typing import IO, Any

import numpy as np

from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, describe_array, single_level_image
from emdiffuse.readers.flat import read_head
from emdiffuse.readers.reasons import ReadFailure, read_errors
from emdiffuse.runtime.extras import require

SIGNATURE = b"II\x97\x01"
LAST_32_BIT_VERSION = 0x0210
TAG_BYTES = {0x4152: 8, 0x4142: 24}
"""Length of the tag that follows each image, by its type: a time, or a time and a position."""


def images(location: Location) -> list[FileImage]:
    """Return the image of a ``.ser`` file, or those of all that belong to an ``.emi`` file."""
    file = location.file
    if file.suffix.lower() != ".emi":
        return [_series_image(file, files=None)]
    series = sorted(file.parent.glob(f"{glob.escape(file.stem)}_[0-9].[sS][eE][rR]"))
    if not series:
        raise ReadFailure(f"its pixels are in '{file.stem}_1.ser', which is not beside it; copy it there")
    detectors = []
    for part in series:
        with read_errors(str(part), "TIA file"):
            detectors.append(_series_image(part, files=[file, part]))
    return detectors


def _series_image(file: Path, files: list[Path] | None) -> FileImage:
    library = require("rsciio.tia", "formats", f"{file}: reading TIA files")
    if read_head(file, len(SIGNATURE)) != SIGNATURE:
        raise ValueError("judging by its first bytes")
    with file.open("rb") as stream:
        _require_complete(stream)
    (signal,) = library.file_reader(str(file))
    data = signal["data"]
    header = signal["original_metadata"]["ser_header_parameters"]
    is_spectrum = "ArrayLength" in header
    axes = [Axis(axis["name"], axis["scale"], axis["units"]) for axis in signal["axes"]]
    if not is_spectrum:
        axes[-2:] = _image_axis(header, "Y"), _image_axis(header, "X")
        axes = [axis if axis.name else Axis("t") for axis in axes]
    array = LazyVoxels(data.shape, data.dtype, lambda part: data[part].copy())
    level = Level(array, axes, block=(*(1,) * (data.ndim - 2), *data.shape[-2:]))
    return single_level_image(
        level, name=file.stem, summary=describe_array(array), auxiliary=is_spectrum, files=files
    )


def _require_complete(stream: IO[bytes]) -> None:
    """Refuse a series whose copy was interrupted: its last tag is missing, or was never filled in."""
    size = stream.seek(0, io.SEEK_END)

    def read(position: int, layout: str) -> tuple[int, ...]:
        length = struct.calcsize(layout)
        if position + length > size:
            raise EOFError("unexpected end of the series")
        stream.seek(position)
        return struct.unpack(layout, stream.read(length))

    version, _, tag_type, total, valid = read(len(SIGNATURE), "<H4I")
    if not valid:  # the library explains this
        return
    # A table lists the offsets of all images, and then those of their tags.
    offset = "<I" if version <= LAST_32_BIT_VERSION else "<Q"
    (table,) = read(stream.tell(), offset)
    (last_tag,) = read(table + (total + valid - 1) * struct.calcsize(offset), offset)
    tag = read(last_tag, f"{TAG_BYTES.get(tag_type, 8)}B")
    if not (last_tag and any(tag)):
        raise ReadFailure("it is incomplete: its end holds only zeros; copy it again")


def _image_axis(header: Mapping[str, Any], letter: str) -> Axis:
    """Return an axis of the first image from the header, since the library mixes two units in its own."""
    offset, step, element = (
        float(np.ravel(header[f"Calibration{field}{letter}"])[0]) for field in ("Offset", "Delta", "Element")
    )
    # The file names no unit. A step is far below 1 in meters, and far above it in a diffraction pattern.
    if step == 1:
        return Axis(letter.lower())
    return Axis(letter.lower(), step, "m" if step < 1 else "1/m", offset - element * step)
