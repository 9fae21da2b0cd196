"""Keep the results that a change replaces until it is complete, so that undoing it brings them back.

Before a run starts, the result and the receipt of each job that it will repeat are kept as hard links in
``results/.earlier``. They are put back if the configuration and the data return to what that receipt states,
and are deleted once no finished work rests on them. What users have added to a store stays in the store.
"""

import os
from collections.abc import Iterator
from functools import cached_property, partial
from pathlib import Path

from emdiffuse.config import layout
from emdiffuse.project.jobs.job import Job
from emdiffuse.project.jobs.job_list import JobList
from emdiffuse.project.jobs.receipts import Receipt, read_receipt, receipt_file
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.additions import NO_GRID
from emdiffuse.runtime.files.atomic import atomic_file, discard_folder, scratch_folder, swap_in, write_json
from emdiffuse.runtime.files.copies import is_copy
from emdiffuse.runtime.files.hdf5_additions import is_hdf5
from emdiffuse.runtime.files.leftovers import TEMPORARY_PATTERN
from emdiffuse.runtime.files.links import link_file, link_folder
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.files.replacing import Replacement, keep_if_foreign, require_replaceable
from emdiffuse.stores.provenance import backup_path

PATHS_FILE = "paths.json"
"""The file that says which of the paths of a result existed when it was kept."""


class EarlierResult:
    """What is kept of the result of one of some `jobs`."""

    def __init__(self, jobs: JobList, job: Job) -> None:
        self.job = job
        self._run = jobs.run
        self._present_receipt = receipt_file(jobs.results, job.id)
        self._folder = layout.earlier_results(jobs.results) / job.id

    @cached_property
    def receipt(self) -> Receipt | None:
        """Its receipt; None if nothing is kept."""
        return read_receipt(self._folder / "receipt.json")

    @cached_property
    def _existed(self) -> dict[Path, bool]:
        """Whether each of its paths existed; empty if that record is damaged."""
        return {self._run / name: value for name, value in json_or_empty(self._folder / PATHS_FILE).items()}

    def copy_of(self, path: Path) -> Path:
        """Return where a file or a folder of the result is kept."""
        return self._folder / "files" / path.relative_to(self._run)

    def keep(self) -> None:
        """Keep the present result. Without hard links, this raises `OSError` instead of copying."""
        remove(self._folder)
        paths = dict.fromkeys(_belongings(self.job))
        write_json(
            self._folder / PATHS_FILE, {str(path.relative_to(self._run)): path.exists() for path in paths}
        )
        for path in filter(Path.exists, paths):
            copy = self.copy_of(path)
            copy.parent.mkdir(parents=True, exist_ok=True)
            if path.is_dir():
                _link_own_files(path, copy)
            else:
                os.link(path, copy)
        os.link(self._present_receipt, self._folder / "receipt.json")

    def is_in_place(self) -> bool:
        """Return whether the job has not yet replaced any file of it. A store records that itself."""
        copies = {file: self.copy_of(file) for file in self._existed}
        files = (file for file in copies if file.is_file() or copies[file].is_file())
        return bool(copies) and all(is_copy(copies[file], file) for file in files)

    def put_back(self) -> None:
        """Make it the job's result again; raise an error if it is not intact, or if labels would not fit."""
        paths = self._existed
        if not paths:
            raise StoreError(f"{self._folder / PATHS_FILE} is damaged")
        for path in filter(paths.get, paths):
            _require_intact(self.copy_of(path))
        for file in filter(is_hdf5, paths):  # labels in it would be set aside with it
            require_replaceable(file, Replacement(grid=NO_GRID))
        for path in paths:
            if path.is_dir() or self.copy_of(path).is_dir():
                _put_folder_back(self.copy_of(path), path, self.job)
        for path in paths:
            if not (path.is_dir() or self.copy_of(path).is_dir()):
                _put_file_back(self.copy_of(path), path)
        if self.job.rule == "pyramid":
            discard_folder(layout.successor(self.job.record.parent))
        if read_receipt(self._present_receipt) != self.receipt:
            for file in filter(Path.is_file, (*paths, *self.job.results)):
                file.touch()  # a user's rule may have seen the result of the change
            _put_file_back(self._folder / "receipt.json", self._present_receipt)

    def forget(self) -> None:
        """Delete what is kept."""
        discard_folder(self._folder)


def kept_folders(results: Path) -> dict[str, Path]:
    """Return the folder of each earlier result, by the ID of its job, which may no longer be listed."""
    root = layout.earlier_results(results)
    files = (file for depth in (1, 2, 3) for file in root.glob("[!.]*/" * depth + PATHS_FILE))
    return {file.parent.relative_to(root).as_posix(): file.parent for file in sorted(files)}


def _belongings(job: Job) -> Iterator[Path]:
    for file in job.results:
        yield from [file.parent] if file.name == "zarr.json" else [file, backup_path(file)]
    yield from job.side_files()


def _link_own_files(folder: Path, copy: Path) -> None:
    if file := next(filter(Path.is_file, folder.iterdir()), None):
        os.link(file, copy)  # `link_folder` would copy a whole volume if this is impossible
        copy.unlink()
    link_folder(folder, copy, ignored=[TEMPORARY_PATTERN], follows_links=False)
    for addition in Manifest(copy).additions:
        remove(addition)


def _require_intact(copy: Path) -> None:
    """Refuse a copy that has lost files, or a folder that was edited through its hard links."""
    manifest = Manifest(copy)
    is_damaged = copy.is_dir() and (manifest.missing() or manifest.first_changed_file())
    if is_damaged or not copy.exists():
        raise StoreError(f"{copy}: this is no longer the result that was kept")


def _put_folder_back(copy: Path, folder: Path, job: Job) -> None:
    from emdiffuse.writers.footprints import Footprint
    from emdiffuse.writers.same_input import has_same_input

    if not copy.exists():  # it had been cleaned away
        require_replaceable(folder, Replacement(is_folder=True, grid=NO_GRID))
        discard_folder(folder)
    elif not all(_is_same_file(file, folder / file.name) for file in copy.iterdir() if file.is_file()):
        with scratch_folder(folder.resolve()) as scratch:
            store = scratch / folder.name
            link_folder(copy, store)
            replacement = Replacement(
                is_folder=True,
                tissue=Footprint.of_folder(store),
                has_input_of=partial(has_same_input, image=store),
                is_intermediate=job.rule != "pyramid",
                finished=store,
            )
            swap_in(store, folder.resolve(), Manifest(store).is_sealed, replacement)


def _put_file_back(copy: Path, file: Path) -> None:
    if not copy.exists():
        if file.is_file() and (Manifest(file).is_ours or not file.stat().st_size):
            keep_if_foreign(file)
            file.unlink(missing_ok=True)
    elif not _is_same_file(copy, file):
        with atomic_file(file) as temporary:
            temporary.unlink()
            link_file(copy, temporary)


def _is_same_file(copy: Path, file: Path) -> bool:
    return file.exists() and copy.samefile(file)
