"""Metadata that are carried over from an MRC input to an MRC output: titles, and the extended header.

Conventions
-----------
* The extended header has one record per section, with its tilt angle, dose and stage position. Its layout is
  that of SerialEM, Agard or FEI (bio3d.colorado.edu/imod/doc/mrc_format.txt); the records are copied unread.
* Records are kept only if each slice of the output is one of the input. Otherwise there is a warning.
"""

import struct
import warnings
from collections.abc import Iterable
from dataclasses import dataclass, replace
from itertools import takewhile
from pathlib import Path
from typing import TYPE_CHECKING, Any

from emdiffuse.config.extensions import format_of_file
from emdiffuse.runtime.files.embedded import PROGRAM

if TYPE_CHECKING:
    from emdiffuse.readers.base import Source

SYMMETRY_HEADER_TYPES = (b"CCP4", b"MRCO")
"""Types of extended headers that describe a crystal, not sections."""
RECORD_COUNTS_OFFSET = 128
"""Position in the header of the two 16-bit numbers that describe a record."""
FLAG_BYTES = (2, 6, 4, 2, 2, 4, 2, 4, 2, 4, 2)
"""Bytes that each of SerialEM's flags adds to a record."""
MAX_TITLES = 4
"""Number of the input's titles that are kept; the other lines say how the output was made."""


@dataclass(frozen=True)
class MrcMetadata:
    """Metadata of an MRC file.

    * titles: the header's lines of text, without those that emdiffuse wrote.
    * extended: whether it has an extended header, even if that cannot be divided into `records`.
    * kind: the type of the extended header (the field ``exttyp``).
    * counts: the four bytes at `RECORD_COUNTS_OFFSET`.
    """

    titles: tuple[bytes, ...] = ()
    extended: bool = False
    kind: bytes = b""
    counts: bytes = bytes(4)
    records: tuple[bytes, ...] = ()

    def of_slices(self, numbers: Iterable[int]) -> MrcMetadata:
        """Return the metadata of a selection of the sections."""
        return replace(self, records=tuple(self.records[n] for n in numbers if n < len(self.records)))


def mrc_metadata_of(source: Source, first_slice: int = 0) -> MrcMetadata:
    """Return the metadata of the sections that a source reads; none unless it is MRC."""
    metadata = read_mrc_metadata(source.files[0]) if source.files else MrcMetadata()
    return metadata.of_slices(range(first_slice, first_slice + source.shape[0]))


def read_mrc_metadata(path: Path) -> MrcMetadata:
    """Return the metadata of a file; none unless it is MRC."""
    if format_of_file(path.name) != "mrc" or not path.is_file():
        return MrcMetadata()
    import mrcfile

    with (
        warnings.catch_warnings(action="ignore"),
        mrcfile.open(path, header_only=True, permissive=True) as file,
    ):
        header = file.header
        content = b"" if file.extended_header is None else file.extended_header.tobytes()

    # Keep the titles up to the first one that emdiffuse wrote.
    labels = (bytes(label).rstrip() for label in header.label[: int(header.nlabl)])
    foreign = takewhile(lambda label: not label.startswith(PROGRAM.encode()), labels)
    titles = tuple(label for label in foreign if label)[:MAX_TITLES]

    # Divide the extended header into one record per section.
    kind = bytes(header.exttyp)
    counts = header.tobytes()[RECORD_COUNTS_OFFSET : RECORD_COUNTS_OFFSET + 4]
    if not any(content) or kind in SYMMETRY_HEADER_TYPES:
        return MrcMetadata(titles)
    size = _record_size(header, counts, content)
    end = size * int(header.nz)
    starts = range(0, end, size) if 0 < end <= len(content) else ()
    records = tuple(content[start : start + size] for start in starts)
    return MrcMetadata(titles, extended=True, kind=kind, counts=counts, records=records)


def _record_size(header: Any, counts: bytes, content: bytes) -> int:
    """Return the bytes of a record; 0 if unknown, or if the byte order is not that of our output."""
    if header.nx.dtype.byteorder == ">":
        return 0
    if bytes(header.exttyp).startswith(b"FEI"):
        return int.from_bytes(content[:4], "little")  # each record begins with its size

    # In Agard's layout, the two numbers count the 4-byte integers and reals of a record. In SerialEM's, the
    # first is the size of a record, and the second holds flags that must add up to that size.
    integers, reals = struct.unpack("<2h", counts)
    size_from_flags = sum(size for bit, size in enumerate(FLAG_BYTES) if reals >> bit & 1)
    is_serialem = bytes(header.exttyp) == b"SERI" or integers == size_from_flags
    return int(integers if is_serialem else 4 * (integers + reals))
