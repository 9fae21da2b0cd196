"""The one rule for clearing or replacing a store or a file.

An output may be replaced only if the inputs of the replacement are complete and show the same region of the
same tissue, or if the user allows it. Callers describe the `Replacement` as far as they know it. They call
`require_replaceable` before the work, to fail early, and `prepare_replacement` before the exchange, since the
user may have changed the output meanwhile. The latter keeps an output unless it is known to be covered.

What emdiffuse did not write is never destroyed, whatever the user allows; see `keep_if_foreign`. Nor
does an export or an alignment, which may be all that is left of raw data, give way to another kind of output.

A command that has the option ``--overwrite`` runs inside an `overwrite_option` block. Outside such a block,
as in the jobs of a workflow, errors do not suggest that option. There the output is also assumed to follow a
configuration file, which may deliberately ask for a smaller region than before. No error suggests the option
for what may be raw data.

*Additions* are what users have added to an output, such as labels. Its `Manifest` says whether emdiffuse
wrote it, and its *history* says what it was made from.
"""

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from emdiffuse.runtime.errors import EmdiffuseError, InUseError, OutputError
from emdiffuse.runtime.files import hdf5_additions
from emdiffuse.runtime.files.additions import (
    MANIFEST,
    NO_GRID,
    ImageGrid,
    attribute_additions,
    first_incompatible_addition,
    read_grid,
)
from emdiffuse.runtime.files.inputs import require_not_an_input
from emdiffuse.runtime.files.manifest import Manifest, is_own_folder
from emdiffuse.runtime.files.moving import move_aside
from emdiffuse.runtime.files.permissions import copy_permissions, copy_permissions_within
from emdiffuse.runtime.paths import make_absolute
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.status import REPEAT_IN_WORKFLOW_LOG

_overwrite: ContextVar[bool | None] = ContextVar("overwrite", default=None)
"""Whether ``--overwrite`` was given; None outside an `overwrite_option` block."""
Keeper = Callable[[Path], Path]
"""Saves an output under another name, and returns that."""


class OutputOrigin(Protocol):
    """What a replacement is made from; see `writers.stamps`."""

    def mismatch(self, history: str) -> str | None:
        """Return why the output with this history is not an earlier version of the replacement."""

    def lost_files(self, history: str) -> str | None:
        """Return a clause for a message if the input has lost files since the output was made."""


class TissueFootprint(Protocol):
    """Where the voxels of a replacement lie in its raw data; see `writers.footprints`."""

    def movement_in(self, output: Path, added: Sequence[Path]) -> str | None:
        """Describe how the tissue under the user's additions to an output would move; None if it stays."""

    def covers(self, output: Path) -> bool:
        """Return whether the replacement shows the whole region that an output shows."""


@dataclass(frozen=True)
class Replacement:
    """What is known of the file or folder that will replace an output.

    * inputs: the paths that it is read from, which it must not replace.
    * loss: the error to raise because its inputs are incomplete, if they are.
    * origin: what it is made from.
    * grid: the grid of its images; `NO_GRID` if it has none, or if the output is only deleted.
    * nodes: the relative paths of its groups and arrays, if it is written in place.
    * tissue: where its voxels lie in the raw data.
    * has_input_of: returns whether it has the same input as an output; see `writers.same_input`.
    * side_files: the figures and records that belong to the output, and share its fate.
    * is_intermediate: whether the output is no finished result, but partial or only an input of later stages.
    * finished: its temporary path, once it is complete.
    """

    is_folder: bool = False
    inputs: Iterable[Path | str] = ()
    loss: EmdiffuseError | None = None
    origin: OutputOrigin | None = None
    grid: ImageGrid | None = None
    nodes: Collection[str] = ()
    tissue: TissueFootprint | None = None
    has_input_of: Callable[[Path], bool] | None = None
    side_files: Sequence[Path] = ()
    is_intermediate: bool = False
    finished: Path | None = None


@contextmanager
def overwrite_option(is_allowed: bool) -> Iterator[None]:
    """Run a command that has the option ``--overwrite``. If that was given, it also holds in inner blocks."""
    with _overwrite.set(is_allowed or may_overwrite()):
        yield


def may_overwrite() -> bool:
    """Return whether the user allows emdiffuse's earlier outputs to be replaced, whatever they show."""
    return bool(_overwrite.get())


