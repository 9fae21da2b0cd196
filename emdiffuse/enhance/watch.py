"""Restore each image that a microscope writes to a folder.

* ``FOLDER/x.tif`` becomes ``OUT/x.tif``, and ``x.png`` becomes ``x.png.tif``. An output carries the
  modification time of its input, so the folders alone show what is up to date, and a watch can resume.
* An image that fails for any reason is set aside: the reason goes to ``OUT/failed/x.tif.txt``, and the image
  is retried when it changes. Machine failures, such as a full disk, are reported and retried.
* A file in ``OUT`` that emdiffuse did not write, or made from another image, is never replaced. If an
  earlier output is open in another program, the new one waits as a hidden file until that is closed.
* Folders are polled, since network shares send no notifications.
* An output folder belongs to one watch at a time, and to one model and set of settings. After an upgrade,
  its results stay, and new images get the current version of that model.
"""

import contextlib
import errno
import gc
import math
import os
import shlex
import stat
import time
import traceback
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import NamedTuple

from emdiffuse.config.migrations import VERSION_KEY, current_version, migrate
from emdiffuse.config.settings import parse_record
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.enhance.resuming import ResolvedSettings
from emdiffuse.models.description import model_provenance, read_description
from emdiffuse.readers import READABLE, SUFFIXES
from emdiffuse.runtime.errors import AccessError, ConfigError, DataError, InUseError, StoreError, printable
from emdiffuse.runtime.files.atomic import safe_name, scratch_folder, write_atomically
from emdiffuse.runtime.files.disks import DISK_FULL_ERRNOS, as_user_error
from emdiffuse.runtime.files.leftovers import remove_leftovers
from emdiffuse.runtime.files.locks import lock
from emdiffuse.runtime.files.moving import move
from emdiffuse.runtime.files.outputs import is_own_output, require_replaceable_file
from emdiffuse.runtime.files.own_files import without_own_files
from emdiffuse.runtime.files.replacing import prepare_replacement
from emdiffuse.runtime.interruption import accept_sigterm
from emdiffuse.runtime.mentions import with_user_paths
from emdiffuse.runtime.progress import logger
from emdiffuse.writers.same_input import replacement_by
from emdiffuse.writers.stamps import stamp_of_image

MARKER_FILE = ".emdiffuse-watch"
"""File in the output folder. Its first line holds the settings, and its second the version of this format."""
RETRY_SECONDS = 30
"""Seconds until work is retried after a machine failure."""
MACHINE_ERRORS = (*DISK_FULL_ERRNOS, errno.EMFILE, errno.ENFILE, errno.EIO, errno.EROFS, errno.ESTALE)
TIMESTAMP_RESOLUTIONS_NS = (1, 100, 10**3, 10**6, 10**9, 2 * 10**9)
"""Units in nanoseconds in which file systems store times, from ext4 and NTFS to network shares and FAT."""


class FolderEntry(NamedTuple):
    """A directory entry: modification time in nanoseconds, name, and size in bytes."""

    modified: int
    name: str
    size: int


def watch(
    folder: Path,
    out: Path,
    settings: Enhancement,
    once: bool = False,
    settle: float = 5.0,
    patience: float = 60.0,
    poll: float = 1.0,
) -> None:
    """Restore the images of a folder as they arrive, until interrupted.

    * once: stop as soon as no image is left.
    * settle: seconds without a change after which an image is restored.
    * patience: seconds after which an image that is still unreadable is set aside.
    * poll: seconds between two scans of the folder.
    """
    for option, seconds in (("--settle", settle), ("--patience", patience)):
        if not 0 <= seconds < math.inf:
            raise ConfigError(f"{option}: {seconds:g} is not a duration; give 0 or more seconds")
    if not folder.is_dir():
        raise ConfigError(f"{folder}: there is no such folder to watch; check the path")
    if out.resolve() == folder.resolve():
        raise ConfigError(f"{out}: outputs would be treated as inputs; choose another folder")
    if settings.instrument:
        _advise_a_project(folder, settings)
    out.mkdir(parents=True, exist_ok=True)
    with _claim_folder(out, settings):
        watcher = _Watcher(folder, out, settings, settle, patience)
        logger.info("watching %s; stop with Ctrl-C", folder)
        try:
            watcher.run(once, poll)
        except KeyboardInterrupt, SystemExit:  # the command line turns SIGTERM into SystemExit
            accept_sigterm()
            logger.info("stopped")
        logger.info("%d restored, %d set aside", watcher.restored, watcher.set_aside)


def _advise_a_project(folder: Path, settings: Enhancement) -> None:
    """Say that a watch cannot follow a stack; with a model only warn, as each file may be a whole volume."""
    command = f"emdiffuse init run --raw {shlex.quote(str(folder))} --instrument {settings.instrument}"
    advice = (
        "--instrument: a watch restores each file on its own; to follow a growing stack, make a project with "
        f"`{command}`, and repeat `snakemake` in it"
    )
    if settings.model is None:
        raise ConfigError(f"{advice}, or add --model if each file is a whole volume")
    logger.warning("%s", advice)


