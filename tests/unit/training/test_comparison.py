"""The gain that a training run states is the one that the user gets, and decides which weights are kept."""

import json
import logging
from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
from helpers import write_pairs, write_volume
from learning import model_settings
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.config import Model, Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.adapt import adapt
from emdiffuse.enhance.one_file import Enhancement
from emdiffuse.imaging.warping import identity_map, warp
from emdiffuse.models.description import read_description, training_sources
from emdiffuse.models.inference import RestorationModel
from emdiffuse.patches.cut import cut_patches
from emdiffuse.patches.held_out import read_regions
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.training.comparison import HeldOutTrial, Improvement, region_trials, sample_errors
from emdiffuse.training.convergence import validation_score
from emdiffuse.training.train import train
from emdiffuse.training.validation import RestoredPatch, _validation_metrics


def uint8(values):
    return np.clip(np.rint(values), 0, 255).astype(np.uint8)


def stated_gain(model):
    return json.loads((model / "metrics.json").read_text())["outlook"]["gain"]


def test_equal_models_seldom_differ_clearly():
    random = np.random.default_rng(0)
    difficulty = random.lognormal(0, 0.5, 12)
    gains = [Improvement.of(*(difficulty * random.lognormal(0, 0.1, (2, 12)))) for _ in range(400)]
    assert np.mean([gain.is_clear for gain in gains]) < 0.05
    better = Improvement.of(0.9 * difficulty * random.lognormal(0, 0.02, 12), difficulty)
    assert better.is_clear and better.decibels == pytest.approx(0.46, abs=better.error + 0.02)


def test_state_with_true_samples_beats_one_with_blurred_samples_of_higher_psnr():
    truth, first, second = np.random.default_rng(0).normal(0, 0.1, (3, 1, 64, 64))
    sharp, blurred = (
        _validation_metrics([RestoredPatch(truth[0], truth, spread * first, truth, spread * second)], True)
        for spread in (1, 0.2)
    )
    assert blurred["validation_psnr"] > sharp["validation_psnr"]
    assert validation_score(sharp) > validation_score(blurred)


def test_spread_of_samples_does_not_count_against_their_mean():
    truth, first, second = np.random.default_rng(0).normal(0, 0.1, (3, 1, 256, 256))
    samples = RestoredPatch(truth[0], truth, first, truth, second)
    assert samples.error_of_mean == pytest.approx(samples.error(np.zeros_like(truth)), rel=0.03)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("task", "thickness"), [("vemdiffuse-i", 0), ("vemdiffuse-i", 1), ("vemdiffuse-a", 1)]
)
def test_held_out_slices_are_restored_as_a_user_would(specimen, tmp_path, task, thickness):
    """With the shipped model and noisy slices, because its corrections depend on their noise."""
    settings = {"patches": {"size": 32, "validation": 0.4}, "augmentation": {"disturbances": {"noise": 0.06}}}
    model = Model(task=task, datasets=("a",), factor=3, thickness=thickness, **settings)
    values, size = (
        (specimen[:48, :96, :64], 10) if task == "vemdiffuse-i" else (specimen[:27:3, :96, :64], 30)
    )
    volume = write_volume(tmp_path / "a.ome.zarr", values, (size, 10, 10), thickness=float(size > 10))
    cut_patches([volume], model, tmp_path / "p.zarr")
    (trial,) = region_trials(read_regions(tmp_path / "p.zarr"), model, tmp_path / "work")
    ours = trial.restore(RestorationModel.load(model_folder("vemdiffuse")), Sampler())

    slices, factor = trial.input.array[:, :, :], Fraction(trial.input.voxel_size[0])
    settings = {"factor": factor, "thickness": trial.input.facts.thickness, "auto_correct": False}
    theirs = np.asarray(emdiffuse.restore(slices, "vemdiffuse", **settings))
    np.testing.assert_allclose(ours, np.tensordot(trial.weights, theirs[: trial.weights.shape[1]], 1), atol=1)
    errors = [np.std(ours - np.roll(trial.truth, shift, 0)) for shift in (-1, 0, 1)]
    assert np.argmin(errors) == 1


