"""Write MRC files, for IMOD, Chimera and other tomography programs.

Conventions
-----------
* The first row of an MRC file is the bottom of the image, so the rows are flipped.
* Lengths are in angstrom. A volume has space group 1; frames and separate images have 0.
* uint8 is stored as uint16 (mode 6), because programs disagree on whether bytes are signed.
* The methods paragraph and the placement are text in the extended header, unless that holds the records of
  a tilt series.
"""

from __future__ import annotations

from math import prod
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.extras import require
from emdiffuse.runtime.files.outputs import PROGRAM
from emdiffuse.runtime.progress import progress
from emdiffuse.stores.placement import MRC_MARK
from emdiffuse.writers.mrc_metadata import COUNTS
from emdiffuse.writers.output_image import OutputImage, slices_of
from emdiffuse.writers.stamps import methods_entry, split_methods

MODES = {"int8": 0, "int16": 1, "float32": 2, "uint8": 6, "uint16": 6, "float16": 12}
LINE, LINES = 80, 10
"""Characters of a text line in the header, and number of lines."""


def write_mrc(path: Path, image: OutputImage, destination: Path) -> None:
    """Write an image as MRC; see `tiff.write_tiff`."""
    mrcfile = require("mrcfile", "formats", f"{destination}: writing MRC")
    shape, dtype = image.voxels.shape, image.voxels.dtype
    if dtype.name not in MODES:
        raise DataError(
            f"{destination}: MRC does not support {dtype}; convert to {', '.join(MODES)}, "
            "such as by `--bits 16`"
        )
    count = prod(shape)
    total = 0.0
    squares = 0.0
    low = np.inf
    high = -np.inf
    records = image.mrc_metadata.records if len(image.mrc_metadata.records) == shape[0] else ()
    extended = np.frombuffer(b"".join(records) or _extended_text(image), "V1")
    with mrcfile.new_mmap(path, shape, MODES[dtype.name], overwrite=True, extended_header=extended) as file:
        planes = slices_of(image.voxels, lambda plane: plane[::-1])
        for z, plane in enumerate(progress(planes, shape[0], f"writing {destination}", "slice")):
            file.data[z] = plane
            values = plane.astype(np.float64)
            low, high = min(low, float(values.min())), max(high, float(values.max()))
            total += float(values.sum())
            squares += float((values**2).sum())
        if image.volume and not image.display.frames:
            file.set_volume()
        else:
            file.set_image_stack()
        mean = total / count
        header = file.header
        header.dmin = low
        header.dmax = high
        header.dmean = mean
        header.rms = np.sqrt(max(squares / count - mean**2, 0))
        z_size, y_size, x_size = image.voxel_size
        if y_size is not None and x_size is not None:
            file.voxel_size = (10 * x_size, 10 * y_size, 10 * (z_size or x_size))
        z_origin, y_origin, x_origin = image.origin
        bottom = image.bottom if image.bottom is not None else y_origin
        header.origin.x = 10 * x_origin
        header.origin.y = 10 * bottom
        header.origin.z = 10 * z_origin
        _describe(header, image, bool(records))


def _extended_text(image: OutputImage) -> bytes:
    """Return whole lines with the methods paragraph and then the placement, which is read up to the end."""
    _, methods = split_methods(image.history)
    text = f"{methods_entry(methods)};".encode() if methods else b""
    if image.record:
        text += MRC_MARK + image.record.encode()
    return text + b" " * (-len(text) % LINE)


def _describe(header: Any, image: OutputImage, extended: bool) -> None:
    """Write the titles of the source and the history into a header, and the type of its extended header."""
    history, _ = split_methods(image.history)  # the header would cut that paragraph short
    original = image.mrc_metadata
    text = f"{PROGRAM}: {history}".encode()
    lines = [*original.titles, *(text[start : start + LINE] for start in range(0, len(text), LINE))][:LINES]
    header.label[: len(lines)] = lines
    header.nlabl = len(lines)
    if extended:
        header.exttyp = original.kind
        start = COUNTS - header.dtype.fields["extra2"][1]
        header.extra2 = bytes(start) + original.counts + bytes(header.extra2.nbytes - start - 4)
    elif header.nsymbt:
        header.exttyp = b"MRCO"  # lines of text
