"""Compute functions of arrays in other processes, while a large volume is measured on many cores.

Most measurements consist of hundreds of small NumPy calls, so threads would mainly wait for Python's lock.
The pool belongs to the whole process, and its workers start with their first task. Without it, or if a worker
is killed, a function runs in the caller, with the same result.
"""

import multiprocessing
import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import BrokenExecutor, CancelledError, Future, ProcessPoolExecutor
from contextlib import contextmanager, suppress
from math import prod

from emdiffuse.runtime.helpers import START_ERRORS, prepare_child_process, without_main_module
from emdiffuse.runtime.machine import available_cores, limit_threads
from emdiffuse.runtime.threads import thread_count

MIN_VOXELS = 2**26
"""Size of a volume from which the processes pay, as each takes a second to start."""
MIN_PROCESSES = 4
"""Fewer cores are kept busy by threads."""
MAX_PROCESSES = 32
"""Largest number of processes, of which each takes about 150 MB."""
_pool: ProcessPoolExecutor | None = None


def _process_count() -> int:
    return thread_count(min(available_cores(), MAX_PROCESSES))


@contextmanager
def computing_pool(shape: tuple[int, ...]) -> Iterator[None]:
    """Let `map_in_processes` use all cores within a block, if a volume of this shape is worth it."""
    global _pool
    if _pool or prod(shape) < MIN_VOXELS or _process_count() < MIN_PROCESSES:
        yield
        return
    context = multiprocessing.get_context("spawn")  # tensorstore does not survive a fork
    with suppress(*START_ERRORS):
        _pool = ProcessPoolExecutor(_process_count(), context, _start)
    try:
        yield
    finally:
        pool, _pool = _pool, None
        if pool:
            pool.shutdown(cancel_futures=True)


def map_in_processes[Item, Result](work: Callable[[Item], Result], items: Iterable[Item]) -> Iterator[Result]:
    """Yield the results of `work` in the order of the items, which are taken only as they are needed.

    The function and its items must be picklable, and it must have no other effect than its result.
    """
    pool = _pool
    if pool is None:
        yield from map(work, items)
        return
    pending: deque[tuple[Item, Future[Result] | None]] = deque()
    for item in items:
        pending.append((item, _submit(pool, work, item)))
        if len(pending) > _process_count():
            yield _result(work, *pending.popleft())
    while pending:
        yield _result(work, *pending.popleft())


def _submit[Item, Result](
    pool: ProcessPoolExecutor, work: Callable[[Item], Result], item: Item
) -> Future[Result] | None:
    with suppress(*START_ERRORS), without_main_module():  # these errors include a broken or closed pool
        return pool.submit(work, item)
    return None


def _result[Item, Result](
    work: Callable[[Item], Result], item: Item, future: Future[Result] | None
) -> Result:
    if future:
        with suppress(BrokenExecutor, CancelledError):
            return future.result()
    return work(item)


def _start() -> None:
    prepare_child_process()
    limit_threads(1)
    os.environ["OPENCV_FOR_THREADS_NUM"] = "1"
