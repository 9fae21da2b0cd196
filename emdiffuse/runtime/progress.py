"""Logging and progress: a bar in a terminal or notebook, plain lines in a log.

All messages go through the ``emdiffuse`` logger, to standard error and the job's log file, and appear above
any bar. A bar appears after `BAR_DELAY_SECONDS`; a line is logged every `LOG_INTERVAL_SECONDS` and at the
end. Neural networks report each forward pass, so that progress also advances within one long item.
"""

import json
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
from typing import Any, TextIO

from tqdm import tqdm

from emdiffuse.runtime.errors import error_sentences, escape_controls, format_errors, printable
from emdiffuse.runtime.mentions import is_important
from emdiffuse.runtime.status import (
    BRIEF_VARIABLE,
    SNAPSHOT_VARIABLE,
    Status,
    earlier_log,
    messages_file,
    status_file,
)
from emdiffuse.runtime.wording import plural, wrap_line
from emdiffuse.version import __version__

BAR_DELAY_SECONDS = 1.0
"""Delay before a progress bar appears."""
LOG_INTERVAL_SECONDS = 10.0
"""Interval between two lines of progress in a log."""
logger = logging.getLogger("emdiffuse")


class _ThreadBar(tqdm):
    """A bar that only threads share.

    tqdm's own lock is a semaphore. With a fork server, that starts a process to watch it, which warns of a
    leak after a quick exit.
    """


_ThreadBar.set_lock(threading.RLock())


class _Formatter(logging.Formatter):
    """Formats a message with its time and level, so that no name in it can control a terminal."""

    def __init__(self) -> None:
        super().__init__("%(asctime)s %(levelname)s %(message)s", "%H:%M:%S")

    def format(self, record: logging.LogRecord) -> str:
        return escape_controls(super().format(record))


class _ConsoleHandler(logging.StreamHandler[TextIO]):
    """Writes messages to standard error, above the progress bars."""

    def emit(self, record: logging.LogRecord) -> None:
        if getattr(self.stream, "closed", False):  # a caller had redirected it for an earlier command
            self.stream = sys.stderr
        with _ThreadBar.external_write_mode(self.stream):
            super().emit(record)


class _LogFileHandler(logging.FileHandler):
    """Appends messages to a log, and keeps the latest progress or error in the status file beside it."""

    def __init__(self, log: Path) -> None:
        with suppress(FileNotFoundError):
            earlier_log(log).replace(log)  # a requeued job continues the log of its earlier attempt
        super().__init__(log, mode="a", encoding="utf-8", errors="backslashreplace")
        # The variable is set only in jobs of the workflow, which reads their status files.
        self._status_file = status_file(log) if SNAPSHOT_VARIABLE in os.environ else None
        self._messages_file = messages_file(log)
        if self._status_file:
            Status().write(self._status_file)  # clears the status that a requeued job has left

    def emit(self, record: logging.LogRecord) -> None:
        super().emit(record)
        failed = record.levelno >= logging.ERROR
        status = Status(error=record.getMessage()) if failed else getattr(record, "status", None)
        if status and self._status_file:
            status.write(self._status_file)
        # Collect the announcements, and the warnings that are marked with `status.REPEAT_IN_WORKFLOW_LOG`.
        if self._status_file and (hasattr(record, "announcement") or hasattr(record, "for_the_run")):
            text = "\n".join(map(printable, record.getMessage().split("\n")))
            with suppress(OSError), self._messages_file.open("a", encoding="utf-8") as file:
                file.write(f"{json.dumps([record.levelno, text])}\n")

    def handleError(self, record: logging.LogRecord) -> None:
        """Pass over a full disk, which the command itself reports."""
        if not isinstance(sys.exception(), OSError):
            super().handleError(record)


