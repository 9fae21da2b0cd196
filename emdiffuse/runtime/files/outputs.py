"""Protection of user data: only emdiffuse's own outputs may be replaced, and never an input.

Conventions
-----------
* A folder made by emdiffuse (a Zarr store) contains the file `MARKER` from the start. A folder without it is
  foreign: it is refused and left unchanged. An empty folder may be filled. `additions` says what happens to
  what others put into a folder of ours.
* A file that emdiffuse writes for a user is identified by its metadata: the software tag of a TIFF or PNG,
  the metadata of safetensors, a key of JSON, the header of a model card, the comment of a ZIP, the generator
  of HTML, or the headings of a table. Any other existing file is replaced only if the user asks for it
  (``--overwrite``).
* An output is never an input, contains one, or is inside one. Paths are compared by device and inode, so
  that neither links nor mounts hide that two are the same.
"""

from __future__ import annotations

import json
import os
import struct
import zipfile
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.additions import MARKER, NO_GRID, Grid, additions, grid_of, refusal, remove_ours
from emdiffuse.runtime.paths import absolute

PROGRAM = "emdiffuse"
MARKED = (
    "This folder was made by emdiffuse. When it is made again, the following is replaced; what you added "
    "stays, or nothing is replaced.\n"
)
"""First line of the marker; each further line is the relative path of a group or array."""
_MEASURES = "plane,measure,unit,method,mean,low,high,identical"
_SCORES = f"dataset,model,truth,{_MEASURES}"
REPORT_HEADING = f"{_SCORES},verdict,findings,open_findings,result"
SLICES_HEADING = (
    "slice,file,tissue,brightness,contrast,noise,sharpness,damage,match,shift,move,"
    "finding,action,result_slice"
)
HEADINGS = (_MEASURES, _SCORES, REPORT_HEADING, SLICES_HEADING, SLICES_HEADING.replace("damage,", ""))
"""First lines of the tables that emdiffuse writes or once wrote; the first is that of an evaluation."""


def require_apart(output: Path, inputs: Iterable[Path | str]) -> None:
    """Raise `OutputError` if the output is an input, contains one, or lies inside one. URLs are ignored."""
    output_id = _file_id(output)
    ancestor_ids = {parent_id for path in _parents(output) if (parent_id := _file_id(path))}
    containers: dict[Path, Path] = {}
    for name in inputs:
        path = Path(name)
        input_id = _file_id(path)
        if input_id is None:
            continue
        if input_id == output_id:
            raise OutputError(f"{output}: this is the input {path}; choose another output")
        if input_id in ancestor_ids:
            raise OutputError(f"{output}: this is inside the input {path}; choose an output outside it")
        containers |= dict.fromkeys((parent for parent in _parents(path) if parent not in containers), path)
    for container, path in containers.items():
        if output_id is not None and _file_id(container) == output_id:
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
    if not any(folder.iterdir()):
        return
    if not is_marked(folder):
        raise OutputError(
            f"{folder}: this folder was not made by emdiffuse and will not be replaced; move it, or choose "
            "another output"
        )
    old_grid = grid_of(folder)
    same_grid = old_grid is not None and (grid is None or old_grid.same(grid))
    addition = None if same_grid or overwrite else first_addition(folder)
    if addition is not None:
        raise refusal(addition, folder, overwrite)


def first_addition(folder: Path) -> Path | None:
    """Return a group, array or file that a user has added to a result, if there is any."""
    return next(additions(folder, written_in(folder)), None)


def is_marked(folder: Path) -> bool:
    """Return whether a folder, or the store that contains it, was made by emdiffuse."""
    path = absolute(folder)
    return any((parent / MARKER).is_file() for parent in (path, *path.parents[:3]))


def mark(folder: Path, written: Iterable[str] = ()) -> None:
    """Mark a folder as written by emdiffuse, and record the relative paths of its groups and arrays."""
    (folder / MARKER).write_text(MARKED + "".join(f"{node}\n" for node in written), encoding="utf-8")


def written_in(folder: Path) -> set[str]:
    """Return the groups and arrays that emdiffuse wrote in a folder; none if that was not recorded."""
    marker = folder / MARKER
    return set(marker.read_text(encoding="utf-8").splitlines()[1:]) if marker.is_file() else set()


