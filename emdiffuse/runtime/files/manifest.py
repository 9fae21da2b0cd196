"""The manifest of an output says whether it is ours, unchanged and complete.

Conventions
-----------
* A file carries its manifest in its metadata, so that it can be moved and sent alone: the name of the
  program, a checksum, and its history, which begins with what it was made from (`writers.stamps`). A writer
  puts `CHECKSUM_PLACEHOLDER` before the history, and `write_checksums` fills it in. The checksum covers every
  other byte, except in HDF5, where users may add to the file.
* A folder has the file `MANIFEST` from the start. Once the folder is finished, each line after the first
  names a group or an array, or else a file and, after a tab, its checksum. Files of Zarr's metadata have
  none, because users add attributes to them.
* Earlier versions wrote the same without checksums, as reports and weights still do. What has no checksum
  counts as unchanged, except for a model card.
* The stores of a project list no files, since their metadata name all shards (`shards`). A restored volume
  is written in place, and lists its groups and arrays before they are created.

A *store* is a Zarr folder, and a *shard* is one of the files that hold the chunks of its arrays.
"""

import mmap
import os
import re
import zlib
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, lru_cache
from pathlib import Path
from typing import Any

import xxhash

from emdiffuse.runtime.files.additions import (
    MANIFEST,
    METADATA_BACKUP,
    SLICE_PATTERN,
    find_additions,
    image_metadata,
    list_nodes,
    read_attributes,
)
from emdiffuse.runtime.files.embedded import HDF5_SUFFIXES, METHODS_PATTERN, detect_suffix, embedded_text
from emdiffuse.runtime.files.hdf5 import open_hdf5
from emdiffuse.runtime.files.members import recorded_members
from emdiffuse.runtime.files.permissions import writable
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.files.shards import ZARR_METADATA, first_lost_file, lost_files
from emdiffuse.runtime.files.truncation import is_truncated
from emdiffuse.runtime.paths import make_absolute
from emdiffuse.runtime.progress import progress
from emdiffuse.runtime.threads import map_in_threads

MANIFEST_HEADING = (
    "This folder was made by emdiffuse. When it is made again, the following is replaced; what you added "
    "stays, or nothing is replaced."
)
NO_CHECKSUM = "0" * 16
CHECKSUM_PLACEHOLDER = f"checksum:{NO_CHECKSUM}; "
_CHECKSUM = re.compile("checksum:([0-9a-f]{16}); ?")
_KIND = re.compile("(result|export|alignment)-of:")
_ESCAPE = re.compile(r"\\+(x[0-9a-f]{2}|u[0-9a-f]{4})")
"""How a history, which is stored as ASCII, spells any other character."""
CRC_BYTES = 4
"""Length of the CRC that follows the checksum in a PNG, and depends on it."""
READ_BLOCK_BYTES = 2**24
"""Bytes that are read at once."""
MAX_READERS = 4
"""Threads that read a file for its checksum; one thread can hash what they read."""
MAX_PARTS_WITHOUT_PROGRESS = 64
"""Number of blocks or files up to which no progress is shown."""
JSON_FILES = (ZARR_METADATA, ".zattrs", ".zarray", ".zgroup", "info")