def require_replaceable(output: Path, successor: Replacement) -> str | None:
    """Raise an error with a remedy unless an output may be replaced.

    If the output must then be kept under another name, as `prepare_replacement` does, return the reason.
    """
    require_not_an_input(output, successor.inputs)
    if successor.loss and not may_overwrite():
        raise successor.loss
    if not _is_taken(output, successor) or may_overwrite():
        return None

    # Refuse to destroy what users or other programs have written or changed.
    manifest = Manifest(output)
    if not successor.is_folder:
        require_closed(output)
        if not manifest.is_ours:
            raise _refusal_error(output, "this file was not written by emdiffuse", may_be_raw=True)
    is_unfinished = successor.is_folder and not manifest.history
    origin = None if is_unfinished else successor.origin
    if origin and (mismatch := origin.mismatch(manifest.history)):
        # A converted or aligned copy may be all that is left of its raw data.
        raise _refusal_error(output, mismatch, may_be_raw=manifest.kind != "result")
    _require_additions_fit(output, successor)
    if file := manifest.first_changed_file():
        raise _refusal_error(file, "this was changed after emdiffuse wrote it")

    if origin and (lost := origin.lost_files(manifest.history)):
        if _overwrite.get() is None:  # in a project, the user confirmed this loss for the conversion
            return "was made from other raw files"
        raise OutputError(
            f"{output}: {lost}, so it cannot be made again; bring them back, or choose another output"
        )
    return None


def prepare_replacement(output: Path, successor: Replacement, keep: Keeper | None = None) -> None:
    """Check an output just before it is replaced, and keep it under another name if that is required.

    A finished successor gets its permissions. `keep` saves the whole of which the output is a part, such as
    the folder of a model.
    """
    if successor.finished and output.exists():
        copy_permissions(output, successor.finished)
        if not successor.is_intermediate:  # the files of such a store may be links to those of another
            copy_permissions_within(output, successor.finished)
    if successor.origin and (damage := _damage(output, successor.origin)):
        _set_aside(output, damage)
    loss = require_replaceable(output, successor)
    paths = [output] if _is_taken(output, successor) else []
    paths += filter(os.path.lexists, successor.side_files)
    if paths and not (successor.is_intermediate or may_overwrite()):
        loss = loss or _uncovered_part(paths[0], successor)
    elif output in paths and successor.finished:
        loss = loss or _other_kind(output, successor.finished)
    for path in paths:
        is_checked = path == output and not may_overwrite()  # its additions are carried over
        if reason := loss or (None if is_checked else foreign_content(path)):
            _set_aside(path, reason, keep)
            if keep:
                return


def spread_permissions(store: Path) -> None:
    """Give what was written anew in a store the permissions of its folder and its manifest, which stay."""
    additions = Manifest(store).additions
    for path in store.rglob("*"):
        if not any(map(path.is_relative_to, additions)):
            copy_permissions(store if path.is_dir() else store / MANIFEST, path)


def _uncovered_part(output: Path, successor: Replacement) -> str | None:
    """Return a clause on what would be lost with an output. What the caller does not know permits nothing."""
    if _overwrite.get() is not None and successor.tissue and not successor.tissue.covers(output):
        return "shows a region that the new one lacks"
    if successor.has_input_of is None:
        return "cannot be compared with the new one"
    return None if successor.has_input_of(output) else "may come from other data"


def _other_kind(output: Path, finished: Path) -> str | None:
    """Return a clause if an output may be the last copy of raw data, and its successor is of another kind."""
    earlier = Manifest(output)
    new_kind = Manifest(finished).kind
    is_expendable = earlier.kind in ("result", new_kind)
    return "may be raw data" if earlier.is_ours and new_kind and not is_expendable else None


def _damage(output: Path, origin: OutputOrigin) -> str | None:
    """Return a clause on the damage of an export, after which nobody can tell whether it was edited."""
    manifest = Manifest(output)
    if output.is_file():
        return "is cut short" if manifest.missing() else None
    has_lost_manifest = not (manifest.is_ours or origin.mismatch(manifest.history))
    return "cannot be checked for changes" if has_lost_manifest else None


def keep_if_foreign(path: Path, keep: Keeper | None = None) -> None:
    """Give a file or a folder of ours another name if it holds anything that emdiffuse did not write."""
    if reason := foreign_content(path):
        _set_aside(path, reason, keep)


def foreign_content(path: Path) -> str | None:
    """Return a clause on what emdiffuse did not write in a file or in a folder of ours, if anything."""
    if not os.path.lexists(path) or (path.is_file() and not path.stat().st_size):
        return None
    manifest = Manifest(path)
    if not (manifest.is_ours or path.is_dir()):
        return "was not written by emdiffuse"
    if hdf5_additions.is_being_written(path):
        return "is open in another program"
    if manifest.first_changed_file():
        return "was changed after emdiffuse wrote it"
    if path.suffix == ".md" and not manifest.has_checksum:  # model cards are meant to be edited
        return "may have been edited"
    added = [*_additions_to(path), *(attribute_additions(path) if path.is_dir() else ())]
    return f"holds {added[0].name}, which emdiffuse did not write" if added else None


