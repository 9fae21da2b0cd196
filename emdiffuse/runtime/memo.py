"""A cache for threads: unlike with `functools.lru_cache`, none computes what another is computing."""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

Value = TypeVar("Value")


class Memo(Generic[Value]):
    """The values of the `capacity` most recently used keys; different keys are computed in parallel."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self._entries: OrderedDict[Hashable, tuple[threading.Lock, list[Value]]] = OrderedDict()
        self._lock = threading.Lock()

    def __contains__(self, key: Hashable) -> bool:
        """Return whether the value of a key is known or being computed."""
        return key in self._entries

    def get(self, key: Hashable, compute: Callable[[], Value]) -> Value:
        """Return the value of a key, computing it or waiting for it if necessary."""
        with self._lock:
            computing, result = self._entries.setdefault(key, (threading.Lock(), []))
            self._entries.move_to_end(key)
            if len(self._entries) > self.capacity:
                self._entries.popitem(last=False)
        with computing:
            if not result:
                result.append(compute())
        return result[0]
