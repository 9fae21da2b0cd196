"""Give a file or a folder a second name, atomically, also on another disk."""

import filecmp
import os
from pathlib import Path

from emdiffuse.runtime.files.atomic import scratch_folder
from emdiffuse.runtime.files.links import link_tree
from emdiffuse.runtime.files.moving import earlier_name, move, remove


def link_into_place(source: Path, target: Path) -> None:
    """Replicate a file or a folder with hard links, or else copy it, in place of what is at `target`."""
    with scratch_folder(target) as scratch:
        link_tree(source, scratch / target.name)
        remove(target)
        move(scratch / target.name, target)


def keep_copy(source: Path, target: Path) -> Path:
    """Replicate a file or a folder at `target`, or under the next free name, unless it is there already."""
    for kept in (target, *target.parent.glob("*-earlier-*")):
        if kept.name.startswith(target.name.partition(".")[0]) and is_copy(kept, source):
            return kept
    free = earlier_name(target) if os.path.lexists(target) else target
    link_into_place(source, free)
    return free


def is_copy(first: Path, second: Path) -> bool:
    """Return whether two files or folders have the same content."""
    if first.is_dir() and second.is_dir():
        names = {path.name for folder in (first, second) for path in folder.iterdir()}
        return all(is_copy(first / name, second / name) for name in names)
    if not (first.is_file() and second.is_file()):
        return False
    return first.samefile(second) or filecmp.cmp(first, second, shallow=False)
