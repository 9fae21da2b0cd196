"""Helper processes, which do part of a job's work, report their progress and warnings, and end with the job.

A helper sends three kinds of message through a pipe: a number for progress, a log record, and None at its
end. If it fails or hangs, the job only logs a warning, and then does that work itself.
"""

import logging.handlers
import multiprocessing
import os
import pickle
import signal
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from types import ModuleType, SimpleNamespace
from typing import Any

from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.status import REPEAT_IN_WORKFLOW_LOG

SHUTDOWN_SECONDS = 20.0
"""Seconds that a helper has to save its work after SIGTERM."""
MAX_SILENCE_SECONDS = 60.0
"""Seconds without progress after which a waiting job ends its helper and takes over the work. On a GPU, a
step takes less than one second."""
TAKEOVER_WARNING = "an extra process %s, so the job does its work"
START_ERRORS = (AssertionError, OSError, RuntimeError)
"""Raised where no process can be started, as in the worker of a pool, or at a limit of the system."""
ProgressCallback = Callable[[float], None]
_main_module_lock = threading.Lock()


@contextmanager
def without_main_module() -> Iterator[None]:
    """Keep the processes that are spawned in this block from importing, and so running, the user's script."""
    with _main_module_lock:
        main = sys.modules["__main__"]
        sys.modules["__main__"] = ModuleType("__main__")
        try:
            yield
        finally:
            sys.modules["__main__"] = main


class HelperProcess:
    """A child process that does part of a job's work.

    * work: runs in the child, and is given a callback with which it reports its progress.
    * advance: receives each of those reports in this process. The attribute `reported` is their sum so far.
    """

    def __init__(self, work: Callable[[ProgressCallback], None], advance: ProgressCallback) -> None:
        self.reported = 0.0
        self._last_report = time.monotonic()
        self._is_closing = False
        context = multiprocessing.get_context("spawn")  # neither CUDA nor tensorstore survives a fork
        parent_end, child_end = context.Pipe()
        self._process = context.Process(target=_run_helper, args=(child_end,))
        # If the process cannot start, the listener finds the pipe closed.
        with child_end, without_main_module(), suppress(*START_ERRORS):
            self._process.start()
        arguments = (parent_end, pickle.dumps(work), advance)
        self._listener = threading.Thread(target=self._listen, args=arguments, daemon=True)
        self._listener.start()

    def wait(self) -> None:
        """Wait until the process has finished or failed, and end it if it hangs."""
        while self._listener.is_alive():
            if time.monotonic() - self._last_report > MAX_SILENCE_SECONDS:
                logger.warning(
                    TAKEOVER_WARNING,
                    f"has not advanced for {MAX_SILENCE_SECONDS:g} s",
                    extra=REPEAT_IN_WORKFLOW_LOG,
                )
                self.close()
                return
            self._listener.join(timeout=1)

    def close(self) -> None:
        """End the process, after giving it time to save its work."""
        self._is_closing = True
        if self._process.pid:
            end_processes([self._process])

    def _listen(self, connection: Connection, work: bytes, advance: ProgressCallback) -> None:
        """Send the pickled work, which blocks until the child reads it, and relay messages until None."""
        with connection, suppress(EOFError, OSError):
            connection.send_bytes(work)
            while (message := connection.recv()) is not None:
                if isinstance(message, logging.LogRecord):
                    logger.handle(message)
                else:
                    self._last_report = time.monotonic()
                    self.reported += message
                    advance(message)
            return
        # This is reached only if the pipe broke before the final None arrived.
        if not self._is_closing:
            cause = "was killed or has crashed" if self._process.pid else "cannot be started"
            logger.warning(TAKEOVER_WARNING, cause, extra=REPEAT_IN_WORKFLOW_LOG)


def _run_helper(connection: Connection) -> None:
    """Do the work of a helper, in its own process."""
    lock = threading.Lock()

    def send(message: object) -> None:
        with lock:
            connection.send(message)

    prepare_child_process()
    signal.signal(signal.SIGTERM, exit_on_signal)
    # Log records go through the pipe too: `QueueHandler` needs only an object with `put_nowait`.
    queue: Any = SimpleNamespace(put_nowait=send)
    logger.addHandler(logging.handlers.QueueHandler(queue))
    try:
        work = pickle.loads(connection.recv_bytes())
        work(send)
    except Exception as error:
        logger.warning(
            f"{TAKEOVER_WARNING}: %s", "stopped", str(error).partition("\n")[0], extra=REPEAT_IN_WORKFLOW_LOG
        )
    send(None)


def end_processes(processes: Collection[BaseProcess]) -> None:
    """End child processes, after giving them time to save their work."""
    for process in processes:
        process.terminate()
    for process in processes:
        process.join(SHUTDOWN_SECONDS)
        process.kill()
        process.join(SHUTDOWN_SECONDS)


def prepare_child_process() -> None:
    """Make this process end with its parent, and leave Ctrl-C to that."""
    threading.Thread(target=_end_with_parent, daemon=True).start()
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent answers Ctrl-C with SIGTERM
    keep_freed_memory()


def _end_with_parent() -> None:
    parent = multiprocessing.parent_process()
    assert parent is not None
    parent.join()
    os._exit(1)


def exit_on_signal(signal_number: int, frame: object) -> None:
    """Answer a signal with `SystemExit`, so that work is saved and partial files are removed."""
    signal.signal(signal_number, signal.SIG_IGN)  # SLURM and the parent may both send it
    sys.exit(128 + signal_number)  # the shell's exit code for a process that a signal ended
