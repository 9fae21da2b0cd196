"""Processes that take over a part of a job's work, report its progress and warnings, and end with the job."""

from __future__ import annotations

import logging.handlers
import multiprocessing
import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from multiprocessing.connection import Connection
from types import SimpleNamespace
from typing import Any

from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.progress import logger

PATIENCE = 20.0
"""Seconds that a helper has to save its work after SIGTERM."""
Advance = Callable[[float], None]


class Helper:
    """A process that calls `work` with a function that counts progress; `advance` receives the counts.

    `reported` is their sum so far.
    """

    def __init__(self, work: Callable[[Advance], None], advance: Advance) -> None:
        self.reported = 0.0
        context = multiprocessing.get_context("spawn")  # neither CUDA nor tensorstore survives a fork
        receiver, sender = context.Pipe(duplex=False)
        self._process = context.Process(target=_help, args=(work, sender))
        with sender:
            self._process.start()
        self._listener = threading.Thread(target=self._listen, args=(receiver, advance))
        self._listener.start()

    def wait(self) -> None:
        """Wait until the process has finished or failed."""
        self._listener.join()

    def close(self) -> None:
        """End the process, after giving it time to save its work."""
        self._process.terminate()
        self._process.join(PATIENCE)
        self._process.kill()
        self._process.join()

    def _listen(self, receiver: Connection, advance: Advance) -> None:
        with receiver, suppress(EOFError, OSError):
            while True:
                message = receiver.recv()
                if isinstance(message, logging.LogRecord):
                    logger.handle(message)
                else:
                    self.reported += message
                    advance(message)


def _help(work: Callable[[Advance], None], sender: Connection) -> None:
    """Do the work of a helper, in its own process."""
    lock = threading.Lock()

    def send(message: object) -> None:
        with lock:
            sender.send(message)

    threading.Thread(target=_end_with_parent, daemon=True).start()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent answers Ctrl-C with SIGTERM
    signal.signal(signal.SIGTERM, _stop)
    queue: Any = SimpleNamespace(put_nowait=send)
    logger.addHandler(logging.handlers.QueueHandler(queue))
    keep_freed_memory()
    try:
        work(send)
    except Exception as error:
        logger.warning(
            "an extra process stopped, so the job does its work: %s", str(error).partition("\n")[0]
        )


def _end_with_parent() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)


def _stop(number: int, frame: object) -> None:
    signal.signal(number, signal.SIG_IGN)  # SLURM and the parent may both send it
    sys.exit(128 + number)
