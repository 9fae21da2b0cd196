"""The raw data of a dataset, which may be present, archived, or the output of a user's rule.

A converted store records the size and checksum of its raw files. Their content is compared only if their
directory entries differ from those in the dataset's *receipt*, which lists the entries that were last seen to
match the store. Without a receipt, files count as touched if they are newer than the store. If too many bytes
were touched, the comparison is left to a job, unless the files were merely copied together with their run.
"""

from __future__ import annotations

import json
import os
from collections.abc import Sequence
from contextlib import suppress
from math import prod
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.acquisition.provenance import conversion_link, selection
from emdiffuse.config import Config, Dataset, layout
from emdiffuse.config.sources import MARKS, is_pattern, parse_source, source_files
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.progress import silenced
from emdiffuse.stores.provenance import digest, read_link, read_record

MAX_TRIED_VOXELS = 2**23
"""Larger raw data are only opened, and not read, to find out whether they can be converted."""
RULE_OUTPUT = ".snakemake_timestamp"
"""The file that Snakemake puts into the ``directory()`` that a rule has made."""
MAX_HASHED_BYTES = 2**28
"""Maximum number of bytes of a dataset whose content the workflow compares before it starts any job."""


class RawInput:
    """The raw data of a dataset of the run in a `folder`, as they are now.

    `files` are those that were found, `summary` describes image pairs, and `missing` is the error if there
    are none.
    """

    def __init__(self, config: Config, folder: Path, name: str) -> None:
        self.dataset = dataset = config.datasets[name]
        self.location = dataset.pairs.folder if dataset.pairs else dataset.source or ""
        self.store = layout.acquired(folder / layout.RESULTS, name)
        self._receipt = layout.workflow_state(folder) / "raw" / f"{name}.json"
        self.missing: EmdiffuseError | None = None
        try:
            self.files, self.summary = self._list()
        except EmdiffuseError as error:
            self.files = []
            self.summary = ""
            self.missing = error

    @property
    def paths(self) -> list[Path]:
        """What holds the voxels: the files, or the folder of a store; nothing if missing or remote."""
        if self.missing or not self.dataset.source:
            return self.files
        source = parse_source(self.dataset.source)
        if source.kind in MARKS and not source.remote:
            return [Path(source.path)]
        return self.files

    def state(self) -> RawFiles | None:
        """Return the directory entries of the files; None if they are missing."""
        return None if self.missing else RawFiles(self.dataset, self.paths, self._receipt)

    def inputs(self) -> list[Path]:
        """Return the inputs of the conversion, or raise the error that they are missing.

        For archived data this is a file that does not exist; Snakemake then continues from the store.
        """
        if self.missing is None:
            folders = (self.path, *self.path.parents[:-1])
            return [folder for folder in folders if (folder / RULE_OUTPUT).exists()][:1] or self.files
        try:
            recorded = read_link(self.store)
            sources = read_record(self.store)["sources"]
        except (EmdiffuseError, KeyError):
            raise self.missing from None
        settings = conversion_link(self.dataset, recorded).settings
        if any(key != "within" and recorded.settings.get(key) != value for key, value in settings.items()):
            raise DataError(
                f"the settings of its conversion changed, but its raw data '{self.location}' are missing; "
                "restore them, or undo the change"
            )
        files = [self.path, Path(self.location), *(Path(source["path"]) for source in sources)]
        return [next((file for file in files if not file.exists()), Path(self.location, "moved"))]

    @property
    def path(self) -> Path:
        """The file or folder of the source, or the folder in which its pattern is searched."""
        path = Path(parse_source(self.location).path)
        return next(part for part in (path, *path.parents) if part.exists() or not is_pattern(str(part)))

    def seems_convertible(self) -> bool:
        """Return whether the data can be opened and, if they are small, have readable voxels that differ."""
        from emdiffuse.acquisition.acquire import canonical_source
        from emdiffuse.readers import open_source

        dataset = self.dataset
        size = self.dataset.voxel_size
        if dataset.source is None or dataset.combines:  # only their jobs can tell
            return True
        with suppress(Exception), silenced():  # its job reports what is wrong
            repair = dataset.repairs_slices and not dataset.images
            source = open_source(dataset.source, repair, dataset.reading, dataset.images, dataset.on_canvas)
            nanometers, override = (size.nanometers, size.override) if size else (None, False)
            canonical_source(source, nanometers, dataset.images, dataset.reading, override)
            if prod(source.shape) > MAX_TRIED_VOXELS:
                return True
            voxels = source.read(0, source.shape[0])
            return bool(voxels.min() < voxels.max())
        return False

    def _list(self) -> tuple[list[Path], str]:
        from emdiffuse.acquisition.layouts import pairs_of

        if self.dataset.pairs is None:
            return source_files(self.location), ""
        listing = pairs_of(self.dataset)
        return [Path(file) for file in listing.files()], listing.summary()


