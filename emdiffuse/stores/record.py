"""Store and cache the local statistics of a volume, such as its noise and contrast.

Each slice is divided into *cells* of a fixed size, and each cell has a few *measures* (`CellMeasures`). Boxes
count cells, (z, row, column). The base class `CellStatistics` does the measuring (`_measure`), and provides
the `grid` of cells, its `shape`, and the `missing` slices.

* A cell depends only on its own pixels in its slice and the two adjacent ones, so a region that is measured
  on demand gets the same numbers as a whole volume.
* A stack is measured once: when it is converted, or when it is aligned if it needs alignment. Separate images
  are not measured in advance.
* A stored image keeps its statistics in a hidden folder of its array. Each file there, a *part*, holds a box
  of cells. Its name is a hash of all its inputs, so a part that exists is never out of date.
* A part that is damaged or missing, as in the stores of earlier versions, is measured when it is read.
"""

import io
import threading
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from itertools import product
from pathlib import Path
from zipfile import BadZipFile, ZipFile

import numpy as np
from cachetools import LRUCache

from emdiffuse.config.layout import STATISTICS_FOLDER
from emdiffuse.core.boxes import Box, overlapping_cells, relative_to, shape_of
from emdiffuse.imaging.measures import Values
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.computing_pool import computing_pool
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import WriteCheck, atomic_file
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.memory import fingerprint
from emdiffuse.runtime.progress import progress
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.array import Array
from emdiffuse.stores.cells import CellStatistics
from emdiffuse.stores.digests import slice_digests
from emdiffuse.stores.volume import Volume

MEASURES_VERSION = 5
"""Version of the measures. Raise it when they change, so that stored parts are measured again."""
PART_SHAPE = (64, 8, 8)
"""Slices, rows and columns of the cells in a part, which takes 250 kB."""
STORE_READ_SHAPE = (64, 2, 2)
"""Slices, rows and columns of the cells whose pixels are read at once from a store: one shard."""
LAZY_READ_SHAPE = (16, 8, 8)
"""The same for a raw file. It has fewer slices, because the reader may have to decode them whole."""
MAX_CACHED_PARTS = 256
"""Number of parts that are kept in memory, which take about 60 MB."""
MAX_CACHED_CELLS = 2**17
"""Number of single cells that are kept in memory, which also take about 60 MB."""


class CellCache:
    """A cache of the cells that were measured on demand, shared by all threads that read one source."""

    def __init__(self) -> None:
        self.values: LRUCache[tuple[int, ...], Values] = LRUCache(MAX_CACHED_CELLS)
        self.lock = threading.Lock()


class LazyCellStatistics(CellStatistics):
    """Cell statistics that are measured when they are first read."""

    def __init__(self, voxels: Voxels, valid: Box, missing: Collection[int], cache: CellCache) -> None:
        super().__init__(voxels, valid, missing)
        self._cache = cache

    def _values(self, box: Box) -> Values:
        with self._cache.lock:
            return self._read_in_groups(box, LAZY_READ_SHAPE, self._recall_or_measure)

    def _recall_or_measure(self, box: Box) -> Values:
        """Return the measures (z, row, column, measure) of a box, measuring only the uncached cells."""
        cached = self._cache.values
        keys = []
        for z, row, column in product(*(range(side.start, side.stop) for side in box)):
            # The key includes which of the three slices are missing, since that changes the measures, and
            # more missing slices may be discovered as a source is read.
            keys.append((z, row, column, *(n in self.missing for n in (z - 1, z, z + 1))))
        cells = [cached.get(key) for key in keys]
        is_unmeasured = np.array([cell is None for cell in cells])
        if is_unmeasured.any():
            selected = is_unmeasured.reshape(shape_of(box))
            measured = self._measure(box, LAZY_READ_SHAPE, selected).reshape(len(keys), -1)
            for n in np.flatnonzero(is_unmeasured):
                cells[n] = cached[keys[n]] = measured[n].copy()
        return np.array(cells).reshape(*shape_of(box), -1)