def _set_aside(path: Path, reason: str, keep: Keeper | None = None) -> None:
    aside = (keep or move_aside)(path)
    logger.warning(
        "%s: the earlier one %s, and is kept as %s", path, reason, aside, extra=REPEAT_IN_WORKFLOW_LOG
    )


def _is_taken(output: Path, successor: Replacement) -> bool:
    return _is_folder_taken(output) if successor.is_folder else _is_file_taken(output)


def _is_file_taken(file: Path) -> bool:
    if file.is_dir() or not file.name:
        raise OutputError(f"{file}: a folder is in the way; choose another output")
    return os.path.lexists(file)


def _is_folder_taken(folder: Path) -> bool:
    """Return whether a folder of ours holds any file; refuse anything else at its path."""
    if not os.path.lexists(folder):
        return False
    if not folder.is_dir():
        raise OutputError(f"{folder}: a file is in the way; move it, or choose another output")
    if all(path.is_dir() and not path.is_symlink() for path in folder.rglob("*")):  # only empty folders
        return False
    if not is_own_folder(folder) or _is_in_an_addition(folder):
        raise OutputError(
            f"{folder}: this folder was not made by emdiffuse and will not be replaced; move it, or choose "
            "another output"
        )
    return True


def _is_in_an_addition(folder: Path) -> bool:
    """Return whether a folder without a manifest is, or lies in, what a user added to a finished result."""
    path = make_absolute(folder)
    owner = next(parent for parent in (path, *path.parents) if Manifest(parent).is_ours)
    if owner == path or not Manifest(owner).history:
        return False
    return path.relative_to(owner).as_posix() not in Manifest(owner).written


def require_closed(file: Path) -> None:
    """Refuse a file that another program holds, since nobody can tell whose it is and what it contains."""
    try:
        if file.is_file():
            file.open("rb").close()
    except PermissionError:
        raise InUseError(file) from None
    if hdf5_additions.is_being_written(file):
        raise InUseError(file)


def _require_additions_fit(output: Path, successor: Replacement) -> None:
    """Refuse a replacement in which users' additions would be lost, or would lie on other tissue."""
    if not (successor.is_folder or hdf5_additions.is_hdf5(output)):
        return
    find_grid: Callable[[Path], ImageGrid | None] = (
        read_grid if successor.is_folder else hdf5_additions.read_grid
    )
    old_grid = find_grid(output)
    new_grid = (find_grid(successor.finished) or NO_GRID) if successor.finished else successor.grid
    keeps_grid = old_grid is not None and (new_grid is None or old_grid.has_same_voxels(new_grid))
    may_conflict = successor.tissue or successor.nodes or not keeps_grid
    if may_conflict and (added := _additions_to(output)):  # this walks a folder
        if not keeps_grid:
            raise _misfit_error(added[0], output)
        for node in sorted(set(successor.nodes) - Manifest(output).written):
            if any(addition.is_relative_to(output / node) for addition in added):
                raise _misfit_error(output / node, output, ", because that has a part of the same name")
        if successor.tissue and (movement := successor.tissue.movement_in(output, added)):
            raise _misfit_error(added[0], output, f", because {movement}")
    finished = successor.finished if successor.is_folder else None
    if finished and (misfit := first_incompatible_addition(output, finished, Manifest(output).written)):
        raise _misfit_error(misfit, output)


def _additions_to(output: Path) -> list[Path]:
    if hdf5_additions.is_hdf5(output):
        return hdf5_additions.find_additions(output)
    return Manifest(output).additions if output.is_dir() else []


def _refusal_error(path: Path, problem: str, may_be_raw: bool = False) -> OutputError:
    remedy = "move it" if may_be_raw or _overwrite.get() is None else "add `--overwrite` to replace it"
    return OutputError(f"{path}: {problem}; {remedy}, or choose another output")


def _misfit_error(addition: Path, output: Path, because: str = "") -> OutputError:
    remedy = "move it elsewhere" if _overwrite.get() is None else "move it elsewhere, or add `--overwrite`"
    return OutputError(
        f"{addition}: emdiffuse did not write this, and it does not match the volume that would replace "
        f"{output}{because}; {remedy}"
    )
