"""The last round of a training, which learns the errors of its mean."""

import signal
from fractions import Fraction
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
import torch
from helpers import write_pairs
from learning import model_settings, save_tiny_model, tiny_model, train_briefly, weights
from safetensors.torch import load_file

import emdiffuse
from emdiffuse.config import Model, Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.backups import backup_folder
from emdiffuse.models.description import read_description, training_sources
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.patches.cut import cut_patches
from emdiffuse.patches.held_out import read_regions
from emdiffuse.project.creation.adaptation import adapt
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.runtime.status import TRAINING_STATUS_FILE
from emdiffuse.stores.provenance import stage_provenance, without_paths
from emdiffuse.training import checkpoints, result, uncertainty
from emdiffuse.training import train as training
from emdiffuse.training.comparison import HeldOutTrial, region_trials
from emdiffuse.training.parallel import ProcessRank
from emdiffuse.training.run import TrainingRun
from emdiffuse.training.uncertainty import SHORTENED_MINUTES, UncertaintyRound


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
        "init_from": "emdiffuse-n",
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
    sources = without_paths(training_sources(tmp_path / "m/best"))
    assert set(sources) >= set(without_paths(training_sources(model_folder("emdiffuse-n"))))
    mean = emdiffuse.restore(scans[0], tmp_path / "m", uncertainty=True)
    np.testing.assert_array_equal(mean, emdiffuse.restore(scans[0], "emdiffuse-n"))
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

    class GivenOutputs(HeldOutTrial):
        def outputs(self, model, sampler):
            return np.full_like(errors, 100), deviation * sampler.uncertainty

    trial = GivenOutputs(None, 100 - errors, np.eye(1))
    monkeypatch.setattr(uncertainty, "region_trials", lambda *_: [trial] if ratio else [])


def test_round_resumes_leaves_the_mean_alone_and_calibrates_its_map(tiny_pairs, tmp_path, monkeypatch, log):
    monkeypatch.setattr(uncertainty, "MAX_SCALING", 1e6)  # two steps leave the map far too small
    shipped = save_tiny_model(tmp_path / "shipped")
    monkeypatch.setattr(result, "shipped_model_for", lambda task: str(shipped))
    model = tiny_model(training={"steps": 5, "uncertainty_share": 0.4})

    class SignalInTheRound:
        @property
        def number(self):
            return signal.SIGTERM if (tmp_path / "run/uncertainty").exists() else 0

    with pytest.raises(Interrupted):
        training.train(tiny_pairs, model, "m", tmp_path, "cpu", SignalInTheRound())
    assert not (tmp_path / "best").exists()
    training.train(tiny_pairs, model, "m", tmp_path, "cpu")
    mean, last = (checkpoints.peek(tmp_path / "run" / part / "state.pt") for part in ("", "uncertainty"))
    assert (mean["step"], last["step"]) == (3, 2) and "resumes from step 1" in log.text
    assert all(weight.equal(mean["average"][name]) for name, weight in of_the_mean(tmp_path).items())

    # The manual promises that 1.645 standard deviations hold 90 % of the held-out errors.
    best = tmp_path / "best"
    (trial,) = region_trials(read_regions(tiny_pairs), tiny_model(), tmp_path / "trial")
    restored, deviation = trial.outputs(RestorationModel.load(best), Sampler(uncertainty=True))
    assert np.mean(abs(restored - trial.truth) <= 1.645 * deviation) == pytest.approx(0.9, abs=0.02)

    assert read_description(backup_folder(best)).has_variance
    assert [source.path for source in training_sources(best)] == ["x.tif"]
    assert not list(best.glob("*.png")) and "--uncertainty" in (best / "README.md").read_text("utf-8")
    for name in ("mean", "unfinished", TRAINING_STATUS_FILE):
        assert not (tmp_path / "run" / name).exists()


@pytest.fixture
def round_after(tmp_path, monkeypatch):
    """Return a function that begins the round after a mean whose first round took some steps and seconds."""

    def write_mean(run, folder):
        save_tiny_model(folder, run.model.task)
        (folder / "metrics.json").write_text("null")

    def begin(model, steps=1, seconds=1):
        ranks, patches = ProcessRank(torch.device("cpu")), SimpleNamespace(path=tmp_path)
        state = SimpleNamespace(step=steps + 7, seconds=999, round_starts=[(0, 0), (steps, seconds)])
        made = stage_provenance("train", "m", {})
        return UncertaintyRound.after(TrainingRun(state, model, patches, tmp_path, made, ranks, None))

    monkeypatch.setattr(uncertainty, "finish", write_mean)
    return begin


@pytest.mark.parametrize(
    ("keys", "ratio", "factor"),
    [
        ({}, 100, uncertainty.MAX_SCALING),
        pytest.param({}, 0.01, 1 / uncertainty.MAX_SCALING, marks=pytest.mark.exhaustive),
        pytest.param({}, 0, 1, marks=pytest.mark.exhaustive),
        ({"examples": {"simulated": {"a": 1}}}, 0.5, 1),
    ],
)
def test_scaling_of_the_uncertainty_is_limited(round_after, tmp_path, monkeypatch, keys, ratio, factor):
    hold_out_errors(monkeypatch, ratio)
    model = tiny_model("vemdiffuse-i", training={"uncertainty_share": 0.25}, **keys)
    round_after(model).finish(tmp_path / "best")
    assert load_file(tmp_path / "best/model.safetensors")["uncertainty.gain"] == pytest.approx(factor)


@pytest.mark.parametrize(
    ("steps", "seconds", "limits"),
    [(99, 359, ((25,), 1.5)), (100, 60, ((25,), SHORTENED_MINUTES)), (40, 360, ((10,), SHORTENED_MINUTES))],
    ids=["within the limits", "steps were lowered", "minutes were lowered"],
)
def test_round_learns_from_the_first_step_of_a_reverse_process_with_its_own_seed_and_limits(
    round_after, steps, seconds, limits
):
    settings = {"steps": 100, "extra_steps": 7, "minutes": 6, "uncertainty_share": 0.25}
    model = tiny_model(network={"reverse_process": True}, training=settings)
    last_round = round_after(model, steps, seconds)
    derived = last_round.model.training
    assert (derived.rounds, derived.minutes, derived.patience) == (*limits, None)
    assert derived.seed > model.training.seed and round(derived.mean_share * derived.batch) == 0
    assert not last_round.model.network.reverse_process
    assert last_round.state.network.sampler is not None  # which only a model of images has
    assert not any(weight.requires_grad for weight in last_round.state.average.parameters())
