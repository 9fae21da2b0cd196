"""A trained model is tested on the data that it is to restore, against the steps without it."""

import numpy as np
import pytest
from helpers import write_volume
from learning import save_tiny_model

from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder, model_in_folder
from emdiffuse.enhance.check import volume_to_test
from emdiffuse.enhance.check_files import check_dataset
from emdiffuse.enhance.choosing import choose_on_new_data, compare, judge, relevant_steps
from emdiffuse.enhance.lazy import Restored
from emdiffuse.models.description import read_description
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.choice import Improvement, Measurement


@pytest.mark.parametrize(
    ("shipped", "region", "noise", "test"),
    [
        ("vemdiffuse", np.s_[:9:4, :48, :64], 3, "left-out slices"),
        ("emdiffuse-n", np.s_[:3, :48, :64], 25, "close slices"),
        pytest.param("emdiffuse-n", np.s_[0, :96, :96], 25, "noise that it removes", marks=pytest.mark.slow),
        ("emdiffuse-r", np.s_[0, :48, :64], 10, "binned copy"),
    ],
)
def test_untrained_network_loses_to_the_shipped_one_and_not_conversely(
    shipped, region, noise, test, specimen, small_model, image_models
):
    values = np.random.default_rng(0).normal(specimen[region], noise).astype(np.float32)
    poor = small_model if shipped == "vemdiffuse" else image_models / shipped
    options = {"factor": 4} if shipped == "vemdiffuse" else {"neighbours": values.ndim == 3}
    worse, better = (Restored.of(values, model, **options) for model in (poor, shipped))
    volume = volume_to_test(better)
    lost = judge(volume, model_in_folder(poor), worse.decision, better.decision)
    won = judge(volume, better.decision.model, better.decision, worse.decision)
    assert won.use_trained and "better" in won.reason
    assert not lost.use_trained and "worse" in lost.reason and test in lost.reason

    # A fault counts only if the other model lacks it.
    steps = relevant_steps(model_in_folder(poor), worse.decision)
    tie = compare(volume, steps, steps)
    assert tie.gain.decibels == pytest.approx(0) and not tie.fault
    assert tie.trusts_denoiser == (values.ndim == 2)


def test_check_of_a_project_warns_of_a_named_model_that_loses(specimen, image_models, tmp_path, caplog):
    values = np.random.default_rng(0).normal(specimen[:1, :48, :64], 25).astype(np.float32)
    store = write_volume(tmp_path / "scan.ome.zarr", values, (10, 10, 10), kind="images")
    item = Restoration(dataset="scan", model="mine")
    check_dataset(store, image_models / "emdiffuse-n", item, tmp_path / "check.json")
    assert any(each.levelname == "WARNING" and "Worse than" in each.getMessage() for each in caplog.records)


def test_fault_counts_against_a_trained_model_only_if_the_other_lacks_it(specimen, image_models, tmp_path):
    """A fresh network changes nothing, and so leaves the noise where it is."""
    description = read_description(image_models / "emdiffuse-n")
    save_model(tmp_path / "m", build_network(description.network), description)
    values = np.random.default_rng(0).normal(specimen[0, :64, :64], 25).astype(np.float32)
    poor, shipped = (Restored.of(values, model) for model in (tmp_path / "m", "emdiffuse-n"))
    volume = volume_to_test(shipped)
    measurement = compare(volume, poor.decision, shipped.decision)
    assert "noise" in measurement.fault and measurement.gain.decibels < 0 and measurement.trusts_denoiser
    assert not compare(volume, poor.decision, poor.decision).fault


def provenance_of_training(stage="register"):
    return stage_provenance(
        "train", "m", {}, stage_provenance("patches", "m", {}, stage_provenance(stage, "data", {}))
    )


def trained_on(stage="register", **keys):
    return read_description(model_folder("emdiffuse-n")).but(
        made=provenance_of_training(stage), noise=None, **keys
    )


ANY_NOISE, FAINT_NOISE = ((1e-3, 1e3),) * 2, ((1e-4, 1e-3),) * 2


@pytest.mark.parametrize(
    ("model", "mean", "trusts_denoiser", "fault", "is_used"),
    [
        (trained_on(), 2, False, "it erases detail", False),
        (trained_on(), 0.5, False, "", True),
        (trained_on(), -0.5, False, "", False),
        (trained_on(shortfall=0.3), 0.5, False, "", False),
        (trained_on(shortfall=0.3), 2, False, "", True),
        (trained_on(learned_from="hidden pixels"), 0.5, True, "", False),
        (trained_on("degrade", input_noise=ANY_NOISE), 0.5, True, "", False),
        (trained_on(input_noise=ANY_NOISE), -2, True, "", True),
        (trained_on(input_noise=FAINT_NOISE), -2, True, "", False),
        (trained_on(input_noise=ANY_NOISE), -2, False, "", False),
    ],
)
def test_only_a_measured_truth_settles_what_the_data_leave_open(
    model, mean, trusts_denoiser, fault, is_used, dataset
):
    measurement = Measurement(
        Improvement(mean, 1), "estimated", "data", fault, trusts_denoiser=trusts_denoiser
    )
    assert choose_on_new_data(measurement, open_volume(dataset), model).trained == is_used


@pytest.mark.parametrize(("shortfall", "is_used"), [(None, True), (0.5, False)])
def test_training_decides_if_the_data_are_too_few(shortfall, is_used, specimen, tmp_path):
    model = save_tiny_model(
        tmp_path / "m", "vemdiffuse-i", made=provenance_of_training(), shortfall=shortfall
    )
    trained, default = (Restored.of(specimen[:4:3, :32, :32], each, factor=3) for each in (model, "linear"))
    verdict = judge(volume_to_test(default), model_in_folder(model), trained.decision, default.decision)
    assert verdict.use_trained == is_used and "too few" in verdict.reason


@pytest.mark.parametrize("neighbours", [True, False])
def test_equal_weights_are_used_only_with_equal_steps(neighbours, specimen):
    stack = specimen[:3, :32, :32]
    own, default = (
        Restored.of(stack, "emdiffuse-n", neighbours=each).decision for each in (neighbours, True)
    )
    assert judge(None, own.model, own, default).use_trained == neighbours


def test_denoiser_before_the_filling_of_gaps_is_tested_alone(specimen, image_models):
    denoiser = image_models / "emdiffuse-n"
    decision = Restored.of(specimen[:9:4], "vemdiffuse", factor=2, denoiser=denoiser, strength=0.5).decision
    alone = relevant_steps(model_in_folder(denoiser), decision)
    assert [step.slices for step in alone.steps] == ["all"]
    assert (alone.sampler.neighbours, alone.sampler.strength) == (True, 0.5)
    assert relevant_steps(decision.model, decision).steps == decision.steps
