"""Files of contiguous uncompressed pixels: MRC, raw, FIB-SEM, Amira, NRRD, NIfTI, NumPy, old TIFF.

Files are read through memory maps that are reopened for each part, so that parts already read do not stay in
memory.
"""

import bz2
import gzip
import tempfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from math import prod
from pathlib import Path
from typing import IO, Any, Literal

import numpy as np
from numpy.typing import NDArray

from emdiffuse.readers.contents import Index, Location
from emdiffuse.readers.reasons import read_errors

MAPPED_BYTES = 2**22
"""Approximate number of bytes of the file that are mapped at a time."""
DECOMPRESSING_OPENERS: dict[str, Callable[..., Any]] = {".gz": gzip.open, ".bz2": bz2.open}


class MappedArray:
    """Uncompressed pixels in a file. A truncated file has fewer pixels than the shape implies.

    * stored: type of the pixels, with its byte order.
    * offset: position of the first pixel in the file, in bytes.
    """

    def __init__(
        self,
        file: Path | IO[bytes],
        shape: Sequence[int],
        stored: np.dtype[Any],
        offset: int = 0,
        order: Literal["C", "F"] = "C",
    ) -> None:
        self.shape = tuple(map(int, shape))
        self.dtype = stored.newbyteorder("=")
        self.needed_bytes = offset + prod(self.shape) * stored.itemsize
        self.available_bytes = file.stat().st_size if isinstance(file, Path) else file.seek(0, 2)
        self._slice_bytes = max(prod(self.shape[1:]) * stored.itemsize, 1)
        self._file = file
        self._stored = stored
        self._offset = offset
        self._order = order

    @property
    def complete_slices(self) -> int:
        """Number of slices along the first axis that the file holds completely.

        In Fortran order, a truncated file counts as having none.
        """
        if self._order == "F":
            return self.shape[0] if self.available_bytes >= self.needed_bytes else 0
        return max(self.available_bytes - self._offset, 0) // self._slice_bytes

    def __getitem__(self, index: Index) -> NDArray[Any]:
        first, *rest = index
        if isinstance(first, int) or self._order == "F":
            return np.array(self._map()[index], self.dtype)
        # Copy a few slices at a time, each time through a new memory map.
        slices_per_map = max(1, MAPPED_BYTES // self._slice_bytes)
        slice_shape = [side.stop - side.start for side in rest if isinstance(side, slice)]
        values = np.empty([first.stop - first.start, *slice_shape], self.dtype)
        for start in range(first.start, first.stop, slices_per_map):
            stop = min(start + slices_per_map, first.stop)
            values[start - first.start : stop - first.start] = self._map()[(slice(start, stop), *rest)]
        return values

    def _map(self) -> NDArray[Any]:
        file: Any = self._file
        shape = (min(self.complete_slices, self.shape[0]), *self.shape[1:])
        return np.memmap(file, self._stored, mode="r", offset=self._offset, shape=shape, order=self._order)


def uncompressed_file(location: Location) -> Path | IO[bytes]:
    """Return a file, or a `scratch_file` of its bytes if it is compressed (``.gz``, ``.bz2``)."""
    opener = DECOMPRESSING_OPENERS.get(location.file.suffix.lower())
    if opener is None:
        return location.file
    with read_errors(location.name, "packed file"), opener(location.file, "rb") as packed:
        return scratch_copy(packed)


def scratch_file(pieces: Iterable[bytes]) -> IO[bytes]:
    """Return an unnamed file with decompressed bytes, which disappears with the process."""
    scratch = tempfile.TemporaryFile()  # noqa: SIM115 (it lives as long as the source)
    scratch.writelines(pieces)
    scratch.flush()
    return scratch


def scratch_copy(stream: IO[bytes]) -> IO[bytes]:
    """Return a `scratch_file` with all that is left of a stream."""
    return scratch_file(iter(lambda: stream.read(2**20), b""))


def read_head(file: Path | IO[bytes], count: int) -> bytes:
    """Return the first bytes of a file."""
    with file.open("rb") if isinstance(file, Path) else nullcontext(file) as source:
        source.seek(0)
        return source.read(count)
