"""Interpret the paths that users type.

Conventions
-----------
* ``..`` means what it means to ``ls`` and ``cp``: after a symbolic link, it is the parent of the link's
  target. Other links are not resolved, so that files keep the names by which users know them.
* Paths enter the program through `local_path`, and stay relative if they were, so that messages and records
  show what was typed. They then contain ``..`` only at their beginning, and end with a name.
* Code that needs the parents of a path calls `make_absolute`, since `Path.absolute` keeps ``..``.
"""

import os
import re
from collections.abc import Iterator
from pathlib import Path, PureWindowsPath

from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.system import WINDOWS

PathLike = str | os.PathLike[str]

_URL_PATTERN = re.compile(r"(s3|gs|gcs|az|https?|s?ftp|smb|file):[/\\]+(.*)", re.IGNORECASE)
"""A URL, also after `Path` has removed one of its slashes."""
_COPY_COMMANDS = {"s3": "aws s3 cp", "gs": "gcloud storage cp"}


def local_path(path: PathLike) -> Path:
    """Return a path that a user gave, with ``~`` expanded and ``..`` collapsed; refuse a URL."""
    text = os.fspath(path)
    if url := _URL_PATTERN.match(text):
        raise ConfigError(
            f"{url[1]}://{url[2]}: only images that are read can be at a URL; give a local path, and copy "
            f"the files with `{_COPY_COMMANDS.get(url[1].lower(), 'rclone copy')}`"
        )
    expanded = text if os.path.lexists(text) else os.path.expanduser(text)  # noqa: PTH111 (never raises)
    collapsed = _collapse_parents(Path(expanded))
    return make_absolute(collapsed) if collapsed.name in ("", "..") else collapsed


def make_absolute(path: PathLike) -> Path:
    """Return an absolute path without ``..``."""
    return _collapse_parents(Path(path).absolute())


def without_folders(recorded: str) -> str:
    """Return the last name in a path or a URL that was recorded on any system."""
    path = recorded.partition("?")[0] if _URL_PATTERN.match(recorded) else recorded
    return PureWindowsPath(path).name  # this class knows both separators


def files_below(folder: Path) -> Iterator[Path]:
    """Yield the files below a folder lazily, without asking for the status of each."""
    for parent, _, names in os.walk(folder):
        yield from (Path(parent, name) for name in names)


def _collapse_parents(path: Path) -> Path:
    """Remove each ``..`` that follows a name."""
    if ".." not in path.parts:
        return path
    if WINDOWS:  # Windows collapses `..` before it follows links
        return Path(os.path.normpath(path))
    collapsed = Path()
    for part in path.parts:
        if part != "..":
            collapsed /= part
        elif os.path.islink(collapsed):  # noqa: PTH114 (never raises)
            collapsed = Path(os.path.realpath(collapsed)).parent
        elif collapsed.is_absolute() or collapsed.name not in ("", ".."):
            collapsed = collapsed.parent
        else:  # at the start of a relative path, there is no name to remove
            collapsed /= ".."
    return collapsed
