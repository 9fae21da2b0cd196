"""Copy files cheaply with hard links."""

import errno
import os
import shutil
from pathlib import Path

LINKS_UNSUPPORTED = (errno.EXDEV, errno.EPERM, errno.EMLINK, errno.ENOTSUP, errno.ENOSYS, errno.EINVAL)


def link_file(source: Path | str, target: Path | str) -> None:
    """Hard-link a file, or copy it where hard links are not possible."""
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError as error:
        if error.errno not in LINKS_UNSUPPORTED:
            raise
        shutil.copyfile(source, target, follow_symlinks=False)


def link_tree(source: Path, target: Path) -> None:
    """Replicate a file or a folder with hard links."""
    if source.is_dir() and not source.is_symlink():
        shutil.copytree(source, target, symlinks=True, copy_function=link_file)
    else:
        link_file(source, target)
