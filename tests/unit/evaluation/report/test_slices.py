"""The table of slices holds the measures and the findings of each."""

import csv

import numpy as np

from emdiffuse.evaluation.report import slices
from emdiffuse.stores.facts import VolumeMetadata
from emdiffuse.stores.findings import Finding
from emdiffuse.stores.placement import GridStep, Placement
from emdiffuse.stores.transforms import SliceTransforms

NAN = np.nan


def filled_cells(text):
    return [{key: cell for key, cell in row.items() if cell} for row in csv.DictReader(text.splitlines())]


def test_slices_have_their_match_their_remaining_shift_and_their_total_movement():
    def shifted(count):
        transforms = SliceTransforms.unmoved(count, (8, 8))
        transforms.matrices[1, 0, 2] = 2
        return GridStep(shape=(count, 8, 8), alignment=transforms.packed())

    steps = (shifted(4), GridStep(shape=(3, 8, 8)), shifted(3), shifted(3))
    quality = {"pairs": [{"slice": 1, "ncc": 0.5, "y": 3, "x": -4}]}
    columns = slices.measured_columns(
        {"tissue": [1] * 3}, quality, Placement(raw={"shape": (4, 8, 8)}, steps=steps)
    )
    assert list(columns) == ["tissue", "match", "shift", "move"]
    np.testing.assert_allclose([*columns.values()], [[1] * 3, [NAN, 0.5, NAN], [NAN, 5, NAN], [0, 4, 0]])


def test_damaged_fractions_add_up_to_at_most_the_whole_slice():
    findings = [
        Finding(kind="damaged", first=1, last=3, region=(0, 256, 0, 256)),
        Finding(kind="masked", first=2, last=2, region=(256, 512, 0, 512)),
        Finding(kind="masked", first=3, last=3, region=(0, 512, 0, 512)),
        Finding(kind="damaged", first=4, last=4),
        Finding(kind="blurred", first=0, last=0),
    ]
    np.testing.assert_allclose(slices.damaged_fractions(findings, (5, 512, 512)), [0, 0.25, 0.75, 1, NAN])


def test_table_of_slices_names_files_and_findings():
    findings = [
        Finding(kind="noisy", first=0, last=1),
        Finding(kind="blank", first=1, last=1, action="left out"),
    ]
    metadata = VolumeMetadata(slice_files=("a.tif", "b.tif"))
    first, second = filled_cells(
        slices.slice_table(metadata, {"noise": np.array([1.5, NAN])}, findings, [0, 2.7])
    )
    assert (first["slice"], first["file"], first["finding"], first["noise"]) == ("0", "a.tif", "noisy", "1.5")
    assert list(second.values()) == ["1", "b.tif", "noisy; blank", "kept; left out", "3"]
