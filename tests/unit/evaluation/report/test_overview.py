"""What the pages say about each restoration."""

from dataclasses import asdict

import numpy as np
import pytest
from reporting import CONFIG

from emdiffuse.config import Config
from emdiffuse.config.settings import parse
from emdiffuse.decision.record import ModelChoice
from emdiffuse.evaluation.own_result import ResultComparison
from emdiffuse.evaluation.report.captions import restoration_name
from emdiffuse.evaluation.report.overview import RestorationRow, urgent_first
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.stores.findings import Finding

PROJECT = parse(Config, CONFIG)
ITEM = PROJECT.restorations[0]
BETTER, WORSE = Gain("PSNR", "", 2, 1, 3), Gain("PSNR", "", -2, -3, -1)
BLANK, NOISY = Finding(kind="blank", first=1, last=2), Finding(kind="noisy", first=4, last=4)


def compared(slices=6, wiped=(), unjudged=()):
    kept = np.ones(slices)
    warning = "Detail is lost." if wiped else ""
    return ResultComparison(
        kept, kept, np.array(wiped), np.zeros((2, 1, 1)), "", warning, np.array(unjudged), 1
    )


LOSS = compared(wiped=[2, 3])


def row(result=None, **keys):
    return RestorationRow(PROJECT, ITEM, result or {}, **keys)


@pytest.mark.parametrize("unjudged", [[], [4]])
def test_verdict_in_the_terminal_repeats_a_doubt_about_the_detail(unjudged):
    comparison = compared(unjudged=unjudged)
    shown = row({"comparisons": [asdict(BETTER)]}, comparison=comparison)
    assert ("slice 4" in " ".join(shown.notes)) == (shown.verdict.mark != "better") == bool(unjudged)


@pytest.mark.parametrize("warnings", [[], ["It may do harm."]])
def test_no_all_clear_stands_beside_a_warning(warnings):
    comparison = compared()
    choice = ModelChoice(trained="net", fallback="other", use_trained=True, reason="it shows no new fault")
    shown = row({"comparisons": [asdict(BETTER)]}, comparison=comparison, choices=[choice], warnings=warnings)
    all_clears = [shown.verdict.mark == "better", bool(shown.kept_detail), bool(shown.training_verdicts)]
    assert all_clears == 3 * [not warnings]


def test_loss_of_detail_outweighs_a_gain_and_names_its_slices():
    better = {"comparisons": [asdict(BETTER)]}
    sound, wiped = row(better), row(better, comparison=LOSS)
    assert (sound.gain, sound.warns) == ("+2.00 dB", False)
    assert (wiped.gain, wiped.warns, wiped.verdict.headline) == ("", True, "Erases measured detail")
    assert "slices 2-3" in wiped.kept_detail


def test_single_image_is_not_called_a_slice():
    assert "this image" in row(comparison=compared(slices=1, unjudged=[0])).kept_detail


def test_warnings_come_first_and_then_open_findings():
    rows = [row(findings=[NOISY]), row(findings=[NOISY, BLANK]), row(comparison=LOSS)]
    assert urgent_first(rows) == rows[::-1]


@pytest.mark.parametrize("has_mean", [True, False])
def test_sample_beside_its_mean_raises_no_alarm(has_mean):
    mean = {"dataset": "thin", "model": "net"}
    sample = mean | {"name": "sample", "sampler": {"texture": 1}}
    config = parse(Config, CONFIG | {"restorations": [sample, mean] if has_mean else [sample]})
    shown = RestorationRow(config, config.restorations[0], {"comparisons": [asdict(WORSE)]}, WORSE)
    assert shown.warns == bool(shown.shipped) == (not has_mean)
    assert ("diffusion sample" in shown.verdict.headline) == has_mean


def test_row_says_whether_a_trained_model_was_better_or_was_not_used():
    choice = ModelChoice(trained="mine", fallback="old", use_trained=False, reason="")
    (unused,), (better,) = row(choices=[choice]).training_verdicts, row(shipped=BETTER).training_verdicts
    assert "old is used" in unused and "2.00 dB better" in better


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