class Manifest:
    """What a file or folder records about itself; empty unless emdiffuse wrote it."""

    def __init__(self, path: Path) -> None:
        self.path = path

    @property
    def is_ours(self) -> bool:
        """Whether emdiffuse wrote it, even if it was edited since."""
        if self.path.is_dir():  # a purge of old files may leave only the newer of the two
            return (self.path / MANIFEST).is_file() or (self.path / METADATA_BACKUP).is_file()
        return self._text is not None

    @property
    def has_checksum(self) -> bool:
        """Whether a change to a file would be noticed."""
        return self._checksum != NO_CHECKSUM

    @property
    def is_sealed(self) -> bool:
        """Whether the manifest of a folder has the checksums of its files."""
        return bool(self._file_checksums)

    @property
    def history(self) -> str:
        """The part of its metadata that says how it was made."""
        if not self.path.is_dir():
            return _CHECKSUM.sub("", self._text or "")
        if self._first_slice:
            return Manifest(self._first_slice).history
        with suppress(OSError, ValueError):
            files = (self.path / name for name in ("zarr.json", ".zattrs", "info"))
            return "".join(file.read_text(encoding="utf-8") for file in files if file.is_file())
        return ""

    @property
    def kind(self) -> str:
        """What its stamp calls it: "result", "export" or "alignment"; empty if it has no stamp."""
        return next(iter(_KIND.findall(self.history)), "")

    @property
    def description(self) -> str:
        """The history as a text for people; empty for a store that has a chain of provenance instead."""
        if self.path.is_file() or self._first_slice:
            return self.history
        has_chain = "made" in read_attributes(self.path).get("emdiffuse", {})
        return str(image_metadata(self.path).get("description", "")) if self.is_ours and not has_chain else ""

    @property
    def methods(self) -> str:
        """The paragraph for a methods section in the history, if there is one."""
        paragraph = next(iter(METHODS_PATTERN.findall(self.history)), "")
        return _ESCAPE.sub(lambda escape: chr(int(escape[1][1:], 16)), paragraph)

    @property
    def additions(self) -> list[Path]:
        """The groups, arrays and files that users have added to a folder."""
        return list(find_additions(self.path, self.written))

    @property
    def written(self) -> set[str]:
        """The relative paths of what emdiffuse has recorded as its own in a folder."""
        return {*self.nodes, *self._file_checksums, *recorded_members(self.path)}

    @cached_property
    def nodes(self) -> set[str]:
        """The groups, arrays and slices that the manifest of a folder lists, if any."""
        return {line for line in self._lines if "\t" not in line}

    def first_changed_file(self) -> Path | None:
        """Return a file that differs from what emdiffuse wrote, if there is any."""
        if self.has_checksum:
            return None if _file_checksum(self.path, self._checksum) == self._checksum else self.path
        files = {self.path / name: checksum for name, checksum in self._file_checksums.items() if checksum}
        existing = (file for file in _with_progress(files, self.path) if file.exists())
        differing = (file for file in existing if _file_checksum(file) != files[file])
        return next((file for file in differing if not self._is_part_truncated(file)), None)

    def missing(self) -> Path | None:
        """Return a file, or a part of a folder, that is gone or cut short, if any. This reads no voxels."""
        if self.path.is_file():
            return self.path if is_truncated(self.path) else None
        if not self._file_checksums and any(
            (self.path / name).exists() for name in (ZARR_METADATA, METADATA_BACKUP)
        ):
            return first_lost_file(self.path)
        parts = (self.path / name for name in sorted(self._file_checksums.keys() or self.nodes))
        return next((part for part in parts if not part.exists() or self._is_part_truncated(part)), None)

    def _is_part_truncated(self, part: Path) -> bool:
        if not part.is_file():
            return False
        if part.name in JSON_FILES:
            return not json_or_empty(part)
        return part in self._lost_shards if (self.path / ZARR_METADATA).exists() else is_truncated(part)

    @cached_property
    def _first_slice(self) -> Path | None:
        """The first file of a folder of slices; users may have added others of such names."""
        slices = sorted(self.path.glob(SLICE_PATTERN))
        return next((file for file in slices if file.name in self.nodes or not self._lines), None)

    @cached_property
    def _lost_shards(self) -> set[Path]:
        return set(lost_files(self.path))

    @cached_property
    def _text(self) -> str | None:
        return embedded_text(self.path)

    @property
    def _checksum(self) -> str:
        return next(iter(_CHECKSUM.findall(self._text or "")), NO_CHECKSUM)

    @cached_property
    def _lines(self) -> list[str]:
        file = self.path / MANIFEST
        return file.read_text(encoding="utf-8").splitlines()[1:] if file.is_file() else []

    @cached_property
    def _file_checksums(self) -> dict[str, str]:
        """The recorded checksum of each file in a folder, by relative path; "" for metadata."""
        return dict(line.split("\t") for line in self._lines if "\t" in line)


def describe_loss(file: Path) -> str:
    """Return what has happened to a file that `Manifest.missing` names."""
    return f"{file} is cut short" if file.is_file() else f"{file} was deleted"


def is_own_folder(folder: Path) -> bool:
    """Return whether a folder, or the store that contains it, was made by emdiffuse."""
    path = make_absolute(folder)
    return any(Manifest(parent).is_ours for parent in (path, *path.parents[:3]) if parent.is_dir())


def write_manifest(folder: Path, lines: Iterable[str] = ()) -> None:
    """Write the manifest of a folder."""
    (folder / MANIFEST).write_text(manifest_text(lines), encoding="utf-8")


def manifest_text(lines: Iterable[str]) -> str:
    """Return the content of the manifest of a folder."""
    return "\n".join([MANIFEST_HEADING, *lines, ""])


def write_checksums(path: Path) -> None:
    """Complete the manifest of a finished output, before it gets its final name."""
    if path.is_dir():
        _write_folder_checksums(path)
        return
    with writable(path):
        _write_file_checksum(path)


