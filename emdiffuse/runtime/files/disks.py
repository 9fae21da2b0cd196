"""Messages for failures of files and disks: the true cause, the disk, and the remedy."""

import errno
import os
import re
import shutil
import stat
from pathlib import Path

from emdiffuse.runtime import system
from emdiffuse.runtime.errors import AccessError, EmdiffuseError

DISK_FULL_ERRNOS = (errno.ENOSPC, errno.EDQUOT)
MIN_FREE_BYTES = 2**20
"""A disk with fewer free bytes is full."""
TEMPORARY_NAME_LENGTH = 60
"""Characters that a temporary file may add to the path which an error names."""
LONG_PATH_MESSAGE = (
    f"its path is too long for Windows, which allows {system.MAX_PATH_LENGTH} characters, including those of "
    "hidden work folders; choose a folder with a shorter path, or enable long paths in Windows"
)
_REMEDIES = {
    errno.EMFILE: "allow more open files (`ulimit -n`)",
    errno.ENFILE: "close other programs, or raise the system's limit of open files",
    errno.ENOMEM: "free memory, or request more",
    errno.ENOENT: "check the path",
    errno.ENOTDIR: "check the path",
    errno.EISDIR: "give a file, not a folder",
    errno.EEXIST: "move the existing file, or choose another name",
    errno.EFBIG: "allow larger files (`ulimit -f`)",
    errno.EACCES: "close it in other programs, or check its permissions"
    if system.WINDOWS
    else "check its permissions",
    errno.EPERM: "check its permissions",
    errno.EROFS: "choose a writable location",
    errno.EIO: "check the disk or the network share",
    errno.ESTALE: "check the network share",
    errno.EINVAL: "check the name for characters that the file system forbids",
    errno.ENAMETOOLONG: "choose a shorter name",
}


def describe_failure(path: Path | str, action: str, code: int, message: str = "") -> str:
    """Return a message with the cause of a system failure and its remedy.

    * action: what could not be done to the file, such as "read" or "written".
    * code: the errno, or 0 if it is unknown.
    * message: the cause to report if the errno is unknown.
    """
    cause = os.strerror(code) if code else message or "the cause is unknown"
    if code in DISK_FULL_ERRNOS:
        file = Path(os.path.realpath(path))  # it need not exist, and may be reached through a link
        mount = next((folder for folder in (file, *file.parents) if os.path.ismount(folder)), file.anchor)
        return f"{path}: cannot be {action}: the disk at {mount} is full; free space there and start again"
    if code in (errno.ENOENT, errno.EINVAL) and system.is_path_too_long(path, TEMPORARY_NAME_LENGTH):
        return f"{path}: cannot be {action}: {LONG_PATH_MESSAGE}"
    remedy = _REMEDIES.get(code, "check the disk")
    reassurance = "; nothing was deleted" if action == "read" else ""
    return f"{path}: cannot be {action}: {cause}{reassurance}; {remedy}, and start again"


def as_user_error(error: BaseException) -> EmdiffuseError | None:
    """Convert an expected failure to a one-sentence error; return None for what may be a bug.

    Expected failures are user errors and those of the operating system, such as a full disk.
    """
    if isinstance(error, EmdiffuseError):
        return error
    if isinstance(error, MemoryError):
        return AccessError(
            "there is not enough memory; free some, request more, or use smaller tiles or blocks"
        )
    if isinstance(error, UnicodeEncodeError):
        return AccessError(
            f"{error.object!r}: this name is not valid text (UTF-8), which libraries need; rename it"
        )
    if isinstance(error, OSError) and error.errno is not None:
        has_remedy = error.errno in (*_REMEDIES, *DISK_FULL_ERRNOS) and error.errno != errno.EINVAL
        if has_remedy or error.filename is not None:
            path = os.fsdecode(error.filename) if isinstance(error.filename, str | bytes) else "a file"
            action = "written" if error.errno in (*DISK_FULL_ERRNOS, errno.EROFS, errno.EEXIST) else "used"
            return AccessError(describe_failure(path, action, error.errno))
    return None


def is_io_error(error: BaseException | None) -> bool:
    """Return whether an error comes from a disk or a network, and not from the data."""
    if error is None:
        return False
    is_from_system = isinstance(error, OSError) and error.errno is not None
    is_from_tensorstore = "os_error_code" in str(error)
    return (
        is_from_system
        or is_from_tensorstore
        or isinstance(error, AccessError)
        or is_io_error(error.__context__)
    )


def full_disk_error(path: Path, error: BaseException) -> AccessError | None:
    """Return an `AccessError` if a full disk caused the error, however the library reported it."""
    # Some libraries give the system's error code only in the text of their message.
    match = re.search(r"os error (\d+)", str(error))
    code = system.system_errno(int(match[1])) if match else getattr(error, "errno", None) or 0
    if code in DISK_FULL_ERRNOS:
        return AccessError(describe_failure(path, "written", code))
    if not isinstance(error, EmdiffuseError) and _free_bytes(path) < MIN_FREE_BYTES:
        return AccessError(describe_failure(path, "written", errno.ENOSPC))
    return None


def _free_bytes(path: Path) -> int:
    try:
        return shutil.disk_usage(path.parent).free
    except OSError:
        return MIN_FREE_BYTES


def read_regular_file(path: Path, limit: int = 2**28) -> bytes:
    """Read a regular file of at most `limit` bytes. Pipes and devices, which may never end, are refused."""
    status = path.stat()
    if not stat.S_ISREG(status.st_mode):
        raise AccessError(f"{path}: this is not a regular file; give a regular file")
    if status.st_size > limit:
        raise AccessError(
            f"{path}: {status.st_size} bytes are too many for this kind of file; is it the right one?"
        )
    return path.read_bytes()
