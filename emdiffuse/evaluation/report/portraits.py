"""Make and cache the *portrait* of a stack, which is all that the report shows of the acquired slices.

A portrait has a side view (an xz plane), curves of per-slice measures such as noise, and pictures of the
*findings*, which are the detected defects. It is saved in a small file, so that a later report reads no voxel
of the stores, which may be deleted. The *acquired* store holds the slices as they were converted from the raw
files, and the *registered* store holds them after alignment.
"""

from contextlib import suppress
from math import prod
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects import evidence
from emdiffuse.acquisition.defects.changes import find_changes
from emdiffuse.acquisition.defects.damage_search import findings_of_damage
from emdiffuse.acquisition.defects.screening import classify_slices
from emdiffuse.config import Config, layout
from emdiffuse.config.settings import Section
from emdiffuse.evaluation.findings import dataset_findings, stored_metadata
from emdiffuse.evaluation.report.excerpts import WRITE_ERRORS
from emdiffuse.evaluation.report.side_views import Plane, affordable_columns, side_view
from emdiffuse.imaging.sampling import tissue_field
from emdiffuse.registration.stacks.alignment_check import CachedVolume
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.findings import ORIENTATION_KINDS, QUALITY_KINDS, Finding, affected_slices
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.provenance import digest
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.volume import Volume, open_volume

SLICE_MEASURES = ("tissue", "brightness", "contrast", "noise", "sharpness")
MAX_UNMEASURED_VOXELS = 2**32
"""Maximum size of a store without findings that the report examines itself, which takes some minutes."""


class PortraitHeader(Section):
    """The metadata of a portrait.

    * made: a hash of the metadata of the stores from which it was made
    * shape: the shape (z, y, x) of the stack
    * row, columns: the row of the side view, and the start and stop of its columns
    * changes: findings of the report itself, for a store whose conversion did not look for them
    """

    made: str
    shape: tuple[int, ...]
    row: int
    columns: tuple[int, int]
    changes: tuple[Finding, ...]


class StackPortrait(NamedTuple):
    """A side view (z, x) as acquired, the measures of each slice, and the pictures of the findings."""

    header: PortraitHeader
    side: Plane
    curves: dict[str, NDArray[np.float32]]
    pictures: evidence.FindingPictures


def stack_datasets(config: Config) -> list[str]:
    """Return the restored datasets whose images are consecutive slices."""
    names = []
    for item in config.restorations:
        dataset = config.datasets[item.dataset]
        if dataset.aligned_by or not (dataset.images or dataset.pairs):
            names.append(item.dataset)
    return list(dict.fromkeys(names))


def load_or_make_portrait(results: Path, dataset: str) -> StackPortrait | None:
    """Return the portrait of a stack, and save it; None if the stores were deleted before one was saved."""
    path = layout.portrait(results, dataset)
    stores = (layout.acquired_store(results, dataset), layout.registered_store(results, dataset))
    metadata = [stored_metadata(results, store) for store in stores]
    stores_hash = digest(*(entry for entry in metadata if entry))
    saved = _portrait_from_arrays(evidence.load_arrays(path))
    if saved and saved.header.made == stores_hash:
        return saved
    volumes = [open_volume(store) for store in stores if is_finished(store)]
    if not volumes:
        return None
    # If only one of the two stores remains, it serves as both.
    portrait = _make_portrait(volumes[0], volumes[-1], dataset_findings(results, dataset), stores_hash)
    arrays = {"header": portrait.header.model_dump_json(), "side": portrait.side}
    with suppress(*WRITE_ERRORS):
        evidence.save_arrays(path, arrays | portrait.curves | portrait.pictures)
    return portrait


def _portrait_from_arrays(arrays: dict[str, NDArray[Any]]) -> StackPortrait | None:
    with suppress(KeyError, ValueError):
        header = PortraitHeader.model_validate_json(arrays.pop("header").item())
        curves = {name: arrays.pop(name) for name in SLICE_MEASURES}
        return StackPortrait(header, arrays.pop("side"), curves, arrays)
    return None


def _make_portrait(
    acquired: Volume, registered: Volume, findings: list[Finding], stores_hash: str
) -> StackPortrait:
    # Take the curves of the slices. A store without findings, such as a derived one, is examined here.
    array = acquired.array
    is_examined = acquired.facts.findings is not None
    curves = dict.fromkeys(SLICE_MEASURES, np.full(array.shape[0], np.nan, np.float32))
    changes = []
    if is_examined or prod(array.shape) <= MAX_UNMEASURED_VOXELS:
        record = cell_statistics(registered)
        measures = record.curves()
        curves = {name: getattr(measures, name) for name in SLICE_MEASURES}
        if not is_examined:
            with suppress(DataError):  # slices with NaN cannot be compared
                odd_slices, _ = classify_slices(CachedVolume(acquired))
                changes = findings_of_damage(odd_slices.damage)
            changes += find_changes(record, affected_slices(changes))

    # Collect the pictures of all findings.
    tissue = tissue_field(array, evidence.PICTURE_SIDE, acquired.valid)
    kinds = ("displaced", "unrelated", *ORIENTATION_KINDS, *QUALITY_KINDS)
    alignment_findings = [finding for finding in findings if finding.kind in kinds]
    pictures = evidence.load_arrays(acquired.path / evidence.PICTURES_FILE)
    pictures |= evidence.take_pictures(array, changes, tissue)
    pictures |= evidence.take_pictures(registered.array, alignment_findings, tissue)

    # Read the side view through the middle of the tissue.
    row = (tissue[0].start + tissue[0].stop) // 2
    columns = affordable_columns(array)
    side = side_view(array, row, columns)
    side[list(acquired.facts.missing)] = np.nan  # the store has copies of their neighbours
    limits = (columns.start, columns.stop)
    header = PortraitHeader(made=stores_hash, shape=array.shape, row=row, columns=limits, changes=changes)
    return StackPortrait(header, side, curves, pictures)
