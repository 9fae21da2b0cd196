"""Handle interrupting signals, so that long work saves its state at the next safe point and then stops.

Conventions
-----------
* The first signal is only recorded; the work checks it between steps, so that only complete steps are saved.
  A second signal of the same kind ends the process at once.
* Work without safe points ends by an exception instead: see `exit_on_sigterm`.
* The exit code is 128 plus the number of the signal, as in a shell.
"""

import _thread
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.slurm.jobs import requeue_if_preempted

REPEAT_SECONDS = 0.5
"""Interval at which a SIGTERM is repeated until the process exits."""
_IS_REPEATING_SIGTERM = threading.Event()


class Interrupted(EmdiffuseError):
    """Raised when work stopped because of a signal, after saving its state."""

    def __init__(self, number: int, message: str) -> None:
        super().__init__(message)
        self.number = number
        self.exit_code = 128 + number


class StopRequest:
    """Holds the `number` of the first signal that arrives, or 0 until then."""

    number = 0

    def record(self, number: int, frame: FrameType | None = None) -> None:
        """Record a signal, and restore the default action for the next one of its kind."""
        self.number = self.number or number
        signal.signal(number, signal.SIG_DFL)


@contextmanager
def catch_signals(*signal_numbers: int) -> Iterator[StopRequest]:
    """Record the given signals instead of acting on them, within a `with` block of the main thread."""
    stop = StopRequest()
    previous_handlers = {number: signal.signal(number, stop.record) for number in signal_numbers}
    try:
        yield stop
    finally:
        for number, handler in previous_handlers.items():
            signal.signal(number, handler)


def exit_on_sigterm() -> None:
    """Make SIGTERM raise `SystemExit` in the main thread, as Ctrl-C does, so that partial files are removed.

    A single exception may get lost. Python discards one that is raised in a finaliser or in the callback of a
    weak reference, and every import runs such callbacks. Libraries with a bare ``except`` discard it too. A
    thread therefore repeats the signal until the process ends. Each repetition raises `SystemExit` again,
    unless an earlier one is still being handled.
    """

    def on_first_signal(number: int, frame: FrameType | None) -> None:
        signal.signal(number, signal.SIG_IGN)
        requeue_if_preempted()
        signal.signal(number, on_repeated_signal)
        _IS_REPEATING_SIGTERM.set()
        _thread.start_new_thread(repeat_signal, ())  # `threading` takes locks that the main thread may hold
        raise SystemExit(128 + number)

    def on_repeated_signal(number: int, frame: FrameType | None) -> None:
        if not _is_exiting():
            raise SystemExit(128 + number)

    def repeat_signal() -> None:
        while True:
            time.sleep(REPEAT_SECONDS)
            _thread.interrupt_main(signal.SIGTERM)

    def report_unraisable(unraisable: sys.UnraisableHookArgs) -> None:
        if unraisable.exc_type is not SystemExit:
            sys.__unraisablehook__(unraisable)

    signal.signal(signal.SIGTERM, on_first_signal)
    sys.unraisablehook = report_unraisable


def accept_sigterm() -> None:
    """Stop repeating a SIGTERM that was received, because the process is ending in an orderly way."""
    if _IS_REPEATING_SIGTERM.is_set():
        signal.signal(signal.SIGTERM, signal.SIG_IGN)


def _is_exiting() -> bool:
    """Return whether the main thread is handling a `SystemExit`, or an error that followed from one."""
    error = sys.exception()
    while error is not None and not isinstance(error, SystemExit):
        error = error.__context__
    return error is not None