def _write_file_checksum(path: Path) -> None:
    earlier = Manifest(path)._checksum  # an interrupted call may have written one
    field = f"checksum:{_file_checksum(path, earlier)}; "
    if detect_suffix(path) in HDF5_SUFFIXES:
        with open_hdf5(path, "r+") as hdf5:
            hdf5.attrs["manifest"] = field
        return
    start = _checksum_position(path, earlier)
    with path.open("r+b") as file:
        file.seek(start)
        file.write(field.encode())
        if detect_suffix(path) == ".png":
            # The field is the text of a PNG chunk, which ends with the CRC of its type and content.
            file.write(zlib.crc32(f"tEXtComment\0{field}".encode()).to_bytes(CRC_BYTES))


def _write_folder_checksums(folder: Path) -> None:
    lines = list_nodes(folder)
    for name in _with_progress(sorted(set(_files_in(folder)) - {MANIFEST}), folder):
        is_metadata = name.endswith("zarr.json") or "/." in f"/{name}"  # or any hidden file
        lines.append(f"{name}\t{'' if is_metadata else _file_checksum(folder / name)}")
    write_manifest(folder, lines)


def _files_in(folder: Path) -> Iterator[str]:
    """Yield the relative paths of the files below a folder."""
    for parent, _, names in os.walk(folder):
        prefix = "".join(f"{part}/" for part in Path(parent).relative_to(folder).parts)
        yield from (prefix + name for name in names)


def _file_checksum(file: Path, recorded: str | None = None) -> str:
    """Return the checksum of a file, skipping the bytes that hold its `recorded` checksum."""
    status = file.stat()
    return _compute_checksum(file, recorded, (status.st_ino, status.st_size, status.st_mtime_ns))


@lru_cache(2**18)
def _compute_checksum(file: Path, recorded: str | None, state: object) -> str:
    """Compute the checksum of a file.

    `state` only serves as a key of the cache, which saves reading an unchanged output both before and after
    the work on its replacement.
    """
    checksum = xxhash.xxh3_64()
    is_hdf5 = recorded is not None and detect_suffix(file) in HDF5_SUFFIXES
    blocks = _dataset_blocks(file) if is_hdf5 else _read_spans(file, _spans_without_checksum(file, recorded))
    for block in blocks:
        checksum.update(block)
    return checksum.hexdigest()


def _spans_without_checksum(path: Path, recorded: str | None) -> list[range]:
    """Return the byte ranges of a file, without those of the `recorded` checksum."""
    size = path.stat().st_size
    if recorded and (position := _checksum_position(path, recorded)) >= 0:
        return [range(position), range(position + len(CHECKSUM_PLACEHOLDER) + CRC_BYTES, size)]
    return [range(size)]


def _dataset_blocks(path: Path) -> Iterator[bytes]:
    """Yield the grid and the stored chunks of the dataset in an HDF5 file.

    The library would read them one by one, and in a single thread, so it is only asked for their offsets.
    """
    spans: list[range] = []

    def add_span(chunk: Any) -> None:
        """Add the bytes of a chunk, and merge them with the previous range if they follow it directly."""
        is_contiguous = spans and spans[-1].stop == chunk.byte_offset
        start = spans.pop().start if is_contiguous else chunk.byte_offset
        spans.append(range(start, chunk.byte_offset + chunk.size))

    with (
        open_hdf5(path) as file,
        suppress(KeyError, TypeError, RuntimeError),
    ):  # a user may have replaced "raw"
        data = file["raw"]
        yield from (bytes(data.attrs.get(key, b"")) for key in ("element_size_um", "resolution", "offset"))
        if data.chunks is not None:
            data.id.chunk_iter(add_span)
    yield from _read_spans(path, spans)


def _read_spans(path: Path, spans: Iterable[range]) -> Iterator[bytes]:
    """Yield the given byte ranges of a file in blocks, which threads read ahead."""

    def read(block: range) -> bytes:
        with path.open("rb") as file:
            file.seek(block.start)
            return file.read(len(block))

    blocks = [
        span[start : start + READ_BLOCK_BYTES]
        for span in spans
        for start in range(0, len(span), READ_BLOCK_BYTES)
    ]
    if sum(len(block) for block in blocks) <= READ_BLOCK_BYTES:
        yield from (read(block) for block in blocks)
        return
    yield from map_in_threads(read, _with_progress(blocks, path), MAX_READERS)


def _checksum_position(path: Path, recorded: str) -> int:
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return content.find(f"checksum:{recorded}; ".encode())


def _with_progress[Part](parts: Collection[Part], path: Path) -> Iterable[Part]:
    return (
        progress(parts, len(parts), f"checksum of {path.name}", "part")
        if len(parts) > MAX_PARTS_WITHOUT_PROGRESS
        else parts
    )
