"""The common questions to the rule in `replacing`, and the clearing of a folder that is written in place."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from pathlib import Path

from emdiffuse.runtime.files.additions import NO_GRID, Grid, remove_ours
from emdiffuse.runtime.files.manifest import Manifest, is_marked, mark
from emdiffuse.runtime.files.replacing import Origin, Successor, require_replaceable


def require_free(file: Path, inputs: Iterable[Path | str] = (), origin: Origin | None = None) -> None:
    """Refuse a file that may not be replaced by one that is made from some inputs."""
    require_replaceable(file, Successor(inputs=inputs, origin=origin))


def require_own_folder(folder: Path, inputs: Iterable[Path | str] = ()) -> None:
    """Refuse a folder that may not be replaced by one that is made from some inputs."""
    require_replaceable(folder, Successor(is_folder=True, inputs=inputs))


def prepare_output_folder(
    folder: Path, inputs: Iterable[Path | str] = (), grid: Grid | None = None, kept: Collection[Path] = ()
) -> Path:
    """Create or clear an output folder, except for the `kept` paths, and mark it unless a parent is marked.

    User additions are kept if `grid` matches the existing images; otherwise they raise `OutputError`.
    """
    require_replaceable(folder, Successor(is_folder=True, inputs=inputs, grid=grid or NO_GRID))
    folder.mkdir(parents=True, exist_ok=True)
    remove_ours(folder, Manifest(folder).nodes, kept)
    if not is_marked(folder):
        mark(folder)
    return folder


def is_own(path: Path) -> bool:
    """Return whether emdiffuse wrote a file or a folder."""
    return Manifest(path).is_ours
