"""Tell from their directory entries whether files may have changed, without reading them."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.provenance import digest


def fingerprint_files(paths: Sequence[Path]) -> str:
    """Return a fingerprint of the directory entries of files and folders."""
    statuses = {str(file): stat_file(file) for path in paths for file in files_in(path)}
    return digest({name: (s.st_size, s.st_mtime_ns, s.st_ctime_ns) for name, s in statuses.items()})


def files_in(path: Path) -> Iterator[Path]:
    """Yield a file, or all files in a folder."""
    if path.is_dir():
        yield from (file for file in path.rglob("*") if file.is_file())
    else:
        yield path


def stat_file(file: Path) -> os.stat_result:
    """Return the directory entry of a file."""
    try:
        return file.stat()
    except OSError as error:
        raise unreadable_error(file, error) from None


def unreadable_error(file: Path, error: OSError) -> DataError:
    """Return the error for a file that cannot be read."""
    return DataError(f"{file}: cannot be read ({error.strerror}); check the file and its permissions")


def total_bytes(path: Path) -> int:
    """Return the size of a file, or that of all files in a folder."""
    return sum(file.stat().st_size for file in files_in(path))
