"""Janelia FIB-SEM ``.dat`` files: one slice per file, with one or more interleaved detectors.

Conventions
-----------
* The header is 1024 bytes, big-endian; its layout is public (github.com/clbarnes/jeiss-specs).
* Pixels are 8 or 16 bits, as digitised; a channel is a detector that the header marks as recorded. Pixels are
  square; the header does not state the slice spacing.
"""

from __future__ import annotations

import struct

import numpy as np

from emdiffuse.readers.contents import Axis, Channel, Image, Level, Location, image_of
from emdiffuse.readers.flat import MappedArray, bytes_of, head
from emdiffuse.readers.reasons import Reason

HEADER = 1024
"""Bytes before the first pixel."""
MAGIC = struct.pack(">I", 3555587570)
"""The first four bytes of every file."""
RECORDED = slice(151, 155)
"""A byte for each detector, which is 1 if it is recorded."""


def images(location: Location) -> list[Image]:
    """Return the image of a FIB-SEM slice."""
    file = bytes_of(location)
    header = head(file, HEADER)
    if header[:4] != MAGIC or len(header) < HEADER:
        raise ValueError("for bare pixels state `raw: {shape: [z, y, x], dtype: uint8}`")
    (version,) = struct.unpack_from(">H", header, 4)
    count, eight_bit = struct.unpack_from(">2B", header, 32)
    width, height = struct.unpack_from(">2I", header, 100)
    if 0 in (count, width, height):
        raise Reason(f"the header states {height} x {width} pixels in {count} channels; nothing was recorded")
    (pixel,) = struct.unpack_from(">d", header, 416) if version < 3 else struct.unpack_from(">f", header, 464)
    fields = (380, 10), (390, 18), *(((700, 20), (720, 20)) if version < 3 else ((410, 20), (430, 20)))
    names = [
        header[offset : offset + n].split(b"\0")[0].decode(errors="replace").strip() for offset, n in fields
    ]
    recorded = [name for name, flag in zip(names, header[RECORDED], strict=True) if flag]
    detectors = recorded if len(recorded) == count else names[:count]
    axes = Axis("y", float(pixel), 1.0), Axis("x", float(pixel), 1.0)
    stored = np.dtype("u1" if eight_bit == 1 else ">i2")
    level = Level(MappedArray(file, (height, width, count), stored, HEADER), [*axes, Axis("c")])
    return [image_of(level, channels=[Channel(name or None) for name in detectors])]
