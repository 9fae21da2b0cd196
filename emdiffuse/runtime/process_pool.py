"""Share many small tasks with other processes, and log their messages as if each had run here in its turn.

Threads would not do, since such tasks spend half of their time in Python. Whatever a process does not finish,
because of an error or because it is killed, is left to the caller, which thus meets any error itself.
"""

import gc
import io
import logging.handlers
import multiprocessing
import os
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import compress
from types import SimpleNamespace
from typing import Any

from emdiffuse.runtime.helpers import (
    START_ERRORS,
    end_processes,
    exit_on_signal,
    prepare_child_process,
    without_main_module,
)
from emdiffuse.runtime.machine import limit_threads
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.system import WINDOWS

MAX_WORKERS_ON_WINDOWS = 61
"""The largest pool that Python allows there."""
Messages = list[logging.LogRecord]


@contextmanager
def try_in_processes[Item](
    work: Callable[[Item], object], items: Sequence[Item], processes: int, threads: int
) -> Iterator[Iterator[bool]]:
    """Start other processes, and yield an iterator that says whether they have done each item.

    The caller is the first of the `processes`, and is left its share of the items. Each of the others has
    `threads` threads. If one is killed or cannot be started, the iterator ends.
    """
    others = set(multiprocessing.active_children())
    context = multiprocessing.get_context("spawn")  # tensorstore does not survive a fork
    workers = min(processes - 1, MAX_WORKERS_ON_WINDOWS) if WINDOWS else processes - 1
    is_shared = [number % processes != 0 for number in range(len(items))]
    with ExitStack() as running:
        try:
            pool = running.enter_context(ProcessPoolExecutor(workers, context, _start, (threads,)))
            running.callback(lambda: end_processes(set(multiprocessing.active_children()) - others))
            with without_main_module():
                results = pool.map(partial(_attempt, work), compress(items, is_shared))
        except START_ERRORS:
            running.close()
            outcomes: Iterator[bool] = iter(())
        else:
            outcomes = _outcomes(results, is_shared)
        yield outcomes


def _outcomes(results: Iterator[Messages | None], is_shared: Sequence[bool]) -> Iterator[bool]:
    """Wait for each item that is shared, log its messages, and yield whether it is done."""
    try:
        for has_result in is_shared:
            records = next(results) if has_result else None
            for record in records or ():
                logging.getLogger(record.name).handle(record)
            yield records is not None
    except BrokenExecutor:
        logger.warning("an extra process was killed or has crashed, so the rest is done without any")


def _start(threads: int) -> None:
    prepare_child_process()
    limit_threads(threads)
    gc.set_threshold(100_000)  # as in the command itself, which would otherwise scan PyTorch's objects
    logger.setLevel(logging.INFO)
    sys.stderr = io.StringIO()  # no terminal, so that no progress bars garble each other


def _attempt[Item](work: Callable[[Item], object], item: Item) -> Messages | None:
    """Do the work on an item, and return its messages; None if it fails."""
    records: Messages = []
    queue: Any = SimpleNamespace(put_nowait=records.append)
    logger.handlers = [logging.handlers.QueueHandler(queue)]
    # The pool would swallow a `SystemExit`, and hand this process its next task.
    signal.signal(signal.SIGTERM, exit_on_signal)
    try:
        work(item)
    except SystemExit:
        os._exit(1)
    except Exception:
        return None
    finally:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    return records
