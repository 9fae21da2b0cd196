"""The first screen of the report sums up the outcomes, the training and the defects."""

from dataclasses import asdict
from types import SimpleNamespace

import pytest
from reporting import CONFIG

from emdiffuse.config import Config, Restoration
from emdiffuse.config.settings import parse
from emdiffuse.decision.record import ModelChoice
from emdiffuse.evaluation.report import overview
from emdiffuse.evaluation.report.captions import restoration_name
from emdiffuse.evaluation.report.overview import RestorationRow, describe_data_quality, summarise_restorations
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.stores.findings import Finding

PROJECT = parse(Config, CONFIG)
ITEM = PROJECT.restorations[0]
BETTER, WORSE, UNKNOWN = Gain("PSNR", "", 2, 1, 3), Gain("PSNR", "", -2, -3, -1), Gain("PSNR", "", 2)
BLANK, NOISY = Finding(kind="blank", first=1, last=2), Finding(kind="noisy", first=4, last=4)
LOSS = SimpleNamespace(warning="Detail is lost.")


def row(result=None, **keys):
    return RestorationRow(PROJECT, ITEM, result or {}, **keys)


@pytest.mark.parametrize(
    ("kind", "predicate"),
    [
        ("left-out slices", "predicts left-out slices better than interpolation"),
        ("binned copy", "enlarges a binned copy better than interpolation"),
        ("removed noise", "is estimated to be better than a Gaussian filter"),
    ],
)
def test_summary_names_the_kind_of_test(kind, predicate):
    better, unknown = (row({"kind": kind, "comparisons": [asdict(gain)]}) for gain in (BETTER, UNKNOWN))
    assert summarise_restorations([better]) == f"The restoration {predicate}."
    assert summarise_restorations([unknown]) == "The restoration has too little data for a verdict."


@pytest.mark.parametrize("is_doubtful", [False, True])
def test_verdict_in_the_terminal_repeats_a_doubt_about_the_detail(is_doubtful):
    comparison = SimpleNamespace(warning="", is_doubtful=is_doubtful, verdict="it could not be judged.")
    line = row({"comparisons": [asdict(BETTER)]}, comparison=comparison).verdict_line
    assert "Better" in line and ("not be judged" in line) == is_doubtful


def test_loss_of_detail_is_a_warning_and_silences_reassurance():
    harmless, defective = (
        row(findings=[NOISY], comparison=LOSS),
        row(findings=[NOISY, BLANK], comparison=LOSS),
    )
    assert (harmless.warns, harmless.is_open, defective.is_open) == (True, False, True)
    assert harmless.tally == "1 defect, corrected or harmless; detail erased"
    assert (row(comparison=LOSS).tally, row().tally) == ("Detail erased", "No defects found")
    assert summarise_restorations([harmless]) == "The restoration erases detail that was measured."
    assert overview.describe_soundness({"a": []}, [row(), harmless]) == ""
    assert overview.describe_soundness({"a": []}, [row()]) == "No defect was found in the slices."
    assert overview.describe_soundness({"a": [BLANK]}, [row(), defective]) == "Two slices of a are blank."


@pytest.mark.parametrize(
    ("gains", "sentence"),
    [
        ([None], None),
        ([UNKNOWN], "Whether training gained anything over the pretrained model is unknown."),
        ([WORSE, UNKNOWN], "Training did not improve on the pretrained model."),
        ([BETTER, UNKNOWN], "Training improved on the pretrained model."),
        ([BETTER, WORSE], "Training improved on the pretrained model in 1 of 2 comparisons."),
    ],
)
def test_summary_counts_the_conclusive_comparisons_with_the_pretrained_model(gains, sentence):
    summary = summarise_restorations([row(shipped=gain) for gain in gains])
    assert (summary.partition(". ")[2] or None) == sentence


def test_summary_names_the_trained_models_that_were_not_used():
    choices = [ModelChoice(trained=name, fallback="old", use_trained=name == "a", reason="") for name in "ab"]
    assert summarise_restorations([row(choices=choices), row(shipped=BETTER)]) == (
        "Both restorations have not been compared with a ground truth. On thin, the trained model 'b' was no "
        "better than old, which was used instead. Training improved on the pretrained model on the test data."
    )


@pytest.mark.parametrize(
    ("keys", "high", "words"),
    [
        ({"sampler": {"samples": 2}}, None, "Spread of 2 diffusion samples"),
        ({"sampler": {"uncertainty": True}}, None, "Predicted error"),
        ({"calibration": {"dataset": "a"}}, None, "Calibrated 90 % intervals"),
        (
            {"calibration": {"dataset": "a"}},
            0.9,
            "Calibrated 90 % intervals, which contain 85.0 % of the true values",
        ),
    ],
)
def test_uncertainty_is_described_by_its_source(keys, high, words):
    item = parse(Restoration, {"dataset": "thin", "model": "net", "sampler": {"samples": 2}} | keys)
    result = {"trust": {"coverage": [{"mean": 0.85, "high": high}]}} if high else {}
    assert RestorationRow(PROJECT, item, result).trust == words


def test_names_tell_models_and_restorations_apart():
    weights = {"run": "a/run/best", "copy": "b/run", "lone": "c/other"}
    models = {key: {"task": "vemdiffuse-i", "weights": path} for key, path in weights.items()}
    restorations = [{"dataset": "thin", "model": key} for key in [*models, "net"]]
    restorations.append({"dataset": "thin", "model": "lone", "name": "sharp"})
    config = parse(Config, CONFIG | {"models": models | CONFIG["models"], "restorations": restorations})
    names = [restoration_name(config, item) for item in config.restorations]
    assert names == ["run", "run (copy)", "other", "net (trained here)", "other: sharp"]
    only = config.restorations[-1]
    assert restoration_name(config.but(restorations=(only,)), only) == "other: sharp"


BLURRED = Finding(kind="blurred", first=3, last=3)
DISPLACED = Finding(kind="displaced", first=3, last=5)


@pytest.mark.parametrize(
    ("findings", "sentence"),
    [
        ({"block": [BLURRED, NOISY], "cell": []}, "One slice of block is out of focus."),
        ({"block": [BLURRED, DISPLACED]}, "Three slices of block are faulty."),
        ({"block": [NOISY]}, "The defects that were found in the slices are corrected or harmless."),
    ],
)
def test_sentence_counts_and_names_only_uncorrected_defects(findings, sentence):
    assert describe_data_quality(findings) == sentence