@pytest.mark.slow
def test_adapting_to_displaced_pairs_states_the_gain_on_new_scans(specimen, tmp_path, monkeypatch):
    """The scans carry an interference that the shipped model keeps, and have drifted by half a pixel."""
    random, (y, x) = np.random.default_rng(0), np.indices((128, 128))

    def scan(image):
        pickup = 12 * np.sin(2 * np.pi * (x / 5.3 + y / 17 + random.random()))
        return uint8(image + pickup + random.normal(0, 10, image.shape))

    test, *fields = uint8(gaussian_filter(specimen[:48:12, :128, :128].astype(float), (0, 1, 1)))  # no noise
    for number, clean in enumerate(fields):
        for role, image in (("noisy", scan(warp(clean, identity_map(clean.shape) + 2.5))), ("clean", clean)):
            (tmp_path / "pairs" / role).mkdir(parents=True, exist_ok=True)
            tifffile.imwrite(tmp_path / "pairs" / role / f"{number}.tif", image)
    monkeypatch.setattr("emdiffuse.training.recipes.steps_for_minutes", lambda minutes: 30)
    adapt(tmp_path / "pairs", tmp_path / "mine", Enhancement(model_folder("vemdiffuse"), model_named=False))

    noisy, models = scan(test), ("emdiffuse-n", tmp_path / "mine")
    before, after = (np.mean((np.asarray(emdiffuse.restore(noisy, m), float) - test) ** 2) for m in models)
    gain = 10 * np.log10(before / after)
    assert gain > 1 and stated_gain(tmp_path / "mine") == pytest.approx(gain, rel=1 / 3)
    assert not read_description(tmp_path / "mine").network.mean.keep_periodic
    assert read_description(tmp_path / "mine").input_noise  # although it saw other noise too
    own, *others = training_sources(tmp_path / "mine")
    assert own.path.endswith("0.tif") and set(others) > set(training_sources(model_folder("emdiffuse-n")))


@pytest.mark.slow
@pytest.mark.parametrize("network", [{"mean": {"blocks": 3}}, {"blocks": 3, "mean": {"channels": 16}}])
def test_another_mean_network_is_compared_with_the_real_starting_model(specimen, tmp_path, caplog, network):
    clean = specimen[:24:8, :64, :64]
    pairs = list(zip(uint8(np.random.default_rng(0).normal(clean, 15)), clean, strict=True))
    training = {"init_from": "emdiffuse-n", "steps": 2, "batch": 2, "mean_share": 1}
    model = Model(
        task="emdiffuse-n", datasets=("a",), patches={"size": 32}, network=network, training=training
    )
    cut_patches([write_pairs(tmp_path / "a.ome.zarr", pairs)], model, tmp_path / "p.zarr")
    with caplog.at_level(logging.WARNING):
        train(tmp_path / "p.zarr", model, "m", tmp_path, "cpu")
    assert "network.mean" in caplog.text and stated_gain(tmp_path / "best") == 0
    assert (
        read_description(tmp_path / "best").network == read_description(model_folder("emdiffuse-n")).network
    )


@pytest.mark.slow
def test_sampler_that_was_never_trained_is_refused(store, tmp_path):
    train(store, model_settings(steps=1, mean_share=1), "m", tmp_path, "cpu")
    with pytest.raises(ConfigError, match="mean_share"):
        read_description(tmp_path / "best").resolve(Sampler(samples=4))


def test_noise_of_the_truth_does_not_favour_samples_with_too_much_spread(monkeypatch):
    def draw(trial, spread, sampler):
        return np.random.default_rng(sampler.seed + 1).normal(0, spread, trial.truth.shape)

    monkeypatch.setattr(HeldOutTrial, "restore", draw)
    tissue, noise = np.random.default_rng(9).normal(size=(2, 8, 128, 128))
    volume = SimpleNamespace(intensity=SimpleNamespace(span=1))
    trials = [HeldOutTrial(volume, tissue + 2 * noise, np.eye(8), noise=4)]
    assert sample_errors(1, trials).mean() < sample_errors(2.2, trials).mean()
