"""Janelia FIB-SEM ``.dat`` files: one slice per file, with one or more interleaved detectors.

Conventions
-----------
* The header is 1024 bytes, big-endian; its layout is public (github.com/clbarnes/jeiss-specs).
* Pixels are 8 or 16 bits, as digitised; a channel is a detector that the header marks as recorded. Pixels are
  square; the header does not state the slice spacing.
"""

import struct

import numpy as np

from emdiffuse.config.text import decode_text
from emdiffuse.readers.contents import Axis, Channel, FileImage, Level, Location, single_level_image
from emdiffuse.readers.flat import MappedArray, read_head, uncompressed_file
from emdiffuse.readers.reasons import ReadFailure

HEADER_BYTES = 1024
"""Bytes before the first pixel."""
MAGIC = struct.pack(">I", 3555587570)
"""The first four bytes of every file."""
DETECTOR_FLAGS = slice(151, 155)
"""A byte for each detector, which is 1 if it is recorded."""


def images(location: Location) -> list[FileImage]:
    """Return the image of a FIB-SEM slice."""
    file = uncompressed_file(location)
    header = read_head(file, HEADER_BYTES)
    if header[:4] != MAGIC or len(header) < HEADER_BYTES:
        raise ValueError("for bare pixels state `raw: {shape: [z, y, x], dtype: uint8}`")
    (version,) = struct.unpack_from(">H", header, 4)
    channel_count, eight_bit = struct.unpack_from(">2B", header, 32)
    width, height = struct.unpack_from(">2I", header, 100)
    if 0 in (channel_count, width, height):
        raise ReadFailure(
            f"the header states {height} x {width} pixels in {channel_count} channels; nothing was recorded"
        )
    # Version 3 moved the pixel size and the last two of the four detector names. Each name is given by its
    # offset and its length in bytes.
    if version < 3:
        (pixel_nm,) = struct.unpack_from(">d", header, 416)
        name_fields = [(380, 10), (390, 18), (700, 20), (720, 20)]
    else:
        (pixel_nm,) = struct.unpack_from(">f", header, 464)
        name_fields = [(380, 10), (390, 18), (410, 20), (430, 20)]
    names = [
        decode_text(header[offset : offset + length].split(b"\0")[0]).strip()
        for offset, length in name_fields
    ]
    recorded = [name for name, flag in zip(names, header[DETECTOR_FLAGS], strict=True) if flag]
    detectors = recorded if len(recorded) == channel_count else names[:channel_count]
    axes = Axis("y", float(pixel_nm), unit=1.0), Axis("x", float(pixel_nm), unit=1.0)  # the unit is 1 nm
    stored = np.dtype("u1" if eight_bit == 1 else ">i2")
    level = Level(MappedArray(file, (height, width, channel_count), stored, HEADER_BYTES), [*axes, Axis("c")])
    return [single_level_image(level, channels=[Channel(name or None) for name in detectors])]
