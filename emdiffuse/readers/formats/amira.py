"""Amira and Avizo volumes (``.am``): a uniform binary lattice.

Conventions
-----------
* A lattice of nx x ny x nz is stored with x fastest, so the array is (z, y, x).
* The header is text. A line such as ``Lattice { byte Data } @1(HxZip,1234)`` declares the type of the voxels,
  the number of their data section, and optionally its compression and compressed size. Several such lines
  are channels.
* The bounding box joins the centres of the first and last voxel, so the voxel size is its length divided by
  n - 1. Its unit is the parameter ``Coordinates``; without that, the size is unknown. Quoted texts and
  nested sections may hold the box of an earlier state, which does not count.
* Compressed pixels (HxZip, HxByteRLE) are decompressed once, into an unnamed scratch file.
"""

import io
import re
import zlib
from collections.abc import Iterator, Sequence
from math import prod
from pathlib import Path
from typing import IO, Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config.text import decode_text
from emdiffuse.imaging.segmentations import is_segmentation
from emdiffuse.readers.contents import (
    Axis,
    Channel,
    FileImage,
    Level,
    Location,
    PlanewiseArray,
    single_level_image,
)
from emdiffuse.readers.flat import MappedArray, read_head, scratch_file
from emdiffuse.readers.reasons import ReadFailure

DTYPE_CODES = {
    "byte": "u1", "ushort": "u2", "short": "i2", "uint": "u4", "int": "i4", "float": "f4", "double": "f8",
}  # fmt: skip
MAX_HEADER_BYTES = 2**20
"""Bytes in which the header must end."""
_LATTICE = re.compile(r"^\s*define\s+Lattice\s+(\d+)\s+(\d+)\s+(\d+)", re.MULTILINE)
_DECLARATION = re.compile(
    r"^\s*Lattice\s*\{\s*(?P<type>\w+(?:\[\d+\])?)\s+(?P<name>\w+)\s*\}\s*(?:=\s*)?"
    r"@(?P<number>\d+)(?:\((?P<compression>Hx\w+),(?P<bytes>\d+)\))?",
    re.IGNORECASE | re.MULTILINE,
)
_SECTION_START = re.compile(rb"\n\s*@(\d+)[ \t]*\r?\n")
_TOKEN = re.compile(r'"(?:\\"(?!,?\r?\n)|[^"])*"|#.*|[{},\n]|[^\s{},"]+')
"""A quoted text, a comment, a separator or a word. A backslash before a line's last quote ends a path."""
_LABELS = re.compile(r"Content\s+\"[^\"]*\blabels?\b|\{\s*\w+\s+Labels\s*\}", re.IGNORECASE)
"""Signs of a segmentation: its description, or the name of its lattice."""
_MATERIALS = re.compile(r"^\s*Materials\s*\{", re.IGNORECASE | re.MULTILINE)
"""The list of the classes of a segmentation, which a grey image may have too."""


def images(location: Location) -> list[FileImage]:
    """Return the volume of an Amira file."""
    content = read_head(location.file, MAX_HEADER_BYTES)
    first_line = content.split(b"\n", 1)[0]
    if not re.match(rb"#\s*(AmiraMesh|Avizo|HyperMesh)", first_line):
        raise ValueError("judging by its first line")
    if b"BINARY" not in first_line.upper():
        raise ReadFailure("the pixels are stored as text; export it as binary")
    first_section = _SECTION_START.search(content)
    text = decode_text(content[: first_section.start()]) if first_section else ""
    lattice = _LATTICE.search(text)
    declarations = sorted(_DECLARATION.finditer(text), key=lambda declaration: int(declaration["number"]))
    if first_section is None or lattice is None or not declarations:
        raise ReadFailure(
            "there is no data lattice in this Amira file (`Lattice { byte Data } @1`); "
            "export the volume itself"
        )
    byte_order = "<" if b"LITTLE" in first_line.upper() else ">"
    shape = [int(n) for n in lattice.groups()][::-1]

    def map_lattices(declared: Sequence[re.Match[str]]) -> list[MappedArray]:
        stored = np.dtype(byte_order + _dtype_code(declared))
        return list(_map_sections(location.file, first_section.start(), declared, shape, stored))

    (first,) = map_lattices(declarations[:1])
    axes = _axes(text, shape)
    is_labels = bool(_LABELS.search(text) or (_MATERIALS.search(text) and is_segmentation(_planes(first))))
    if is_labels or len(declarations) == 1:  # further lattices hold the probabilities of the labels
        return [single_level_image(Level(first, axes), labels=is_labels)]
    arrays = map_lattices(declarations)
    if any(array.available_bytes < array.needed_bytes for array in arrays):
        raise EOFError("unexpected end of a channel")
    stacked = PlanewiseArray(
        [len(arrays)], shape, arrays[0].dtype, lambda index, part: arrays[index[0]][part]
    )
    channels = [Channel(declaration["name"]) for declaration in declarations]
    return [single_level_image(Level(stacked, [Axis("c"), *axes]), channels=channels)]


