"""Logging and progress: a bar in a terminal or notebook, plain lines in a log.

All messages go through the ``emdiffuse`` logger, to standard error and the rule's log file, and appear above
any bar. A bar appears after `BAR_SECONDS`; a line is logged every `LINE_SECONDS` and at the end. Networks
report each evaluation, so that progress also advances within one long item.
"""

from __future__ import annotations

import logging
import math
import os
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TextIO, TypeVar

from tqdm import tqdm

from emdiffuse.runtime.errors import printable
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE, Status, earlier_log, status_file, warnings_file
from emdiffuse.runtime.wording import plural
from emdiffuse.version import __version__

BAR_SECONDS, LINE_SECONDS = 1.0, 10.0
"""Time before a bar appears, and between two lines of progress in a log."""
logger = logging.getLogger("emdiffuse")
Item = TypeVar("Item")


class _AboveBars(logging.StreamHandler[TextIO]):
    """Writes messages to standard error, above the progress bars."""

    def emit(self, record: logging.LogRecord) -> None:
        if getattr(self.stream, "closed", False):  # a caller had redirected it for an earlier command
            self.stream = sys.stderr
        with tqdm.external_write_mode(self.stream):
            super().emit(record)


class _LogFile(logging.FileHandler):
    """Appends messages to a log, and keeps the latest progress or error in the status file beside it."""

    def __init__(self, log: Path) -> None:
        with suppress(FileNotFoundError):
            earlier_log(log).replace(log)
        super().__init__(log, mode="a", encoding="utf-8", errors="backslashreplace")
        self._status = status_file(log) if SNAPSHOT_VARIABLE in os.environ else None
        self._warnings = warnings_file(log)
        if self._status:
            Status().write(self._status)  # a requeued job has left one

    def emit(self, record: logging.LogRecord) -> None:
        super().emit(record)
        failed = record.levelno >= logging.ERROR
        status = Status(error=record.getMessage()) if failed else getattr(record, "status", None)
        if status and self._status:
            status.write(self._status)
        if self._status and getattr(record, "for_the_run", False):
            with suppress(OSError), self._warnings.open("a", encoding="utf-8", errors="replace") as file:
                file.write(f"{record.getMessage()}\n")


class _Bar:
    """A bar that appears at its first update, ends at 100 %, and is then cleared from a terminal."""

    def __init__(self, label: str) -> None:
        self._label = label
        self._tqdm: Any = None
        self._notebook = "ipykernel" in sys.modules
        # standard error is None in some GUI processes
        self.enabled = self._notebook or (sys.stderr is not None and sys.stderr.isatty())

    def show(self, share: float, status: str) -> None:
        text = f"{self._label}: {status}"
        if self._tqdm is None:
            layout = "{desc} |{bar}| {percentage:3.0f} %"
            self._tqdm = tqdm(
                total=1.0, initial=share, desc=text, bar_format=layout, leave=self._notebook, miniters=0
            )
        self._tqdm.n = share
        self._tqdm.set_description_str(text, refresh=False)
        self._tqdm.update(0)  # redraws at a limited rate

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: object, trace: object) -> None:
        if self._tqdm is None:
            return
        if kind is None:
            self.show(1.0, "done")
            self._tqdm.refresh()
        self._tqdm.close()


def setup(log: Path | None = None) -> None:
    """Send log records to standard error and, if given, to a file."""
    logger.handlers.clear()
    logger.setLevel(logging.INFO)
    logger.propagate = False
    handlers: list[logging.Handler] = [_AboveBars(sys.stderr)]
    if log is not None:
        log.parent.mkdir(parents=True, exist_ok=True)
        handlers.append(_LogFile(log))
    for handler in handlers:
        handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(message)s", "%H:%M:%S"))
        logger.addHandler(handler)
    if log is not None:
        node = os.environ.get("SLURMD_NODENAME") or socket.gethostname()
        logger.info("emdiffuse %s on node %s, process %d", __version__, node, os.getpid())


@contextmanager
def restoring_logger() -> Iterator[None]:
    """Undo `setup` at the end of a block, so that a program that runs a command keeps its own logging."""
    handlers = list(logger.handlers)
    level = logger.level
    propagate = logger.propagate
    try:
        yield
    finally:
        for handler in set(logger.handlers) - set(handlers):
            with suppress(OSError):  # a full disk has been reported already
                handler.close()
        logger.handlers[:] = handlers
        logger.setLevel(level)
        logger.propagate = propagate


@contextmanager
def silenced() -> Iterator[None]:
    """Suppress all log messages."""
    before = logging.root.manager.disable
    logging.disable()
    try:
        yield
    finally:
        logging.disable(before)


