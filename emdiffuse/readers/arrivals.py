"""Tell which files of a stack have arrived, while the microscope goes on writing.

Only a project waits for the others, because its next run takes them. It asks at every start, so only the
latest files are opened. Everything else reads all files, and fails on an incomplete one.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from itertools import pairwise
from pathlib import Path

from emdiffuse.config.reading import ALL_CHANNELS, Reading
from emdiffuse.readers import open_stack
from emdiffuse.readers.names import Numbered, number_slices, usual_step
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.progress import silenced

WRITING_SECONDS = 3600
"""After so long, an unreadable file is damaged, and one that is absent before another is lost."""
MAX_COMPLETE = 16
"""The search for incomplete files, from the latest one backwards, ends after so many complete ones."""
LAST_COMPLETE = Path()
"""Makes `ending_at` end each stack where a project would."""

_last_file: ContextVar[Path | None] = ContextVar("last_file", default=None)


@contextmanager
def ending_at(last: Path | str | None) -> Iterator[None]:
    """Ignore the files that follow the `last` one in its stack, so that several jobs see the same slices."""
    token = _last_file.set(Path(last) if last else None)
    try:
        yield
    finally:
        _last_file.reset(token)


def arrived_files(source: str, files: list[Path], reading: Reading) -> list[Path]:
    """Return the `files` of a source, without those that `ending_at` excludes."""
    last = _last_file.get()
    later = []
    if last == LAST_COMPLETE and (later := waiting_files(source, files, reading)):
        warn_once("%s", describe_waiting(later))
    elif last in files and (ordered := list(in_order(source, files))):
        later = ordered[ordered.index(last) + 1 :]
    return sorted(set(files).difference(later))


def waiting_files(
    source: str,
    files: Sequence[Path],
    reading: Reading,
    is_converted: Callable[[Path], bool] = lambda _: False,
    early: Sequence[Path] = (),
) -> list[Path]:
    """Return the first new file of a stack that is incomplete or `early`, and all that follow it."""
    ordered = list(in_order(source, files))
    held = [file for file in (*early, *_incomplete_files(ordered, reading)) if not is_converted(file)]
    first = min(map(ordered.index, held), default=0)
    if not first or any(map(is_converted, ordered[first:])):
        return []

    # The earlier files must be readable, or else the fault is in the settings, and must still form a stack.
    previous = ordered[first - 1]
    has_stack = is_converted(previous) or first * readable_slices(previous, reading) > 1
    return ordered[first:] if has_stack else []


def recent_gaps(source: str, files: Sequence[Path], reading: Reading) -> Iterator[tuple[Path, Path]]:
    """Yield the files before and after each gap in the numbers that may yet be closed."""
    numbers = in_order(source, files)
    step = reading.step or usual_step(list(numbers.values()))
    for before, after in pairwise(numbers):
        distance = numbers[after] - numbers[before]
        # The name of a file with several slices may have the number of its first, or of its last.
        depths = (readable_slices(file, reading) for file in (before, after))
        if distance > step and _is_recent(after) and distance not in depths:
            yield before, after


def describe_waiting(files: Sequence[Path]) -> str:
    """Return the warning about some `waiting_files`."""
    others = f", as do the {len(files) - 1} after it" if files[1:] else ""
    return f"{files[0]}: this file is incomplete or follows a gap, so it waits for the next run{others}"


def in_order(source: str, files: Sequence[Path]) -> Numbered:
    """Return the files of a stack from first to last with their numbers; none if the names give no order."""
    if len(files) > 1:
        with suppress(DataError), silenced():
            return number_slices(source, files)
    return {}


def _is_recent(file: Path) -> bool:
    return time.time() - file.stat().st_mtime <= WRITING_SECONDS


def _incomplete_files(files: Sequence[Path], reading: Reading) -> Iterator[Path]:
    """Yield those of the latest files that cannot be read to their end."""
    complete = 0
    for file in sorted(files, key=os.path.getmtime)[::-1]:
        if complete == MAX_COMPLETE or not _is_recent(file):
            return
        if readable_slices(file, reading):
            complete += 1
        else:
            yield file


def readable_slices(file: Path | str, reading: Reading) -> int:
    """Return the number of slices in one file of a stack; 0 if it cannot be read to its end."""
    channel = 0 if reading.channel == ALL_CHANNELS else reading.channel
    reading = reading.but(channel=channel, step=None)
    with suppress(EmdiffuseError), silenced(), closing(open_stack(file, reading)) as source:
        source.masked = True  # NaN is no sign of an unfinished file
        source.require_chunks(reading.missing_chunks == "fill")
        source.require_last_row()
        return source.shape[0]
    return 0
