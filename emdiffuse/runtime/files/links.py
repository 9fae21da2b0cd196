"""Copy files cheaply with hard links."""

import errno
import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from emdiffuse.runtime.files.permissions import copy_permissions

LINKS_UNSUPPORTED = (errno.EXDEV, errno.EPERM, errno.EMLINK, errno.ENOTSUP, errno.ENOSYS, errno.EINVAL)


def link_file(source: Path, target: Path) -> None:
    """Hard-link a file, or copy it where hard links are not possible."""
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError as error:
        if error.errno not in LINKS_UNSUPPORTED:
            raise
        shutil.copyfile(source, target, follow_symlinks=False)
        if not source.is_symlink():
            copy_permissions(source, target)


def link_folder(source: Path, target: Path, ignored: Sequence[str] = (), follows_links: bool = True) -> None:
    """Replicate a folder with hard links, without the names that match an `ignored` pattern.

    `shutil.copytree` would fail on a share that refuses to change modes.
    """
    target.mkdir(parents=True)
    for entry in source.iterdir():
        if any(map(entry.match, ignored)):
            continue
        if entry.is_dir(follow_symlinks=follows_links):
            link_folder(entry, target / entry.name, ignored, follows_links)
        else:
            link_file(entry, target / entry.name)
    copy_permissions(source, target)


def link_tree(source: Path, target: Path) -> None:
    """Replicate a file or a folder with hard links."""
    if source.is_dir() and not source.is_symlink():
        link_folder(source, target, follows_links=False)
    else:
        link_file(source, target)
