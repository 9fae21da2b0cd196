"""Amira and Avizo volumes (``.am``): a uniform binary lattice.

Conventions
-----------
* A lattice of nx x ny x nz is stored with x fastest, so the array is (z, y, x).
* The bounding box joins the centres of the first and last voxel, so a voxel is its length over n - 1. Its
  unit is that of the parameters; without one the size is unknown.
* Compressed pixels (HxZip, HxByteRLE) are decompressed once, into an unnamed scratch file.
"""

from __future__ import annotations

import io
import re
import zlib
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from emdiffuse.readers.contents import Axis, Image, Level, Location, image_of
from emdiffuse.readers.flat import MappedArray, decompressed, head, scratch_file
from emdiffuse.readers.reasons import Reason

TYPES = {
    "byte": "u1", "ushort": "u2", "short": "i2", "uint": "u4", "int": "i4", "float": "f4", "double": "f8",
}  # fmt: skip
LONGEST_HEADER = 2**20
"""Bytes in which the header must end."""
_LATTICE = re.compile(r"define\s+Lattice\s+(\d+)\s+(\d+)\s+(\d+)")
_DATA = re.compile(
    r"Lattice\s*\{\s*(\w+)(\[\d+\])?\s+\w+\s*\}\s*(?:=\s*)?@(\d+)(?:\((Hx\w+),(\d+)\))?", re.IGNORECASE
)
_BOX = re.compile(r"BoundingBox\s+([-+.\deE\s]+)")
_LABELS = re.compile(
    r"Content\s+\"[^\"]*\blabels?\b|^\s*Materials\s*\{|\{\s*\w+\s+Labels\s*\}", re.IGNORECASE | re.MULTILINE
)
"""Signs of a segmentation: its materials, or the name of its lattice."""
_UNIT = re.compile(r"Coordinates\s+\"([^\"]+)\"")


def images(location: Location) -> list[Image]:
    """Return the first lattice of an Amira file."""
    content = head(location.file, LONGEST_HEADER)
    first = content.split(b"\n", 1)[0].decode(errors="replace")
    if not re.match(r"#\s*(AmiraMesh|Avizo|HyperMesh)", first):
        raise ValueError("judging by its first line")
    if "BINARY" not in first.upper():
        raise Reason("the pixels are stored as text; export it as binary")
    # the data begin after a line "@1", which the header names
    mark = re.search(rb"\n\s*@1[ \t]*\r?\n", content)
    text = content[: mark.start() if mark else len(content)].decode(errors="replace")
    lattice = _LATTICE.search(text)
    data = _DATA.search(text)
    if mark is None or lattice is None or data is None:
        raise Reason(
            "there is no data lattice in this Amira file (`Lattice { byte Data } @1`); "
            "export the volume itself"
        )
    kind, vector, number, compression, packed_bytes = data.groups()
    if kind.lower() not in TYPES or vector or number != "1":
        raise Reason(f"a lattice of '{kind}{vector or ''}' is not one grayscale image; convert it")
    stored = np.dtype(("<" if "LITTLE" in first.upper() else ">") + TYPES[kind.lower()])
    counts = [int(n) for n in lattice.groups()]
    if compression is None:
        array = MappedArray(location.file, counts[::-1], stored, mark.end())
    else:
        pixels = _unpacked(location.file, mark.end(), compression, int(packed_bytes))
        array = MappedArray(scratch_file(pixels), counts[::-1], stored)
    return [image_of(Level(array, _axes(text, counts)), labels=_LABELS.search(text) is not None)]


def _unpacked(file: Path, start: int, compression: str, count: int) -> Iterator[bytes]:
    with file.open("rb") as source:
        source.seek(start)
        if compression.lower() == "hxzip":
            yield from decompressed(source, zlib.decompressobj())
        elif compression.lower() == "hxbyterle":
            yield run_lengths(source.read(count))
        else:
            raise Reason(f"pixels packed as {compression} cannot be read; export it uncompressed")


def run_lengths(packed: bytes) -> bytes:
    """Decode Amira's run lengths: n and a byte repeated n times, or 128 + n and n literal bytes."""
    parts = []
    stream = io.BytesIO(packed)
    while marker := stream.read(1):
        is_literal, count = divmod(ord(marker), 128)
        parts.append(stream.read(count) if is_literal else stream.read(1) * count)
    return b"".join(parts)


def _axes(text: str, counts: list[int]) -> list[Axis]:
    box, unit = _BOX.search(text), _UNIT.search(text)
    ends = [float(value) for value in box[1].split()[:6]] if box else []
    if len(ends) != 6 or unit is None:
        return [Axis(letter) for letter in "zyx"]
    sides = zip("zyx", ends[4::-2], ends[5::-2], counts[::-1], strict=True)
    return [Axis(a, (high - low) / (n - 1) if n > 1 else None, unit[1], low) for a, low, high, n in sides]
