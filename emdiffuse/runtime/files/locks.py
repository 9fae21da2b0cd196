"""Locks that end with the process that holds them, if the file system supports them.

Conventions
-----------
* Some network shares have no locks, and on others a lock is seen only on its own node. Locks therefore only
  save duplicated work: no result depends on them, and nothing is removed because a lock is free.
* On Windows, no other process can read a locked file, and the folder that contains it cannot be renamed.
"""

import contextlib
import errno
import logging
import os
from collections.abc import Iterator
from pathlib import Path
from typing import IO, Any

from emdiffuse.runtime.files.moving import retry_while_denied
from emdiffuse.runtime.system import lock_descriptor

ENOTSUPP = 524
"""A code of the Linux kernel that Python does not name; Cray's file systems answer locks with it."""
LOCKS_UNSUPPORTED = (errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP, errno.ENOTSUP, ENOTSUPP, errno.EINVAL)
_warned_purposes: set[str] = set()
logger = logging.getLogger(__name__)


def lock(file: IO[Any], purpose: str, wait: bool = False) -> bool:
    """Lock an open file until it is closed; return False if the file system has no locks.

    Unless `wait` is set, raises `BlockingIOError` if another process holds the lock.
    """
    try:
        lock_descriptor(file.fileno(), wait)
    except OSError as error:
        if error.errno not in LOCKS_UNSUPPORTED:
            raise
        if purpose not in _warned_purposes:
            _warned_purposes.add(purpose)
            logger.warning(
                "this file system has no locks (%s), so jobs that run at once may repeat work (%s)",
                error.strerror,
                purpose,
            )
        return False
    return True


@contextlib.contextmanager
def lock_file(path: Path, purpose: str, wait: bool = False) -> Iterator[bool]:
    """Create a file, `lock` it, and remove it at the end; yield whether the file system has locks."""
    while True:
        # Windows denies access to a file that is being deleted.
        with retry_while_denied(lambda: path.open("ab")) as file:
            locked = lock(file, purpose, wait=wait)
            if locked and not _is_still_at_path(file, path):  # the previous holder has removed it
                continue
            try:
                yield locked
            finally:
                _unlink_and_close(file, path)
            return


def _is_still_at_path(file: IO[Any], path: Path) -> bool:
    try:
        return os.path.samestat(os.fstat(file.fileno()), path.stat())
    except FileNotFoundError:
        return False


def _unlink_and_close(file: IO[Any], path: Path) -> None:
    """Remove a lock file in such a way that no two processes can hold the locks of two files at one path."""
    try:
        path.unlink(missing_ok=True)
    except OSError:  # Windows removes only files that are not open, which also makes this safe
        file.close()
        with contextlib.suppress(OSError):
            path.unlink()
