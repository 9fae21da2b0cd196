"""A replacement gets the permissions of what it replaces, and is no easier to read while it is written.

The *permissions* of a path are its mode, its group and its access control list. A new output follows the
user's umask. The owner can always write into our folders, since they could otherwise not be moved.
"""

import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

MAX_STEM_LENGTH = 60
"""Characters of a name that can be extended, even if each takes four of the 255 bytes that are allowed."""


def copy_permissions(earlier: Path, new: Path) -> None:
    """Give a file or a folder the permissions of another."""
    wanted = earlier.stat()
    present = new.stat()
    mode = stat.S_IMODE(wanted.st_mode) | (stat.S_IRWXU if new.is_dir() else 0)
    if present.st_gid != wanted.st_gid:
        try:
            os.chown(new, -1, wanted.st_gid)
        except OSError:  # the user is no member of that group, and their own must not get its rights
            mode &= ~stat.S_IRWXG
    with suppress(PermissionError):  # some network drives have no permissions
        shutil.copystat(earlier, new)  # for the access control list; it also copies the times
        os.utime(new, ns=(present.st_atime_ns, present.st_mtime_ns))
        new.chmod(mode)


def copy_permissions_within(earlier: Path, new: Path) -> None:
    """Give the contents of a folder the permissions of their namesakes in another.

    A path without a namesake, such as an additional slice, follows the previous one of its kind.
    """
    examples: dict[bool, Path] = {}
    for path in sorted(new.rglob("*")):
        namesake = earlier / path.relative_to(new)
        if namesake.exists():
            examples[namesake.is_dir()] = namesake
        if example := examples.get(path.is_dir()):
            copy_permissions(example, path)


def hide_like(output: Path, work: Path) -> None:
    """Close a temporary file or folder to all who may not read the output that is about to be replaced."""
    with suppress(OSError):  # there is no such output, or the folder is a colleague's
        earlier = output.stat()
        present = work.stat()
        if earlier.st_mode & stat.S_IROTH:
            return
        has_same_readers = earlier.st_mode & stat.S_IRGRP and earlier.st_gid == present.st_gid
        closed = stat.S_IRWXO if has_same_readers else stat.S_IRWXO | stat.S_IRWXG
        work.chmod(stat.S_IMODE(present.st_mode) & ~closed)


@contextmanager
def writable(file: Path) -> Iterator[None]:
    """Let the owner finish a file that has inherited a write protection."""
    mode = stat.S_IMODE(file.stat().st_mode)
    if mode & stat.S_IWUSR:
        yield
        return
    file.chmod(mode | stat.S_IWUSR)
    try:
        yield
    finally:
        file.chmod(mode)


def placeholder_of(file: Path) -> Path:
    """Return the empty, hidden file that holds the permissions of an output while that is deleted."""
    return file.with_name(f".{file.name[:MAX_STEM_LENGTH]}.permissions")


def remember_permissions(file: Path) -> None:
    """Leave a placeholder for a file that another program will delete, if a new one would differ from it."""
    placeholder = placeholder_of(file)
    placeholder.unlink(missing_ok=True)
    placeholder.touch()
    own, usual = file.stat(), placeholder.stat()
    if (own.st_mode, own.st_gid) == (usual.st_mode, usual.st_gid):
        placeholder.unlink()
    else:
        copy_permissions(file, placeholder)


def remove_until_rewritten(file: Path) -> None:
    """Delete a file, if it exists, so that the next one of its name gets its permissions."""
    with suppress(FileNotFoundError):  # another worker may be faster
        if file.exists():
            remember_permissions(file)
            file.unlink()
