"""Change several entries of a folder at once, by exchanging it with a draft that is made of hard links."""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from emdiffuse.runtime import system
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.atomic import scratch_folder
from emdiffuse.runtime.files.moving import earlier_name, move
from emdiffuse.runtime.files.permissions import copy_permissions


@contextmanager
def draft_of(folder: Path, in_place: bool = False) -> Iterator[Path]:
    """Yield a replica of a folder, which takes its place if the block succeeds.

    The folder itself is yielded if that is impossible: without hard links or an atomic exchange, for a mount
    point, and if it holds folders that are protected or belong to others.
    """
    target = folder.resolve()
    with ExitStack() as stack:
        draft = None
        linked: set[int] = set()
        with suppress(OSError, EmdiffuseError):
            if not (in_place or target.is_mount()):
                draft = _replica(target, stack.enter_context(scratch_folder(target)), linked)
        yield draft or folder
        if draft:
            system.exchange_paths(draft, target)
            _rescue_new_files(draft, target, linked)


def _replica(folder: Path, scratch: Path, linked: set[int]) -> Path | None:
    first, second = scratch / "first", scratch / "second"
    first.mkdir()
    second.mkdir()
    if not system.exchange_paths(first, second):
        return None
    _link_entries(folder, first, linked)
    return first


def _link_entries(source: Path, target: Path, linked: set[int]) -> None:
    """Fill a folder with hard links to the files of another, and add their inodes to the `linked` ones.

    Nothing is copied, so each file keeps its owner.
    """
    if source.stat().st_uid != target.stat().st_uid or not os.access(source, os.W_OK):
        raise PermissionError(source)
    copy_permissions(source, target)
    for entry in source.iterdir():
        if entry.is_dir(follow_symlinks=False):
            (target / entry.name).mkdir()
            _link_entries(entry, target / entry.name, linked)
        else:
            os.link(entry, target / entry.name, follow_symlinks=False)
            linked.add((target / entry.name).lstat().st_ino)


def _rescue_new_files(old: Path, folder: Path, linked: set[int]) -> None:
    """Move into a folder what someone saved in its `old` version while the draft was being made."""
    for parent, _, names in old.walk():
        for file in (parent / name for name in names):
            if file.lstat().st_ino not in linked:
                target = folder / file.relative_to(old)
                target.parent.mkdir(parents=True, exist_ok=True)
                move(file, earlier_name(target) if os.path.lexists(target) else target)
