"""Tell which files of a stack have arrived, while the microscope goes on writing.

The workflow asks at every start, so a file is opened only if it is recent.
"""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from contextvars import ContextVar
from pathlib import Path

from emdiffuse.config.reading import ALL_CHANNELS, Reading
from emdiffuse.config.sources import kind_of
from emdiffuse.readers.names import sort_slices
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.progress import silenced

WRITING_SECONDS = 3600
"""An unreadable file that has not changed for this long is damaged, and no longer being written."""
UNFINISHED = "this last file is incomplete, so it is left out; start again when it has been written"

_last_file: ContextVar[Path | None] = ContextVar("last_file", default=None)


@contextmanager
def ending_at(last: Path | str | None) -> Iterator[None]:
    """Ignore the files that follow the `last` one in its stack, so that several jobs see the same slices."""
    token = _last_file.set(Path(last) if last else None)
    try:
        yield
    finally:
        _last_file.reset(token)


def arrived_files(source: str, files: list[Path], reading: Reading) -> tuple[list[Path], Path | None]:
    """Return those `files` of a source that are to be read, and a last one that is still being written."""
    ordered = in_order(source, files)
    last = _last_file.get()
    if last in ordered:
        later = set(ordered[ordered.index(last) + 1 :])
        return [file for file in files if file not in later], None
    if len(ordered) > 1 and _last_is_unfinished(ordered, reading):
        return [file for file in files if file != ordered[-1]], ordered[-1]
    return files, None


def in_order(source: str, files: Sequence[Path]) -> list[Path]:
    """Return the files of a stack from first to last, or none if their names give no order."""
    if len(files) > 1:
        with suppress(DataError), silenced():
            return list(filter(None, sort_slices(source, files, repair=True)))
    return []


def _last_is_unfinished(files: Sequence[Path], reading: Reading) -> bool:
    *earlier, last = files
    is_recent = time.time() - last.stat().st_mtime < WRITING_SECONDS
    if not is_recent or _readable_slices(last, reading):
        return False
    # The others must be readable, or else the fault is in the settings, and they must still form a stack.
    return len(earlier) * _readable_slices(earlier[-1], reading) > 1


def _readable_slices(file: Path, reading: Reading) -> int:
    """Return the number of slices in a file; 0 if it cannot be read to its end."""
    from emdiffuse.readers.contents import Location
    from emdiffuse.readers.selection import open_location

    location = Location(str(file), str(file), kind_of(file.name), "", reading.raw)
    if reading.channel == ALL_CHANNELS:
        reading = reading.but(channel=0)
    with suppress(EmdiffuseError), silenced(), closing(open_location(location, reading)) as source:
        source.masked = True  # NaN is no sign of an unfinished file
        depth, height, _ = source.shape
        source.read(depth - 1, depth, slice(height - 1, height))
        return depth
    return 0