@contextlib.contextmanager
def _claim_folder(out: Path, settings: Enhancement) -> Iterator[None]:
    """Lock the output folder, and record or verify its settings."""
    path = out / MARKER_FILE
    with path.open("a+", encoding="utf-8", newline="\n") as file:
        try:
            lock(file, "watching")
        except BlockingIOError:
            raise ConfigError(
                f"{out}: another watch writes here; stop it, or choose another folder"
            ) from None
        file.seek(0)
        recorded, _, version = file.read().strip().partition("\n")
        if version:
            migrate("watch", {VERSION_KEY: int(version) if version.isdecimal() else version}, path)
        if recorded:
            _require_same_settings(settings, recorded, path)
        record = ResolvedSettings.of(settings).canonical()
        if record != recorded:
            file.truncate(0)
            file.write(f"{record}\n{current_version('watch')}\n")
            file.flush()
        try:
            remove_leftovers(out)  # temporary files of a watch that was killed
            yield
        finally:
            remove_leftovers(out)  # those of this watch, if its own cleanup was interrupted


def _require_same_settings(settings: Enhancement, recorded: str, marker: Path) -> None:
    """Refuse a folder whose `marker` has `recorded` other settings, and warn if its model is retired."""
    out = marker.parent
    made_with = parse_record(ResolvedSettings, recorded, marker, StoreError, "choose another folder")
    if not made_with.is_for(settings):
        raise StoreError(f"{out}: contains results of another model or other settings; choose another folder")
    if retired := made_with.retired_version_of(settings.given_model):
        logger.warning(
            "%s: its results so far were made by %s, which %s; new images get %s. To make the others again, "
            "repeat this command with another output folder",
            out, retired.name, retired.fault, retired.successor,
        )  # fmt: skip


def _images_in(folder: Path) -> list[FolderEntry]:
    """Return the images of a folder, without results that lie among them."""
    entries: dict[Path, FolderEntry] = {}
    for path in folder.iterdir():
        name = path.name.lower()
        # The pixels of an .emi file are those of its .ser files.
        if not name.startswith(".") and name.endswith(READABLE) and not name.endswith(".emi"):
            with contextlib.suppress(OSError):  # deleted meanwhile
                status = path.stat()
                if stat.S_ISREG(status.st_mode):
                    entries[path] = FolderEntry(status.st_mtime_ns, path.name, status.st_size)

    def is_output(path: Path) -> bool:
        return _is_output(path, entries[path].modified, entries[path].size)

    return [entries[path] for path in without_own_files(list(entries), is_output)]


def _is_done(out: Path, image: FolderEntry) -> bool:
    """Return whether the current version of an image was restored or set aside."""
    for path in (out / output_name(image.name), failure_file(out, image.name)):
        with contextlib.suppress(OSError):
            status = path.stat()
            is_current = _is_same_time(status.st_mtime_ns, image.modified)
            # A file in `out` itself counts only if emdiffuse wrote it; a failure file is in a subfolder.
            if is_current and (path.parent != out or _is_output(path, status.st_mtime_ns, status.st_size)):
                return True
    return False


def _is_same_time(stored: int, modified: int) -> bool:
    """Return whether `stored` is `modified`, perhaps rounded by a file system; both are in nanoseconds."""
    return any(stored % unit == 0 and abs(stored - modified) < unit for unit in TIMESTAMP_RESOLUTIONS_NS)


def output_name(name: str) -> str:
    """Return the output name of an image: a TIFF keeps its name, others have ``.tif`` appended.

    A TIFF whose name is the output name of another image (``x.png.tif`` and ``x.png``) also gets ``.tif``.
    """
    path = Path(name.lower())
    return name if path.suffix in SUFFIXES and not path.stem.endswith(READABLE) else f"{name}.tif"


@cache
def _is_output(path: Path, modified: int, size: int) -> bool:
    """Return whether emdiffuse wrote an image, cached per state of the file."""
    return is_own_output(path)


def failure_file(out: Path, name: str) -> Path:
    """Return the file with the reason why an image was set aside; too long names are hashed."""
    return out / "failed" / f"{safe_name(name)}.txt"


