"""Atomic writes: an output appears complete, or not at all.

Conventions
-----------
* Everything is built beside its final path and renamed; a reader sees the old or the new version, never a
  part.
* Only files made by this program are replaced, and never an input (see `replacing`). A file that carries our
  mark replaces only one that does too, so any other file of that name is kept. This holds for every caller.
* A replacement keeps the permissions of the earlier output (`permissions`).
* Temporary files have unique names (`leftovers`), so writers need no locks.
* A `check` is called between writing and renaming, and raises if the file is no longer wanted. To shut out
  writers that are still running, a process first makes their check fail, and then removes their temporary
  files, so that none of them can be renamed any more.
* A job of the workflow replaces nothing once a later run has started.
"""

import contextlib
import errno
import hashlib
import json
import math
import os
import stat
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from emdiffuse.runtime import system
from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.additions import copy_additions, list_nodes
from emdiffuse.runtime.files.disks import full_disk_error
from emdiffuse.runtime.files.embedded import is_marked
from emdiffuse.runtime.files.leftovers import remove_leftovers, temporary_name
from emdiffuse.runtime.files.locks import lock_file
from emdiffuse.runtime.files.manifest import Manifest, write_checksums, write_manifest
from emdiffuse.runtime.files.moving import move, remove
from emdiffuse.runtime.files.outputs import require_replaceable_folder
from emdiffuse.runtime.files.permissions import copy_permissions, hide_like, placeholder_of, set_mode
from emdiffuse.runtime.files.replacing import (
    Replacement,
    keep_if_foreign,
    overwrite_option,
    prepare_replacement,
)
from emdiffuse.runtime.status import require_latest_run

GRACE_SECONDS = 0.5
"""Seconds granted to writes in progress when the process is asked to stop."""
MAX_NAME_BYTES = 200
"""Maximum bytes of a name that will be extended; file systems allow 255."""
NESTED_PATH_LENGTH = 100
"""Characters that we may add to the path of a hidden folder, for the files inside it."""
MAX_INDENTED_LENGTH = 100_000
"""Longest JSON text that is indented, in characters; indenting triples long chains of provenance."""
WriteCheck = Callable[[], object] | None


def write_atomically(path: Path, text: str, check: WriteCheck = None) -> None:
    """Write a text file atomically: readers see the complete new or the old version."""
    write_bytes(path, text.encode(errors="backslashreplace"), check)  # its paths need not be UTF-8


def write_bytes(path: Path, content: bytes, check: WriteCheck = None) -> None:
    """Write a binary file atomically, and wait until it has reached the disk."""
    with atomic_file(path, check) as temporary, temporary.open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())


@contextlib.contextmanager
def atomic_file(path: Path, check: WriteCheck = None) -> Iterator[Path]:
    """Yield a file beside `path` to write to; it replaces `path` if the body and the check succeed."""
    if not path.name:
        raise OutputError(f"'{path}': this is a folder; give the name of a file")
    check = check or (lambda: None)
    check()  # before any folder is created
    try:
        with _temporary_sibling(path) as temporary:
            temporary.touch()
            mode = stat.S_IMODE(temporary.stat().st_mode)
            earlier = path if path.is_file() else placeholder_of(path)
            hide_like(earlier, temporary)
            yield temporary
            set_mode(temporary, mode)  # a library may have replaced the file
            with contextlib.suppress(FileNotFoundError):
                copy_permissions(earlier, temporary)
            check()
            require_latest_run()
            if os.path.lexists(path) and not path.is_dir() and is_marked(temporary, path.suffix):
                keep_if_foreign(path)
            move(temporary, path)
            placeholder_of(path).unlink(missing_ok=True)
    except OSError:
        check()  # if another run has removed the file, this raises a clearer error
        raise


@contextlib.contextmanager
def scratch_folder(path: Path) -> Iterator[Path]:
    """Yield an empty folder beside `path` to work in, which is removed at the end, even on failure.

    Every process works in its own folder, so that processes do not interfere.
    """
    with _temporary_sibling(path) as folder:
        folder.mkdir()
        hide_like(path, folder)
        try:
            yield folder
        except KeyboardInterrupt, SystemExit:
            # a library thread may be writing a file, and would recreate it after its removal
            time.sleep(GRACE_SECONDS)
            raise


@contextlib.contextmanager
def _temporary_sibling(path: Path) -> Iterator[Path]:
    """Yield an unused hidden path beside another, and remove what is there at the end."""
    path.parent.mkdir(parents=True, exist_ok=True)
    remove_leftovers(path.parent, hidden_name(path))
    with temporary_name(hidden_name(path)) as name:
        temporary = path.with_name(name)
        try:
            yield temporary
        except Exception as error:  # libraries report a full disk in their own words
            if disk_error := full_disk_error(path, error):
                raise disk_error from error
            if isinstance(error, OSError) and error.filename == str(temporary):
                error.filename = str(path)  # the user does not know the temporary name
            raise
        finally:
            _discard(temporary)


