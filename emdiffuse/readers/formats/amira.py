"""Amira and Avizo volumes (``.am``): a uniform binary lattice.

Conventions
-----------
* A lattice of nx x ny x nz is stored with x fastest, so the array is (z, y, x).
* The header is text. A line such as ``Lattice { byte Data } @1(HxZip,1234)`` declares the type of the voxels,
  the number of their data section, and optionally its compression and compressed size.
* The bounding box joins the centres of the first and last voxel, so the voxel size is its length divided by
  n - 1. Its unit is the parameter ``Coordinates``; without that, the size is unknown.
* Compressed pixels (HxZip, HxByteRLE) are decompressed once, into an unnamed scratch file.
"""

from __future__ import annotations

import io
import re
import zlib
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from emdiffuse.readers.contents import Axis, FileImage, Level, Location, single_level_image
from emdiffuse.readers.flat import MappedArray, decompress_stream, read_head, scratch_file
from emdiffuse.readers.reasons import ReadFailure

DTYPE_CODES = {
    "byte": "u1", "ushort": "u2", "short": "i2", "uint": "u4", "int": "i4", "float": "f4", "double": "f8",
}  # fmt: skip
MAX_HEADER_BYTES = 2**20
"""Bytes in which the header must end."""
_LATTICE = re.compile(r"define\s+Lattice\s+(\d+)\s+(\d+)\s+(\d+)")
_DATA_DECLARATION = re.compile(
    r"Lattice\s*\{\s*(\w+)(\[\d+\])?\s+\w+\s*\}\s*(?:=\s*)?@(\d+)(?:\((Hx\w+),(\d+)\))?", re.IGNORECASE
)
_BOUNDING_BOX = re.compile(r"BoundingBox\s+([-+.\deE\s]+)")
_LABELS = re.compile(
    r"Content\s+\"[^\"]*\blabels?\b|^\s*Materials\s*\{|\{\s*\w+\s+Labels\s*\}", re.IGNORECASE | re.MULTILINE
)
"""Signs of a segmentation: its materials, or the name of its lattice."""
_UNIT = re.compile(r"Coordinates\s+\"([^\"]+)\"")


def images(location: Location) -> list[FileImage]:
    """Return the first lattice of an Amira file."""
    content = read_head(location.file, MAX_HEADER_BYTES)
    first_line = content.split(b"\n", 1)[0].decode(errors="replace")
    if not re.match(r"#\s*(AmiraMesh|Avizo|HyperMesh)", first_line):
        raise ValueError("judging by its first line")
    if "BINARY" not in first_line.upper():
        raise ReadFailure("the pixels are stored as text; export it as binary")
    # the data begin after a line "@1", which the header names
    data_marker = re.search(rb"\n\s*@1[ \t]*\r?\n", content)
    text = content[: data_marker.start() if data_marker else len(content)].decode(errors="replace")
    lattice = _LATTICE.search(text)
    data = _DATA_DECLARATION.search(text)
    if data_marker is None or lattice is None or data is None:
        raise ReadFailure(
            "there is no data lattice in this Amira file (`Lattice { byte Data } @1`); "
            "export the volume itself"
        )
    type_name, components, number, compression, packed_bytes = data.groups()
    if type_name.lower() not in DTYPE_CODES or components or number != "1":
        raise ReadFailure(
            f"a lattice of '{type_name}{components or ''}' is not one grayscale image; convert it"
        )
    stored = np.dtype(("<" if "LITTLE" in first_line.upper() else ">") + DTYPE_CODES[type_name.lower()])
    xyz_lengths = [int(n) for n in lattice.groups()]
    if compression is None:
        array = MappedArray(location.file, xyz_lengths[::-1], stored, data_marker.end())
    else:
        pixels = _decompress(location.file, data_marker.end(), compression, int(packed_bytes))
        array = MappedArray(scratch_file(pixels), xyz_lengths[::-1], stored)
    return [
        single_level_image(Level(array, _axes(text, xyz_lengths)), labels=_LABELS.search(text) is not None)
    ]


def _decompress(file: Path, start: int, compression: str, packed_bytes: int) -> Iterator[bytes]:
    with file.open("rb") as source:
        source.seek(start)
        if compression.lower() == "hxzip":
            yield from decompress_stream(source, zlib.decompressobj())
        elif compression.lower() == "hxbyterle":
            yield decode_run_lengths(source.read(packed_bytes))
        else:
            raise ReadFailure(f"pixels packed as {compression} cannot be read; export it uncompressed")


def decode_run_lengths(packed: bytes) -> bytes:
    """Decode Amira's run-length encoding.

    Each run begins with a marker byte. A marker n below 128 is followed by one byte, which is repeated n
    times. A marker 128 + n is followed by n bytes, which are copied.
    """
    parts = []
    stream = io.BytesIO(packed)
    while marker := stream.read(1):
        is_literal, count = divmod(ord(marker), 128)
        parts.append(stream.read(count) if is_literal else stream.read(1) * count)
    return b"".join(parts)


def _axes(text: str, xyz_lengths: list[int]) -> list[Axis]:
    box = _BOUNDING_BOX.search(text)
    unit = _UNIT.search(text)
    ends = [float(value) for value in box[1].split()[:6]] if box else []
    if len(ends) != 6 or unit is None:
        return [Axis(letter) for letter in "zyx"]
    # The box lists the minimum and maximum of x, then of y, then of z.
    minima = ends[0::2]
    maxima = ends[1::2]
    sides = zip("zyx", minima[::-1], maxima[::-1], xyz_lengths[::-1], strict=True)
    return [
        Axis(letter, (high - low) / (n - 1) if n > 1 else None, unit[1], low)
        for letter, low, high, n in sides
    ]
