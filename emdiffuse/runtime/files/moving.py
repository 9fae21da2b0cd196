"""Move and remove files that other programs may have open.

Windows, also as seen from WSL or through a network share, refuses to rename or delete a file that is open, or
a folder that contains one. Virus scanners, indexers and previews open new files for a moment, so we retry.
Even if a reader allows the deletion, the file stays in its folder until it is closed, as it does on NFS.
"""

import contextlib
import errno
import os
import secrets
import shutil
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path

from emdiffuse.runtime.errors import InUseError

RETRY_DELAY_SECONDS = (0.01, 0.05, 0.2, 0.5, 1.0, 2.0)
"""Seconds before each retry."""


def retry_while_denied[Result](action: Callable[[], Result]) -> Result:
    """Call a function, and call it again for a few seconds while access is denied."""
    for pause in RETRY_DELAY_SECONDS:
        with contextlib.suppress(PermissionError):
            return action()
        time.sleep(pause)
    return action()


def move(source: Path, target: Path, output: Path | None = None) -> None:
    """Rename a file or folder, replacing a file; an `InUseError` names `output`, by default the target."""
    try:
        retry_while_denied(lambda: source.replace(target))
    except PermissionError:
        raise InUseError(output or target) from None


def remove(path: Path) -> None:
    """Remove a file, or a folder with its content, if it exists."""

    def attempt() -> None:
        if path.is_dir() and not path.is_symlink():
            _remove_folder(path)
        else:
            path.unlink(missing_ok=True)

    retry_while_denied(attempt)


def _remove_folder(folder: Path) -> None:
    """Remove a folder; a deleted file that is still open in it counts as denied access."""
    try:
        shutil.rmtree(folder)
    except OSError as error:
        if error.errno in (errno.ENOTEMPTY, errno.EBUSY):
            raise PermissionError(errno.EACCES, error.strerror, error.filename) from error
        raise


def discard(folder: Path) -> None:
    """Remove a folder in which other processes may still write: for them, it is gone all at once."""
    renamed = folder.with_name(f"discarded-{secrets.token_hex(4)}")
    with contextlib.suppress(FileNotFoundError):
        move(folder, renamed, output=folder)
    shutil.rmtree(renamed, ignore_errors=True)


def move_aside(path: Path, folder: Path | None = None) -> Path:
    """Rename a path to ``NAME-earlier-1``, or the next free number, in its own `folder` or another."""
    aside = earlier_name(folder / path.name if folder else path)
    move(path, aside, output=path)
    return aside


def earlier_name(path: Path) -> Path:
    """Return the unused path at which an earlier output is kept."""
    return unused_name(path if path.name else path.resolve(), tag="-earlier", first=1)


def unused_name(path: Path, tag: str = "", first: int = 2) -> Path:
    """Return the first unused path of ``scan-2.ome.tif``, ``scan-3.ome.tif``, and so on."""
    extension = "".join(path.suffixes[-2:] if path.stem.endswith(".ome") else path.suffixes[-1:])
    paths = (
        path.with_name(f"{path.name.removesuffix(extension)}{tag}-{number}{extension}")
        for number in count(first)
    )
    return next(candidate for candidate in paths if not os.path.lexists(candidate))