def fail(error: BaseException) -> None:
    """Report a user's mistake in one line: as ``error: ...`` on standard error, and in the log."""
    record = logger.makeRecord(logger.name, logging.ERROR, __file__, 0, printable(str(error)), (), None)
    for handler in logger.handlers:
        if isinstance(handler, logging.FileHandler):
            handler.handle(record)
        else:
            handler.filter(record)  # rewords the message; see `mentions.rewritten`
    print(f"error: {record.getMessage()}", file=sys.stderr)


def duration(seconds: float) -> str:
    """Return a duration in a suitable unit."""
    for limit, unit, name in ((90, 1, "s"), (5400, 60, "min"), (172800, 3600, "h")):
        if seconds < limit:
            return f"{max(seconds / unit, 1):.{1 if name == 'h' else 0}f} {name}"
    return f"{seconds / 86400:.1f} days"


def clock(seconds: float) -> str:
    """Return a duration as m:ss or h:mm:ss."""
    minutes, second = divmod(round(seconds), 60)
    hours, minute = divmod(minutes, 60)
    return f"{hours}:{minute:02}:{second:02}" if hours else f"{minute}:{second:02}"


class Stopped(Exception):
    """Raised by a progress callback to cancel work whose result is no longer needed."""


class Progress:
    """Thread-safe progress of a task with a `label`, with `total` items of the given `unit`.

    `done` items were finished by an earlier run and do not enter the time estimate. `seconds` is the task's
    time limit. The file `note` receives the latest `Status`, for `emdiffuse progress`.
    """

    def __init__(
        self,
        total: int,
        label: str,
        unit: str,
        done: int = 0,
        seconds: float = math.inf,
        note: Path | None = None,
    ) -> None:
        self.note = note
        self.total = total
        self.label = label
        self.unit = unit
        self.initial = done
        self.seconds = seconds
        self.completed, self.fractional = 0.0, False
        self.start = self.last_line = time.monotonic()
        self._lock = threading.Lock()
        self._follower = getattr(_THREAD_STATE, "follower", None)
        self.bar = _Bar(label)
        self._finished = False

    def advance(self, items: float = 1) -> None:
        """Count items that are done, or a fraction of one."""
        with self._lock:
            self.completed += items
            self.fractional |= items != int(items)
            now = time.monotonic()
            elapsed = max(now - self.start, 1e-9)
            pending = self.total - self.initial - self.completed
            finished = pending < 1e-6 * self.total
            share = 1.0 if finished else (self.initial + self.completed) / self.total
            remaining = max(min(pending * elapsed / max(self.completed, 1e-9), self.seconds - elapsed), 0)
            timed = not finished and elapsed / self.seconds > share  # the time limit will end the task
            share = min(elapsed / self.seconds, 1.0) if timed else share
            status = "done" if finished else f"{duration(remaining)} left"
            if self.bar.enabled and elapsed >= BAR_SECONDS:
                self.bar.show(share, status)
            if not self._finished and (finished or now - self.last_line >= LINE_SECONDS):
                self.last_line = now
                self._finished = finished
                self._write_line(share, remaining, status, counted=not (timed or self.fractional))
        if self._follower is not None:
            self._follower(self.label, share, remaining)

    def _write_line(self, share: float, remaining: float, status: str, counted: bool) -> None:
        """Write a line with the count or the percentage, unless a bar shows the same."""
        done = f"{self.initial + self.completed:.0f} of {plural(self.total, self.unit)}"
        text = f"{self.label}: {done if counted else f'{share:.0%}'}, {status}"
        latest = Status(self.label, share, None if self._finished else remaining)
        if self.note is not None:
            latest.write(self.note)
        extra = {"share": share, "status": latest}  # `enhance` hides finished steps
        record = logger.makeRecord(logger.name, logging.INFO, __file__, 0, text, (), None, extra=extra)
        for handler in logger.handlers:
            if not self.bar.enabled or isinstance(handler, logging.FileHandler):
                handler.handle(record)


def progress(
    items: Iterable[Item],
    total: int,
    label: str,
    unit: str,
    done: int = 0,
    seconds: float = math.inf,
    note: Path | None = None,
) -> Iterator[Item]:
    """Yield items and report progress; the body of the loop is the work. For parameters see `Progress`."""
    tracker = Progress(total, label, unit, done, seconds, note)
    with tracker.bar:
        for item in items:
            yield item
            tracker.advance()


_THREAD_STATE = threading.local()
Follower = Callable[[str, float, float], None]


@contextmanager
def followed(follower: Follower) -> Iterator[None]:
    """Report the progress of tasks started in this thread to a callback, which may raise to cancel them.

    It receives the label, the completed fraction and the remaining seconds, from any thread.
    """
    _THREAD_STATE.follower = follower
    try:
        yield
    finally:
        del _THREAD_STATE.follower
