"""Patches and training: patches are at their stated positions, and training follows its settings."""

import json

import numpy as np
import pytest
import torch
from helpers import raw_file, write_pairs, write_volume
from learning import model_settings, weights

from emdiffuse.config import Augmentation, Model, Network, Sampler
from emdiffuse.config.augmentation import ScanNoise
from emdiffuse.config.models import MeanNetwork
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.process import Draws
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches.cut import PatchStore, cut_patches
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.training.train import train


@pytest.mark.slow
def test_blank_patches_are_left_out(specimen, tmp_path):
    values = specimen[:48, :64, :64].copy()
    values[:, :, 40:] = 90
    volume = write_volume(tmp_path / "a.ome.zarr", values, (10, 10, 10))
    cut_patches([volume], model_settings(), tmp_path / "p.zarr")
    patches = PatchStore(tmp_path / "p.zarr")
    stacks = np.concatenate(patches.read(np.arange(patches.condition.shape[0])), axis=1)
    assert stacks.std((1, 2, 3)).min() >= 0.02


@pytest.mark.slow
def test_training_improves_and_writes_its_description(store, tmp_path):
    train(
        store, model_settings(steps=60, learning_rate=3e-3, ema=0.9, validate_every=20), "m", tmp_path, "cpu"
    )
    facts = json.loads((tmp_path / "best" / "metrics.json").read_text())
    history = facts["history"]
    assert [entry["step"] for entry in history] == [20, 40, 60]
    assert max(e["validation_psnr"] for e in history) > history[0]["plain_psnr"]
    description = json.loads((tmp_path / "best" / "model.json").read_text())
    assert description["factors"] == [3] and description["sources"] == [raw_file("x")]
    assert 0.05 < description["noise"] < 0.5  # of these slices, relative to their contrast


@pytest.mark.slow
def test_dropout_is_seeded_by_the_step(noisy_store, tmp_path):
    network = {"architecture": "unet", "channels": 16, "multipliers": [1, 2], "blocks": 1, "dropout": 0.5}
    for name, seed in (("a", 1), ("b", 2)):
        torch.manual_seed(seed)  # what came before must not matter
        model = image_model(steps=2, validate_every=2, checkpoint_minutes=1e-6)
        train(
            noisy_store, model.model_copy(update={"network": Network(**network)}), "m", tmp_path / name, "cpu"
        )
    a, b = weights(tmp_path / "a"), weights(tmp_path / "b")
    assert all(torch.equal(a[name], b[name]) for name in a)


def test_pure_noise_example_targets_the_mean():
    condition, target = torch.rand(4, 4, 8, 8), torch.rand(4, 2, 8, 8)
    batch = Batch.of_gaps(condition, torch.tensor([1 / 3, 2 / 3]), 3.0)
    (x, gamma, *_), wanted = NativeProcess(0.5).example(batch, target, Draws(0, 4))
    assert (gamma[:2] == 0).all() and ((gamma[2:] > 0) & (gamma[2:] < 1)).all()
    assert (x[:2] == 0).all() and (x[2:] != 0).any()
    t = batch.positions[0][:, None, None]
    residual = (target - condition[:, 1:2] - t * (condition[:, 2:3] - condition[:, 1:2])) / 0.5
    torch.testing.assert_close(wanted[:2], -residual[:2])


def image_model(**training):
    return Model.model_validate(
        {
            "task": "emdiffuse-n",
            "datasets": ["a"],
            "patches": {"size": 32, "validation": 0.25},
            "network": {"channels": 8, "multipliers": [1, 2], "blocks": 1},
            "training": {"steps": 6, "batch": 4, "warmup": 2, "validate_every": 6, **training},
        }
    )


@pytest.fixture(scope="module")
def noisy_store(specimen, tmp_path_factory):
    folder = tmp_path_factory.mktemp("pairs")
    clean = specimen[:2, :96, :96]
    noise = np.random.default_rng(0).normal(0, 25, clean.shape)
    noisy = np.clip(clean + noise, 0, 255).astype(np.uint8)
    pairs = write_pairs(folder / "a.ome.zarr", list(zip(noisy, clean, strict=True)))
    cut_patches([pairs], image_model(), folder / "p.zarr")
    return folder / "p.zarr"


@pytest.mark.slow
def test_denoiser_learns(noisy_store, tmp_path):
    model = image_model(steps=80, learning_rate=3e-3, ema=0.9, validate_every=80)
    train(noisy_store, model, "m", tmp_path, "cpu")
    entry = json.loads((tmp_path / "best" / "metrics.json").read_text())["history"][-1]
    assert entry["validation_psnr"] > entry["plain_psnr"] + 2