class Entry(NamedTuple):
    """The directory entry of a file, or the summary of those in a folder.

    `modified` covers the modification times. `changed` is the time of the last status change, which unlike
    them cannot be set back. New permissions also change it, but may hide an earlier change of the content.
    """

    size: int
    modified: str
    inodes: str
    changed: int

    @classmethod
    def of(cls, path: Path) -> Entry:
        """Return the entry of a file or folder."""
        files = sorted(filter(Path.is_file, path.rglob("*"))) if path.is_dir() else [path]
        states = [file.stat() for file in files]
        return cls(
            sum(state.st_size for state in states),
            digest([state.st_mtime_ns for state in states]),
            digest([state.st_ino for state in states]),
            max((max(state.st_ctime_ns, state.st_mtime_ns) for state in states), default=0),
        )

    def looks_like(self, other: Entry) -> bool:
        """Return whether size and modification time agree, as they do for a copy that preserves times."""
        return (self.size, self.modified) == (other.size, other.modified)


class RawFiles:
    """The raw files of a dataset as they are now, and the `receipt` of their last comparison."""

    def __init__(self, dataset: Dataset, paths: Sequence[Path], receipt: Path) -> None:
        self.paths, self.receipt = paths, receipt
        self.entries = {str(path): Entry.of(path) for path in paths}
        size = list(dataset.voxel_size.nanometers) if dataset.voxel_size else None
        # the provenance does not always show these two settings
        self.request = {"source": selection(dataset), "voxel_size": size}

    def change(self, store: Path) -> str | None:
        """Return how the files differ from those that a store was made from, or None if they do not."""
        recorded = read_record(store)["sources"]
        receipt = self._read_receipt(recorded)
        for key, value in receipt.get("request", {}).items():
            if value != self.request[key]:
                return f"{key} changed"
        entries = receipt.get("entries", {})
        # earlier receipts list the permissions before the last field
        seen = {path: Entry._make([*entry[:3], entry[-1]]) for path, entry in entries.items()}
        sources = self._match(recorded, same_listing=seen.keys() == self.entries.keys())
        if sources is None:
            return "raw files were added, removed or renamed"
        touched = self._touched(sources, seen, (store / "zarr.json").stat().st_mtime_ns)
        for path, entry in touched.items():
            if path not in sources or sources[path].get("bytes") not in (None, entry.size):
                return f"{path} changed"
        if sum(entry.size for entry in touched.values()) <= MAX_HASHED_BYTES:
            if changed := next((path for path in touched if _sha256(path) != sources[path]["sha256"]), None):
                return f"{changed} changed"
        elif not (
            all(path in seen and entry.looks_like(seen[path]) for path, entry in touched.items())
            and receipt["folder"] != self.receipt.parent.stat().st_ino  # the run was copied, too
        ):
            return f"{next(iter(touched))} may have changed; a job will compare its content"
        if seen != self.entries:
            self.confirm(store)
        return None

    def confirm(self, store: Path) -> None:
        """Record that a store was made from the files as they were found."""
        with suppress(OSError, EmdiffuseError):  # a dry run must work in a read-only folder
            self.receipt.parent.mkdir(parents=True, exist_ok=True)
            receipt = {
                "content": _content(read_record(store)["sources"]),
                "folder": self.receipt.parent.stat().st_ino,
                "request": self.request,
                "entries": self.entries,
            }
            write_json(self.receipt, receipt)

    def _read_receipt(self, sources: list[dict[str, Any]]) -> dict[str, Any]:
        """Return the receipt, unless it is for other content than that of these sources."""
        with suppress(OSError, ValueError, KeyError):
            receipt: dict[str, Any] = json.loads(self.receipt.read_bytes())
            if receipt["content"] == _content(sources):
                return receipt
        return {}

    def _touched(
        self, sources: dict[str, dict[str, Any]], seen: dict[str, Entry], written: int
    ) -> dict[str, Entry]:
        """Return the files touched since they were `seen`, or else since the store was `written`."""
        touched = {}
        for path in dict.fromkeys((*self.entries, *sources)):
            entry = self.entries.get(path) or Entry.of(Path(path))
            source = sources.get(path, {})
            if path in seen:
                untouched = entry == seen[path]
            else:
                same = source.get("path") == path and source.get("bytes") in (None, entry.size)
                untouched = same and entry.changed <= written
            if not untouched:
                touched[path] = entry
        return touched

    def _match(self, sources: list[dict[str, Any]], same_listing: bool) -> dict[str, dict[str, Any]] | None:
        """Return the recorded sources by their present paths, or None if these are other files.

        A reader may open further files than those listed, such as the data of a header, and may skip some.
        """
        if not self.paths:  # a URL
            return {}
        recorded = [Path(source["path"]) for source in sources]
        by_name = dict(zip(_names(recorded), sources, strict=True))
        present = dict(zip(_names(self.paths), self.entries, strict=True))
        if by_name.keys() == present.keys():
            return {path: by_name[name] for name, path in present.items()}
        companions = len(self.paths) == 1 and self.paths[0] in recorded
        if same_listing or (companions and not self.receipt.exists()):
            return {source["path"]: source for source in sources}
        return None


def _content(sources: list[dict[str, Any]]) -> str:
    return digest([source["sha256"] for source in sources])


def _sha256(path: str) -> str:
    from emdiffuse.acquisition.checksums import file_checksums

    return file_checksums([Path(path)], path)[0].sha256


def _names(files: Sequence[Path]) -> list[str]:
    """Return the names of files within their common folder; a single file needs none."""
    if len(files) == 1:
        return [""]
    folder = os.path.commonpath([file.parent.absolute() for file in files]) if files else ""
    return [file.absolute().relative_to(folder).as_posix() for file in files]