def _planes(array: MappedArray) -> Iterator[NDArray[Any]]:
    depth, height, width = array.shape
    return (array[z, 0:height, 0:width] for z in range(min(depth, array.complete_slices)))


def _dtype_code(declarations: Sequence[re.Match[str]]) -> str:
    """Return NumPy's code for the type that all lattices have."""
    first, *others = names = sorted({declaration["type"].lower() for declaration in declarations})
    if others or first not in DTYPE_CODES:
        raise ReadFailure(f"a lattice of '{' and '.join(names)}' is not one grayscale image; convert it")
    return DTYPE_CODES[first]


def _map_sections(
    file: Path, position: int, declarations: Sequence[re.Match[str]], shape: list[int], stored: np.dtype[Any]
) -> Iterator[MappedArray]:
    """Yield the voxels of the data sections, which follow each other from a `position` in the file."""
    with file.open("rb") as source:
        for declaration in declarations:
            source.seek(position)
            marker = _SECTION_START.search(source.read(MAX_HEADER_BYTES))
            if marker is None:
                raise EOFError("unexpected end of a channel")
            if marker[1].decode() != declaration["number"]:
                raise ReadFailure("other data precede its lattice; export the volume alone")
            start = source.seek(position + marker.end())
            size = int(declaration["bytes"] or prod(shape) * stored.itemsize)
            position = start + size
            if compression := declaration["compression"]:
                yield MappedArray(scratch_file(_decompress(source, compression, size)), shape, stored)
            else:
                yield MappedArray(file, shape, stored, start)


def _decompress(source: IO[bytes], compression: str, packed_bytes: int) -> Iterator[bytes]:
    if compression.lower() == "hxbyterle":
        yield decode_run_lengths(source.read(packed_bytes))
    elif compression.lower() == "hxzip":
        decompressor = zlib.decompressobj()
        while not decompressor.eof:
            if not (part := source.read(2**20)):
                raise EOFError("unexpected end of the compressed pixels")
            yield decompressor.decompress(part)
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


def _parameters(header: str) -> dict[tuple[int, str], list[str]]:
    """Return the values in a header, by the number of sections around them and their name."""
    parameters = {}
    depth = 0
    words: list[str] = []
    for token in _TOKEN.findall(header):
        if token not in "{},\n":
            words.append(token.strip('"'))
            continue
        if words[1:]:
            parameters[depth, words[0]] = words[1:]
        words = []
        depth += (token == "{") - (token == "}")
    return parameters


def _axes(header: str, shape: list[int]) -> list[Axis]:
    parameters = _parameters(header)
    ends = [float(value) for value in parameters.get((1, "BoundingBox"), [])[:6]]
    unit = parameters.get((2, "Coordinates"), parameters.get((1, "Coordinates")))  # usually within Units
    if len(ends) != 6 or unit is None:
        return [Axis(letter) for letter in "zyx"]
    # The box lists the minimum and maximum of x, then of y, then of z.
    minima = ends[0::2]
    maxima = ends[1::2]
    sides = zip("zyx", minima[::-1], maxima[::-1], shape, strict=True)
    return [
        Axis(letter, (high - low) / (n - 1) if n > 1 else None, unit[0], low)
        for letter, low, high, n in sides
    ]
