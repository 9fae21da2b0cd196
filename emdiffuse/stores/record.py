"""The record of an acquisition: the `Measures` of every slice, in cells of a fixed size.

* A cell depends only on its own pixels in its slice and the two adjacent ones, so a region that is measured
  on demand gets the same numbers as a whole volume.
* A stack is measured once: by its conversion, or by its alignment if it has one. Separate images are not.
* A stored image keeps its record in a hidden folder of its array, in *parts* that workers share. A part is
  named by a digest of all that it is computed from. It is therefore right whenever it is found, and it is
  measured when it is read if it is missing or damaged, as in the stores of earlier versions.
"""

from __future__ import annotations

import io
import threading
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import product
from pathlib import Path
from zipfile import BadZipFile, ZipFile

import numpy as np
from cachetools import LRUCache

from emdiffuse.config.layout import RECORD
from emdiffuse.core.boxes import Box, cells_in, relative_to, shape_of
from emdiffuse.imaging.measures import Values
from emdiffuse.imaging.voxels import Voxels
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import Check, replaced_file
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.memory import fingerprint
from emdiffuse.runtime.progress import progress
from emdiffuse.runtime.threads import Memo
from emdiffuse.stores.array import Array
from emdiffuse.stores.cells import Record
from emdiffuse.stores.digests import slice_digests
from emdiffuse.stores.volume import Volume

METHOD = 5
"""Version of the measures. Raise it when they change, so that stored parts are measured again."""
PART = (64, 8, 8)
"""Slices, rows and columns of the cells in a part, which takes 250 kB."""
READ_FROM_STORE, READ_ON_DEMAND = (64, 2, 2), (16, 8, 8)
"""The cells whose pixels are read at once: a shard, or fewer slices of a file that may decode them whole."""
CACHED_PARTS, CACHED_CELLS = 256, 2**17
"""Parts and single cells that are kept in memory; either takes about 60 MB."""


class MeasuredCells:
    """The cells that were measured on demand. The records of one source share them, from any thread."""

    def __init__(self) -> None:
        self.values: LRUCache[tuple[int, ...], Values] = LRUCache(CACHED_CELLS)
        self.lock = threading.Lock()


class LazyRecord(Record):
    """A record whose cells are measured when they are first read."""

    def __init__(self, voxels: Voxels, valid: Box, missing: Collection[int], known: MeasuredCells) -> None:
        super().__init__(voxels, valid, missing)
        self._known = known

    def _values(self, box: Box) -> Values:
        with self._known.lock:
            return self._in_groups(box, READ_ON_DEMAND, self._recall_or_measure)

    def _recall_or_measure(self, box: Box) -> Values:
        known = self._known.values
        keys = []
        for z, row, column in product(*(range(side.start, side.stop) for side in box)):
            # Missing slices are discovered as a source is read.
            keys.append((z, row, column, *(n in self.missing for n in (z - 1, z, z + 1))))
        cells = [known.get(key) for key in keys]
        wanted = np.array([cell is None for cell in cells])
        if wanted.any():
            measured = self._measure(box, wanted.reshape(shape_of(box))).reshape(len(keys), -1)
            for n in np.flatnonzero(wanted):
                cells[n] = known[keys[n]] = measured[n].copy()
        return np.array(cells).reshape(*shape_of(box), -1)


class StoredRecord(Record):
    """The record of a stored array, whose slices have the given `digests`."""

    def __init__(self, array: Array, valid: Box, missing: Collection[int], digests: Sequence[str]) -> None:
        super().__init__(array, valid, missing)
        self._array = array
        self._digests = digests
        self._parts: Memo[Values] = Memo(CACHED_PARTS)

    def write(self, label: str, journal: Journal = NO_JOURNAL, threads: int = 1) -> None:
        """Store the absent parts; those that a change has left alone come from the earlier array."""
        parts = self._all_parts()
        earlier = self._array.earlier

        def write_parts(numbers: range) -> Iterator[None]:
            for number in numbers:
                name = self._name(parts[number])
                if not (self._array.path / name).exists():
                    values = _load(earlier / name) if earlier else None
                    if values is None:
                        values = self._measure_part(parts[number])
                    _save(self._array.path / name, values, journal.require_current)
                yield None

        journal.map("record", write_parts, len(parts), label, "block", threads=threads)

    def complete(self, label: str) -> None:
        """Measure the parts that are not stored, and show the progress."""
        if absent := [
            part for part in self._all_parts() if not (self._array.path / self._name(part)).exists()
        ]:
            for part in progress(absent, len(absent), label, "block"):
                self._values(part)

    def _all_parts(self) -> list[Box]:
        whole = (slice(0, self.shape[0]), *self.grid.whole)
        return [part for _, part in cells_in(whole, PART, self.shape)]

    def _values(self, box: Box) -> Values:
        return self._in_groups(box, PART, self._within_part)

    def _within_part(self, box: Box) -> Values:
        ((index, part),) = cells_in(box, PART, self.shape)
        return self._parts.get(index, partial(self._load_or_measure, part))[relative_to(box, part)]

    def _load_or_measure(self, part: Box) -> Values:
        file = self._array.path / self._name(part)
        values = _load(file)
        if values is None:
            values = self._measure_part(part)
            with suppress(OSError, EmdiffuseError):  # the store may be read-only
                _save(file, values)
        return values

    def _measure_part(self, part: Box) -> Values:
        return self._in_groups(part, READ_FROM_STORE, self._measure)

    def _name(self, part: Box) -> Path:
        """Return the path of a part within the array."""
        pixels = [(z, self._digests[z]) for z in self._compared(part[0]) if z not in self.missing]
        key = fingerprint([METHOD, part, self.grid.field, self.voxels.dtype.name, pixels])
        return Path(RECORD, f"{key}.npz")


def _load(file: Path) -> Values | None:
    """Return a stored part, unless it is missing or fails the checksum of its archive."""
    with (
        suppress(OSError, EOFError, ValueError, KeyError, RuntimeError, BadZipFile),
        ZipFile(file) as archive,
    ):
        return np.asarray(np.load(io.BytesIO(archive.read("measures.npy"))))
    return None


def _save(file: Path, values: Values, check: Check = None) -> None:
    with replaced_file(file, check) as temporary, temporary.open("wb") as stream:
        np.savez(stream, measures=values)


def record_of(volume: Volume) -> Record:
    """Return the record of a volume."""
    if volume.record is not None:
        return volume.record
    if isinstance(volume.array, Array) and volume.facts.made:
        return StoredRecord(volume.array, volume.valid, volume.facts.missing, slice_digests(volume))
    return LazyRecord(volume.array, volume.valid, volume.facts.missing, MeasuredCells())
