"""Threads that share the work of a loop, prefetch inputs and write outputs.

Items keep their order, and the number in flight is bounded. A thread's exception is raised when its result is
requested, or when the next item is submitted.
"""

import os
import sys
import threading
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import repeat, takewhile
from typing import Any

from cachetools import LRUCache

from emdiffuse.runtime.errors import DataError

MAX_THREADS = 8
"""Number of threads among which a loop is shared at most. Each holds the memory of one item."""
SHARING_THREAD = "sharing"
"""Prefix of the names of threads that share a loop, and therefore run any loop within it alone."""
_END: Any = object()


def thread_count(limit: int) -> int:
    """Return the size of a thread pool: ``--threads`` or the number of cores, up to `limit`."""
    # OpenMP allows a list, one number per nesting level
    requested = os.environ.get("OMP_NUM_THREADS", "").split(",")[0]
    count = int(requested) if requested.isdecimal() else 0
    return min(count or os.cpu_count() or 1, limit)


@contextmanager
def without_autocast() -> Iterator[None]:
    """Suspend the mixed precision that a caller has turned on for this thread; filters need float32."""
    with ExitStack() as stack:
        if "torch" in sys.modules:  # otherwise there is none, and loading PyTorch would take seconds
            import torch

            for device in filter(torch.is_autocast_enabled, ("cpu", "cuda", "mps")):
                stack.enter_context(torch.autocast(device, enabled=False))
        yield


def map_in_threads[Item, Result](
    work: Callable[[Item], Result], items: Iterable[Item], limit: int = MAX_THREADS
) -> Iterator[Result]:
    """Yield the results of `work` in the order of the items, computing them in up to `limit` threads.

    The items are taken only as they are needed. A loop within `work` stays in its thread, so that neither the
    threads nor their memory multiply.
    """
    count = thread_count(limit)
    if count == 1 or threading.current_thread().name.startswith(SHARING_THREAD):
        yield from map(work, items)
        return
    with ThreadPoolExecutor(count, SHARING_THREAD) as pool:
        yield from pool.map(work, items, buffersize=count)


@contextmanager
def prefetch[Item](items: Iterable[Item], depth: int = 2) -> Iterator[Iterator[Item]]:
    """Produce items in a thread, up to `depth` ahead of their use, and yield them in order."""
    with ThreadPoolExecutor(max_workers=1) as pool:
        # Each task takes one item from the same iterator, and gives `_END` once that is exhausted.
        results = pool.map(lambda source: next(source, _END), repeat(iter(items)), buffersize=depth)
        try:
            yield takewhile(lambda item: item is not _END, results)
        finally:
            pool.shutdown(cancel_futures=True)


@contextmanager
def background_writer(function: Callable[..., None]) -> Iterator[Callable[..., None]]:
    """Yield a function that submits calls of `function` to a background thread.

    Each submission waits for the previous call, and the last call is awaited at the end of the block.
    """
    pending: deque[Future[None]] = deque()
    with ThreadPoolExecutor(max_workers=1) as pool:

        def submit(*arguments: Any) -> None:
            while pending:
                pending.popleft().result()
            pending.append(pool.submit(function, *arguments))

        yield submit
        for future in pending:
            future.result()


class ThreadSafeCache[Value]:
    """A least-recently-used cache of `capacity` values, in which different keys are computed in parallel.

    Unlike with `cachetools.cached`, a thread can see that another is computing a key, and do other work.
    """

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        # Each key has its own lock, and a list that is empty until it holds the value.
        self._entries: LRUCache[Hashable, tuple[threading.Lock, list[Value]]] = LRUCache(max(capacity, 1))
        self._lock = threading.Lock()

    def __contains__(self, key: Hashable) -> bool:
        """Return whether the value of a key is known or being computed."""
        return key in self._entries

    def get(self, key: Hashable, compute: Callable[[], Value]) -> Value:
        """Return the value of a key, computing it or waiting for it if necessary."""
        with self._lock:
            key_lock, result = self._entries.setdefault(key, (threading.Lock(), []))
        with key_lock:
            if not result:
                result.append(compute())
        return result[0]


# A forked process inherits tensorstore's state, but not its threads, so a read would wait for ever.
_threads_started = _threads_lost = False


def require_tensorstore_threads() -> None:
    """Record that tensorstore is in use; raise `DataError` if it was already used before a fork."""
    global _threads_started
    if _threads_lost:
        raise DataError(
            "this process was forked after Zarr data were read, and cannot read them; start worker processes "
            "with `multiprocessing.get_context('spawn')`, and a DataLoader with "
            "`multiprocessing_context='spawn'`"
        )
    _threads_started = True


def _after_fork() -> None:
    """Note in a forked child whether its parent had already started tensorstore's threads."""
    global _threads_lost
    _threads_lost = _threads_started


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork)
