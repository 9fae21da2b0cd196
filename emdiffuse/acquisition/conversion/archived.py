"""Continue a stack whose earlier raw files were archived: their slices come from its converted store.

A file is *archived* if the user has moved it away after its conversion.

The stack keeps its numbering, and the new store records the checksums of the archived files as before. So
the result is that of the whole stack, and the files can be brought back at any time.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from itertools import groupby
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Dataset
from emdiffuse.readers import apply_reading
from emdiffuse.readers.base import Source
from emdiffuse.readers.contents import Location, mirror_range
from emdiffuse.readers.corrected import SourceView, as_upright
from emdiffuse.readers.series import open_series
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.array import Array
from emdiffuse.stores.facts import VolumeMetadata, parse_metadata
from emdiffuse.stores.provenance import metadata_file, read_raw_metadata
from emdiffuse.writers.same_input import PlacedVoxels, show_same_tissue

CACHE_BYTES = 2**29
"""Memory for decoded chunks, each of which holds a part of many slices."""


def open_with_archived_files(
    dataset: Dataset, files: Sequence[Path], archived: Collection[Path], store: Path
) -> Source:
    """Open a dataset's present `files` together with the `archived` ones, whose slices its `store` holds."""
    metadata = parse_metadata(VolumeMetadata, read_raw_metadata(metadata_file(store)), store)
    # `names` holds the file name of each stored slice, or "" for a slice that was absent.
    names = metadata.slice_files or [Path(source.path).name for source in metadata.sources]
    counts = Counter(names)
    depths = {file: counts[file.name] for file in archived}

    name = str(dataset.source)
    location = Location(name, name, "image", "", dataset.raw, canvas=dataset.on_canvas)
    present = [file for file in files if file not in archived]  # an archive may leave empty stubs
    stack = open_series(
        location, present, dataset.reading, dataset.repairs_slices, bool(dataset.images), depths
    )
    stack = apply_reading(stack, dataset.reading)

    # The archived slices must keep their numbers and their size.
    array = Array(store / "0", CACHE_BYTES)
    archived_names = {file.name for file in archived}
    earlier_indices = {z for z, name in enumerate(names) if name in archived_names}
    current_indices = {
        z for z in range(stack.shape[0]) if stack.file_of(z) in archived_names and names[z : z + 1] != ("",)
    }
    if earlier_indices != current_indices or array.shape[1:] != stack.shape[1:]:
        raise DataError(
            f"{name}: the new files do not continue the slices in {store}; bring back {min(archived)} and "
            "any other archived files"
        )
    return PartlyArchivedSource(stack, array, metadata, earlier_indices, archived)


def shows_stored_tissue(
    dataset: Dataset, files: Sequence[Path], archived: Collection[Path], store: Path, names: Collection[str]
) -> bool:
    """Return whether the files with these `names` show the same tissue as their slices in the store."""
    stack = as_upright(open_with_archived_files(dataset, files, archived, store))
    changed = [z for z in range(stack.shape[0]) if stack.file_of(z) in names]
    stored = Array(store / "0", CACHE_BYTES)
    return show_same_tissue(PlacedVoxels.unmoved(stored), PlacedVoxels.unmoved(stack.voxels), changed)


class PartlyArchivedSource(SourceView):
    """A stack whose `stored` slices are read from the `array` of its earlier conversion."""

    def __init__(
        self,
        stack: Source,
        array: Array,
        metadata: VolumeMetadata,
        stored: set[int],
        archived: Collection[Path],
    ) -> None:
        self.wrap(stack)
        self._array = array
        self._stored = stored
        recorded = {Path(source.path): source for source in metadata.sources}
        self.archived = {
            number: recorded[file] for number, file in enumerate(stack.files) if file in archived
        }
        self.files = [file for file in stack.files if file not in archived]

        # The defects that were corrected in the stored slices cannot be detected in them again.
        self.missing = tuple(sorted({*stack.missing, *stored.intersection(metadata.missing)}))
        self.corrected = dict(metadata.corrected)
        corrections = (
            finding
            for finding in metadata.findings or ()
            if finding.action != "kept" and finding.first in stored
        )
        self.findings += tuple(finding for finding in corrections if finding not in stack.findings)

    def _read(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        slabs = []
        for is_stored, run in groupby(range(z0, z1), key=lambda z: z in self._stored):
            zs = list(run)
            read = self._read_store if is_stored else self._source.read
            slabs.append(read(zs[0], zs[-1] + 1, y, x))
        return np.concatenate(slabs)

    def _read_store(self, z0: int, z1: int, y: slice, x: slice) -> NDArray[Any]:
        if self.upright:
            return self._array[slice(z0, z1), y, x]
        # The raw files are stored bottom-up but the store is upright, so flip its rows back.
        height = self.shape[1]
        return self._array[slice(z0, z1), mirror_range(y, height), x][:, ::-1]
