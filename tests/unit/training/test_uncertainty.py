"""The last round of a training, which learns the errors of its mean."""

import json
import signal
from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
import torch
from helpers import raw_file, write_pairs
from learning import model_settings, save_tiny_model, tiny_model, train_briefly, weights

import emdiffuse
from emdiffuse.config import Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.adapt import adapt
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.backups import backup_folder
from emdiffuse.models.description import model_provenance, read_description, training_sources, weights_hash
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.runtime.status import TRAINING_STATUS_FILE
from emdiffuse.stores.provenance import SourceFile
from emdiffuse.training import checkpoints, result, uncertainty
from emdiffuse.training import train as training
from emdiffuse.training.comparison import HeldOutTrial
from emdiffuse.training.parallel import ProcessRank
from emdiffuse.training.uncertainty import UncertaintyRound


def of_the_mean(experiment):
    return {
        name: value for name, value in weights(experiment).items() if not name.startswith(UNCERTAINTY_PREFIX)
    }


@pytest.fixture(autouse=True)
def _few_validation_patches(monkeypatch):
    monkeypatch.setattr("emdiffuse.training.validation.PATCHES_PER_VALIDATION", 2)


@pytest.mark.slow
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


@pytest.mark.slow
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


@pytest.mark.slow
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


def hold_out_errors(monkeypatch, ratio):
    """Let nine in ten errors lie within `ratio` times the interval of 90 % that the model states."""
    deviation = np.array([[[*[2.0] * 12, 0]]])
    errors = np.array([[[*np.arange(11) / 9 * -1.645 * ratio * 2, np.nan, 50]]])
    trial = HeldOutTrial(None, 100 - errors, np.eye(1))

    def outputs(trial, model, sampler):
        return np.full_like(errors, 100), deviation * sampler.uncertainty

    monkeypatch.setattr(uncertainty, "region_trials", lambda *_: [trial] if ratio else [])
    monkeypatch.setattr(HeldOutTrial, "outputs", outputs)


@pytest.mark.parametrize(
    ("keys", "ratio", "factor"),
    [
        ({}, 0.5, 0.5),
        ({}, 0.01, 1 / uncertainty.MAX_SCALING),
        ({}, 100, uncertainty.MAX_SCALING),
        ({}, 0, 1),
        ({"examples": {"simulated": {"a": 1}}}, 0.5, 1),
    ],
)
def test_uncertainty_is_scaled_to_fit_the_held_out_errors(tmp_path, monkeypatch, log, keys, ratio, factor):
    hold_out_errors(monkeypatch, ratio)
    ranks, patches = SimpleNamespace(device="cpu"), SimpleNamespace(path=tmp_path)
    last_round = UncertaintyRound(
        SimpleNamespace(step=1), tiny_model(**keys), patches, tmp_path, [], ranks, None
    )
    assert last_round._calibration_factor(save_tiny_model(tmp_path / "m")) == pytest.approx(factor)
    assert not (tmp_path / "m").exists() and f"{factor:.2f}" in log.text


@pytest.mark.exhaustive
def test_round_has_its_share_of_the_steps_resumes_and_leaves_the_mean_alone(
    tiny_gaps, tmp_path, monkeypatch, log
):
    model = tiny_model("vemdiffuse-i", training={"steps": 5, "uncertainty_share": 0.4, "ema": 0.5})
    decays, stop, update = [], StopRequest(), training.update_average

    def count(average, network, decay, step):
        update(average, network, decay, step)
        decays.append((step, decay))
        stop.number = signal.SIGTERM if len(decays) == 3 else 0

    def write_mean(run, folder):
        state = run.state
        description = result._describe_trained_model(run).but(sources=(SourceFile(**raw_file("y")),))
        result.save_model(folder, state.average, description)
        (folder / "batch.png").write_bytes(b"picture")
        (folder / "metrics.json").write_text(
            json.dumps({"steps": state.step, "seconds": 1, "device": "cpu", "history": state.history})
        )

    hold_out_errors(monkeypatch, ratio=2)
    monkeypatch.setattr("emdiffuse.training.validation.PATCHES_PER_VALIDATION", 1)
    monkeypatch.setattr("emdiffuse.models.saving.MAX_INLINE_SOURCES", 0)
    monkeypatch.setattr(training, "update_average", count)
    monkeypatch.setattr(uncertainty, "finish", write_mean)
    with pytest.raises(Interrupted):
        training.train(tiny_gaps, model, "m", tmp_path, "cpu", stop)
    assert not (tmp_path / "best").exists()
    (tmp_path / "run" / TRAINING_STATUS_FILE).touch()
    # Earlier versions identified this round by the provenance of its mean. Its steps count under new limits.
    mean = tmp_path / "run/mean"
    checkpoints.relabel(
        tmp_path / "run/uncertainty/state.pt", weights_hash(mean), model_provenance(mean).hash
    )
    training.train(tiny_gaps, model.but(training=model.training.but(minutes=5)), "m", tmp_path, "cpu")
    assert decays == [(0, 0.5), (1, 0.5), (2, 0.5), (0, 0.98), (1, 0.98)]

    mean, last = (
        torch.load(tmp_path / f"run/{name}state.pt", weights_only=True) for name in ("", "uncertainty/")
    )
    expected = mean["average"] | {f"uncertainty.{name}": value for name, value in last["average"].items()}
    expected["uncertainty.gain"] = 2 * expected["uncertainty.gain"]
    torch.testing.assert_close(weights(tmp_path), expected)
    assert last["step"] == 2 and not all(map(torch.equal, last["average"].values(), last["network"].values()))
    assert "trained for 2 steps, and scaled by 2.00" in log.text

    best = tmp_path / "best"
    description = read_description(backup_folder(best))
    assert description.has_variance and [source.path for source in training_sources(best)] == ["y.tif"]
    assert (best / "batch.png").read_bytes() == b"picture" and (best / "README.md").exists()
    assert not (tmp_path / "run/mean").exists() and not (tmp_path / "run" / TRAINING_STATUS_FILE).exists()


@pytest.mark.parametrize(
    ("steps", "seconds", "limits"),
    [(99, 359, ((25,), 1.5)), (400, 60, ((100,), 2)), (40, 360, ((10,), 2))],
    ids=["within the limits", "steps were lowered", "minutes were lowered"],
)
def test_round_learns_from_the_first_step_of_a_reverse_process_with_its_own_seed_and_limits(
    tmp_path, monkeypatch, steps, seconds, limits
):
    settings = {"steps": 100, "extra_steps": 7, "minutes": 6, "uncertainty_share": 0.25}
    model = tiny_model(network={"reverse_process": True}, training=settings)
    monkeypatch.setattr(uncertainty, "finish", lambda run, folder: save_tiny_model(folder))
    run = SimpleNamespace(
        model=model, folder=tmp_path, ranks=ProcessRank(torch.device("cpu")), patches=None, stop=None
    )
    run.state = SimpleNamespace(step=steps + 7, seconds=999, round_starts=[(0, 0), (steps, seconds)])
    run.provenance = SimpleNamespace(name="m")
    last_round = UncertaintyRound.after(run)
    derived = last_round.model.training
    assert (derived.rounds, derived.minutes, derived.patience, derived.optimizer) == (*limits, None, "muon")
    assert derived.seed > model.training.seed and round(derived.mean_share * derived.batch) == 0
    assert not last_round.model.network.reverse_process
    assert last_round.state.network.sampler is not None  # which only a model of images has
    assert not any(weight.requires_grad for weight in last_round.state.average.parameters())
