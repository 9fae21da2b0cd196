"""Checksums of the sources of a dataset, and detection of changed sources.

* A file is identified by the SHA-256 of its bytes, a folder of chunks by the names and bytes of all its
  files, and a URL by its address, shape and attributes, so that its pixels are read only once.
* SHA-256 is sequential, so a file of more than `MAX_WHOLE_FILE_BYTES` bytes is hashed in pieces, by several
  jobs. A store that recorded the checksum of such a file as a whole keeps it.
* Sources that are gone or have shrunk count as unchanged: their store may be the only complete copy.
"""

import hashlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from emdiffuse.readers.base import Source
from emdiffuse.readers.state import files_in, fingerprint_files, stat_file, total_bytes, unreadable_error
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.stores.pairs import holds_pairs, open_pairs
from emdiffuse.stores.provenance import SourceFile, backup_path, read_raw_metadata
from emdiffuse.stores.volume import open_volume

HASHING_THREADS = 4
"""Files that are hashed at once; hashlib releases the GIL."""
MAX_WHOLE_FILE_BYTES = 2**37
"""Size of the largest file that is hashed as a whole, which takes a few minutes."""
PIECE_BYTES = 2**32
"""Size of the pieces in which a larger file is hashed."""
BUFFER_BYTES = 2**20
"""Bytes that are read at once."""


class _Piece(NamedTuple):
    """A range of a file's bytes that has a checksum of its own."""

    file: Path
    start: int
    length: int


def source_checksums(
    source: Source, name: str, journal: Journal = NO_JOURNAL, store: Path | None = None
) -> tuple[SourceFile, ...]:
    """Return the path, size in bytes and SHA-256 of all files of a source.

    Large files are hashed in the same way as for the existing `store`, so that the checksums can be compared.
    `name` labels the progress.
    """
    if not source.files:
        size, sha256 = source.checksums.get(Path(source.name)) or (len(source.metadata), source_state(source))
        return (SourceFile(path=source.name, bytes=size, sha256=sha256),)
    whole = store is not None and _was_hashed_whole(store)
    files = list(file_checksums(source.files, name, source.checksums, journal, whole))
    for position, file in source.archived.items():  # files that were moved away keep their recorded checksum
        files.insert(position, file)
    return tuple(files)


def _was_hashed_whole(store: Path) -> bool:
    """Return whether a store has a single checksum for a file larger than `MAX_WHOLE_FILE_BYTES`."""
    try:
        sources = read_raw_metadata(backup_path(store / "zarr.json"))["sources"]
        return any(file["bytes"] > MAX_WHOLE_FILE_BYTES and "piece_bytes" not in file for file in sources)
    except StoreError, KeyError, TypeError:
        return False


def file_checksums(
    paths: Sequence[Path],
    name: str,
    known: Mapping[Path, tuple[int, str]] | None = None,
    journal: Journal = NO_JOURNAL,
    whole: bool = False,
) -> tuple[SourceFile, ...]:
    """Return the path, size in bytes and SHA-256 of files and folders.

    * name: the dataset's name, for the progress display.
    * known: the size and SHA-256 of files that need not be read again.
    * whole: whether even very large files are hashed as a whole, instead of in pieces.
    """
    contents = {path: sorted(files_in(path)) for path in paths}
    sizes = {file: stat_file(file).st_size for files in contents.values() for file in files}
    large = set() if whole else {path for path in paths if sizes.get(path, 0) > MAX_WHOLE_FILE_BYTES}
    pieces = [
        piece for file, size in sizes.items() for piece in _split_into_pieces(file, size, file in large)
    ]

    def hash_pieces(numbers: range) -> Iterator[str]:
        for number in numbers:
            piece = pieces[number]
            if known and piece.file in known:
                _, sha256 = known[piece.file]
                yield sha256
            else:
                yield _hash_piece(*piece)

    step, unit = ("checksums", "piece") if large else ("whole checksums", "file")
    results = journal.map(step, hash_pieces, len(pieces), f"checksums {name}", unit, threads=HASHING_THREADS)
    # Concatenate the digests of each file's pieces. For a file of one piece, this is its checksum.
    hashes: dict[Path, str] = dict.fromkeys(sizes, "")
    for piece, sha256 in zip(pieces, results, strict=True):
        hashes[piece.file] += sha256

    def describe(path: Path) -> SourceFile:
        """Return the checksum of a file in pieces, of a whole file, or else of a folder."""
        size = sum(sizes[file] for file in contents[path])
        if path in large:
            return SourceFile(
                path=str(path), bytes=size, sha256=_hash_text(hashes[path]), piece_bytes=PIECE_BYTES
            )
        if path in hashes:
            return SourceFile(path=str(path), bytes=size, sha256=hashes[path])
        listing = "".join(f"{file.relative_to(path).as_posix()}\0{hashes[file]}\n" for file in contents[path])
        return SourceFile(path=str(path), bytes=size, sha256=_hash_text(listing))

    return tuple(describe(path) for path in paths)