def discard_folder(folder: Path) -> None:
    """Remove a folder all at once, if it exists. What a kill leaves of it is removed with other leftovers."""
    if folder.exists():
        with _temporary_sibling(folder) as trash:
            move(folder, trash, output=folder)


def _discard(path: Path) -> None:
    """Remove a path if that is possible, even if the process is asked to stop meanwhile."""
    with contextlib.suppress(OSError):
        try:
            remove(path)
        except KeyboardInterrupt, SystemExit:
            with contextlib.suppress(OSError):
                remove(path)
            raise


def safe_name(name: str) -> str:
    """Return the name, or its hash if it is too long for a suffix or unsafe to pass to libraries."""
    encoded = os.fsencode(name)
    safe = name.isprintable() and len(encoded) <= MAX_NAME_BYTES  # excludes bytes that are not UTF-8
    return name if safe else hashlib.sha256(encoded).hexdigest()


def hidden_name(path: Path) -> str:
    """Return the base name for the hidden files of a path; a short hash where path lengths are limited."""
    if system.is_path_too_long(path, 2 * NESTED_PATH_LENGTH):  # a work folder may lie in a scratch folder
        return hashlib.sha256(os.fsencode(path.name)).hexdigest()[:8]
    return safe_name(path.name)


@contextlib.contextmanager
def atomic_folder(path: Path, inputs: Iterable[Path | str] = ()) -> Iterator[Path]:
    """Yield a temporary folder in which to build a store; it replaces `path` if the block succeeds.

    A symbolic link is followed. Raises `OutputError`, leaving `path` unchanged, if it may not be replaced.
    """
    require_replaceable_folder(path, inputs)
    path = path.resolve()
    with scratch_folder(path) as partial:
        write_manifest(partial)
        yield partial
        swap_in(partial, path)


def swap_in(partial: Path, path: Path, sealed: bool = False, successor: Replacement | None = None) -> None:
    """Move a folder to `path` atomically, even while other processes do the same.

    The old folder ends up at `partial`, for the caller to remove. User additions are carried over. A folder
    that may not be replaced raises `OutputError`.

    * partial: the finished folder, under its temporary name.
    * sealed: whether its manifest gets a checksum of each file, as in folders meant for the user.
    * successor: what is known of such a folder; any other is an intermediate store.
    """
    if sealed:
        write_checksums(partial)
    elif partial.exists():
        write_manifest(partial, list_nodes(partial))
    path.parent.mkdir(parents=True, exist_ok=True)
    name = hidden_name(path)
    previous = path.with_name(f".{name}.previous")
    with lock_file(path.with_name(f".{name}.lock-00000000"), "writing", wait=True):
        require_latest_run()
        if previous.exists():  # left by a process that was killed during the exchange
            with overwrite_option(is_allowed=True):
                require_replaceable_folder(previous)
            if not path.exists():
                move(previous, path)
            remove(previous)

        # If there is no old folder, a rename suffices.
        successor = successor or Replacement(is_folder=True, is_intermediate=not sealed, finished=partial)
        prepare_replacement(path, successor)
        if not path.exists():
            try:
                move(partial, path)
                return
            except OSError as error:  # without locks, another process may be faster
                if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
                    raise
            prepare_replacement(path, successor)

        # Otherwise carry over what users have added to the old folder, and exchange the two.
        copy_additions(path, partial, Manifest(path).written)
        if not system.exchange_paths(partial, path):
            _exchange_in_steps(partial, path, previous)


def _exchange_in_steps(partial: Path, path: Path, previous: Path) -> None:
    """Exchange two folders by way of the unused path `previous`."""
    move(path, previous, output=path)
    try:
        move(partial, path)
    except BaseException:
        move(previous, path)
        raise
    move(previous, partial, output=path)


def replace_non_finite(values: Any) -> Any:
    """Return nested values with None in place of every number that is not finite."""
    if isinstance(values, dict):
        return {key: replace_non_finite(value) for key, value in values.items()}
    if isinstance(values, list | tuple):
        return [replace_non_finite(value) for value in values]
    return None if isinstance(values, float) and not math.isfinite(values) else values


def as_json(values: Any) -> str:
    """Return values as JSON text, which is indented unless it is too long for anyone to read."""
    values = replace_non_finite(values)
    text = json.dumps(values, separators=(",", ":"), allow_nan=False)
    return text if len(text) > MAX_INDENTED_LENGTH else json.dumps(values, indent=2)


def as_json_line(values: Any) -> str:
    """Return values as one line of JSON, with a line break at its end."""
    return json.dumps(replace_non_finite(values), allow_nan=False) + "\n"


def write_json(path: Path, values: Any, check: WriteCheck = None) -> None:
    """Write values as a JSON file, atomically."""
    write_atomically(path, as_json(values), check)
