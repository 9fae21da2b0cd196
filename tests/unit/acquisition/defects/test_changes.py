"""Findings that follow from the record: each defect is one, and the tissue's own changes are none."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import changes
from emdiffuse.acquisition.defects.evidence import main_findings
from emdiffuse.acquisition.defects.findings import with_suggested_crop
from emdiffuse.config.reading import Crop
from emdiffuse.imaging.measures import CellMeasures
from emdiffuse.stores.cells import CellStatistics
from emdiffuse.stores.findings import Finding, findings_for_slices


class GivenRecord(CellStatistics):
    """A record, by default of 200 slices with 2 x 8 cells whose measures scatter by 4 %."""

    def __init__(self, count=200, size=(512, 2048), scatter=0.04):
        super().__init__(np.empty((count, 0, 0)), (slice(0, size[0]), slice(0, size[1])), ())
        self.values = np.random.default_rng(0).normal(1, scatter, (*self.shape, len(CellMeasures._fields)))
        self.measures = CellMeasures(*np.moveaxis(self.values, -1, 0))

    def _values(self, box):
        return self.values[box]

    def found(self, explained=()):
        return [
            (each.kind, each.first, each.last, each.region) for each in changes.find_changes(self, explained)
        ]


@pytest.mark.parametrize(
    ("measure", "place", "factor", "expected"),
    [
        ("sharpness", np.s_[0], 0.5, [("blurred", 0, 0, None)]),
        ("sharpness", np.s_[199], 0.5, [("blurred", 199, 199, None)]),
        ("sharpness", np.s_[:60], 0.5, [("blurred", 0, 59, None)]),
        ("sharpness", np.s_[10:], 0.5, [("blurred", 10, 199, None)]),
        ("sharpness", np.s_[70, 0, 7], 0.5, [("blurred", 70, 70, (0, 256, 1792, 2048))]),
        ("sharpness", np.s_[70:150, :, :2], 0.5, [("blurred", 70, 149, (0, 512, 0, 512))]),
        ("grain", np.s_[30, :, 2], 3, [("noisy", 30, 30, (0, 512, 512, 768))]),
        ("grain", np.s_[30:40], 0.3, []),
        ("grain", np.s_[156], 2, [("noisy", 156, 156, None)]),
        ("grain", np.s_[156], 1.2, []),
        ("brightness", np.s_[30:40], -1, [("darker", 30, 39, None)]),
        ("brightness", np.s_[:], np.linspace(1, 9, 200)[:, None, None], []),
        ("sharpness", np.s_[:, 0, 0], np.linspace(1, 0.3, 200), []),
    ],
)
def test_defect_is_one_finding(measure, place, factor, expected):
    record = GivenRecord()
    getattr(record.measures, measure)[place] *= factor
    assert record.found() == expected


def test_focus_that_drifts_away_is_one_finding_despite_a_missing_slice():
    record = GivenRecord()
    record.measures.sharpness[50:] *= np.linspace(1, 0.4, 150)[:, None, None]
    record.values[170] = np.nan
    ((kind, first, last, _),) = record.found()
    assert (kind, last) == ("blurred", 199) and 90 < first < 130


def test_resin_is_not_out_of_focus():
    record = GivenRecord()
    record.measures.sharpness[150:] = record.measures.tissue[150:] = 0.1
    assert record.found() == []


def test_cells_of_a_huge_stack_are_pooled(monkeypatch):
    monkeypatch.setattr(changes, "MAX_REGIONS", 400)
    record = GivenRecord()
    record.measures.sharpness[70, :, 6:] /= 2
    assert record.found() == [("blurred", 70, 70, (0, 512, 1536, 2048))]


def test_proposed_crop_is_counted_in_the_source_and_keeps_the_other_axes():
    finding = with_suggested_crop(
        Finding(kind="blurred", first=30, last=49), 50, Crop(z=(100, 150), x=(5, 90))
    )
    assert "`crop: {z: [100, 130], x: [5, 90]}`" in finding.advice([])


def test_frequent_kind_hides_no_other():
    findings = findings_for_slices("blank", range(0, 900, 2)) + findings_for_slices("blurred", [950])
    assert [finding.kind for finding in main_findings(findings, 3)] == ["blank", "blank", "blurred"]


def test_slices_with_a_known_defect_or_blurred_as_a_whole_get_no_further_finding():
    record = GivenRecord(20, scatter=0)
    record.measures.sharpness[6] = record.measures.sharpness[9, 1, 1] = 0.5
    record.measures.grain[[6, 9, 12]] = 2
    assert record.found(explained=[12]) == [
        ("blurred", 6, 6, None),
        ("blurred", 9, 9, (256, 512, 256, 512)),
        ("noisy", 9, 9, None),
    ]


def test_brief_and_lasting_changes_are_separate_findings_with_their_largest_region():
    record = GivenRecord(20, scatter=0)
    record.measures.grain[6:9, 0, 0] = record.measures.grain[8, 1, 2:4] = record.measures.grain[
        7:11, 0, 6
    ] = 3
    assert record.found() == [("noisy", 6, 8, (256, 512, 512, 1024)), ("noisy", 7, 10, (0, 256, 1536, 1792))]


@pytest.mark.parametrize("count", [3, 9])
def test_focus_is_not_judged_in_too_few_slices(caplog, count):
    record = GivenRecord(count)
    record.measures.sharpness[:, 0] = np.nan
    with caplog.at_level("INFO"):
        record.found()
    assert ("the focus was not judged" in caplog.text) == (count == 3)


def test_change_in_one_of_two_regions_is_found():
    record = GivenRecord(9, (256, 512), scatter=0)
    record.measures.grain[:] = 9, 1
    record.measures.grain[6, 0] = 9 / 1.5, 2.5
    assert record.found() == [("noisy", 6, 6, (0, 256, 256, 512))]


@pytest.mark.filterwarnings("error")
def test_slice_is_not_noisy_because_only_its_grainy_regions_have_tissue():
    record = GivenRecord(9, scatter=0)
    record.measures.grain[:, :, :2] = 5
    record.measures.tissue[6, :, 2:] = record.measures.tissue[:, :, 7] = 0
    assert record.found() == []


@pytest.mark.parametrize(("size", "found"), [((64, 64), []), ((512, 512), [("noisy", 6, 6, None)])])
def test_small_field_needs_a_larger_change(size, found):
    record = GivenRecord(9, size, scatter=0)
    record.measures.grain[6] = 1.7
    assert record.found() == found


def test_drift_of_the_focus_is_a_finding_only_if_it_lasts():
    record = GivenRecord(40, scatter=0)
    record.measures.sharpness[20:] *= np.linspace(1, 0.4, 20)[:, None, None]
    assert [(kind, last) for kind, _, last, _ in record.found()] == [("blurred", 39)]
    record.measures.sharpness[27:] = record.measures.sharpness[26]
    assert record.found() == []
