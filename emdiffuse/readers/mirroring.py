"""Refuse labels and masks that may be mirrored against what an earlier version has made.

Up to version 0.8.0, the backward axes of NIfTI and NRRD files were reversed. Since then they are read as
stored, and outputs record their `Directions`. An output without that record may thus be either way round,
unless it lists its raw files, and these have another format.
"""

import re
from collections.abc import Sequence
from itertools import permutations
from pathlib import Path

from emdiffuse.config.extensions import format_of_file
from emdiffuse.readers.base import Source
from emdiffuse.runtime.errors import DataError
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.stores.volume import Volume

_LISTED_RAW_FILE = re.compile(r'; sources: [^;]* SHA-256|"sources": ?\[\s*\{')
"""Finds a raw file in the history of a result, or in the metadata of a store."""
_ORIENTED_FILE = re.compile(r"\.(nii|nrrd|nhdr)\b", re.IGNORECASE)


def require_recorded_directions(sources: Sequence[Source]) -> None:
    """Refuse to lay files over each other if one has a backward axis, and another may have been reversed."""
    for backward, other in permutations(sources, 2):
        if not backward.placement.raw.has_backward_axis or other.placement.raw.directions:
            continue
        if other.files and _may_be_reversed(other.files[0]):
            raise _mirroring_error(backward, other.name, "make that again from the NIfTI or NRRD file")


def require_recorded_in_store(mask: Source, volume: Volume) -> None:
    """Refuse a mask with a backward axis for a converted volume that may have been reversed."""
    formats = {format_of_file(file.path) for file in volume.facts.sources[:1]}
    is_unrecorded = formats & {"nifti", "nrrd"} and not volume.placement.raw.directions
    if is_unrecorded and mask.placement.raw.has_backward_axis:
        raise _mirroring_error(mask, str(volume.path), "convert the data again with `--forcerun acquire`")


def _may_be_reversed(path: Path) -> bool:
    """Return whether emdiffuse wrote a file or a store, possibly from a NIfTI or NRRD file."""
    manifest = Manifest(path)
    if not manifest.is_ours:
        return False
    history = manifest.history
    return bool(_ORIENTED_FILE.search(history)) or not _LISTED_RAW_FILE.search(history)


def _mirroring_error(backward: Source, other: str, remedy: str) -> DataError:
    return DataError(
        f"{backward.name}: an axis has a backward direction, which emdiffuse reversed up to version 0.8.0, "
        f"so it may be mirrored against {other}, which records no directions; {remedy}, or save this one as "
        "a TIFF in the same orientation"
    )