@dataclass
class _Watcher:
    """Polls a folder, and restores or sets aside each image."""

    folder: Path
    out: Path
    settings: Enhancement
    settle: float
    patience: float

    def __post_init__(self) -> None:
        self.restored = 0
        self.set_aside = 0
        self._model_hash = model_provenance(self.settings.given_model).hash
        self._model = self.settings.load_model()
        # When each version of an image was first seen; a changed time or size makes a new version.
        self._first_seen: dict[FolderEntry, float] = {}
        # By file name, the version that was last restored or set aside.
        self._handled: dict[str, FolderEntry] = {}
        # By file name, the version whose output cannot be replaced, as another program has it open.
        self._blocked: dict[str, FolderEntry] = {}

    def run(self, once: bool, poll: float) -> None:
        """Poll until interrupted; with `once`, until no image is pending."""
        while True:
            try:
                if not self._poll(once) and once:
                    return
                time.sleep(poll)
            except (AccessError, OSError) as error:
                if once:
                    raise
                logger.warning("%s; retrying in %d seconds", error, RETRY_SECONDS)
                time.sleep(RETRY_SECONDS)

    def _poll(self, once: bool) -> bool:
        """Process the images that have settled; return whether any image was pending."""
        now = time.monotonic()
        self._first_seen = {image: self._first_seen.get(image, now) for image in _images_in(self.folder)}
        pending = sorted(image for image in self._first_seen if self._is_pending(image))
        for image in pending:
            age = now - self._first_seen[image]
            if age < self.settle:
                continue
            try:
                self._process(image, may_be_incomplete=age < self.patience)
            except InUseError as error:
                if once:
                    raise
                if self._blocked.get(image.name) != image:
                    logger.warning(
                        "%s: open in another program; it is replaced once you close it", error.path
                    )
                self._blocked[image.name] = image
        return bool(pending)

    def _is_pending(self, image: FolderEntry) -> bool:
        # If file times are coarse, the time of the output may also match a newer version of the image.
        has_changed_since_handled = self._handled.get(image.name, image) != image
        return has_changed_since_handled or not _is_done(self.out, image)

    def _process(self, image: FolderEntry, may_be_incomplete: bool) -> None:
        """Restore an image or set it aside. Machine failures, such as a full disk, are raised."""
        path = self.folder / image.name
        failure = failure_file(self.out, image.name)
        self._require_same_model()
        try:
            self._restore(path, image)
        except Exception as error:
            if isinstance(error, AccessError) or getattr(error, "errno", None) in MACHINE_ERRORS:
                raise
            self._require_same_model()
            traceback.clear_frames(error.__traceback__)
            gc.collect()  # closes the image, which the microscope could otherwise not replace on Windows
            if not path.exists() or (may_be_incomplete and isinstance(error, DataError)):
                return
            user_error = as_user_error(error)  # a bug keeps its traceback, but does not end the watch
            write_atomically(failure, f"{printable(image.name)}: {user_error or traceback.format_exc()}\n")
            os.utime(failure, ns=(image.modified, image.modified))
            reason = user_error or f"internal error, see {failure}: {error!r}"
            logger.warning("%s: set aside: %s", image.name, reason)
            self.set_aside += 1
        else:
            failure.unlink(missing_ok=True)
            self.restored += 1
        self._handled[image.name] = image

    def _require_same_model(self) -> None:
        if model_provenance(self.settings.given_model).hash != self._model_hash:
            raise StoreError(f"{self.settings.given_model}: changed while in use; start again")

    def _restore(self, path: Path, image: FolderEntry) -> None:
        """Write the outputs of an image atomically, with the image's modification time."""
        restored = self.out / output_name(image.name)
        targets = {}  # the final path for each file name in the scratch folder
        if self.settings.sampler.has_map:  # moved first, since the restored image marks completion
            targets[f"result.uncertainty{restored.suffix}"] = self.out / "uncertainty" / restored.name
        targets[f"result{restored.suffix}"] = restored

        # Refuse to replace a file that is not an earlier result of this image and task.
        task = read_description(self.settings.given_model).task
        origin = stamp_of_image(path, restored, self.settings.reading, task)
        for target in targets.values():
            require_replaceable_file(target, [path], origin)
        # Stage the outputs under hidden names first, since the earlier ones may be open elsewhere.
        if not self._is_finished(restored, image):
            with scratch_folder(restored) as work:
                with with_user_paths({work / name: target for name, target in targets.items()}):
                    enhance(path, work / f"result{restored.suffix}", self.settings, model=self._model)
                for name, target in targets.items():
                    prepare_replacement(target, replacement_by(work / name))
                    target.parent.mkdir(exist_ok=True)
                    os.utime(work / name, ns=(image.modified, image.modified))
                    move(work / name, _staging_path(target))
        for target in targets.values():
            if _staging_path(target).exists():
                move(_staging_path(target), target)
        self._blocked.pop(image.name, None)

    def _is_finished(self, restored: Path, image: FolderEntry) -> bool:
        """Return whether the outputs of this version of an image are staged, and only need to be moved."""
        waiting = _staging_path(restored)
        unchanged = self._blocked.get(image.name, image) == image
        return unchanged and waiting.exists() and _is_same_time(waiting.stat().st_mtime_ns, image.modified)


def _staging_path(output: Path) -> Path:
    """Return the hidden path at which a complete output waits until it can replace the earlier one."""
    return output.with_name(f".{safe_name(output.name)}.finished")
