"""Check whether a file or folder may be replaced (see `replacing`), and clear an output folder."""

from collections.abc import Collection, Iterable
from pathlib import Path

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.additions import NO_GRID, ImageGrid, remove_own_files
from emdiffuse.runtime.files.manifest import Manifest, is_own_folder, write_manifest
from emdiffuse.runtime.files.replacing import OutputOrigin, Replacement, may_overwrite, require_replaceable


def require_replaceable_file(
    file: Path, inputs: Iterable[Path | str] = (), origin: OutputOrigin | None = None
) -> None:
    """Raise an error unless a file may be replaced by one that is made from `inputs`.

    A figure records no `origin`. Without one, nothing shows that a file with a stamp is an earlier version.
    """
    manifest = Manifest(file)
    require_replaceable(file, Replacement(inputs=inputs, origin=origin if manifest.history else None))
    if manifest.kind and not (origin or may_overwrite()):
        raise OutputError(f"{file}: this is the {manifest.kind} of another command; choose another output")


def require_replaceable_folder(folder: Path, inputs: Iterable[Path | str] = ()) -> None:
    """Raise an error unless a folder may be replaced by one that is made from `inputs`."""
    require_replaceable(folder, Replacement(is_folder=True, inputs=inputs))


def prepare_output_folder(
    folder: Path,
    inputs: Iterable[Path | str] = (),
    grid: ImageGrid | None = None,
    kept: Collection[Path] = (),
) -> Path:
    """Create or clear an output folder, and give it a manifest unless a parent has one.

    * inputs: paths that the folder must neither be, contain nor lie in.
    * grid: that of the new images. User additions are kept if it matches the existing images; otherwise they
      raise `OutputError`.
    * kept: paths in the folder that are not deleted.
    """
    require_replaceable(folder, Replacement(is_folder=True, inputs=inputs, grid=grid or NO_GRID))
    folder.mkdir(parents=True, exist_ok=True)
    remove_own_files(folder, Manifest(folder).written, kept)
    if not is_own_folder(folder):
        write_manifest(folder)
    return folder


def is_own_output(path: Path) -> bool:
    """Return whether emdiffuse wrote a file or a folder."""
    return Manifest(path).is_ours
