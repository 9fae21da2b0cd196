"""Name temporary files after their writers, and remove those that killed processes left behind.

A temporary file or folder is called ``.NAME.partial-TOKEN``, where the token names the machine and the
process. A free lock would not prove that its writer has ended, because locks may be local to a node. What
another machine left is therefore removed only after it has not changed for `ABANDONED_SECONDS`.
"""

import contextlib
import hashlib
import os
import platform
import re
import secrets
import time
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from emdiffuse.runtime.files.moving import remove

ABANDONED_SECONDS = 7 * 24 * 3600
"""Age at which a temporary file of another machine is removed; its process cannot be asked."""
TEMPORARY_PATTERN = ".*.partial-*"
"""Pattern that matches the names of all temporary files and folders."""
_tokens_in_use: set[str] = set()


@contextlib.contextmanager
def temporary_name(name: str) -> Iterator[str]:
    """Yield a new name for a temporary version of a file, which counts as in use within the block."""
    # Hexadecimal digits: 6 for the machine, 6 random ones, and then the process id.
    token = f"{_machine_id()}{secrets.token_hex(3)}{os.getpid():x}"
    _tokens_in_use.add(token)
    try:
        yield f".{name}.partial-{token}"
    finally:
        _tokens_in_use.discard(token)


def remove_leftovers(folder: Path, name: str | None = None) -> None:
    """Remove what killed processes left in a folder: of all outputs, or of the one called `name`."""
    pattern = re.compile(r"\.(?P<name>.+)\.partial-(?P<token>[0-9a-f]{8,20})")
    # Names are matched before paths are made, since this runs for each of the many records in a folder.
    for entry in os.listdir(folder):  # noqa: PTH208
        match = pattern.fullmatch(entry)
        if match is None or name not in (None, match["name"]):
            continue
        path = folder / match[0]
        if not path.is_symlink():
            with contextlib.suppress(OSError):
                if _writer_has_ended(match["token"]) or _is_abandoned(path):
                    remove(path)


@cache
def _machine_id() -> str:
    """Return six digits that identify the machine, or the container if that numbers its own processes."""
    name = platform.node()
    with contextlib.suppress(OSError):
        name += str(Path("/proc/self/ns/pid").readlink())
    return hashlib.sha256(os.fsencode(name)).hexdigest()[:6]


def _writer_has_ended(token: str) -> bool:
    """Return whether the writer that a token names is known to have ended."""
    machine = token[:6]
    hex_pid = token[12:]  # after the 6 random digits; see `temporary_name`
    if machine != _machine_id() or not hex_pid:
        return False
    if int(hex_pid, 16) == os.getpid():
        return token not in _tokens_in_use
    import psutil

    try:
        return bool(psutil.Process(int(hex_pid, 16)).status() == psutil.STATUS_ZOMBIE)
    except psutil.Error as error:
        return isinstance(error, psutil.NoSuchProcess)


def _is_abandoned(path: Path) -> bool:
    cutoff_time = time.time() - ABANDONED_SECONDS
    return path.stat().st_mtime < cutoff_time and all(
        file.lstat().st_mtime < cutoff_time for file in path.rglob("*")
    )
