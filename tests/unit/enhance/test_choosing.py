"""A trained model is tested on the data that it is to restore, against the steps without it."""

from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_in_folder
from emdiffuse.enhance import choosing
from emdiffuse.enhance.check import volume_to_test
from emdiffuse.enhance.check_files import check_dataset
from emdiffuse.enhance.choosing import REMOVED_NOISE_TEST, choose_on_new_data, judge
from emdiffuse.enhance.lazy import Restored
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.training.choice import Improvement, Measurement


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shipped", "slices", "noise", "test"),
    [
        ("vemdiffuse", np.s_[:21:4], 3, "left-out slices"),
        ("emdiffuse-n", np.s_[:4], 25, "close slices"),
        ("emdiffuse-n", 0, 25, "noise that it removes"),
        ("emdiffuse-r", 0, 10, "binned copy"),
    ],
)
def test_untrained_network_loses_to_the_shipped_one_and_not_conversely(
    shipped, slices, noise, test, specimen, small_model, image_models
):
    values = np.random.default_rng(0).normal(specimen[slices, :96, :96], noise).astype(np.float32)
    poor = small_model if shipped == "vemdiffuse" else image_models / shipped
    options = {"factor": 4} if shipped == "vemdiffuse" else {"neighbours": values.ndim == 3}
    worse, better = (Restored.of(values, model, **options) for model in (poor, shipped))
    volume = volume_to_test(better)
    lost = judge(volume, model_in_folder(poor), worse.decision, better.decision)
    won = judge(volume, better.decision.model, better.decision, worse.decision)
    assert won.use_trained and not lost.use_trained and test in lost.reason


@pytest.mark.slow
def test_check_of_a_project_warns_of_a_named_model_that_loses(specimen, image_models, tmp_path, caplog):
    values = np.random.default_rng(0).normal(specimen[:1, :96, :96], 25).astype(np.float32)
    store = write_volume(tmp_path / "scan.ome.zarr", values, (10, 10, 10), kind="images")
    item = Restoration(dataset="scan", model="mine")
    check_dataset(store, image_models / "emdiffuse-n", item, tmp_path / "check.json")
    assert any(each.levelname == "WARNING" and "Worse than" in each.getMessage() for each in caplog.records)


def trained_on(stage="register", **keys):
    made = stage_provenance(
        "train", "m", {}, stage_provenance("patches", "m", {}, stage_provenance(stage, "data", {}))
    )
    defaults = {"made": made, "shortfall": None, "learned_from": None, "input_noise": None}
    return SimpleNamespace(**defaults | keys)


@pytest.mark.parametrize(
    ("model", "mean", "test", "fault", "is_used"),
    [
        (trained_on(), 2, "", "it erases detail", False),
        (trained_on(), 0.5, "", "", True),
        (trained_on(), -0.5, "", "", False),
        (trained_on(shortfall=0.3), 0.5, "", "", False),
        (trained_on(shortfall=0.3), 2, "", "", True),
        (trained_on(learned_from="hidden pixels"), 0.5, REMOVED_NOISE_TEST, "", False),
        (trained_on("degrade", input_noise=()), 0.5, REMOVED_NOISE_TEST, "", False),
        (trained_on(input_noise=()), -2, REMOVED_NOISE_TEST, "", True),
        (trained_on(input_noise=()), -2, "judged by close slices", "", False),
    ],
)
def test_only_a_measured_truth_settles_what_the_data_leave_open(
    model, mean, test, fault, is_used, monkeypatch
):
    monkeypatch.setattr(choosing, "unfamiliar_noise", lambda *_: None)
    measurement = Measurement(Improvement(mean, 1), "estimated", test, fault)
    volume = SimpleNamespace(array=np.zeros((1, 1, 1)))
    assert choose_on_new_data(measurement, volume, model).trained == is_used


@pytest.fixture
def judged(small_model, specimen, monkeypatch):
    """Judge a small model against the shipped one, given what `compare` does and how it was trained."""
    trained, default = (Restored.of(specimen[:9:4], model, factor=4) for model in (small_model, "vemdiffuse"))

    def verdict(compare, training):
        monkeypatch.setattr(choosing, "compare", compare)
        monkeypatch.setattr(choosing, "relevant_steps", lambda model, decision: decision)
        monkeypatch.setattr(choosing, "read_description", lambda model: training)
        return judge(None, model_in_folder(small_model), trained.decision, default.decision)

    return verdict


@pytest.mark.parametrize(
    ("gain", "is_used", "ending"),
    [
        (1.1, True, "better than the starting model on slices"),
        (1.0, True, "on slices, and it also did better on held-out data"),
        (0.0, False, "worse than the starting model on slices"),
    ],
)
def test_verdict_says_what_decided(judged, gain, is_used, ending):
    verdict = judged(lambda *_: Measurement(Improvement(gain, 1), "measured", "slices"), trained_on())
    assert verdict.use_trained == is_used and verdict.reason.endswith(ending)


@pytest.mark.parametrize(
    ("training", "is_used"),
    [(trained_on(), True), (trained_on(shortfall=0.1), False), (trained_on(made=None), False)],
)
def test_training_decides_if_the_data_are_too_few(judged, training, is_used):
    def refuse(*_):
        raise DataError("too few")

    verdict = judged(refuse, training)
    assert verdict.use_trained == is_used and ("it did better" in verdict.reason) == is_used


@pytest.mark.parametrize(
    ("is_smoothed", "kept", "has_fault"), [(True, 0.59, True), (True, 0.6, False), (False, 0.59, False)]
)
def test_gap_model_has_a_fault_only_if_it_erases_more_than_the_other(
    is_smoothed, kept, has_fault, monkeypatch
):
    gain = Gain("PSNR", "", 0.3, 0.1, 0.5)
    check = SimpleNamespace(compared=[SimpleNamespace(window=None)], typical=0, gain_over=lambda *_: gain)
    monkeypatch.setattr(choosing, "measure_gaps", lambda *_: check)
    monkeypatch.setattr(choosing, "measure_section", lambda volume, steps, window: steps)
    trained = SimpleNamespace(fills_gaps=True, is_smoothed=is_smoothed, kept=kept)
    measurement = choosing.compare(SimpleNamespace(path=Path("a")), trained, SimpleNamespace(kept=0.6))
    assert bool(measurement.fault) == has_fault
    assert (*measurement.gain, measurement.unit) == (0.3, pytest.approx(0.2), "dB")


@pytest.mark.parametrize(
    ("trained", "default", "fault"),
    [("invents", "good", "it invents detail"), ("smooths", "smooths", ""), ("good", "smooths", "")],
)
def test_denoiser_has_a_fault_only_if_the_other_lacks_it(trained, default, fault, monkeypatch):
    def measure_noise(volume, outcome, name):
        return SimpleNamespace(outcome=outcome, gain_over=lambda *_: Gain("PSNR", "", 0.3))

    monkeypatch.setattr(choosing, "measure_noise", measure_noise)
    measurement = choosing._compare_on_removed_noise(SimpleNamespace(path=Path("a")), trained, default)
    assert (measurement.fault, measurement.gain) == (fault, (0.3, np.inf))


def test_denoiser_before_the_filling_of_gaps_is_tested_alone(specimen, image_models):
    denoiser = image_models / "emdiffuse-n"
    decision = Restored.of(specimen[:9:4], "vemdiffuse", factor=4, denoiser=denoiser).decision
    [step] = choosing.relevant_steps(model_in_folder(denoiser), decision).steps
    assert step.slices == "all"
    assert choosing.relevant_steps(decision.model, decision).steps == decision.steps
