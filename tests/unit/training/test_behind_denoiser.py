"""A model for gaps that is trained behind the denoiser, and is shown what that removes."""

from fractions import Fraction

import numpy as np
import pytest
import simulated
import torch
from helpers import ROOT, write_volume
from own_models import own

import emdiffuse
from emdiffuse.config import Config, Model, Sampler
from emdiffuse.config.settings import parse
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.process import Draws
from emdiffuse.models.description import read_description
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.training.train import train
from pretraining.examples.denoised import denoise_some_gaps

DENOISER = "emdiffuse-n@10"
SETTINGS = {
    "task": "vemdiffuse-i",
    "datasets": ["a"],
    "factor": [2, 4],
    "thickness": [0, 1],
    "examples": {"simulated": {"a": 1}},
    "patches": {"size": 32, "overlap": 0, "validation": 0.4, "limit": 12},
    "augmentation": {"disturbances": True, "denoiser": DENOISER},
    "training": {
        "init_from": own("plain-filler"),
        "steps": 3,
        "batch": 4,
        "learning_rate": 1e-5,
        "warmup": 0,
    },
}


@pytest.fixture(scope="module")
def trained(specimen, tmp_path_factory):
    folder, settings = tmp_path_factory.mktemp("chain"), SETTINGS["training"] | {"uncertainty_share": 0.34}
    model = Model.model_validate(SETTINGS | {"training": settings | {"mean_share": 1}})
    cut_patches([write_volume(folder / "a", specimen[:, :32, :64], (10, 10, 10))], model, folder / "p.zarr")
    train(folder / "p.zarr", model, "chain", folder, "cpu")
    return folder / "best"


def shown(monkeypatch, slices, model, **options):
    """Return the conditions that the network for gaps gets in a restoration."""
    conditions, bind = [], NativeNetwork.bind

    def recording(network, condition, *others):
        conditions.extend(condition if condition.shape[1] > 1 else [])
        return bind(network, condition, *others)

    with monkeypatch.context() as patch:
        patch.setattr(NativeNetwork, "bind", recording)
        np.asarray(emdiffuse.restore(slices, model, factor=3, **options))
    return conditions


@pytest.mark.exhaustive
def test_some_gaps_are_denoised_and_the_condition_adds_up_to_the_slices(specimen):
    clean = torch.from_numpy(specimen[:48, :32, :32].astype(np.float32) / 128 - 1).view(12, 4, 32, 32)
    noisy = clean + 0.3 * Draws(0, 12).normal(4, 32, 32)
    noisy[:, 0] = noisy[:, 1]  # as at the end of a volume
    factors = torch.tensor([2, 8]).repeat(6)
    denoised, removed = denoise_some_gaps(noisy, clean, factors, DENOISER, Draws(1, 12)).split(4, 1)
    torch.testing.assert_close(denoised + removed, noisy)
    assert torch.equal(denoised[:, 0], denoised[:, 1])
    changed = removed.flatten(2).any(2)[:, 1:]
    assert 0 < changed.sum() < changed.numel()
    before, after = ((each - clean)[:, 1:][changed].std() for each in (noisy, denoised))
    assert after < 0.7 * before


def test_new_inputs_at_first_change_nothing_and_then_learn(small_model):
    start = RestorationModel.load(small_model)
    network = build_network(start.description.network.but(sees_removed=True))
    network.load_state_dict(start.network.state_dict(), strict=False)
    batch = Batch.of_gaps(0.1 * Draws(0, 1).normal(8, 16, 16), torch.tensor([0.25, 0.5]), 4)
    mean = NativeProcess(0.2).mean
    restored = mean(network, batch)
    assert torch.equal(restored, mean(start.network, batch._replace(condition=batch.condition[:, :4])))
    restored.square().sum().backward()
    assert network.removed_entry.weight.grad.any() and network.bypass.weights.weight.grad[:, 0].all()


@pytest.mark.slow
def test_model_sees_what_was_removed_and_still_interpolates_narrow_gaps(trained):
    description = read_description(trained)
    assert description.sees_removed and description.has_variance
    assert description.interpolates(Fraction(8, 5), Sampler()) and not description.helps_in_narrow_gaps


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"instrument": "sbf-sem", "align": False}])
def test_restoration_shows_the_network_what_training_did(trained, specimen, monkeypatch, options):
    slices = simulated.with_noise(specimen[:12:3, :48, :48], 25)
    raw = shown(monkeypatch, slices, trained, denoise_first=False, **options)
    for measured, condition in zip(raw, shown(monkeypatch, slices, trained, **options), strict=True):
        denoised, removed = condition.split(4)
        assert removed.std() > 0.1
        assert (denoised + removed - measured).abs().mean() < 0.01  # but for the matching of brightness


@pytest.mark.slow
def test_clean_thick_slices_are_reproduced_and_have_a_map(trained, specimen):
    slices = specimen[:12, :48, :48].reshape(4, 3, 48, 48).mean(1, np.float32)
    restored = emdiffuse.restore(slices, trained, factor=3, thickness=1, uncertainty=True)
    assert np.abs(np.asarray(restored).reshape(4, 3, 48, 48).mean(1) - slices).mean() < 0.5
    assert (np.asarray(restored.uncertainty) > 0).mean() > 0.9


def test_recipe_of_the_long_run_continues_behind_the_denoiser():
    text = (ROOT / "config/pretrained/vemdiffuse-long.yaml").read_text()
    recipe = parse(Config, text).models["vemdiffuse"]
    assert recipe.augmentation.denoiser and recipe.training.init_from and recipe.training.trains_sampler


@pytest.mark.parametrize(
    "keys", [{"network": {"architecture": "unet"}}, {"task": "emdiffuse-n", "factor": None, "thickness": 0}]
)
def test_denoiser_is_for_native_models_of_gaps(keys):
    with pytest.raises(ConfigError, match=r"augmentation\.denoiser"):
        parse(Model, SETTINGS | {"augmentation": {"denoiser": DENOISER}} | keys)
