"""Tell raw files that were lost from those that were added, moved, renamed or replaced.

Scratch file systems delete old files one by one, and archives may leave empty stubs. What was made from such
files is then the only copy. A doubtful file counts as lost: at worst, the user then has to confirm a new
conversion.
"""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from emdiffuse.acquisition.conversion.provenance import selection_in_file
from emdiffuse.config import Dataset
from emdiffuse.config.sources import parse_source
from emdiffuse.readers.arrivals import count_readable_slices
from emdiffuse.readers.state import files_in, total_bytes
from emdiffuse.stores.provenance import SourceFile

MAX_HASHED_BYTES = 2**28
"""Maximum number of bytes of a dataset whose content the workflow compares before it starts any job."""
GONE = "is gone"
EMPTY = "is empty"
INCOMPLETE = "is incomplete"


def lost_files(
    dataset: Dataset, recorded: Sequence[SourceFile], present: Sequence[Path], slices: int
) -> dict[str, str]:
    """Return what happened to each recorded file whose data no longer exist, by path.

    * recorded: the raw files of the last conversion.
    * present: the files that the dataset names now.
    * slices: the number of slices that the dataset had at the last conversion.
    """
    listed = set(present)
    lost = {}
    absent = []

    # A file that still exists is lost if it has become empty or incomplete.
    for source in recorded:
        path = Path(source.path)
        if not path.exists():
            absent.append(source)
            continue
        size = total_bytes(path)
        if source.bytes in (None, size):
            continue
        has_shrunk = size < (source.bytes or 0)
        slices_per_file = slices if len(listed) == 1 else 1
        if size == 0:
            lost[source.path] = EMPTY
        elif path in listed and not _is_complete(dataset, path, has_shrunk, slices_per_file):
            lost[source.path] = INCOMPLETE

    # A file that is absent is lost unless it was moved or renamed.
    if absent:
        recorded_paths = {Path(source.path) for source in recorded}
        others = _possible_new_locations(dataset, absent, present) - recorded_paths
        gone = _files_without_copy(absent, others, moved_together=len(absent) == len(recorded))
        lost |= {source.path: GONE for source in gone}
    return lost


def sha256_of(path: Path | str) -> str:
    """Return the checksum that a conversion would record for a file or a folder."""
    from emdiffuse.acquisition.conversion.checksums import file_checksums

    return file_checksums([Path(path)], str(path))[0].sha256


def _is_complete(dataset: Dataset, path: Path, has_shrunk: bool, slices: int) -> bool:
    """Return whether a file or a folder of chunks whose size has changed still holds all its `slices`."""
    name = dataset.source if dataset.source and selection_in_file(dataset.source) else path
    if not path.is_dir():
        return not has_shrunk or count_readable_slices(name, dataset.reading) >= slices
    # With "fill", the reader would hide missing chunks; with other settings it notices them itself.
    if has_shrunk and dataset.reading.missing_chunks == "fill":
        return False
    # Look for empty chunks, whose names begin with a digit.
    if any(file.name[0].isdigit() and not total_bytes(file) for file in files_in(path)):
        return False
    return count_readable_slices(name, dataset.reading) >= slices


def _possible_new_locations(
    dataset: Dataset, absent: Sequence[SourceFile], present: Sequence[Path]
) -> set[Path]:
    """Return the paths to which the `absent` files may have been moved.

    These are the `present` files, and two kinds of files that a dataset does not list among them: its damage
    mask, and data files that lie beside a header file.
    """
    others = {present[0].with_name(Path(source.path).name) for source in absent}
    if dataset.damage_mask:
        mask = Path(parse_source(dataset.damage_mask).path)
        others |= {mask, *mask.glob("*")}
    return {*present, *(path for path in others if path.exists())}


def _files_without_copy(
    absent: Sequence[SourceFile], others: set[Path], moved_together: bool
) -> list[SourceFile]:
    """Return those of the `absent` files that have no copy among the `others`.

    Copies are recognised by their checksums. If there are too many bytes to hash, an equal name and size
    count as proof, but only if all files of the dataset have `moved_together`.
    """
    sizes = {path: total_bytes(path) for path in others}
    absent_sizes = {source.bytes for source in absent}
    candidates = {path: size for path, size in sizes.items() if size in absent_sizes}
    if sum(candidates.values()) <= MAX_HASHED_BYTES:
        checksums = {sha256_of(path) for path in candidates}
        return [source for source in absent if source.sha256 not in checksums]
    if not moved_together:
        return list(absent)
    if len(absent) == 1:  # the name of a single file plays no part
        return []
    unclaimed = Counter((path.name, size) for path, size in candidates.items())
    gone = []
    for source in absent:
        key = (Path(source.path).name, source.bytes or 0)
        unclaimed[key] -= 1
        if unclaimed[key] < 0:
            gone.append(source)
    return gone
