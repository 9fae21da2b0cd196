"""A replacement gets the permissions of what it replaces, and is no easier to read while it is written.

The *permissions* of a path are its mode, its group and its access control list. A new output follows the
user's umask. The owner can always write into our folders, since they could otherwise not be moved.

Some network shares refuse every change of a mode. Work goes on there, as long as nothing gains readers.
"""

import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from emdiffuse.runtime.errors import AccessError
from emdiffuse.runtime.files.leftovers import temporary_name
from emdiffuse.runtime.system import copy_access_list

MAX_STEM_LENGTH = 60
"""Characters of a name that can be extended, even if each takes four of the 255 bytes that are allowed."""


def set_mode(path: Path, mode: int) -> None:
    """Change the mode of a path; where that is refused, only make sure that it has no further readers."""
    with suppress(OSError):
        path.chmod(mode)
        return
    if _has_further_readers(path, mode):
        with temporary_name(path.name[:MAX_STEM_LENGTH]) as name:
            _create_again(path, mode, path.with_name(name))
    if _has_further_readers(path, mode):
        raise AccessError(
            f"{path.parent}: this drive would let others read the replacement of a private output; choose "
            "another place for it, or remove the earlier output"
        )


def _has_further_readers(path: Path, mode: int) -> bool:
    reading = stat.S_IRGRP | stat.S_IROTH
    if path.is_dir():  # a user who may enter it can read any file whose name is known
        reading |= stat.S_IXGRP | stat.S_IXOTH
    return bool(path.stat().st_mode & reading & ~mode)


def _create_again(path: Path, mode: int, fresh: Path) -> None:
    """Replace a path by one with the same content, which is created at `fresh` with a mode."""
    present = path.stat()
    if path.is_dir():
        fresh.mkdir(mode | stat.S_IRWXU)
    else:
        fresh.touch(mode | stat.S_IWUSR)
    if fresh.stat().st_gid != present.st_gid:
        os.chown(fresh, -1, present.st_gid)
    if path.is_dir():
        for entry in list(path.iterdir()):
            entry.rename(fresh / entry.name)
    else:
        shutil.copyfile(path, fresh)
    _set_times(fresh, present)
    fresh.replace(path)


def _set_times(path: Path, times: os.stat_result) -> None:
    with suppress(OSError):  # a share that refuses modes may refuse times too
        os.utime(path, ns=(times.st_atime_ns, times.st_mtime_ns))


def copy_file(source: Path, target: Path) -> None:
    """Copy a file with its permissions and its times."""
    shutil.copyfile(source, target)
    copy_permissions(source, target)
    _set_times(target, source.stat())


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
    copy_access_list(earlier, new)
    _set_times(new, present)
    set_mode(new, mode)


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


def give_new_permissions(path: Path) -> None:
    """Give a hard link, or a folder of them, the permissions that new files and folders get beside it.

    These follow from the umask, and from the setgid bit and the default access control list of the parent.
    """
    with temporary_name("example") as name:
        folder = path.with_name(name)
        file = folder / "file"
        folder.mkdir()
        file.touch()
        for entry in (path, *path.rglob("*")):
            if not entry.is_symlink():
                copy_permissions(folder if entry.is_dir() else file, entry)
        shutil.rmtree(folder)


def hide_like(output: Path, work: Path) -> None:
    """Close a temporary file or folder to all who may not read the output that is about to be replaced."""
    with suppress(OSError):  # there is no such output
        earlier = output.stat()
        present = work.stat()
        if earlier.st_mode & stat.S_IROTH or _is_a_colleagues(work):
            return
        has_same_readers = earlier.st_mode & stat.S_IRGRP and earlier.st_gid == present.st_gid
        closed = stat.S_IRWXO if has_same_readers else stat.S_IRWXO | stat.S_IRWXG
        set_mode(work, stat.S_IMODE(present.st_mode) & ~closed)


def _is_a_colleagues(path: Path) -> bool:
    return hasattr(os, "geteuid") and os.geteuid() not in (0, path.stat().st_uid)


@contextmanager
def writable(file: Path) -> Iterator[None]:
    """Let the owner finish a file that has inherited a write protection."""
    mode = stat.S_IMODE(file.stat().st_mode)
    if mode & stat.S_IWUSR:
        yield
        return
    set_mode(file, mode | stat.S_IWUSR)
    try:
        yield
    finally:
        set_mode(file, mode)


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
