"""Files of TIA, the software of FEI's transmission microscopes (``.emi``, ``.ser``), through RosettaSciIO.

Conventions
-----------
* ``scan.emi`` holds only settings. The pixels of each detector are in ``scan_1.ser``, ``scan_2.ser`` and so
  on, which can also be read alone.
* The images of a series are time points. Spectra are auxiliary, and are read only if the user chooses them.
* The library reads a whole file at once, and turns its rows so that the top one is first.
"""

import glob
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.readers.contents import Axis, FileImage, Level, Location, describe_array, single_level_image
from emdiffuse.readers.flat import read_head
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.extras import require

SIGNATURE = b"II\x97\x01"


def images(location: Location) -> list[FileImage]:
    """Return the image of a ``.ser`` file, or those of all that belong to an ``.emi`` file."""
    file = location.file
    if file.suffix.lower() != ".emi":
        return [_series_image(file, files=None)]
    series = sorted(file.parent.glob(f"{glob.escape(file.stem)}_[0-9].[sS][eE][rR]"))
    if not series:
        raise ReadFailure(f"its pixels are in '{file.stem}_1.ser', which is not beside it; copy it there")
    return [_series_image(part, files=[file, part]) for part in series]


def _series_image(file: Path, files: list[Path] | None) -> FileImage:
    library = require("rsciio.tia", "formats", f"{file}: reading TIA files")
    if read_head(file, len(SIGNATURE)) != SIGNATURE:
        raise ValueError("judging by its first bytes")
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


def _image_axis(header: Mapping[str, Any], letter: str) -> Axis:
    """Return an axis of the first image from the header, since the library mixes two units in its own."""
    offset, step, element = (
        float(np.ravel(header[f"Calibration{field}{letter}"])[0]) for field in ("Offset", "Delta", "Element")
    )
    # The file names no unit. A step is far below 1 in meters, and far above it in a diffraction pattern.
    if step == 1:
        return Axis(letter.lower())
    return Axis(letter.lower(), step, "m" if step < 1 else "1/m", offset - element * step)