class _ProgressBar:
    """A bar that appears at its first update, ends at 100 %, and is then cleared from a terminal."""

    def __init__(self, label: str) -> None:
        self._label = printable(label)
        self._tqdm: Any = None
        self._in_notebook = "ipykernel" in sys.modules
        # standard error is None in some GUI processes
        self.enabled = self._in_notebook or (sys.stderr is not None and sys.stderr.isatty())

    def show(self, fraction: float, status: str) -> None:
        text = f"{self._label}: {status}"
        if self._tqdm is None:
            layout = "{desc} |{bar}| {percentage:3.0f} %"
            self._tqdm = _ThreadBar(
                total=1.0, initial=fraction, desc=text, bar_format=layout, leave=self._in_notebook, miniters=0
            )
        self._tqdm.n = fraction
        self._tqdm.set_description_str(text, refresh=False)
        self._tqdm.update(0)  # redraws at a limited rate

    def __enter__(self) -> None:
        pass

    def __exit__(self, error_type: object, error: object, traceback: object) -> None:
        if self._tqdm is None:
            return
        if error_type is None:
            self.show(1.0, "done")
            self._tqdm.refresh()
        self._tqdm.close()


class _WrappingFormatter(_Formatter):
    """Keeps the messages of a workflow's jobs as narrow as those of the workflow."""

    def format(self, record: logging.LogRecord) -> str:
        return wrap_line(super().format(record))


def setup_logging(log: Path | None = None) -> None:
    """Send log records to standard error and, if given, to a file."""
    logger.handlers.clear()
    logger.setLevel(logging.INFO)
    logger.propagate = False
    console = _ConsoleHandler(sys.stderr)
    handlers: list[logging.Handler] = [console]
    if log is not None:
        log.parent.mkdir(parents=True, exist_ok=True)
        handlers.append(_LogFileHandler(log))
    for handler in handlers:
        handler.setFormatter(_Formatter())
        logger.addHandler(handler)
    if log is not None and os.environ.get(BRIEF_VARIABLE):
        console.addFilter(is_important)
        console.setFormatter(_WrappingFormatter())
    if log is not None:
        node = os.environ.get("SLURMD_NODENAME") or socket.gethostname()
        logger.info("emdiffuse %s on node %s, process %d", __version__, node, os.getpid())


@contextmanager
def preserve_logger() -> Iterator[None]:
    """Undo `setup_logging` at the end of a block, so that a calling program keeps its own logging."""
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
def silence_logging() -> Iterator[None]:
    """Suppress all log messages."""
    previous_level = logging.root.manager.disable
    logging.disable()
    try:
        yield
    finally:
        logging.disable(previous_level)


def echo(text: str) -> None:
    """Print an answer that may name users' files."""
    print(escape_controls(text), flush=True)


def report_error(error: BaseException) -> None:
    """Report a user's mistake in one line: as ``error: ...`` on standard error, and in the log."""
    record = logger.makeRecord(logger.name, logging.ERROR, __file__, 0, printable(str(error)), (), None)
    for handler in logger.handlers:
        if isinstance(handler, logging.FileHandler):
            handler.handle(record)
        else:
            handler.filter(record)  # rewords the message; see `mentions.rewrite_messages`
    _, *others = error_sentences(error)
    text = format_errors([record.getMessage(), *others])
    print(wrap_line(text) if os.environ.get(BRIEF_VARIABLE) else text, file=sys.stderr)


def format_duration(seconds: float) -> str:
    """Return a duration in a suitable unit."""
    # Seconds are used below 90 s, minutes below 90 min, and hours below 48 h.
    for limit, unit_seconds, unit in ((90, 1, "s"), (90 * 60, 60, "min"), (48 * 3600, 3600, "h")):
        if seconds < limit:
            decimals = 1 if unit == "h" else 0
            return f"{max(seconds / unit_seconds, 1):.{decimals}f} {unit}"
    return f"{seconds / 86400:.1f} days"


def _describe_time_left(seconds: float) -> str:
    return f"{format_duration(seconds)} left" if math.isfinite(seconds) else "estimating the time"


def format_clock(seconds: float) -> str:
    """Return a duration as m:ss or h:mm:ss."""
    minutes, second = divmod(round(seconds), 60)
    hours, minute = divmod(minutes, 60)
    return f"{hours}:{minute:02}:{second:02}" if hours else f"{minute}:{second:02}"


class WorkCancelled(Exception):
    """Raised by a progress callback to cancel work whose result is no longer needed."""


