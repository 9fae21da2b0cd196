"""The report of a calibrated restoration: reliability and coverage."""

import csv
import io
import json

import pytest
from reporting import (
    CALIBRATION,
    report_with_calibration,
)

from emdiffuse.config import Sampler
from emdiffuse.evaluation.report.reliability import trust_section
from emdiffuse.stores.facts import CalibrationMetadata, Reliability


@pytest.fixture(scope="module")
def made(tmp_path_factory, specimen):
    return report_with_calibration(tmp_path_factory, specimen)


def test_report_states_reliability_and_coverage(made):
    text = made[1].replace("&#39;", "'")
    assert "1 of 2 images count as reliable" in text
    assert "Not reliable: image 2." in text
    assert "1.64 standard deviations were calibrated on held" in text
    assert "40 independent units, each one block of 64 x 64 pixels" in text
    assert "The promise is not kept for all voxels" in text
    assert "The intervals are not calibrated" in text, "of the second restoration"
    assert "10.1145/3478535" in text


def test_coverage_is_written_to_the_tables(made):
    folder, _ = made
    trust = json.loads((folder / "report.json").read_text())["evaluations"][0]["trust"]
    rows = list(csv.DictReader(io.StringIO((folder / "report.csv").read_text())))
    selected = [r for r in rows if (r["dataset"], r["measure"]) == ("noisy", "coverage")]
    assert [r["method"] for r in selected] == [row["group"] for row in trust["coverage"]]
    assert float(selected[0]["mean"]) == trust["coverage"][0]["mean"] < 0.9
    assert float(next(r for r in rows if r["measure"] == "ause")["mean"]) == trust["ause"]
    assert {"membranes_iou", "dark_iou"} < {r["measure"] for r in rows}


def test_report_without_truth_shows_only_reliability_scores():
    scores = Reliability(scores=(0.1, 0.11), threshold=0.12, slices=(1, 2), reliable=2)
    section = trust_section({}, scores, "slice")
    assert section["charts"] == []
    assert len(section["sentences"]) == 1 and "2 of 2 slices count as reliable" in section["sentences"][0]
    assert trust_section({}, None, "slice") is None


def test_second_scan_calibration_is_reported_with_its_assumption():
    made = CalibrationMetadata(
        dataset="first",
        truth="second",
        scale=2.5,
        unit="image",
        units=30,
        noise=12.5,
        sampler=Sampler(),
        weights="w",
    )
    scores = Reliability(scores=(0.1,), threshold=0.12, slices=(0,), reliable=1)
    (*_, message) = trust_section({}, scores, "image", made)["sentences"]
    assert "a second noisy scan (second) stood in for it" in message and "12.5" in message
    assert "assumes that the noise of the second scan has zero mean" in message


def test_score_at_the_threshold_is_reliable_and_only_images_count_from_one():
    scores = Reliability(scores=(0.12, 0.3), threshold=0.12, slices=(1, 5), reliable=1)
    for unit, number in (("slice", 5), ("image", 6)):
        (sentence,) = trust_section({}, scores, unit)["sentences"]
        assert sentence.endswith(f"The largest score is 0.300. Not reliable: {unit} {number}.")


def test_promise_is_compared_with_the_observed_coverage():
    trust = {
        "calibration": CALIBRATION | {"delta": 0.05},
        "coverage": [{"mean": 0.91, "low": 0.9, "high": 0.92}, {}],
        "doubtful": [],
        "width": 7,
        "ause": 0.1,
        "ause_random": 0.4,
        "diagram": [{"nominal": 0.5, "gaussian": 0.25}, {"nominal": 1, "gaussian": 0.75, "calibrated": 1}],
        "sparsification": [{"share": 0.5, "uncertainty": 0.75, "oracle": 0.25}],
    }
    section = trust_section({"trust": trust, "data_range": 255}, None, "slice")
    promise, observed, groups, ranking = section["sentences"]
    assert "with 95 % confidence, that at least 90 % of" in promise and "second" not in promise
    assert "91.0 % lie inside (95 % interval 90.0 % to 92.0 %)" in observed
    assert groups.startswith("In no group") and "(AUSE) is 0.100" in ranking
    assert [(chart["end"], chart["ends"]) for chart in section["charts"]] == [
        ("100 % promised", {"calibrated": "100", "Gaussian": "75", "promised": "100"}),
        ("50 % removed", {"uncertainty": "0.75", "oracle": "0.25"}),
    ]
