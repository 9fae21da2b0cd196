"""The raw data of a dataset, which may be present, archived, partly lost, or the output of a user's rule.

The first job of a dataset converts its raw files to a *store* (a Zarr folder). This module finds out whether
the files have changed or were lost since then. It uses three terms:

* record: the metadata of a store, which list the size and checksum of each raw file.
* receipt: a JSON file with the directory entries (sizes, times, inodes) that the raw files had when their
  content was last found to match the record.
* touched: a file whose directory entry differs from the receipt or, without one, is newer than the record.

Only touched files are read and compared with their checksums. If they are too large, the comparison is left
to a job, unless the files were merely copied together with the folder of their run.
"""

import os
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import cache, cached_property
from math import prod
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from emdiffuse.acquisition.conversion.provenance import (
    ConversionSettings,
    conversion_provenance,
    selection_in_file,
)
from emdiffuse.acquisition.conversion.remote import keep_recorded_checksum, remote_change
from emdiffuse.config import Dataset, layout
from emdiffuse.config.paths import Folders, names_file
from emdiffuse.config.sources import MARKER_FILES, is_pattern, parse_source
from emdiffuse.project.running.data.losses import MAX_HASHED_BYTES, lost_files, sha256_of
from emdiffuse.project.running.earlier_runs import without_permissions
from emdiffuse.readers.arrivals import (
    arrived_files,
    ordered_files,
    recent_gaps,
    stacks_ending_at,
    waiting_files,
)
from emdiffuse.readers.listing import source_files
from emdiffuse.readers.names import sort_slices
from emdiffuse.readers.stacks import open_stack
from emdiffuse.readers.state import files_in
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.files.atomic import atomic_file, write_atomically, write_json
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.runtime.files.permissions import copy_file
from emdiffuse.runtime.files.records import is_damaged, json_or_empty
from emdiffuse.runtime.files.replacing import Replacement, prepare_replacement
from emdiffuse.runtime.progress import silence_logging
from emdiffuse.stores.provenance import (
    Provenance,
    SourceFile,
    backup_path,
    digest,
    metadata_file,
    read_provenance,
    read_raw_metadata,
    recorded_sources,
)
from emdiffuse.writers.export_stamps import existing_exports, export_stamp

if TYPE_CHECKING:
    from emdiffuse.project.completion import Project
    from emdiffuse.readers.base import Source

MAX_TRIED_VOXELS = 2**23
"""Larger raw data are only opened, and not read, to find out whether they can be converted."""
RULE_OUTPUT_MARKER = ".snakemake_timestamp"
"""The file that Snakemake puts into the ``directory()`` that a rule has made."""


