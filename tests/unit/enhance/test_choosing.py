"""A trained model is tested on the data that it is to restore, against the steps without it."""

import numpy as np
import pytest
from helpers import write_volume
from learning import save_tiny_model
from scipy.ndimage import gaussian_filter

from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder, model_in_folder
from emdiffuse.enhance.check import volume_to_test
from emdiffuse.enhance.check_files import check_dataset
from emdiffuse.enhance.choosing import judge, relevant_steps, verdict_of_test
from emdiffuse.enhance.lazy import Restored
from emdiffuse.models.description import read_description
from emdiffuse.models.networks.build import build_network, load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.training.choice import Improvement


@pytest.mark.parametrize(
    ("shipped", "region", "noise", "test"),
    [
        ("vemdiffuse", np.s_[:9:4, :48, :64], 3, "left-out slices"),
        ("emdiffuse-n", np.s_[:3, :48, :64], 25, "close slices"),
        pytest.param("emdiffuse-n", np.s_[0, :96, :96], 25, "noise that it removes", marks=pytest.mark.slow),
        ("emdiffuse-r", np.s_[0, :96, :96], 10, "binned copy"),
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
    assert not lost.use_trained and test in lost.reason


def test_check_of_a_project_warns_of_a_named_model_that_loses(specimen, image_models, tmp_path, caplog):
    values = np.random.default_rng(0).normal(specimen[:1, :48, :64], 25).astype(np.float32)
    store = write_volume(tmp_path / "scan.ome.zarr", values, (10, 10, 10), kind="images")
    item = Restoration(dataset="scan", model="mine")
    check_dataset(store, image_models / "emdiffuse-n", item, tmp_path / "check.json")
    assert any(each.levelname == "WARNING" and "Worse than" in each.getMessage() for each in caplog.records)


def idle_denoiser(folder, image_models):
    """Write a fresh network, which changes nothing, and so leaves the noise where it is."""
    description = read_description(image_models / "emdiffuse-n")
    save_model(folder, build_network(description.network), description)
    return folder


def judged(values, model, other="emdiffuse-n", **options):
    trained, default = (Restored.of(values, each, **options) for each in (model, other))
    return judge(volume_to_test(default), model_in_folder(model), trained.decision, default.decision)


def noisy(clean):
    return np.random.default_rng(0).normal(clean, 25).astype(np.float32)


def test_fault_counts_against_a_trained_model_only_if_the_other_lacks_it(specimen, image_models, tmp_path):
    image = noisy(specimen[0, :64, :64])
    first, second = (idle_denoiser(tmp_path / name, image_models) for name in "ab")
    assert judged(image, first).reason.startswith("it leaves most of the noise")
    assert judged(image, first, second).use_trained


@pytest.mark.slow
@pytest.mark.parametrize("is_noisy", [False, True])
def test_stack_refuses_no_denoiser_that_it_does_not_need(is_noisy, specimen, image_models):
    clean = gaussian_filter(specimen[:12:3, :64, :64].astype(np.float32), (0, 1, 1))
    poor = image_models / "emdiffuse-n"
    trained, default = (
        Restored.of(noisy(clean) if is_noisy else clean, "vemdiffuse", factor=3, denoiser=denoiser)
        for denoiser in (poor, "emdiffuse-n")
    )
    verdict = judge(volume_to_test(default), model_in_folder(poor), trained.decision, default.decision)
    assert verdict.use_trained != is_noisy and ("too clean" in verdict.reason) != is_noisy


def provenance_of_training(stage="register"):
    return stage_provenance(
        "train", "m", {}, stage_provenance("patches", "m", {}, stage_provenance(stage, "data", {}))
    )


WON_ON_PAIRS = {"made": provenance_of_training(), "noise": None, "input_noise": ((1e-3, 1e3),) * 2}


@pytest.mark.parametrize(
    ("keys", "depth", "is_tested"),
    [
        ({}, 1, False),
        ({}, 3, True),  # its training has not tested it with neighbours
        ({"input_noise": ((1e-4, 1e-3),) * 2}, 1, True),
        ({"made": provenance_of_training("degrade")}, 1, True),
        ({"shortfall": 0.3}, 1, True),
    ],
)
def test_only_a_win_on_real_pairs_with_the_same_noise_spares_the_test(
    keys, depth, is_tested, specimen, tmp_path
):
    network = load_network(model_folder("emdiffuse-n"))
    next(network.parameters()).data *= 1.01
    model = tmp_path / "m"
    save_model(model, network, read_description(model_folder("emdiffuse-n")).but(**WON_ON_PAIRS | keys))
    verdict = judged(noisy(specimen[:depth, :64, :64]).squeeze(), model, neighbours=depth > 1)
    assert ("in a test" in verdict.reason) == is_tested


@pytest.mark.parametrize(
    ("gain", "error", "fault", "passes"),
    [
        (2, 1, "it erases detail", False),
        (-2, 1, "", False),
        (-0.5, 1, "", True),
        (0.5, 1, "", True),
        (-0.01, 0.001, "", True),
        (-9, np.inf, "", True),
    ],
)
def test_model_fails_only_for_a_fault_or_a_clear_loss(gain, error, fault, passes):
    assert verdict_of_test(Improvement(gain, error), "data", fault).use_trained == passes


def test_data_that_are_too_few_for_a_test_refuse_nothing(specimen, tmp_path):
    model = save_tiny_model(tmp_path / "m", "vemdiffuse-i")
    verdict = judged(specimen[:4:3, :32, :32], model, "linear", factor=3)
    assert verdict.use_trained and "too few" in verdict.reason


def test_denoiser_before_the_filling_of_gaps_is_tested_alone(specimen, image_models):
    denoiser = image_models / "emdiffuse-n"
    decision = Restored.of(specimen[:9:4], "vemdiffuse", factor=2, denoiser=denoiser, strength=0.5).decision
    alone = relevant_steps(model_in_folder(denoiser), decision)
    assert [step.slices for step in alone.steps] == ["all"]
    assert (alone.sampler.neighbours, alone.sampler.strength) == (True, 0.5)
    assert relevant_steps(decision.model, decision).steps == decision.steps
