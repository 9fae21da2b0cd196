"""The table with a row for each slice of a stack, whose columns are also the curves of the report."""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.evaluation.findings import slice_file_name
from emdiffuse.evaluation.tables import as_csv
from emdiffuse.imaging.cell_grid import CellGrid
from emdiffuse.runtime.files.embedded import SLICES_HEADING
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.placement import Placement
from emdiffuse.stores.transforms import unpack_transforms

SliceColumns = dict[str, NDArray[Any]]


def measured_columns(curves: SliceColumns, quality: Mapping[str, Any], placement: Placement) -> SliceColumns:
    """Return the measures of each slice, with three more columns on its alignment.

    * match: the correlation with the next slice
    * shift: the remaining displacement against the next slice
    * move: the largest distance by which the alignment moved a pixel
    """
    count = len(curves["tissue"])  # every curve has one value per slice
    match, shift = np.full((2, count), np.nan)
    for pair in quality.get("pairs", ()):
        match[pair["slice"]] = pair.get("ncc")
        shift[pair["slice"]] = np.hypot(pair["y"], pair["x"])
    move = np.zeros(count)
    for step in placement.steps:
        if step.alignment and step.shape[0] == count:
            transforms = unpack_transforms(step.alignment, step.shape)
            move += [transforms.max_displacement(z) for z in range(count)]
    return curves | {"match": match, "shift": shift, "move": move}


def damaged_fractions(findings: Sequence[Finding], shape: Sequence[int]) -> NDArray[Any]:
    """Return the damaged fraction of each slice, as counted on a coarse grid of cells.

    It is NaN for a slice whose damage has no recorded regions.
    """
    count, *sides = shape
    grid = CellGrid(tuple(slice(0, length) for length in sides))
    fractions = np.zeros(count)
    for finding in findings:
        if finding.kind in ("damaged", "masked"):
            cells = np.zeros(grid.shape, np.bool_)
            for top, bottom, left, right in finding.regions:
                cells[grid.cells((slice(top, bottom), slice(left, right)))] = True
            fractions[finding.slices] += cells.mean() if finding.regions else np.nan
    return fractions.clip(max=1)


def slice_table(
    metadata: VolumeMetadata, columns: SliceColumns, findings: Sequence[Finding], centres: Sequence[float]
) -> str:
    """Return the table as CSV; `centres` are the positions of the slices in the result."""
    by_slice = defaultdict(list)
    for finding in findings:
        for z in finding.slices:
            by_slice[z].append(finding)
    rows = []
    for z, centre in enumerate(centres):
        row = {
            "slice": z,
            "file": slice_file_name(metadata, z),
            "finding": "; ".join(finding.kind for finding in by_slice[z]),
            "action": "; ".join(finding.action for finding in by_slice[z]),
            "result_slice": round(centre),
        }
        row |= {name: f"{values[z]:.5g}" for name, values in columns.items() if np.isfinite(values[z])}
        rows.append(row)
    return as_csv(SLICES_HEADING, rows)
