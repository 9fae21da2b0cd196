"""Mark the unusable slices of a volume as missing, and correct odd ones, such as inverted slices.

* *Doubtful* slices are blank, repeated or saturated. They are passed as lists of slice numbers, keyed by the
  reasons in `REASON_DESCRIPTIONS`.
* *Untrusted* slices are those that the source lacks, and the doubtful ones that are left out. They are listed
  in the metadata as ``missing``, and hold a copy of the nearest trusted slice. Restoration fills them in;
  training and the alignment check ignore them.
* Corrections depend only on the pixels and the settings. So an existing store stays valid with the
  corrections that it recorded, even if the version that wrote it did not look for odd slices.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from math import prod
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.acquisition.defects.findings import warn_of_findings
from emdiffuse.acquisition.intensities.ranges import EMPTY_ENDS
from emdiffuse.readers.base import Source
from emdiffuse.readers.corrected import CorrectedSource
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.journal import NO_JOURNAL, Journal
from emdiffuse.runtime.wording import abbreviated_list
from emdiffuse.stores.array import Array
from emdiffuse.stores.digests import record_copied_slices
from emdiffuse.stores.findings import Finding, findings_for_slices
from emdiffuse.stores.provenance import backup_path, read_provenance

REASON_DESCRIPTIONS = {
    EMPTY_ENDS: "slices without an image at an end of the stack",
    "blank": "slices without an image",
    "repeated": "slices identical to the previous one",
    "saturated": "slices that are mostly black or white",
}
MAX_WHOLE_SCREENING_SLICES = 512
"""Number of slices up to which a stack is screened as a whole even for a viewer."""
MAX_WHOLE_SCREENING_VOXELS = 2**28
"""The same limit on the number of voxels."""
CORRECTIONS_KEY = "corrections"
"""Key of the settings in a store's provenance that lists what was corrected."""


def untrusted_slices(source: Source, doubtful: Mapping[str, Sequence[int]]) -> list[int]:
    """Return the missing slices and the doubtful ones that are left out, warning about the latter.

    Raise a `DataError` if fewer than two slices with an image would remain.
    """
    left_out = {reason: zs for reason, zs in doubtful.items() if source.auto_correct and reason != EMPTY_ENDS}
    untrusted = sorted(set(source.missing).union(*left_out.values()))
    ends = {EMPTY_ENDS: doubtful[EMPTY_ENDS]}
    unusable = len(untrusted) + len(doubtful[EMPTY_ENDS])
    if unusable and source.shape[0] - unusable < 2:
        reason = (
            _describe_doubtful(source, ends | left_out)
            or f"{unusable} of {source.shape[0]} slices are missing"
        )
        raise DataError(f"{source.name}: {reason}; too few other slices are left to restore them from")
    warn_of_findings(source, doubtful_findings(source, doubtful))
    return untrusted


def doubtful_findings(source: Source, doubtful: Mapping[str, Sequence[int]]) -> list[Finding]:
    """Return the findings about the doubtful slices of a volume."""
    findings = findings_for_slices("blank", doubtful[EMPTY_ENDS])
    for reason, zs in doubtful.items():
        if reason != EMPTY_ENDS:
            findings += findings_for_slices(reason, zs, "left out" if source.auto_correct else "kept")
    return findings


def _describe_doubtful(source: Source, doubtful: Mapping[str, Sequence[int]]) -> str:
    def name(z: int) -> str:
        return (
            f"{z} ({Path(source.where(z)).name})" if source.separate and z not in source.missing else str(z)
        )

    return "; ".join(
        f"{REASON_DESCRIPTIONS[reason]} (counted from 0): {abbreviated_list([name(z) for z in numbers])}"
        for reason, numbers in doubtful.items()
        if numbers
    )


def recorded_corrections(out: Path) -> dict[str, Any]:
    """Return the corrections in a store's provenance; empty if there is no store."""
    try:
        settings = read_provenance(backup_path(out / "zarr.json")).settings
    except StoreError:
        return {}
    return {key: value for key, value in settings.items() if key == CORRECTIONS_KEY}


def corrections_to_record(
    source: Source, doubtful: Mapping[str, Sequence[int]], rescaled: list[int]
) -> dict[str, Any]:
    """Return the provenance settings for the corrections of a source, and for its `rescaled` slices.

    Doubtful slices are omitted, so that stored hashes stay.
    """
    settings: dict[str, Any] = {"rescaled": rescaled} if rescaled else {}
    if isinstance(source, CorrectedSource):
        missing = sorted(set(source.corrections.missing).difference(*doubtful.values()))
        settings |= replace(source.corrections, missing=tuple(missing)).settings()
    return {CORRECTIONS_KEY: settings} if settings else {}


def correct_odd_slices(source: Source, journal: Journal = NO_JOURNAL, among: range | None = None) -> Source:
    """Return a volume with its odd slices corrected; see `screen_stack`."""
    from emdiffuse.acquisition.defects.screening import screen_stack  # loads OpenCV, which images do not need

    return screen_stack(source, journal=journal, among=among)


def is_screened_in_parts(source: Source) -> bool:
    """Return whether a stack is too large to be screened as a whole when only a region is needed."""
    return source.odd_slices == "auto" and (
        source.shape[0] > MAX_WHOLE_SCREENING_SLICES or prod(source.shape) > MAX_WHOLE_SCREENING_VOXELS
    )


def nearest_trusted(untrusted: Sequence[int], slices: range) -> dict[int, int]:
    """Map each untrusted slice to the nearest trusted one among `slices`."""
    good = np.setdiff1d(slices, untrusted)
    return {z: int(good[np.abs(good - z).argmin()]) for z in untrusted}


def fill_untrusted(array: Array, untrusted: Sequence[int], journal: Journal) -> None:
    """Overwrite each untrusted slice with the nearest trusted one."""
    nearest = nearest_trusted(untrusted, range(array.shape[0]))
    shard_layers = {z // array.chunk[0] for z in untrusted}  # indices along z in the grid of shards
    shards = [index for index in np.ndindex(*array.grid) if index[0] in shard_layers]

    def file_signature(number: int) -> tuple[int, int]:
        """Return a shard's size and time, which reveal if a slow worker without locks has overwritten it."""
        status = array.chunk_path(shards[number]).stat()
        return status.st_size, status.st_mtime_ns

    def fill(numbers: range) -> Iterator[tuple[int, int]]:
        for number in numbers:
            depth, y, x = array.box(shards[number])
            values = array[depth, y, x]
            for z in nearest.keys() & range(depth.start, depth.stop):
                values[z - depth.start] = array[slice(nearest[z], nearest[z] + 1), y, x][0]
            array[depth, y, x] = values
            yield file_signature(number)

    label = "fill missing slices"
    journal.map(
        "fill", fill, len(shards), label, "shard", is_intact=lambda n, filled: file_signature(n) == filled
    )
    record_copied_slices(array, nearest, journal)