class RawInput:
    """The raw data of a dataset as they are now, and the `store` that they are converted to.

    * files: the files that were found.
    * summary: a description of the image pairs, if the data are pairs.
    * missing: the error that says that there are no files, if so.
    * waiting: the first new file that is incomplete or whose predecessor has not arrived, and all later
      ones. They wait for a later run.
    """

    def __init__(self, dataset: Dataset, name: str, store: Path, searched: Folders = ()) -> None:
        self.dataset = dataset
        self._searched = searched
        self.name = name
        self.location = dataset.pairs.folder if dataset.pairs else dataset.source or ""
        self.store = store
        self._results = store.parent.parent
        self._receipt = layout.raw_receipt(self._results, name)
        self._confirmation_file = store.parent / f".{digest(store.name)}.confirmed"
        self.missing: EmdiffuseError | None = None
        self.files: list[Path] = []
        self.waiting: list[Path] = []
        self.summary = ""
        try:
            self._list_files()
        except EmdiffuseError as error:
            self.missing = error

    @classmethod
    def of(cls, config: Project, folder: Path, name: str) -> RawInput:
        """Return the raw data of a dataset of the run in a `folder`."""
        store = layout.acquired_store(folder / layout.RESULTS, name)
        return cls(config.datasets[name], name, store, config.searched)

    @property
    def is_remote(self) -> bool:
        """Whether the data are read from a URL."""
        return parse_source(self.location).remote

    @property
    def paths(self) -> list[Path]:
        """What holds the voxels: the files, or the folder of a store; nothing if missing or remote."""
        if self.missing or not self.dataset.source:
            return self.files
        source = parse_source(self.dataset.source)
        if source.kind in MARKER_FILES and not source.remote:
            return [Path(source.path)]
        return self.files

    @property
    def last_file(self) -> Path | None:
        """The file with which a stack ends at present; None for other data, or if a rule makes them."""
        is_series = self.dataset.source and not self.dataset.scans
        ordered = ordered_files(self.location, self.inputs() + self.waiting) if is_series else {}
        # The waiting files come last, so this is the file just before them.
        return list(ordered)[-1 - len(self.waiting)] if ordered else None

    @property
    def left_out(self) -> list[Path]:
        """The files that a run does not take: the waiting ones, and all new ones if it refuses to convert."""
        return [*(self.new_files if self.refusal else ()), *self.waiting]

    @property
    def new_files(self) -> list[Path]:
        """The complete files that have arrived since the last conversion, or were replaced after a loss."""
        return [path for path in self.paths if not self._has_converted(path) or str(path) in self._replaced]

    @cached_property
    def _replaced(self) -> set[str]:
        """The remaining files whose content has changed; empty unless other files were lost."""
        files = self.state() if self._lost else None
        return files.replaced(self.record, self._lost) if files and self.record else set()

    def state(self) -> RawFiles | None:
        """Return the directory entries of the files; None if they are missing."""
        return None if self.missing else RawFiles(self.dataset, self.paths, self._receipt)

    @cached_property
    def record(self) -> Path | None:
        """The metadata that list the raw files of the last conversion, even if its store was deleted."""
        stores = [self.store]
        if self._is_in_project:
            stores.append(layout.registered_store(self._results, self.name))
            stores += self._later_records()
        for store in stores:
            with suppress(EmdiffuseError):
                file = metadata_file(store)
                if read_raw_metadata(file).get("sources"):
                    return file
        return None

    @cached_property
    def _sources(self) -> list[SourceFile]:
        """The raw files of the last conversion."""
        return recorded_sources(self.record) if self.record else []

    @cached_property
    def _recorded_names(self) -> set[str]:
        return {self._name_of(Path(source.path)) for source in self._sources}

    @cached_property
    def is_elsewhere(self) -> bool:
        """Whether the configuration names another place than that of the last conversion, without its files.

        The name of the dataset may then stand for another specimen, for which nothing can stand in.
        """
        if self.is_remote or not (self._sources and self.loss):
            return False
        known = [source.path for source in self._sources] + [*json_or_empty(self._receipt).get("entries", ())]
        return not any(names_file(self.location, Path(path), self._searched) for path in known)

    def _name_of(self, file: Path) -> str:
        """Return what identifies a file: its name, or its path where names repeat, as in pairs and scans."""
        return str(file) if self.dataset.pairs or self.dataset.scans else file.name

    def _has_converted(self, file: Path) -> bool:
        return self._name_of(file) in self._recorded_names

    @cached_property
    def _lost(self) -> dict[str, str]:
        """What happened to each lost file, by its path."""
        if self.record is None or not self.paths:  # never converted, missing altogether, or at a URL
            return {}
        has_moved = self._is_in_project and not Path(self._sources[0].path).exists()
        # Try `difference` first: it writes a receipt, which saves reading the moved files in every run.
        if has_moved and self.difference() is None:
            return {}
        placement = read_raw_metadata(self.record).get("placement")
        slices = placement["raw"]["shape"][0] if placement else 1
        return lost_files(self.dataset, self._sources, self.paths, slices)

    @cached_property
    def _loss_after_a_purge(self) -> str | None:
        """The loss of raw files that an export or the receipt shows, if no record is left.

        A purge is the automatic deletion of old files on a scratch file system, which also removes records.
        """
        for out, restored in self._last_exports.items():
            if export_stamp(restored, self.paths).lost_files(Manifest(out).history):
                return f"some of the raw files of its export {out} are gone"
        # A purge leaves the folders, unlike a user who starts afresh.
        was_restored = layout.restored_store(self._results, self.name, "*").parents[1].exists()
        if not (was_restored and self.paths):
            return None
        if is_damaged(self._receipt):
            return f"the last list of its raw files, {self._receipt}, is damaged"
        seen = json_or_empty(self._receipt).get("entries", {})
        present = {self._name_of(path) for path in self.paths}
        gone = [path for path in seen if self._name_of(Path(path)) not in present and not Path(path).exists()]
        return f"its raw file {min(gone)} is gone" if gone else None

    @cached_property
    def _last_exports(self) -> dict[Path, Path]:
        """The exports, with the paths of their results, if no other record of the raw files is left."""
        return existing_exports(self._results, self.name) if self._is_in_project and not self.record else {}

    def set_aside_last_exports(self) -> None:
        """Keep the exports under other names, since the present files may no longer cover them."""
        for out, restored in self._last_exports.items():
            prepare_replacement(out, Replacement(out.is_dir(), origin=export_stamp(restored, self.paths)))

    @property
    def archived(self) -> list[Path]:
        """The lost files whose slices a new conversion will copy from the existing store; usually none.

        This lets a user archive the first files of a stack while further files are still arriving.
        """
        dataset = self.dataset
        # With these settings, the raw slices cannot be recovered from the store, or would be filtered twice.
        is_filtered = dataset.repairs_stripes or dataset.repairs_brightness or dataset.square_pixels
        if is_filtered or dataset.combines or dataset.aligned_by or dataset.pairs:
            return []
        can_append = self._lost and self.new_files and self.can_continue()
        if not can_append or self._is_confirmed() or Manifest(self.store).missing():
            return []
        lost = [Path(path) for path in self._lost]
        with suppress(DataError), silence_logging():  # raised unless the old and new names form one stack
            sort_slices(self.location, list({*lost, *self.files}), repair=True)
            return [] if self._has_reused_names else lost
        return []

    @cached_property
    def _has_reused_names(self) -> bool:
        """Whether files show other tissue than those that had their names, as when a count restarts."""
        if not self._replaced:
            return False
        from emdiffuse.acquisition.conversion.archived import shows_stored_tissue

        lost = [Path(path) for path in self._lost]
        replaced = {Path(path).name for path in self._replaced}
        return not shows_stored_tissue(self.dataset, [*self.files, *self.waiting], lost, self.store, replaced)

    @property
    def loss(self) -> str | None:
        """What is lost of the raw data of the last conversion, as a clause; None if nothing is."""
        if self.missing and self.record:
            return "its raw data are missing"
        if self.record is None and self._is_in_project:
            return self._loss_after_a_purge
        lost = self._lost
        if not lost:
            return None
        path = min(lost)
        if len(lost) == 1:
            return f"its raw file {path} {lost[path]}"
        return f"{len(lost)} of its {len(self._sources)} raw files are lost ({path} {lost[path]})"

    def difference(self) -> str | None:
        """Return why a new conversion might differ from the last one; None if it would not."""
        if self.missing:
            return "its raw data are missing"
        if self.record and self.is_remote and not self.seems_convertible():
            return "its raw data cannot be read"
        return self.change()

    def change(self, record: Path | None = None) -> str | None:
        """Return how the raw data differ from a `record`, or the last one, as far as they are there."""
        record = record or self.record
        if record is None:
            return None
        if self.is_remote and (change := self._remote_change(record)):
            return change
        try:
            files = self.state()
            return files.change(record.parent) if files else None
        except EmdiffuseError, OSError:
            return "its raw data cannot be read"

    def _remote_change(self, record: Path) -> str | None:
        """Return how the data at a URL have changed. If they cannot be reached, their store stands in."""
        reading = self.dataset.reading
        with suppress(EmdiffuseError, OSError), silence_logging():
            placement = open_stack(self.location, reading).placement
            placement = placement.for_averaged_frames() if reading.frames else placement
            return remote_change(self.location, placement, record)
        return None

    @property
    def refusal(self) -> str | None:
        """Why the data must not be converted again, and the remedy; None if they may."""
        if self.loss is None or self._is_confirmed() or self.archived:
            return None
        if self.missing and self.is_elsewhere:
            return f"datasets.{self.name}: there is no '{self.location}'; check the path"
        remedy = f"bring back '{self.location}' as it was"
        if self._replaced:
            remedy += " and number any new slices after its last one"
        if self._conversion_provenance() and not self.can_continue():
            remedy += ", or undo the change of its settings"
        if not self.missing:
            remedy += ", or convert the remaining files under another name"
        return f"datasets.{self.name}: {self.loss}, so it keeps what it has; for a new conversion, {remedy}"

    def confirm_loss(self) -> None:
        """Tell the jobs of the conversion that the user accepts this loss, and no further one."""
        write_atomically(self._confirmation_file, digest(self.loss))

    def forget_confirmation(self) -> None:
        """End the user's consent to a loss, once the remaining data are converted."""
        self._confirmation_file.unlink(missing_ok=True)

    def can_continue(self) -> bool:
        """Return whether the converted store exists, and has the settings of the configuration."""
        recorded = self._conversion_provenance()
        return recorded is not None and self.has_settings_of(recorded) and not self.is_elsewhere

    def has_settings_of(self, recorded: Provenance) -> bool:
        """Return whether a conversion had the present settings, as far as that shows without the files."""
        settings = conversion_provenance(self.dataset, recorded).settings
        # The setting "within", which selects data inside a file, is left out of the comparison.
        return all(key == "within" or recorded.settings.get(key) == value for key, value in settings.items())

    def restore_metadata(self) -> None:
        """Restore the metadata of the converted store, if only their backup is left."""
        file = self.store / "zarr.json"
        if not file.exists() and self._conversion_provenance():
            with suppress(OSError, EmdiffuseError), atomic_file(file) as temporary:
                copy_file(backup_path(file), temporary)  # its time tells which raw files are newer

    def inputs(self) -> list[Path]:
        """Return the inputs of the conversion: the files, or the folder in which a rule has made them."""
        folders = (self.path, *self.path.parents[:-1])
        rule_outputs = [folder for folder in folders if (folder / RULE_OUTPUT_MARKER).exists()]
        return rule_outputs[:1] or self.files

    @property
    def path(self) -> Path:
        """The file or folder of the source, or the folder in which its pattern is searched."""
        path = Path(parse_source(self.location).path)
        return next(part for part in (path, *path.parents) if part.exists() or not is_pattern(str(part)))

    def open_source(self) -> Source:
        """Open the `source` for its conversion."""
        from emdiffuse.acquisition.conversion.archived import open_with_archived_files
        from emdiffuse.acquisition.frames.sources import open_dataset
        from emdiffuse.readers.labels import require_intensities

        if archived := self.archived:
            return open_with_archived_files(self.dataset, [*self.files, *self.waiting], archived, self.store)
        source = open_dataset(self.dataset)
        require_intensities(source, self.dataset.reading)
        keep_recorded_checksum(source, self.record)
        return source

    def seems_convertible(self) -> bool:
        """Return whether the data can be opened and, if they are small, have readable voxels that differ."""
        from emdiffuse.acquisition.acquire import canonical_source

        dataset = self.dataset
        if dataset.source is None or dataset.combines:  # only their jobs can tell
            return True
        settings = ConversionSettings.of(dataset)
        # Any error means "no" here; the conversion job will report the cause.
        with (
            suppress(Exception),
            silence_logging(),
            stacks_ending_at(self.last_file),
        ):
            source = self.open_source()
            canonical_source(
                source, settings.voxel_size, settings.images, settings.reading, settings.override
            )
            if prod(source.shape) > MAX_TRIED_VOXELS:
                return True
            voxels = source.read(0, source.shape[0])
            return bool(voxels.min() < voxels.max())
        return False

    @property
    def _is_in_project(self) -> bool:
        return self.store == layout.acquired_store(self._results, self.name)

    def _conversion_provenance(self) -> Provenance | None:
        """Return the provenance of the converted store, if there is one."""
        with suppress(EmdiffuseError):
            return read_provenance(metadata_file(self.store))
        return None

    def _is_confirmed(self) -> bool:
        return (
            self._confirmation_file.is_file()
            and self._confirmation_file.read_bytes() == digest(self.loss).encode()
        )

    def _later_records(self) -> list[Path]:
        """Return the other folders whose metadata list the raw files, in case the converted store is gone.

        These are the copy of its metadata that `emdiffuse clean` keeps, unless that is outdated, and the
        restored volumes.
        """
        folder = layout.restored_store(self._results, self.name, "*").parents[1]
        restored = [
            layout.restored_store(self._results, self.name, path.name) for path in sorted(folder.glob("*"))
        ]
        kept = layout.metadata_copy(self._results, self.store)
        with suppress(EmdiffuseError):
            # The first input of the alignment is the converted store.
            converted = read_provenance(layout.alignment_quality(self._results, self.name)).inputs[0]
            if read_provenance(kept).hash != converted.hash:
                return restored
        return [kept, *restored]

    def _list_files(self) -> None:
        from emdiffuse.acquisition.pairs.layouts import dataset_pairs

        if self.dataset.scans:
            from emdiffuse.acquisition.frames.sources import files_of_scans

            self.files = [file for own in files_of_scans(self.location, self.dataset.scans) for file in own]
        elif self.dataset.pairs is None:
            reading = self.dataset.reading
            files = arrived_files(self.location, source_files(self.location), reading)
            self.waiting = waiting_files(
                self.location, files, reading, self._has_converted, self._files_after_gaps(files)
            )
            self.files = sorted(set(files).difference(self.waiting))
        else:
            listing = dataset_pairs(self.dataset)
            self.files = [Path(file) for file in listing.files()]
            self.summary = listing.summary()

    def _files_after_gaps(self, files: Sequence[Path]) -> list[Path]:
        """Return the files that arrived before their predecessors, unless the dataset may have gaps."""
        if self.dataset.images or self.dataset.repairs_slices:
            return []
        return [
            after
            for before, after in recent_gaps(self.location, files, self.dataset.reading)
            # Numbers that are missing among the converted files belong to archived files, not to late ones.
            if not self._has_converted(before) or self._sources[-1].path.endswith(before.name)
        ]