class Progress:
    """Thread-safe tracker of a task's progress.

    * total: the number of items.
    * label, unit: the name of the task and of one item.
    * done: the number of items that an earlier run finished, which do not enter the time estimate.
    * seconds: the task's time limit.
    * note: a file that receives the latest `Status`, for `emdiffuse progress`.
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
        self.completed = 0.0  # items done in this run, without the `initial` ones
        self.is_fractional = False
        self.start = self.last_line_time = time.monotonic()
        self._lock = threading.Lock()
        self._observer = getattr(_THREAD_STATE, "follower", None)
        self.bar = _ProgressBar(label)
        self._is_finished = False
        self._first_advance: tuple[float, float] | None = None  # its time, and what was completed by then

    def advance(self, items: float = 1) -> None:
        """Count items that are done, or a fraction of one."""
        with self._lock:
            self.completed += items
            self.is_fractional |= items != int(items)
            now = time.monotonic()

            # Estimate the time left from the rate so far. A time limit may end the task sooner.
            elapsed = max(now - self.start, 1e-9)
            pending = self.total - self.initial - self.completed
            finished = pending < 1e-6 * self.total  # allows for rounding in a sum of fractions
            fraction = 1.0 if finished else (self.initial + self.completed) / self.total
            estimate = 0 if finished else pending * self._seconds_per_item(now)
            seconds_left = max(min(estimate, self.seconds - elapsed), 0)
            is_time_limited = not finished and elapsed / self.seconds > fraction
            if is_time_limited:
                fraction = min(elapsed / self.seconds, 1.0)

            # Update the bar, and log a line if one is due.
            status = "done" if finished else _describe_time_left(seconds_left)
            if self.bar.enabled and elapsed >= BAR_DELAY_SECONDS:
                self.bar.show(fraction, status)
            if not self._is_finished and (finished or now - self.last_line_time >= LOG_INTERVAL_SECONDS):
                self.last_line_time = now
                self._is_finished = finished
                self._write_line(
                    fraction, seconds_left, status, show_count=not (is_time_limited or self.is_fractional)
                )
        if self._observer is not None:
            self._observer(self.label, fraction, seconds_left)

    def _seconds_per_item(self, now: float) -> float:
        """Return the time that an item takes; infinity while that is unknown.

        The first item also pays for the start, such as loading a model, so the rate is measured after it.
        """
        if self._first_advance is None:
            self._first_advance = (now, self.completed) if self.completed else None
            return math.inf
        first_time, first_items = self._first_advance
        seconds = now - first_time
        items = self.completed - first_items
        # Threads finish their first items together, so a short measurement would promise too much.
        is_long_enough = seconds >= min(first_time - self.start, LOG_INTERVAL_SECONDS)
        return seconds / items if items and is_long_enough else math.inf

    def _write_line(self, fraction: float, seconds_left: float, status: str, show_count: bool) -> None:
        """Write a line with the count or the percentage, unless a bar shows the same."""
        count = f"{self.initial + self.completed:.0f} of {plural(self.total, self.unit)}"
        amount = count if show_count else f"{fraction:.0%}"
        text = f"{self.label}: {amount}, {status}"
        has_estimate = math.isfinite(seconds_left) and not self._is_finished
        latest = Status(self.label, fraction, seconds_left if has_estimate else None)
        if self.note is not None:
            latest.write(self.note)
        # `share` lets `emdiffuse enhance` hide finished steps, and `status` goes to the log's status file.
        extra = {"share": fraction, "status": latest}
        record = logger.makeRecord(logger.name, logging.INFO, __file__, 0, text, (), None, extra=extra)
        for handler in logger.handlers:
            is_replaced_by_bar = self.bar.enabled and not isinstance(handler, logging.FileHandler)
            if record.levelno >= handler.level and not is_replaced_by_bar:
                handler.handle(record)


def progress[Item](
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
ProgressObserver = Callable[[str, float, float], None]


@contextmanager
def observe_progress(observer: ProgressObserver) -> Iterator[None]:
    """Report the progress of tasks started in this thread to a callback, which may raise to cancel them.

    It receives the label, the completed fraction and the remaining seconds (infinite until they are
    known), from any thread.
    """
    _THREAD_STATE.follower = observer
    try:
        yield
    finally:
        del _THREAD_STATE.follower
