"""Write MRC files, for IMOD, Chimera and other tomography programs.

Conventions
-----------
* The first row of an MRC file is the bottom of the image, so the rows are flipped.
* Lengths are in angstrom. A volume has space group 1; frames and separate images have 0.
* uint8 is stored as uint16 (mode 6), because programs disagree on whether bytes are signed.
* The text for a paper's methods section and the *placement* (the image's position in its raw data) are stored
  as text in the extended header, unless that holds the per-slice *records* of a tilt series.
"""

from math import prod
from pathlib import Path
from typing import Any

import mrcfile
import numpy as np
from numpy.typing import NDArray

from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.embedded import PROGRAM
from emdiffuse.runtime.files.manifest import CHECKSUM_PLACEHOLDER
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.stores.placement import PLACEMENT_MRC_PREFIX
from emdiffuse.writers.bands import begin_file, consecutive_locations, write_bands
from emdiffuse.writers.mrc_metadata import RECORD_COUNTS_OFFSET
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.stamps import methods_entry, split_methods

MODE_BY_DTYPE = {"int8": 0, "int16": 1, "float32": 2, "uint8": 6, "uint16": 6, "float16": 12}
LABEL_LENGTH = 80
"""Characters of a text line in the header."""
MAX_LABELS = 10
"""Number of text lines in the header."""
HEADER_BYTES = 1024
ANGSTROM_PER_NANOMETER = 10


def write_mrc(path: Path, image: OutputImage, destination: Path, journal: Journal = NO_JOURNAL) -> None:
    """Write an image as MRC; see `tiff.write_tiff`."""
    shape = image.voxels.shape
    dtype = image.voxels.dtype
    if dtype.name not in MODE_BY_DTYPE:
        raise DataError(
            f"{destination}: MRC does not support {dtype}; convert to {', '.join(MODE_BY_DTYPE)}, "
            "such as by `--bits 16`"
        )
    records = image.mrc_metadata.records if len(image.mrc_metadata.records) == shape[0] else ()
    extended_header = np.frombuffer(b"".join(records) or _extended_text(image), "V1")  # raw bytes
    mode = MODE_BY_DTYPE[dtype.name]
    stored_dtype = mrcfile.utils.dtype_from_mode(mode)

    def create(file: Path) -> None:
        mrcfile.new_mmap(file, shape, mode, overwrite=True, extended_header=extended_header).close()

    # Write the voxels, and collect their statistics on the way.
    begin_file(path, create, journal)
    locations = consecutive_locations(path, HEADER_BYTES + len(extended_header), shape, stored_dtype)
    statistics = write_bands(
        image,
        locations,
        lambda band: band[:, ::-1].astype(stored_dtype),
        destination,
        journal,
        upright=False,
        summarise=_statistics,
    )

    # Complete the header with the statistics and the geometry.
    lows, highs, totals, squares = zip(*statistics, strict=True)
    with mrcfile.mmap(path, "r+") as file:
        if image.volume and not image.display.frames:
            file.set_volume()
        else:
            file.set_image_stack()
        mean = sum(totals) / prod(shape)
        header = file.header
        header.dmin = min(lows)
        header.dmax = max(highs)
        header.dmean = mean
        header.rms = np.sqrt(max(sum(squares) / prod(shape) - mean**2, 0))
        z_size, y_size, x_size = image.voxel_size
        if y_size is not None and x_size is not None:
            file.voxel_size = _to_angstrom(x_size, y_size, z_size or x_size)
        z_origin, y_origin, x_origin = image.origin
        bottom = image.bottom if image.bottom is not None else y_origin
        header.origin = _to_angstrom(x_origin, bottom, z_origin)
        _write_labels(header, image, has_records=bool(records))


def _to_angstrom(*nanometers: float) -> tuple[float, ...]:
    return tuple(ANGSTROM_PER_NANOMETER * length for length in nanometers)


def _statistics(band: NDArray[Any]) -> tuple[float, float, float, float]:
    """Return the minimum, the maximum, the sum and the sum of the squares of some voxels."""
    values = band.ravel()
    squares = np.einsum("i,i", values, values, dtype=np.float64)  # sums in float64 without a copy
    return float(values.min()), float(values.max()), float(values.sum(dtype=np.float64)), float(squares)


def _extended_text(image: OutputImage) -> bytes:
    """Return the methods paragraph and the placement, padded with spaces to whole lines.

    The placement comes last, because it is read from its prefix to the end of the text.
    """
    _, methods = split_methods(image.history)
    text = f"{methods_entry(methods)};".encode() if methods else b""
    if image.record:
        text += PLACEMENT_MRC_PREFIX + image.record.encode()
    return text + b" " * (-len(text) % LABEL_LENGTH)


def _write_labels(header: Any, image: OutputImage, has_records: bool) -> None:
    """Write the titles of the source and the history into a header, and the type of its extended header."""
    history, _ = split_methods(image.history)  # the header would cut that paragraph short
    original = image.mrc_metadata
    text = f"{PROGRAM}: {CHECKSUM_PLACEHOLDER}{history}".encode()
    own_lines = [text[start : start + LABEL_LENGTH] for start in range(0, len(text), LABEL_LENGTH)]
    lines = [*original.titles, *own_lines][:MAX_LABELS]
    header.label[: len(lines)] = lines
    header.nlabl = len(lines)
    if has_records:
        header.exttyp = original.kind
        # The four bytes that describe the records have no field in mrcfile, but lie within "extra2".
        extra2_offset = header.dtype.fields["extra2"][1]
        start = RECORD_COUNTS_OFFSET - extra2_offset
        header.extra2 = bytes(start) + original.counts + bytes(header.extra2.nbytes - start - 4)
    elif header.nsymbt:  # the size of the extended header
        header.exttyp = b"MRCO"  # lines of text
