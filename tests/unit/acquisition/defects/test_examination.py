"""The findings about a converted stack are completed, pictured and logged."""

from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.acquisition.defects import evidence, examination, findings
from emdiffuse.config.reading import Crop
from emdiffuse.imaging.slice_matching import overlay
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.stores.findings import Finding


def finding(kind, first, last=None, **fields):
    return Finding(kind=kind, first=first, last=last or first, **fields)


def stack(count=12):
    """Return slices whose brightness is ten times their number."""
    return ArraySource(np.float32(10 * np.indices((count, 6, 8))[0]), "a.tif")


def volume(known, path=None):
    facts = SimpleNamespace(findings=known, sources=[SimpleNamespace(crop=Crop(z=(100, 112)))], but=dict)
    return SimpleNamespace(facts=facts, path=path, array=stack().voxels, valid=stack().valid)


@pytest.fixture
def messages(monkeypatch):
    logged = []
    monkeypatch.setattr(findings, "announce", lambda text, *values: logged.append(("remark", text % values)))
    monkeypatch.setattr(
        findings, "warn_once", lambda text, *values: logged.append(("warning", text % values))
    )
    return logged


def test_changes_replace_earlier_ones_and_explain_unmatched_slices(monkeypatch):
    kept = (finding("damaged", 0), finding("blank", 1), finding("unmatched", 2), finding("thin cut", 4))
    known = (*kept, finding("unmatched", 4), finding("noisy", 2), finding("noisy", 3))
    changes = [finding("blurred", 4), finding("noisy", 2), finding("darker", 5), finding("blurred", 8, 11)]
    calls = []
    monkeypatch.setattr(examination, "cell_statistics", lambda volume: "record")
    monkeypatch.setattr(examination, "find_changes", lambda *arguments: calls.append(arguments) or changes)
    monkeypatch.setattr(examination, "_is_only_motion", lambda source, change: change.kind == "darker")
    monkeypatch.setattr(examination, "warn_of_findings", lambda source, new: calls.append(new))
    lasting = changes[3].but(rest=Crop(z=(100, 108)))
    assert examination.findings_with_changes(volume(known), stack()) == (*kept, *changes[:2], lasting)
    assert calls == [("record", {0, 1}), [changes[0], lasting]]


def test_all_findings_but_excluded_slices_get_a_picture(tmp_path):
    known = (finding("excluded", 1), finding("blank", 5))
    facts = examination.examine_stack(volume(known, tmp_path), stack(), has_record=False)
    assert facts == {"findings": known, "slice_files": ()}
    assert list(evidence.load_arrays(tmp_path / evidence.PICTURES_FILE)) == ["blank 5-5"]


@pytest.mark.parametrize(
    ("change", "remaining", "compared", "is_motion"),
    [
        (finding("brighter", 4, 6), 4.9, [30, 40], True),
        (finding("darker", 4, 6), -5, [30, 40], False),
        (finding("darker", 0, 6), 0, [70, 60], True),
        (finding("darker", 0, 11), 0, [], False),
        (finding("darker", 10, 11), 0, [], False),
        (finding("noisy", 4, 6), 0, [], False),
    ],
)
def test_change_is_motion_if_aligning_removes_most_of_it(monkeypatch, change, remaining, compared, is_motion):
    seen = []
    monkeypatch.setattr(
        overlay, "brightness_change", lambda *images: seen.extend(np.mean(images, (1, 2))) or remaining
    )
    source = stack()
    source.missing = (9,)
    assert (examination._is_only_motion(source, change), seen) == (is_motion, compared)


@pytest.mark.parametrize(
    ("first", "last", "count", "rest"),
    [(2, 5, 6, (0, 2)), (1, 5, 6, None), (2, 5, 9, (6, 9)), (2, 4, 9, None)],
)
def test_crop_is_suggested_for_a_lasting_finding_if_two_slices_remain(first, last, count, rest):
    suggested = findings.with_suggested_crop(finding("blurred", first, last), count, None).rest
    assert suggested == (rest and Crop(z=rest))


def test_only_slices_that_are_absent_have_no_file():
    source = stack(5)
    source.file_of = "{}.tif".format
    source.missing, source.findings = (1, 3), (finding("excluded", 3),)
    assert findings.slice_files(source) == ("0.tif", "", "2.tif", "3.tif", "4.tif")


def test_harmless_findings_are_remarks_and_a_long_list_is_summarised(messages, monkeypatch):
    monkeypatch.setattr(findings, "MAX_WARNINGS", 2)
    found = [finding("noisy", 1), finding("blank", 2), finding("blank", 7, 9), finding("blurred", 5)]
    findings.warn_of_findings(stack(), found)
    assert messages == [
        ("remark", "a.tif: slice 1 is much noisier than the rest"),
        ("warning", "a.tif: slice 2 is blank. It was kept. To leave it out, use `without: 2`."),
        ("warning", "a.tif: there are more findings in slices 5, 7-9"),
    ]
