"""The cache of tiles that are computed on demand."""

from __future__ import annotations

import threading
from collections import Counter, OrderedDict
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING

from emdiffuse.core.boxes import Box
from emdiffuse.core.tiles import Bounds

if TYPE_CHECKING:
    from emdiffuse.restoration.assembly import Part


def key_of(support: Box) -> Bounds:
    """Return the key of a tile: its support, because gaps are renumbered as missing slices are discovered."""
    return tuple((side.start, side.stop) for side in support)


class MemoryCache:
    """A thread-safe LRU cache of `capacity` bytes, on the model's device, in which no tile is made twice."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self._tiles: OrderedDict[Bounds, Part] = OrderedDict()
        self._claimed: set[Bounds] = set()
        self._pins: Counter[Bounds] = Counter()
        self._changed = threading.Condition()

    def __contains__(self, key: Bounds) -> bool:
        return key in self._tiles

    def __getitem__(self, key: Bounds) -> Part:
        with self._changed:
            self._tiles.move_to_end(key)
            return self._tiles[key]

    def put(self, part: Part) -> None:
        """Add a tile that the caller has claimed."""
        with self._changed:
            self._tiles[key_of(part.box)] = part
            self._changed.notify_all()

    def snapshot(self) -> list[Part]:
        """Return the cached tiles, without copying their values."""
        with self._changed:
            return list(self._tiles.values())

    @contextmanager
    def pinned(self, keys: Sequence[Bounds]) -> Iterator[None]:
        """Protect tiles from eviction, and shrink to the capacity on exit."""
        pins = Counter(keys)
        with self._changed:
            self._pins += pins
        try:
            yield
        finally:
            with self._changed:
                self._pins -= pins
                self._evict()

    @contextmanager
    def claim(self, keys: Sequence[Bounds]) -> Iterator[list[Bounds]]:
        """Reserve missing tiles for the caller, who gets none only if all are cached.

        While other threads hold all the missing ones, wait for these threads to finish or cancel.
        """
        claimed: list[Bounds] = []
        try:
            with self._changed:
                while missing := [key for key in keys if key not in self]:
                    if claimed := [key for key in missing if key not in self._claimed]:
                        break
                    self._changed.wait()
                self._claimed.update(claimed)
            yield claimed
        finally:
            with self._changed:
                self._claimed.difference_update(claimed)
                self._changed.notify_all()

    def _evict(self) -> None:
        size = sum(part.values.nbytes for part in self._tiles.values())
        for key in [key for key in self._tiles if key not in self._pins]:
            if size <= self.capacity:
                break
            size -= self._tiles.pop(key).values.nbytes
