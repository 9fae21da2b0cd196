"""Check whether a file or folder may be replaced (see `replacing`), and clear an output folder."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from pathlib import Path

from emdiffuse.runtime.files.additions import NO_GRID, Grid, remove_ours
from emdiffuse.runtime.files.manifest import Manifest, is_marked, mark
from emdiffuse.runtime.files.replacing import Origin, Successor, require_replaceable


def require_free(file: Path, inputs: Iterable[Path | str] = (), origin: Origin | None = None) -> None:
    """Raise an error unless a file may be replaced by one that is made from `inputs`."""
    require_replaceable(file, Successor(inputs=inputs, origin=origin))


def require_own_folder(folder: Path, inputs: Iterable[Path | str] = ()) -> None:
    """Raise an error unless a folder may be replaced by one that is made from `inputs`."""
    require_replaceable(folder, Successor(is_folder=True, inputs=inputs))


def prepare_output_folder(
    folder: Path, inputs: Iterable[Path | str] = (), grid: Grid | None = None, kept: Collection[Path] = ()
) -> Path:
    """Create or clear an output folder, and give it a manifest unless a parent has one.

    * inputs: paths that the folder must neither be, contain nor lie in.
    * grid: that of the new images. User additions are kept if it matches the existing images; otherwise they
      raise `OutputError`.
    * kept: paths in the folder that are not deleted.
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
