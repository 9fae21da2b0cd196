"""The last round of a training, which learns the errors of its mean."""

from fractions import Fraction

import numpy as np
import pytest
import tifffile
import torch
from helpers import write_pairs
from learning import model_settings, train_briefly, weights

import emdiffuse
from emdiffuse.config import Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.adapt import adapt
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import read_description, training_sources
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.training import train as training

pytestmark = pytest.mark.slow


def of_the_mean(experiment):
    return {
        name: value for name, value in weights(experiment).items() if not name.startswith(UNCERTAINTY_PREFIX)
    }


@pytest.fixture(autouse=True)
def _few_validation_patches(monkeypatch):
    monkeypatch.setattr("emdiffuse.training.validation.PATCHES_PER_VALIDATION", 2)


def test_round_shares_the_steps_keeps_the_mean_and_resumes(store, tmp_path, monkeypatch):
    shared, steps, stop, update = (
        model_settings(steps=8, uncertainty_share=0.5),
        [],
        StopRequest(),
        training.update_average,
    )

    def count(*arguments):
        update(*arguments)
        steps.append(arguments[-1])
        stop.number = 15 if len(steps) == 5 else 0

    training.train(store, model_settings(steps=4), "m", tmp_path / "mean", "cpu")
    training.train(store, shared, "m", tmp_path / "whole", "cpu")
    torch.testing.assert_close(of_the_mean(tmp_path / "whole"), weights(tmp_path / "mean"), rtol=0, atol=0)
    monkeypatch.setattr(training, "update_average", count)
    with pytest.raises(Interrupted):
        training.train(store, shared, "m", tmp_path / "stopped", "cpu", stop)
    assert not (tmp_path / "stopped/best/model.json").exists()
    training.train(store, shared, "m", tmp_path / "stopped", "cpu")
    assert steps == [0, 1, 2, 3, 0, 1, 2, 3]
    torch.testing.assert_close(weights(tmp_path / "stopped"), weights(tmp_path / "whole"), rtol=0, atol=0)
    assert read_description(tmp_path / "whole/best").has_variance


def test_denoiser_gets_a_calibrated_map_and_samples_around_its_frozen_mean(specimen, tmp_path):
    clean = specimen[::10, :96, :96].astype(np.float32)
    scans = np.random.default_rng(0).normal(clean, 12).astype(np.float32)
    settings = {
        "init_from": "emdiffuse-n@3",
        "steps": 12,
        "batch": 2,
        "mean_share": 1,
        "uncertainty_share": 1,
    }
    model = Model(
        task="emdiffuse-n", datasets=("a",), patches={"size": 32, "validation": 0.3}, training=settings
    )
    pairs = write_pairs(tmp_path / "a.zarr", list(zip(scans[1:], clean[1:], strict=True)))
    cut_patches([pairs], model, tmp_path / "p.zarr")
    training.train(tmp_path / "p.zarr", model, "m", tmp_path / "m", "cpu")
    assert set(training_sources(tmp_path / "m/best")) >= set(training_sources(model_folder("emdiffuse-n@3")))
    mean = emdiffuse.restore(scans[0], tmp_path / "m", uncertainty=True)
    np.testing.assert_array_equal(mean, emdiffuse.restore(scans[0], "emdiffuse-n@3"))
    error = np.asarray(mean) - clean[0]
    assert 0.85 < np.mean(abs(error) <= 1.645 * np.asarray(mean.uncertainty)) < 0.95
    sample = np.asarray(emdiffuse.restore(scans[0], tmp_path / "m", texture=1))
    assert 1.5 < 10 * np.log10(np.mean((sample - clean[0]) ** 2) / np.mean(error**2)) < 4


@pytest.mark.parametrize("thickness", [0, 1])
def test_noise_of_the_slices_does_not_inflate_the_map_of_an_adapted_model(
    specimen, tmp_path, monkeypatch, thickness
):
    train_briefly(monkeypatch)
    monkeypatch.setattr("emdiffuse.patches.held_out.MAX_VOLUME_REGIONS", 2)
    truth = specimen[:60, :128, :64].astype(np.float32)
    clean = truth.reshape(10, 6, *truth.shape[1:]).mean(1) if thickness else truth[::6]
    slices = np.random.default_rng(0).normal(clean, 20).astype(np.float32)
    tifffile.imwrite(tmp_path / "slices.tif", slices, photometric="minisblack")
    settings = Enhancement(model_folder("vemdiffuse"), factor=Fraction(6), thickness=thickness)
    adapt(tmp_path / "slices.tif", tmp_path / "m", settings)
    restored = emdiffuse.restore(slices, tmp_path / "m", factor=6, thickness=thickness, uncertainty=True)
    error, spread = (np.asarray(restored) - truth[: len(restored)])[3::6], restored.uncertainty[:][3::6]
    assert 0.8 < np.mean(abs(error) <= 1.645 * spread) < 0.98
