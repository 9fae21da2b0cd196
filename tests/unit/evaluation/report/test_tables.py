"""The tables of the report hold the scores of each restoration and pair."""

import csv
from types import SimpleNamespace

from emdiffuse.evaluation.report import tables
from emdiffuse.evaluation.report.verdicts import PlainVerdict
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.stores.findings import Finding


def filled_cells(text):
    return [{key: cell for key, cell in row.items() if cell} for row in csv.DictReader(text.splitlines())]


def test_only_restorations_of_the_same_voxels_join_the_table():
    def other(ground, **keys):
        return {"ground": ground, "model": "m", "estimator": "mean", "methods": {"restored": 3}, **keys}

    own = {"ground": "a", "methods": {"restored": 1, "linear": 2}}
    joined = tables.add_other_restorations(own, [other("a"), other("b", name="b"), other("a", name="c")])
    assert [*joined["methods"].items()] == [
        ("linear", 2),
        ("variant m", 3),
        ("variant c", 3),
        ("restored", 1),
    ]
    assert joined["beside"] == {"variant m": "mean", "variant c": "mean"}
    assert tables.add_other_restorations(own | {"ground": None}, [other(None)])["beside"] == {}


def test_lone_value_and_unknown_measure_are_not_ranked():
    methods = {"a": {"xy": {"psnr": {"mean": 1}, "new": {"mean": 1}}}, "b": {"xy": {"new": {"mean": 2}}}}
    cells = [cell for row in tables.metric_table({"methods": methods}) for cell in row["cells"].values()]
    assert [cell["mean"] for cell in cells] == ["1.00", "\u2013", "1.000", "2.000"]
    assert not any(cell["best"] for cell in cells)


def test_file_has_the_first_gain_and_the_coverage_of_a_restoration():
    trust = {"coverage": [{"group": "edges", "mean": 0.8}], "ause": 0.1}
    row = SimpleNamespace(
        name="a",
        item=SimpleNamespace(label="m"),
        result={"truth": "t", "best": {}, "methods": {}, "trust": trust},
        verdict=PlainVerdict("Better", "better"),
        findings=[Finding(kind=kind, first=0, last=0) for kind in ("blank", "noisy")],
        path="out",
        gains=[Gain("PSNR", "", 0.5), Gain("SSIM", "", 0.2)],
    )
    names = {"dataset": "a", "model": "m", "truth": "t", "method": "restored", "identical": "0"}
    overview = {"verdict": "Better", "findings": "2", "open_findings": "1", "result": "out"}
    assert filled_cells(tables.report_table([row])) == [
        names | overview | {"measure": "gain in PSNR", "unit": "dB", "mean": "0.5"},
        names
        | {"measure": "coverage", "unit": "share of true values inside", "method": "edges", "mean": "0.8"},
        names | {"measure": "ause", "unit": "share of the error", "mean": "0.1"},
    ]


def test_pairs_are_listed_with_their_measurements_or_their_exclusion():
    quality = {"ncc": {"before": 0.1, "after": 0.3}, "displacement": {"median": 2}, "rejected": 0.25}
    fields = [{"name": "a", "quality": quality | {"changed": True}}, {"name": "b", "excluded": "blank"}]
    assert tables.pair_rows(fields) == [
        ["a", "0.100", "", "0.300", "2.000", "", "", "25.0%", "warped"],
        ["b", *[""] * 7, "blank"],
    ]
