"""NumPy arrays (``.npy``), also compressed.

Arrays of Python objects are refused, because reading one executes code from the file.
"""

import io

from numpy.lib import format as npy

from emdiffuse.readers.contents import Axis, FileImage, Level, Location, single_level_image
from emdiffuse.readers.flat import MappedArray, read_head, uncompressed_file
from emdiffuse.readers.reasons import ReadFailure

HEADER_READERS = {(1, 0): npy.read_array_header_1_0, (2, 0): npy.read_array_header_2_0}
MAX_HEADER_BYTES = 2**16
"""Bytes in which the header must end."""


def images(location: Location) -> list[FileImage]:
    """Return the array."""
    file = uncompressed_file(location)
    source = io.BytesIO(read_head(file, MAX_HEADER_BYTES))
    version = npy.read_magic(source)
    if version not in HEADER_READERS:
        raise ReadFailure(f"NumPy format {version[0]}.{version[1]} is not supported")
    shape, fortran, stored = HEADER_READERS[version](source)
    if stored.hasobject or stored.names is not None:
        raise ReadFailure("its pixels are Python objects or records, not numbers; save numbers")
    array = MappedArray(file, shape, stored, offset=source.tell(), order="F" if fortran else "C")
    return [single_level_image(Level(array, [Axis()] * len(shape)))]