class DirectoryEntry(NamedTuple):
    """The directory entry of a file, or the summary of the entries in a folder.

    * size: the total bytes.
    * modified, inodes: hashes of the modification times, and of the inode numbers.
    * changed: the time of the last status change in nanoseconds, which unlike a modification time cannot be
      set back. New permissions also change it, but may hide an earlier change of the content.
    """

    size: int
    modified: str
    inodes: str
    changed: int

    @classmethod
    def of(cls, path: Path) -> DirectoryEntry:
        """Return the entry of a file or folder."""
        states = [file.stat() for file in sorted(files_in(path))]
        return cls(
            sum(state.st_size for state in states),
            digest([state.st_mtime_ns for state in states]),
            digest([state.st_ino for state in states]),
            max((max(state.st_ctime_ns, state.st_mtime_ns) for state in states), default=0),
        )

    def has_same_size_and_time(self, other: DirectoryEntry) -> bool:
        """Return whether size and modification time agree, as they do for a copy that preserves times."""
        return (self.size, self.modified) == (other.size, other.modified)


class RawFiles:
    """The raw files of a dataset as they are now, and the `receipt` of their last comparison."""

    def __init__(self, dataset: Dataset, paths: Sequence[Path], receipt: Path) -> None:
        self.paths = paths
        self.receipt = receipt
        self._mask = parse_source(dataset.damage_mask).path if dataset.damage_mask else None
        self.entries = {str(path): DirectoryEntry.of(path) for path in paths}
        size = list(dataset.voxel_size.nanometers) if dataset.voxel_size else None
        # The receipt also holds these two settings, since the provenance does not always show them.
        self.request = {"source": selection_in_file(dataset.source), "voxel_size": size}

    def change(self, store: Path) -> str | None:
        """Return how the files differ from those that a store was made from, or None if they do not."""
        record = metadata_file(store)
        recorded = recorded_sources(record)
        receipt = _read_receipt(self.receipt, recorded)
        for key, value in receipt.get("request", {}).items():
            if value != self.request[key]:
                return f"{key} changed"

        # Compare the list of files, and then the sizes of those that were touched.
        seen = _receipt_entries(receipt)
        sources = self._match_sources(recorded, same_listing=seen.keys() == self.entries.keys())
        if sources is None:
            return "raw files were added, removed or renamed"
        touched = self._touched_files(sources, seen, record.stat().st_mtime_ns)
        for path, entry in touched.items():
            if path not in sources or sources[path].bytes not in (None, entry.size):
                return f"{path} changed"

        # Compare their content, unless that is too much to read here.
        if sum(entry.size for entry in touched.values()) <= MAX_HASHED_BYTES:
            for path in touched:
                if sha256_of(path) != sources[path].sha256:
                    return f"{path} changed"
        else:
            look_like_copies = all(
                path in seen and entry.has_same_size_and_time(seen[path]) for path, entry in touched.items()
            )
            # If the folder of the receipt has a new inode, the run was copied too.
            copied_with_run = look_like_copies and receipt["folder"] != self.receipt.parent.stat().st_ino
            if not copied_with_run:
                return f"{next(iter(touched))} may have changed; a job will compare its content"
        if seen != self.entries:
            self.confirm(store)
        return None

    def replaced(self, record: Path, lost: Collection[str]) -> set[str]:
        """Return the recorded files that are not `lost`, but whose content has changed.

        If there is too much to read, only the first is read, and the others are compared by their sizes.
        """
        recorded = recorded_sources(record)
        remaining = {
            source.path: source
            for source in recorded
            if source.path in self.entries and source.path not in lost
        }
        seen = _receipt_entries(_read_receipt(self.receipt, recorded))
        touched = self._touched_files(remaining, seen, record.stat().st_mtime_ns)
        sizes = {path: entry.size for path, entry in touched.items() if path in remaining}
        unread = list(sizes)[1:] if sum(sizes.values()) > MAX_HASHED_BYTES else []
        resized = {path for path, size in sizes.items() if remaining[path].bytes not in (None, size)}
        to_read = sizes.keys() - resized - set(unread)
        return resized | {path for path in to_read if sha256_of(path) != remaining[path].sha256}

    def confirm(self, store: Path) -> None:
        """Write the receipt, which states that the files as they are now match the record of a store."""
        with suppress(OSError, EmdiffuseError):  # a dry run must work in a read-only folder
            self.receipt.parent.mkdir(parents=True, exist_ok=True)
            receipt = {
                "content": _content_digest(recorded_sources(store)),
                "folder": self.receipt.parent.stat().st_ino,
                "request": self.request,
                "entries": self.entries,
            }
            write_json(self.receipt, receipt)

    def _touched_files(
        self, sources: dict[str, SourceFile], seen: dict[str, DirectoryEntry], written: int
    ) -> dict[str, DirectoryEntry]:
        """Return the files touched since they were `seen`, or else since the store was `written`."""
        touched = {}
        for path in dict.fromkeys((*self.entries, *sources)):
            entry = self.entries.get(path) or DirectoryEntry.of(Path(path))
            source = sources.get(path)
            if path in seen:
                untouched = entry == seen[path]
            else:
                same = source is not None and source.path == path and source.bytes in (None, entry.size)
                untouched = same and entry.changed <= written
            if not untouched:
                touched[path] = entry
        return touched

    def _match_sources(self, sources: list[SourceFile], same_listing: bool) -> dict[str, SourceFile] | None:
        """Return the recorded sources by their present paths, or None if these are other files.

        A reader may open further files than those listed, such as the data of a header, and may skip some.
        """
        if not self.paths:  # a URL
            return {}
        recorded = [Path(source.path) for source in sources]
        by_name = dict(zip(_relative_names(recorded), sources, strict=True))
        present = dict(zip(_relative_names(self.paths), self.entries, strict=True))
        if by_name.keys() == present.keys():
            return {path: by_name[name] for name, path in present.items()}
        # A single listed file, such as a header, may have been recorded together with its data files.
        is_single_file = len(self.paths) == 1 and self.paths[0] in recorded
        may_have_companions = is_single_file and not self.receipt.exists()
        differs_by_mask = {path for path in recorded if not self._is_mask(path)} == set(self.paths)
        if same_listing or differs_by_mask or may_have_companions:
            return {source.path: source for source in sources}
        return None

    def _is_mask(self, path: Path) -> bool:
        """Return whether a recorded file belongs to the damage mask, which may be a folder or a pattern."""
        return self._mask is not None and (path.is_relative_to(self._mask) or path.full_match(self._mask))


