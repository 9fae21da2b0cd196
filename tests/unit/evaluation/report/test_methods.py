"""The report says how each result was tested, and on which publications it rests."""

from types import SimpleNamespace

import pytest
from reporting import CALIBRATED, CONFIG

from emdiffuse.config import Config
from emdiffuse.config.settings import parse
from emdiffuse.evaluation.report import methods

PROJECT = parse(Config, CONFIG)
IMAGES = parse(Config, CALIBRATED)
GAIN = {"measure": "PSNR", "rival": "", "mean": 2, "low": 1, "high": 3}
AMOUNT = "+2.00 dB in PSNR (95 % interval +1.00 to +3.00)"


def test_references_are_those_of_the_methods_and_measures_that_were_used():
    scores = {"flow": {"xy": {"ssim": {"mean": 0.5}, "lpips": {"mean": None}}}}
    evaluations = [
        {"estimator": "4 steps (heun)", "methods": scores, "trust": {}},
        {"estimator": "", "methods": {}},
    ]
    keys = ["emdiffuse", "heun", "ssim", "flow", "trust", "calibration", "raft", "ome", "zarr", "snakemake"]
    assert methods.cited_references(IMAGES, evaluations) == [methods.REFERENCES[key] for key in keys]
    assert len(methods.cited_references(PROJECT, [])) == 4


@pytest.mark.parametrize(
    ("result", "words"),
    [
        ({"kind": "left-out slices"}, ["every second slice", AMOUNT]),
        ({"kind": "binned copy"}, ["binned copy", AMOUNT]),
        ({"kind": "removed noise"}, ["noise that was removed"]),
        ({"truth": "b"}, ["ground truth", AMOUNT]),
    ],
)
def test_paragraph_says_how_a_result_was_tested(tmp_path, result, words):
    result = result | {"dataset": "a", "comparisons": [GAIN]}
    procedure = SimpleNamespace(paragraph=lambda: "Done.")
    row = SimpleNamespace(name="a", item=PROJECT.restorations[0], procedure=procedure, result=result)
    paragraph = methods.methods_paragraph(tmp_path, row)
    assert all(part in paragraph for part in ["Done.", *words])
