"""Findings that follow from the record: each defect is one, and the tissue's own changes are none."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import changes
from emdiffuse.acquisition.defects.evidence import main_findings
from emdiffuse.acquisition.defects.examination import _is_only_motion
from emdiffuse.acquisition.defects.findings import with_suggested_crop
from emdiffuse.config.reading import Crop
from emdiffuse.imaging.measures import CellMeasures
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.cells import CellStatistics
from emdiffuse.stores.findings import Finding, findings_for_slices


class GivenRecord(CellStatistics):
    """A record of 200 slices with 2 x 8 cells, whose measures scatter by 4 %."""

    def __init__(self):
        super().__init__(np.empty((200, 0, 0)), (slice(0, 512), slice(0, 2048)), ())
        self.values = np.random.default_rng(0).normal(1, 0.04, (*self.shape, len(CellMeasures._fields)))
        self.measures = CellMeasures(*np.moveaxis(self.values, -1, 0))

    def _values(self, box):
        return self.values[box]

    def found(self):
        return [(each.kind, each.first, each.last, each.region) for each in changes.find_changes(self)]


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
        ("grain", np.s_[156], 1.6, [("noisy", 156, 156, None)]),
        ("grain", np.s_[156], 1.4, []),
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


@pytest.mark.parametrize("dimming", [0, 60])
def test_field_that_moves_off_a_bright_cap_is_not_darker(specimen, dimming):
    block = specimen[:2].astype(np.float32)
    block[:, :40] += 100
    stack = np.stack([block[0, :150], block[1, 30:180] - dimming])
    finding = Finding(kind="darker", first=1, last=1)
    assert _is_only_motion(ArraySource(stack), finding) == (not dimming)
