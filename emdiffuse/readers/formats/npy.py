"""NumPy arrays (``.npy``), also compressed.

Arrays of Python objects are refused, because reading one executes code from the file.
"""

from __future__ import annotations

import io

from numpy.lib import format as npy

from emdiffuse.readers.contents import Axis, Image, Level, Location, image_of
from emdiffuse.readers.flat import MappedArray, bytes_of, head
from emdiffuse.readers.reasons import Reason

HEADERS = {(1, 0): npy.read_array_header_1_0, (2, 0): npy.read_array_header_2_0}
LONGEST_HEADER = 2**16
"""Bytes in which the header must end."""


def images(location: Location) -> list[Image]:
    """Return the array."""
    file = bytes_of(location)
    source = io.BytesIO(head(file, LONGEST_HEADER))
    version = npy.read_magic(source)
    if version not in HEADERS:
        raise Reason(f"NumPy format {version[0]}.{version[1]} is not supported")
    shape, fortran, stored = HEADERS[version](source)
    if stored.hasobject or stored.names is not None:
        raise Reason("its pixels are Python objects or records, not numbers; save numbers")
    array = MappedArray(file, shape, stored, source.tell(), "F" if fortran else "C")
    return [image_of(Level(array, [Axis()] * len(shape)))]