@pytest.mark.slow
def test_mean_network_trains_beside_the_sampling_network(noisy_store, tmp_path):
    train(noisy_store, image_model(steps=2), "m", tmp_path / "a", "cpu")
    recipe = {"optimizer": "muon", "loss": "even", "mean_share": 1, "weight_decay": 0.1}
    model = image_model(
        steps=80, learning_rate=5e-3, ema=0.9, validate_every=80, init_from=str(tmp_path / "a/best"), **recipe
    )
    small = {"channels": 8, "multipliers": (1, 2), "blocks": 1}
    network = model.network.model_copy(update={"mean": MeanNetwork(**small)})
    noise = Augmentation(scan_noise=ScanNoise(level=(0.005, 0.05)))
    model = model.model_copy(update={"network": network, "augmentation": noise})
    train(noisy_store, model, "m", tmp_path / "b", "cpu")
    entry = json.loads((tmp_path / "b/best/metrics.json").read_text())["history"][-1]
    assert entry["validation_psnr"] > entry["plain_psnr"] + 1.5
    before, after = weights(tmp_path / "a"), weights(tmp_path / "b")
    assert all(torch.equal(before[name], after[name]) for name in before)


@pytest.mark.slow
def test_training_starts_from_another_model(noisy_store, tmp_path, caplog):
    train(noisy_store, image_model(steps=2), "m", tmp_path / "a", "cpu")
    begun = str(tmp_path / "a" / "best")
    known = json.loads((tmp_path / "a/best/model.json").read_text())
    (tmp_path / "a/best/model.json").write_text(json.dumps({**known, "sources": [raw_file("y")]}))
    train(noisy_store, image_model(steps=1, learning_rate=1e-9, init_from=begun), "m", tmp_path / "b", "cpu")
    first, second = weights(tmp_path / "a"), weights(tmp_path / "b")
    assert all(torch.allclose(first[name], second[name], atol=1e-6) for name in first)
    description = json.loads((tmp_path / "b/best/model.json").read_text())
    assert description["sources"] == [
        *known["sources"],
        raw_file("y"),
    ]  # what the first one learned from, too
    wider = image_model(steps=1, init_from=begun).model_copy(
        update={"network": image_model().network.model_copy(update={"channels": 16})}
    )
    train(noisy_store, wider, "m", tmp_path / "c", "cpu")
    assert "network.channels has no effect" in caplog.text
    assert all(tensor.shape == first[name].shape for name, tensor in weights(tmp_path / "c").items())


@pytest.mark.slow
@pytest.mark.parametrize("loss", ["mse", "difficulty"])
def test_published_network_trains_by_its_own_process(store, noisy_store, tmp_path, loss):
    network = {"architecture": "unet", "channels": 16, "multipliers": [1, 2], "blocks": 1}
    training = {"steps": 2, "batch": 2, "warmup": 1, "validate_every": 2, "loss": loss}
    shared = {"datasets": ["a"], "network": network, "training": training}
    for task, data, more in (("vemdiffuse-i", store, {"factor": 3}), ("emdiffuse-n", noisy_store, {})):
        model = Model.model_validate({"task": task, **shared, **more})
        train(data, model, "m", tmp_path / task, "cpu")
        loaded = RestorationModel.load(tmp_path / task / "best")
        assert loaded.description.objective.prediction == "epsilon"
        batch = Batch.of_images(torch.rand(1, 1, 32, 32))
        if task == "vemdiffuse-i":
            batch = Batch.of_gaps(torch.rand(1, 4, 32, 32), torch.tensor([1 / 3, 2 / 3]), 3.0)
        noise = torch.randn((2, 2, *batch.shape), generator=torch.Generator().manual_seed(0))
        sampler = loaded.description.resolve(Sampler(steps=2, samples=2))
        mean, deviation = loaded.restore(batch, sampler, lambda s, k, n=noise: n[s, k])
        if loss == "difficulty":
            phi = loaded.process.difficulty(loaded.network, batch, mean, 0.5, noise[0, 0])
            assert phi.shape == batch.shape and phi.min() > 0
        assert mean.shape == batch.shape and mean.abs().max() <= 1 and deviation.max() > 0


@pytest.mark.slow
def test_model_is_retrained_when_only_card_and_figure_remain(store, tmp_path):
    """Snakemake removes a rule's outputs before rerunning it, but not the card beside the model."""
    train(store, model_settings(steps=1), "m", tmp_path, "cpu")
    for name in ("model.json", "model.safetensors", "metrics.json"):
        (tmp_path / "best" / name).unlink()
    train(store, model_settings(steps=2), "m", tmp_path, "cpu")
    assert (tmp_path / "best" / "model.json").exists()
    (tmp_path / "best" / "README.md").write_text("My notes.\n")
    (tmp_path / "best" / "model.json").unlink()
    with pytest.raises(EmdiffuseError, match=r"README\.md: "):
        train(store, model_settings(steps=3), "m", tmp_path, "cpu")
