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
from concurrent.futures import BrokenExecutor, Future, ProcessPoolExecutor
from contextlib import contextmanager, suppress
from types import SimpleNamespace
from typing import Any

from emdiffuse.runtime.helpers import end_processes, exit_on_signal, prepare_child_process
from emdiffuse.runtime.machine import limit_threads
from emdiffuse.runtime.progress import logger

Messages = list[logging.LogRecord]


@contextmanager
def try_in_processes[Item](
    work: Callable[[Item], object], items: Sequence[Item], processes: int, threads: int
) -> Iterator[Iterator[bool]]:
    """Start other processes, and yield an iterator that says whether they have done each item.

    The caller is the first of the `processes`, and is left its share of the items. Each of the others has
    `threads` threads. If one is killed, the iterator ends.
    """
    others = set(multiprocessing.active_children())
    context = multiprocessing.get_context("spawn")  # tensorstore does not survive a fork
    with ProcessPoolExecutor(processes - 1, context, _start, (threads,)) as pool:
        try:
            # `map` would cancel tasks, after which the pool of Python 3.11 fails when a process ends.
            tasks = []
            with suppress(BrokenExecutor):  # the tasks so far report it
                for number, item in enumerate(items):
                    tasks.append(pool.submit(_attempt, work, item) if number % processes else None)
            yield _outcomes(tasks)
        finally:
            end_processes(set(multiprocessing.active_children()) - others)


def _outcomes(tasks: Sequence[Future[Messages | None] | None]) -> Iterator[bool]:
    """Wait for each task, log its messages, and yield whether it is done."""
    try:
        for task in tasks:
            records = task.result() if task else None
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