def first_changed_source(sources: list[SourceFile], receipt: Path) -> Path | None:
    """Return a recorded raw file that is gone or has other content, reading all that were touched."""
    seen = _receipt_entries(_read_receipt(receipt, sources))
    for source in sources:
        path = Path(source.path)
        if parse_source(source.path).remote:
            continue
        if not path.exists():
            return path
        entry = DirectoryEntry.of(path)
        if source.bytes not in (None, entry.size):
            return path
        if entry != seen.get(source.path) and _checksum(path, entry) != source.sha256:
            return path
    return None


@cache
def _checksum(path: Path, _state: DirectoryEntry) -> str:
    """Return the checksum of a file, which is read only once for each of its states."""
    return sha256_of(path)


def _read_receipt(file: Path, sources: list[SourceFile]) -> dict[str, Any]:
    """Return a receipt, unless it is for other content than that of these sources."""
    receipt = json_or_empty(file)
    return receipt if receipt.get("content") == _content_digest(sources) else {}


def _receipt_entries(receipt: dict[str, Any]) -> dict[str, DirectoryEntry]:
    return {
        path: DirectoryEntry._make(without_permissions(entry))
        for path, entry in receipt.get("entries", {}).items()
    }


def _content_digest(sources: list[SourceFile]) -> str:
    return digest([source.sha256 for source in sources])


def _relative_names(files: Sequence[Path]) -> list[str]:
    """Return the names of files within their common folder; a single file needs none."""
    if len(files) == 1:
        return [""]
    folder = os.path.commonpath([file.parent.absolute() for file in files]) if files else ""
    return [file.absolute().relative_to(folder).as_posix() for file in files]
