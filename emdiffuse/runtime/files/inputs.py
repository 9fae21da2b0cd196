"""Check that an output is not an input, does not contain one, and does not lie inside one.

Paths are compared by device and inode, so that neither links nor mounts hide that two are the same.
"""

import re
from collections.abc import Hashable, Iterable, Iterator
from functools import cache
from pathlib import Path

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.paths import make_absolute


def require_not_an_input(output: Path, inputs: Iterable[Path | str]) -> None:
    """Raise `OutputError` if the output is an input, contains one, or lies inside one. URLs are ignored."""
    file_id = cache(_file_id)  # thousands of inputs may share their folders
    output_id = file_id(output)
    ancestor_ids = {file_id(parent) for parent in _parents(output)} if inputs else ()
    for name in inputs:
        path = Path(name)
        input_id = file_id(path)
        if input_id is None:
            continue
        if input_id == output_id:
            raise OutputError(f"{output}: this is the input {path}; choose another output")
        if input_id in ancestor_ids:
            raise OutputError(f"{output}: this is inside the input {path}; choose an output outside it")
        if output_id and any(file_id(parent) == output_id for parent in _parents(path)):
            raise OutputError(f"{output}: this folder contains the input {path}; choose another output")


def are_of_one_series(first: Path, second: Path) -> bool:
    """Return whether two paths differ only in their numbers, like those that ``scan_*.tif`` stands for."""
    return re.split(r"\d+", str(make_absolute(first))) == re.split(r"\d+", str(make_absolute(second)))


def _file_id(path: Path) -> Hashable:
    """Return what identifies a file under all its names; None if it does not exist."""
    try:
        status = path.stat()
    except OSError, ValueError:
        return None
    # Some network file systems have no inodes.
    return (status.st_dev, status.st_ino) if status.st_ino else path.resolve()


def _parents(path: Path) -> Iterator[Path]:
    """Yield the parent folders of a path, both as written and with links resolved."""
    yield from make_absolute(path).parents
    yield from path.resolve().parents
