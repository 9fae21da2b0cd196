"""Protection of user data: only emdiffuse's own outputs may be replaced, and never an input.

Conventions
-----------
* The `manifest` of an output says whether it is ours and unchanged. Anything else belongs to the user, and is
  replaced only on request (``--overwrite``); a foreign folder never is. A folder without files may be filled.
  `additions` says what happens to what others put into a folder of ours.
* An output is never an input, contains one, or is inside one. Paths are compared by device and inode, so
  that neither links nor mounts hide that two are the same.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Hashable, Iterable, Iterator
from functools import cache
from pathlib import Path

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.additions import NO_GRID, Grid, grid_of, refusal, remove_ours
from emdiffuse.runtime.files.manifest import Manifest, is_marked, mark
from emdiffuse.runtime.paths import absolute


def require_apart(output: Path, inputs: Iterable[Path | str]) -> None:
    """Raise `OutputError` if the output is an input, contains one, or lies inside one. URLs are ignored."""
    file_id = cache(_file_id)  # thousands of inputs may share their folders
    output_id = file_id(output)
    ancestor_ids = set(map(file_id, _parents(output)))
    for path in map(Path, inputs):
        input_id = file_id(path)
        if input_id is None:
            continue
        if input_id == output_id:
            raise OutputError(f"{output}: this is the input {path}; choose another output")
        if input_id in ancestor_ids:
            raise OutputError(f"{output}: this is inside the input {path}; choose an output outside it")
        if output_id and output_id in map(file_id, _parents(path)):
            raise OutputError(f"{output}: this folder contains the input {path}; choose another output")


def _file_id(path: Path) -> Hashable:
    """Return what identifies a file under all its names; None if it does not exist."""
    try:
        status = path.stat()
    except (OSError, ValueError):
        return None
    return (status.st_dev, status.st_ino) if status.st_ino else path.resolve()  # some shares have no inodes


def _parents(path: Path) -> Iterator[Path]:
    """Yield the parent folders of a path, both as written and with links resolved."""
    yield from absolute(path).parents
    yield from path.resolve().parents


def require_own_folder(
    folder: Path, inputs: Iterable[Path | str] = (), grid: Grid | None = None, overwrite: bool | None = None
) -> None:
    """Raise `OutputError` if replacing a folder would destroy inputs, foreign data or user additions.

    `grid` is that of the new images, if known in advance. `overwrite` allows additions to be dropped; None
    means that the caller has no such option.
    """
    require_apart(folder, inputs)
    if not os.path.lexists(folder):
        return
    if not folder.is_dir():
        raise OutputError(f"{folder}: a file is in the way; move it, or choose another output")
    if all(path.is_dir() and not path.is_symlink() for path in folder.rglob("*")):  # as a purge leaves it
        return
    if not is_marked(folder):
        raise OutputError(
            f"{folder}: this folder was not made by emdiffuse and will not be replaced; move it, or choose "
            "another output"
        )
    old_grid = grid_of(folder)
    same_grid = old_grid is not None and (grid is None or old_grid.same(grid))
    if not (same_grid or overwrite) and (added := Manifest(folder).additions):
        raise refusal(added[0], folder, overwrite)


def prepare_output_folder(
    folder: Path, inputs: Iterable[Path | str] = (), grid: Grid | None = None, kept: Collection[Path] = ()
) -> Path:
    """Create or clear an output folder, except for the `kept` paths, and mark it unless a parent is marked.

    User additions are kept if `grid` matches the existing images; otherwise they raise `OutputError`.
    """
    require_own_folder(folder, inputs, grid or NO_GRID)
    folder.mkdir(parents=True, exist_ok=True)
    remove_ours(folder, Manifest(folder).nodes, kept)
    if not is_marked(folder):
        mark(folder)
    return folder


def require_free(file: Path, inputs: Iterable[Path | str] = (), overwrite: bool | None = False) -> None:
    """Raise `OutputError` if a file to be written is an input, a folder, foreign or edited.

    `overwrite` allows the latter two to be replaced; None means that the caller has no such option.
    """
    require_apart(file, inputs)
    if file.is_dir() or not file.name:
        raise OutputError(f"{file}: a folder is in the way; choose another output")
    if os.path.lexists(file) and not overwrite and not is_own(file):
        raise OutputError(f"{file}: this file was not written by emdiffuse; {remedy(overwrite)}")
    require_unchanged(file, overwrite)


def require_unchanged(output: Path, overwrite: bool | None = False) -> None:
    """Raise `OutputError` if an output of emdiffuse was edited, unless the user allows it to be replaced."""
    if not overwrite and (file := Manifest(output).changed()):
        raise OutputError(f"{file}: this was changed after emdiffuse wrote it; {remedy(overwrite)}")


def remedy(overwrite: bool | None) -> str:
    """Return what to do about a file that is in the way; for `overwrite` see `require_free`."""
    first = "move it" if overwrite is None else "add `--overwrite` to replace it"
    return f"{first}, or choose another output"


def is_own(path: Path) -> bool:
    """Return whether emdiffuse wrote a file or a folder."""
    return Manifest(path).is_ours