def _split_into_pieces(file: Path, size: int, is_divided: bool) -> list[_Piece]:
    if not is_divided:
        return [_Piece(file, 0, size)]
    return [_Piece(file, start, min(PIECE_BYTES, size - start)) for start in range(0, size, PIECE_BYTES)]


def _hash_text(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()


def _hash_piece(file: Path, start: int, length: int) -> str:
    checksum = hashlib.sha256()
    try:
        with file.open("rb") as content:
            content.seek(start)
            for offset in range(0, length, BUFFER_BYTES):
                checksum.update(content.read(min(BUFFER_BYTES, length - offset)))
    except OSError as error:
        raise unreadable_error(file, error) from None
    return checksum.hexdigest()


def source_state(source: Source) -> str:
    """Return a fingerprint that changes whenever a source may have changed, without reading its files."""
    if not source.files:
        return hashlib.sha256(source.metadata).hexdigest()
    return fingerprint_files(source.files)


def require_same_state(paths: Sequence[Path], state: str, name: str) -> None:
    """Refuse files that have changed since their conversion began, when they were in the given `state`.

    Pixels and checksums are read at different times, so a store could otherwise record the checksum of a new
    file with the pixels of the old one, and would never be recognised as out of date.
    """
    if paths and fingerprint_files(paths) != state:
        raise DataError(f"{name}: modified during its conversion; start again when nothing writes to it")


def has_lost_sources(sources: Iterable[SourceFile]) -> bool:
    """Return whether any raw file is no longer where it was, or has shrunk."""
    return any(_may_be_lost(source) for source in sources)


def _may_be_lost(source: SourceFile) -> bool:
    path = Path(source.path)
    return not path.exists() or total_bytes(path) < (source.bytes or 0)


def require_unchanged(store: Path) -> None:
    """Refuse a store whose sources changed after it was made.

    Files not touched since the store was made are not read again. This is judged by the time of status change
    (ctime), which also covers renaming and, unlike the modification time, cannot be set back.
    """
    store_time = (store / "zarr.json").stat().st_mtime
    metadata = open_pairs(store).facts if holds_pairs(store) else open_volume(store).facts
    if has_lost_sources(metadata.sources):
        return
    for source in metadata.sources:
        path = Path(source.path)
        statuses = (file.stat() for file in files_in(path))
        times = (max(status.st_mtime, status.st_ctime) for status in statuses)
        was_touched = any(time > store_time for time in times)
        if not was_touched:
            continue
        (current,) = file_checksums([path], path.name, whole=not source.piece_bytes)
        if current.sha256 != source.sha256:
            raise DataError(
                f"{path}: changed since {store} was made from it; acquire it again (`emdiffuse acquire`, or "
                "start the workflow)",
                path,
            )
