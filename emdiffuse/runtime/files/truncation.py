"""Recognise a file that was cut short, as by a copy to a full disk, without reading its voxels.

The structure of each format says where its file must end. A file that was edited therefore counts as
complete, even if its size has changed.
"""

import os
import re
import struct
from contextlib import suppress
from math import prod
from pathlib import Path

from emdiffuse.runtime.files.hdf5 import open_hdf5
from emdiffuse.runtime.files.hdf5_additions import is_hdf5
from emdiffuse.runtime.progress import silence_logging

INDEX_ENTRY = struct.Struct("<QQ")
"""The offset and the length of a chunk in the index of a shard."""
ABSENT_CHUNK_OFFSET = 2**64 - 1
CRC_BYTES = 4
BLOSC_LENGTH_FIELD = slice(12, 16)
"""The bytes in the header of a Blosc frame that state its length."""
MRC_HEADER_BYTES = 1024
MRC_MODE_BYTES = {0: 1, 1: 2, 2: 4, 6: 2, 12: 2}
"""Bytes per voxel, for each data type ("mode") of MRC."""
_PRECOMPUTED_CHUNK = re.compile(r"(\d+)-(\d+)_(\d+)-(\d+)_(\d+)-(\d+)")


def is_truncated(file: Path) -> bool:
    """Return whether a TIFF, MRC or HDF5 file, or a chunk of Zarr 2 or precomputed, lacks its end."""
    size = file.stat().st_size
    with file.open("rb") as binary:
        header = binary.read(MRC_HEADER_BYTES)
    if not header:
        return True
    # A chunk of Neuroglancer's precomputed format is named after its box, and has whole bytes per voxel.
    if box := _PRECOMPUTED_CHUNK.fullmatch(file.name):
        x0, x1, y0, y1, z0, z1 = (int(edge) for edge in box.groups())
        return size % prod((x1 - x0, y1 - y0, z1 - z0)) != 0
    if file.name.isdigit():  # a chunk of Zarr 2, compressed with Blosc
        return size < int.from_bytes(header[BLOSC_LENGTH_FIELD], "little")
    if is_hdf5(file):
        return _is_hdf5_truncated(file)
    if file.suffix == ".mrc":
        return size < _mrc_bytes(header)
    return file.suffix == ".tif" and _is_tiff_truncated(file, size)


def is_shard_truncated(shard: Path, chunks: int) -> bool:
    """Return whether a Zarr 3 shard lacks a valid index at its end; `chunks` is its number of chunks."""
    index_bytes = chunks * INDEX_ENTRY.size
    with shard.open("rb", buffering=0) as file:
        start = file.seek(0, os.SEEK_END) - index_bytes - CRC_BYTES
        if start < 0:
            return True
        file.seek(start)
        entries = INDEX_ENTRY.iter_unpack(file.read(index_bytes))
    # In a valid index, every stored chunk has a positive length and ends before the index starts.
    return not all(
        offset < offset + length <= start for offset, length in entries if offset != ABSENT_CHUNK_OFFSET
    )


def _is_hdf5_truncated(file: Path) -> bool:
    try:
        open_hdf5(file).close()
    except OSError as error:
        return "truncated file" in str(error)
    return False


def _mrc_bytes(header: bytes) -> int:
    """Return the size that the header of an MRC file calls for."""
    if len(header) < MRC_HEADER_BYTES:
        return MRC_HEADER_BYTES
    *shape, mode = struct.unpack_from("<4i", header)
    (extended_bytes,) = struct.unpack_from("<i", header, offset=92)  # the field NSYMBT
    return int(MRC_HEADER_BYTES + extended_bytes + prod(shape) * MRC_MODE_BYTES.get(mode, 0))


def _is_tiff_truncated(file: Path, size: int) -> bool:
    import tifffile

    with (
        suppress(tifffile.TiffFileError, struct.error, IndexError),
        silence_logging(),
        tifffile.TiffFile(file) as tif,
    ):
        if not tif.pages:
            return True
        last_page = tif.pages[-1]
        segments = zip(last_page.dataoffsets, last_page.databytecounts, strict=False)
        end = max((offset + length for offset, length in segments), default=size + 1)
        if len(tif.pages) == 1 and tif.imagej_metadata:  # a large stack of ImageJ has only its first page
            end += (tif.imagej_metadata.get("images", 1) - 1) * last_page.nbytes
        # In a complete file, the offset of the page after the last one is zero.
        tif.filehandle.seek(tif.pages.next_page_offset or 0)
        has_end_marker = tif.filehandle.read(tif.tiff.offsetsize) == bytes(tif.tiff.offsetsize)
        return bool(end > size or not has_end_marker)
    return True