class StoredCellStatistics(CellStatistics):
    """The cell statistics of a stored array; `digests` holds the digest of each of its slices."""

    def __init__(self, array: Array, valid: Box, missing: Collection[int], digests: Sequence[str]) -> None:
        super().__init__(array, valid, missing)
        self._array = array
        self._digests = digests
        self._parts: ThreadSafeCache[Values] = ThreadSafeCache(MAX_CACHED_PARTS)

    def write(self, label: str, journal: Journal = NO_JOURNAL, threads: int = 1) -> None:
        """Store the absent parts, copying the unchanged ones from the array that this one replaces.

        * label: text of the progress bar.
        * journal: lets several workers divide the work, and resume it.
        """
        parts = self._all_parts()
        earlier = self._array.earlier

        def write_parts(numbers: range) -> Iterator[None]:
            for number in numbers:
                name = self._part_path(parts[number])
                if not (self._array.path / name).exists():
                    values = _load_part(earlier / name) if earlier else None
                    if values is None:
                        values = self._measure(parts[number], STORE_READ_SHAPE)
                    _save_part(self._array.path / name, values, journal.require_current)
                yield None  # the journal expects one result per part

        with computing_pool(self._array.shape):
            journal.map("record", write_parts, len(parts), label, "block", threads=threads)

    def complete(self, label: str) -> None:
        """Measure the parts that are not stored, and show the progress."""
        absent = [
            part for part in self._all_parts() if not (self._array.path / self._part_path(part)).exists()
        ]
        if absent:
            for part in progress(absent, len(absent), label, "block"):
                self._values(part)

    def _all_parts(self) -> list[Box]:
        whole = (slice(0, self.shape[0]), *self.grid.whole)
        return [part for _, part in overlapping_cells(whole, PART_SHAPE, self.shape)]

    def _values(self, box: Box) -> Values:
        return self._read_in_groups(box, PART_SHAPE, self._read_within_part)

    def _read_within_part(self, box: Box) -> Values:
        ((index, part),) = overlapping_cells(box, PART_SHAPE, self.shape)
        values = self._parts.get(index, lambda: self._load_or_measure(part))
        return values[relative_to(box, part)]

    def _load_or_measure(self, part: Box) -> Values:
        file = self._array.path / self._part_path(part)
        values = _load_part(file)
        if values is None:
            values = self._measure(part, STORE_READ_SHAPE)
            with suppress(OSError, EmdiffuseError):  # the store may be read-only
                _save_part(file, values)
        return values

    def _part_path(self, part: Box) -> Path:
        """Return the path of a part within the array."""
        slices = self._compared(part[0])  # with a neighbour on each side
        digests = [(z, self._digests[z]) for z in slices if z not in self.missing]
        key = fingerprint([MEASURES_VERSION, part, self.grid.field, self.voxels.dtype.name, digests])
        return Path(STATISTICS_FOLDER, f"{key}.npz")


def _load_part(file: Path) -> Values | None:
    """Return a stored part, unless it is missing or fails the checksum of its archive."""
    with (
        suppress(OSError, EOFError, ValueError, KeyError, RuntimeError, BadZipFile),
        ZipFile(file) as archive,
    ):
        return np.asarray(np.load(io.BytesIO(archive.read("measures.npy"))))
    return None


def _save_part(file: Path, values: Values, check: WriteCheck = None) -> None:
    with atomic_file(file, check) as temporary, temporary.open("wb") as stream:
        np.savez(stream, measures=values)


def cell_statistics(volume: Volume) -> CellStatistics:
    """Return the cell statistics of a volume."""
    if volume.record is not None:
        return volume.record
    if isinstance(volume.array, Array) and volume.facts.made:
        return StoredCellStatistics(volume.array, volume.valid, volume.facts.missing, slice_digests(volume))
    return LazyCellStatistics(volume.array, volume.valid, volume.facts.missing, CellCache())