def prepare_output_folder(
    folder: Path, inputs: Iterable[Path | str] = (), grid: Grid | None = None, kept: Collection[Path] = ()
) -> Path:
    """Create or clear an output folder, except for the `kept` paths, and mark it unless a parent is marked.

    User additions are kept if `grid` matches the existing images; otherwise they raise `OutputError`.
    """
    require_own_folder(folder, inputs, grid or NO_GRID)
    folder.mkdir(parents=True, exist_ok=True)
    if not is_marked(folder):
        mark(folder)
    remove_ours(folder, written_in(folder), kept)
    return folder


def require_free(file: Path, inputs: Iterable[Path | str] = (), overwrite: bool | None = False) -> None:
    """Raise `OutputError` if a file to be written is an input, a folder, or not written by emdiffuse.

    `overwrite` allows a foreign file to be replaced; None means that the caller has no such option.
    """
    require_apart(file, inputs)
    if file.is_dir() or not file.name:
        raise OutputError(f"{file}: a folder is in the way; choose another output")
    if os.path.lexists(file) and not overwrite and not is_own_file(file):
        remedy = "move it" if overwrite is None else "add `--overwrite` to replace it"
        raise OutputError(
            f"{file}: this file was not written by emdiffuse; {remedy}, or choose another output"
        )


def is_own_file(file: Path) -> bool:
    """Return whether the metadata of a file name emdiffuse as its writer."""
    has_signature = _SIGNATURE_CHECKS.get(file.suffix.lower())
    if has_signature is None or not file.is_file():
        return False
    try:
        return has_signature(file)
    except Exception:  # a file that a reader cannot parse is not ours
        return False


def _signed_tiff(file: Path) -> bool:
    import tifffile

    with tifffile.TiffFile(file) as tif:
        return bool(tif.pages.first.software == PROGRAM)


def _has_bytes(signature: str, start: int, stop: int, file: Path) -> bool:
    with file.open("rb") as binary:
        return signature.encode() in binary.read(stop)[start:]


def _has_text(signature: str, file: Path) -> bool:
    with file.open(encoding="utf-8") as text:
        return signature in text.read(4096)


def _signed_json(file: Path) -> bool:
    with file.open(encoding="utf-8") as text:
        content: dict[str, Any] = json.loads(text.read(2**26))
    signed = content.get("program") == PROGRAM or content.get("format") == f"{PROGRAM}-model"
    return signed or any("stage" in (content.get(key) or {}) for key in ("made", "restored_by"))


def _signed_safetensors(file: Path) -> bool:
    with file.open("rb") as weights:
        (length,) = struct.unpack("<Q", weights.read(8))
        header: dict[str, Any] = json.loads(weights.read(min(length, 2**26)))
    return bool(header["__metadata__"]["program"] == PROGRAM)


def _signed_csv(file: Path) -> bool:
    with file.open(encoding="utf-8") as text:
        return text.readline().strip() in HEADINGS


def _signed_zip(file: Path) -> bool:
    with zipfile.ZipFile(file) as archive:
        return archive.comment.partition(b" ")[0] == PROGRAM.encode()


def _signed_hdf5(file: Path) -> bool:
    import h5py

    with h5py.File(file) as hdf5:
        return bool(hdf5.attrs["program"] == PROGRAM)


_SIGNATURE_CHECKS: dict[str, Callable[[Path], bool]] = {
    **dict.fromkeys((".tif", ".tiff", ".btf", ".tf8"), _signed_tiff),
    ".png": partial(_has_bytes, f"tEXtSoftware\0{PROGRAM}", 0, 4096),
    ".json": _signed_json,
    ".md": partial(_has_text, f"library_name: {PROGRAM}\n"),  # the header of a model card
    ".html": partial(_has_text, f'<meta name="generator" content="{PROGRAM}">'),
    ".csv": _signed_csv,
    ".safetensors": _signed_safetensors,
    **dict.fromkeys((".zip", ".pt2"), _signed_zip),
    # the text lines of the header
    **dict.fromkeys((".mrc", ".rec", ".map", ".st"), partial(_has_bytes, f"{PROGRAM}: ", 224, 1024)),
    **dict.fromkeys((".h5", ".hdf5", ".hdf"), _signed_hdf5),
}
