"""Let other processes try many small tasks, and log their messages as if each task had run here in its turn.

Threads would not do, since such tasks spend half of their time in Python. Whatever a process does not finish,
because of an error or because it is killed, is left to the caller, which thus meets any error itself.
"""

from __future__ import annotations

import gc
import io
import logging.handlers
import multiprocessing
import os
import signal
import sys
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import BrokenExecutor, ProcessPoolExecutor
from types import SimpleNamespace
from typing import Any, TypeVar

from emdiffuse.runtime.helpers import end_processes, exit_on_signal, prepare_child_process
from emdiffuse.runtime.machine import limit_threads
from emdiffuse.runtime.progress import logger

Item = TypeVar("Item")


def try_in_processes(
    work: Callable[[Item], object], items: Sequence[Item], processes: int, threads: int
) -> Generator[bool, None, None]:
    """Yield whether the work on each item is done, after logging its messages; closing ends the processes.

    `threads` is the number of threads in each of the `processes`. If one is killed, nothing more is yielded.
    """
    others = set(multiprocessing.active_children())
    context = multiprocessing.get_context("spawn")  # tensorstore does not survive a fork
    with ProcessPoolExecutor(processes, context, _start, (threads,)) as pool:
        try:
            # `map` would cancel tasks, after which the pool of Python 3.11 fails when a process ends.
            for task in [pool.submit(_attempt, work, item) for item in items]:
                records = task.result()
                for record in records or ():
                    logger.handle(record)
                yield records is not None
        except BrokenExecutor:
            logger.warning("an extra process was killed or has crashed, so the rest is done without any")
        finally:
            end_processes(set(multiprocessing.active_children()) - others)


def _start(threads: int) -> None:
    prepare_child_process()
    limit_threads(threads)
    gc.set_threshold(100_000)  # as in the command itself, which would otherwise scan PyTorch's objects
    logger.setLevel(logging.INFO)
    sys.stderr = io.StringIO()  # no terminal, so that no progress bars garble each other


def _attempt(work: Callable[[Item], object], item: Item) -> list[logging.LogRecord] | None:
    """Do the work on an item, and return its messages; None if it fails."""
    records: list[logging.LogRecord] = []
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
