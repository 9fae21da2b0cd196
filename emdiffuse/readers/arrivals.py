"""Determine which files of a stack are complete while the microscope is still writing.

A file is *incomplete* if it cannot be read to its end. It is *early* if it follows a gap in the slice numbers
that a later file may still close. Such a file and all after it are *deferred*: left out of the current run.

Only a project (a Snakemake workflow) defers files, because its next run picks them up. It checks at every
start, so it opens only the latest files. All other commands read every file, and fail on an incomplete one.
"""

import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from itertools import pairwise
from pathlib import Path

from emdiffuse.config.reading import ALL_CHANNELS, Reading
from emdiffuse.readers.files import locate, open_file
from emdiffuse.readers.names import FileNumbers, number_slices, usual_step
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.progress import silence_logging

MAX_WRITING_SECONDS = 3600
"""Age after which an unreadable file counts as damaged, and a gap before a file as permanent."""
MAX_COMPLETE_FILES = 16
"""The search for incomplete files goes from new to old, and stops after this many complete ones."""
LAST_COMPLETE = Path()
"""Sentinel for `stacks_ending_at`: end each stack before its `waiting_files`, as a project does."""

_last_file: ContextVar[Path | None] = ContextVar("last_file", default=None)


@contextmanager
def stacks_ending_at(last: Path | str | None) -> Iterator[None]:
    """Ignore the files of a stack after the given one, so that several jobs see the same slices."""
    with _last_file.set(Path(last) if last else None):
        yield


def arrived_files(source: str, files: list[Path], reading: Reading) -> list[Path]:
    """Return the files of a source, without those that `stacks_ending_at` excludes."""
    last = _last_file.get()
    excluded = []
    if last == LAST_COMPLETE and (excluded := waiting_files(source, files, reading)):
        warn_once("%s", describe_waiting(excluded), stored=False)
    elif last in files and (ordered := list(ordered_files(source, files))):
        excluded = ordered[ordered.index(last) + 1 :]
    return sorted(set(files).difference(excluded))


def waiting_files(
    source: str,
    files: Sequence[Path],
    reading: Reading,
    is_converted: Callable[[Path], bool] = lambda _: False,
    early: Sequence[Path] = (),
) -> list[Path]:
    """Return the files to defer: the first new one that is incomplete or early, and all that follow it.

    * is_converted: returns whether an earlier run has already converted a file.
    * early: files that arrived before their predecessors; see `recent_gaps`.
    """
    ordered = list(ordered_files(source, files))
    deferred = [file for file in (*early, *_incomplete_files(ordered, reading)) if not is_converted(file)]
    first = min((ordered.index(file) for file in deferred), default=0)
    # Defer nothing if no file would be left, or if that would drop a file that is already converted.
    if not first or any(is_converted(file) for file in ordered[first:]):
        return []

    # The files before it must still form a stack of at least two slices. If they are unreadable too, the
    # fault is in the settings, and waiting would not help.
    previous = ordered[first - 1]
    has_stack = is_converted(previous) or first * count_readable_slices(previous, reading) > 1
    return ordered[first:] if has_stack else []


def recent_gaps(source: str, files: Sequence[Path], reading: Reading) -> Iterator[tuple[Path, Path]]:
    """Yield the files before and after each gap in the numbers that may yet be closed."""
    numbers = ordered_files(source, files)
    step = reading.step or usual_step(list(numbers.values()))
    for before, after in pairwise(numbers):
        distance = numbers[after] - numbers[before]
        # A file with several slices may be named after its first or its last slice. So there is no gap if the
        # numbers differ by the depth of either file.
        depths = (count_readable_slices(file, reading) for file in (before, after))
        if distance > step and _is_recent(after) and distance not in depths:
            yield before, after


def describe_waiting(files: Sequence[Path]) -> str:
    """Return the warning that lists the result of `waiting_files`."""
    others = f", as do the {len(files) - 1} after it" if files[1:] else ""
    return f"{files[0]}: this file is incomplete or follows a gap, so it waits for the next run{others}"


def ordered_files(source: str, files: Sequence[Path]) -> FileNumbers:
    """Return the files of a stack from first to last with their numbers; none if the names give no order."""
    if len(files) > 1:
        with suppress(DataError), silence_logging():
            return number_slices(source, files)
    return {}


def _is_recent(file: Path) -> bool:
    return time.time() - file.stat().st_mtime <= MAX_WRITING_SECONDS


def _incomplete_files(files: Sequence[Path], reading: Reading) -> Iterator[Path]:
    """Yield those of the latest files that cannot be read to their end."""
    complete_count = 0
    for file in sorted(files, key=os.path.getmtime)[::-1]:
        if complete_count == MAX_COMPLETE_FILES or not _is_recent(file):
            return
        if count_readable_slices(file, reading):
            complete_count += 1
        else:
            yield file


def count_readable_slices(file: Path | str, reading: Reading) -> int:
    """Return the number of slices in one file of a stack; 0 if it cannot be read to its end."""
    channel = 0 if reading.channel == ALL_CHANNELS else reading.channel
    reading = reading.but(channel=channel, step=None)
    with (
        suppress(EmdiffuseError),
        silence_logging(),
        closing(open_file(locate(file, reading), reading)) as source,
    ):
        source.masked = True  # NaN is no sign of an unfinished file
        source.require_chunks(fill=reading.missing_chunks == "fill")
        source.require_last_row()
        return source.shape[0]
    return 0
