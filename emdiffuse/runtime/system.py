"""Differences between operating systems that no library hides for us."""

import ctypes
import errno
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any

WINDOWS = sys.platform == "win32"
SEPARATORS = "/\\" if WINDOWS else "/"
NO_WORKFLOW_MESSAGE = "the Snakemake workflow does not run on Windows; run it on Linux or macOS, or in WSL"
MAX_PATH_LENGTH = 259
"""Characters of the longest path that Windows accepts, unless long paths are enabled."""
AT_FDCWD = -100
"""The constant of Linux for paths that are relative to the working directory."""
RENAME_EXCHANGE = 2
"""The flag of Linux with which renameat2 exchanges two paths."""
COPYFILE_ACL = 1
"""The flag of macOS with which copyfile copies only the access control list."""
DACL_SECURITY_INFORMATION = 4
"""The flag of Windows for the part of a security descriptor that is the access control list."""


def as_posix(path: str) -> str:
    """Return the text of a path or URL with forward slashes, which Windows accepts too."""
    return path.replace(os.sep, "/")


def c_function(name: str) -> Any:
    """Return a function of the Unix C library, or None if this system lacks it."""
    return None if WINDOWS else getattr(ctypes.CDLL(None, use_errno=True), name, None)


def exchange_paths(first: Path, second: Path) -> bool:
    """Exchange two paths atomically; return False if the system or the file system cannot do so."""
    renameat2 = c_function("renameat2")
    if renameat2 is None:
        return False
    if renameat2(AT_FDCWD, os.fsencode(first), AT_FDCWD, os.fsencode(second), RENAME_EXCHANGE) == 0:
        return True
    code = ctypes.get_errno()
    if code not in (errno.ENOSYS, errno.EINVAL, errno.ENOTSUP):
        raise OSError(code, os.strerror(code), str(second))
    return False


def copy_access_list(source: Path, target: Path) -> None:
    """Copy the access control list of a path, if that is possible; its mode and times may go with it."""
    if sys.platform == "linux":  # the target's own lists would stay if the source has none
        for attribute in ("system.posix_acl_access", "system.posix_acl_default"):
            with suppress(OSError):
                os.removexattr(target, attribute)
    with suppress(OSError):
        shutil.copystat(source, target)  # this includes the list only on Linux
    if sys.platform == "darwin":
        c_function("copyfile")(os.fsencode(source), os.fsencode(target), None, COPYFILE_ACL)
    elif sys.platform == "win32":
        security = ctypes.windll.advapi32
        size = ctypes.c_ulong()
        security.GetFileSecurityW(str(source), DACL_SECURITY_INFORMATION, None, 0, ctypes.byref(size))
        descriptor = ctypes.create_string_buffer(size.value)
        if security.GetFileSecurityW(
            str(source), DACL_SECURITY_INFORMATION, descriptor, size, ctypes.byref(size)
        ):
            security.SetFileSecurityW(str(target), DACL_SECURITY_INFORMATION, descriptor)


def lock_descriptor(descriptor: int, wait: bool, shared: bool = False) -> None:
    """Lock an open file; unless `wait` is set, raise `BlockingIOError` if another process holds the lock.

    NFS grants only a `shared` lock on a file that is open for reading. On Windows, every lock is exclusive.
    """
    if sys.platform == "win32":
        import filelock

        if not filelock.lock_descriptor(descriptor, blocking=wait):
            raise BlockingIOError(errno.EAGAIN, "locked by another process")
    else:
        # filelock would poll, and container images for GPUs often have a version without `lock_descriptor`.
        import fcntl

        mode = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
        fcntl.flock(descriptor, mode if wait else mode | fcntl.LOCK_NB)


def system_errno(code: int) -> int:
    """Return the errno for an error code of the system, as libraries in C++ and Rust report it."""
    return OSError(code, "", None, code).errno or 0  # only Windows uses the last argument


def is_path_too_long(path: Path | str, extra: int = 0) -> bool:
    """Return whether a path, with `extra` more characters, would exceed the limit of Windows."""
    return _has_path_limit() and len(os.path.abspath(path)) + extra > MAX_PATH_LENGTH  # noqa: PTH100 (collapses `..`)


@cache
def _has_path_limit() -> bool:
    if sys.platform != "win32":
        return False
    import winreg

    try:
        with winreg.OpenKey(winreg.HKEY_LOCAL_MACHINE, r"SYSTEM\CurrentControlSet\Control\FileSystem") as key:
            return not winreg.QueryValueEx(key, "LongPathsEnabled")[0]
    except OSError:
        return True


def command_arguments() -> list[str]:
    """Return the arguments of this program, with ``~`` expanded where the shell does not do so."""
    return [os.path.expanduser(text) if WINDOWS else text for text in sys.argv[1:]]  # noqa: PTH111 (keeps URLs)


def shell_command(words: Iterable[str]) -> str:
    """Return a command as it is typed in this system's shell."""
    return subprocess.list2cmdline(words) if WINDOWS else shlex.join(words)


def prepare_console() -> None:
    """Escape the characters that the code page of a console or a pipe lacks, instead of failing."""
    if reconfigure := getattr(sys.stdout, "reconfigure", None):  # a notebook's stream has none
        reconfigure(errors="surrogateescape" if sys.stdout.encoding == "utf-8" else "backslashreplace")
