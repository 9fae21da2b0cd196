"""Work folders that remain after an interruption or a kill, so that the same call resumes.

Conventions
-----------
* The folder lies beside the output, hidden: ``.NAME.restoring``. One process works in it; others wait.
* It is marked as this program's own from the start. Before it is removed, it gets the file
  `OBSOLETE_MARKER`, so that no partly removed store is ever reused.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from emdiffuse.runtime import system
from emdiffuse.runtime.errors import OutputError
from emdiffuse.runtime.files.additions import MANIFEST
from emdiffuse.runtime.files.atomic import NESTED_PATH_LENGTH, hidden_name
from emdiffuse.runtime.files.disks import LONG_PATH_MESSAGE
from emdiffuse.runtime.files.locks import lock_file
from emdiffuse.runtime.files.manifest import write_manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.outputs import require_replaceable_folder
from emdiffuse.runtime.files.permissions import hide_like
from emdiffuse.runtime.paths import make_absolute
from emdiffuse.runtime.progress import logger

LOCK_FILE = "lock"
OBSOLETE_MARKER = "obsolete"


def work_folder(output: Path, activity: str) -> Path:
    """Return the path of an output's work folder for an activity such as "restoring"."""
    if not output.name:
        raise OutputError(f"'{output}': this folder cannot be replaced; give the name of a new one")
    work = output.with_name(f".{output.name}.{activity}")
    return (
        output.with_name(f".{hidden_name(output)}.{activity}")
        if system.is_path_too_long(work, NESTED_PATH_LENGTH)
        else work
    )


def require_short_path(folder: Path, output: Path, nested: int = NESTED_PATH_LENGTH) -> None:
    """Refuse an output if the paths in its folder may grow too long for Windows, by `nested` characters.

    Within another work folder nothing is refused, since that was checked before the work began.
    """
    if not system.is_path_too_long(folder, nested):
        return
    if not any((outer / MANIFEST).is_file() for outer in make_absolute(folder).parents):
        raise OutputError(f"{output}: cannot be written: {LONG_PATH_MESSAGE}")


@contextmanager
def resumable_work_folder(
    output: Path, activity: str, is_resumable: Callable[[Path], bool] = Path.exists
) -> Iterator[Path]:
    """Yield the locked work folder of an output: a new one, or that of an interrupted call.

    After a failure the folder is kept only if `is_resumable` returns true for it.
    """
    work = work_folder(output, activity)
    require_short_path(work, output)
    with _hold_lock(work, activity, output):
        if (work / OBSOLETE_MARKER).exists():
            _clear(work)
        hide_like(output, work)
        write_manifest(work)
        try:
            yield work
        except BaseException:
            if not is_resumable(work):
                _try_to_clear(work)
            raise
        _try_to_clear(work)


def join_work_folder(work: Path) -> Path:
    """Create a work folder that several processes use at once, without its lock, and return it."""
    _create_folder(work)
    if not (work / MANIFEST).is_file():
        write_manifest(work)
    return work


@contextmanager
def _hold_lock(work: Path, activity: str, output: Path) -> Iterator[None]:
    """Create a work folder and hold its lock; remove the folder afterwards if it is empty."""
    wait = False
    try:
        with ExitStack() as stack:
            while True:
                _create_folder(work)
                try:
                    stack.enter_context(lock_file(work / LOCK_FILE, activity, wait=wait))
                    break
                except BlockingIOError:
                    logger.warning("another process is %s %s; waiting for it", activity, output)
                    wait = True
                except FileNotFoundError:  # the previous holder of the lock has removed the folder
                    continue
            yield
    finally:
        with suppress(OSError):
            work.rmdir()


def _create_folder(work: Path) -> None:
    """Create a work folder, and refuse a foreign one. Another process may remove it again at any moment."""
    names = set()
    with suppress(FileNotFoundError, NotADirectoryError):
        names = {path.name for path in work.iterdir()}
    broken_link = work.is_symlink() and not work.exists()
    has_foreign_files = bool(names - {LOCK_FILE}) and MANIFEST not in names
    if work.is_file() or broken_link or has_foreign_files:
        require_replaceable_folder(work)
    work.parent.mkdir(parents=True, exist_ok=True)
    with suppress(FileExistsError):  # `exist_ok` would fail if the folder is removed before its second look
        work.mkdir()


def _try_to_clear(work: Path) -> None:
    """Empty a work folder; what another program keeps open is left for the next call."""
    with suppress(PermissionError):
        _clear(work)


def _clear(work: Path) -> None:
    """Remove everything but the lock from a work folder, in an order that is safe against a kill."""
    with suppress(OSError):  # on a full disk, removing the files matters more
        (work / OBSOLETE_MARKER).touch()
    for path in work.iterdir():
        if path.name not in (LOCK_FILE, OBSOLETE_MARKER, MANIFEST):
            remove(path)
    remove(work / OBSOLETE_MARKER)
    remove(work / MANIFEST)
