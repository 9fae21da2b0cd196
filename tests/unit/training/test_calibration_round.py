"""The round of the uncertainty with a tiny network, on held-out errors that are given."""

import json
import signal
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import torch
from helpers import raw_file
from learning import save_tiny_model, tiny_model, weights

from emdiffuse.models.backups import backup_folder
from emdiffuse.models.description import model_provenance, read_description, training_sources, weights_hash
from emdiffuse.models.inference import RestorationModel
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.runtime.status import TRAINING_STATUS_FILE
from emdiffuse.stores.provenance import SourceFile
from emdiffuse.training import checkpoints, result, uncertainty
from emdiffuse.training import train as training
from emdiffuse.training.comparison import HeldOutTrial
from emdiffuse.training.parallel import ProcessRank
from emdiffuse.training.uncertainty import UncertaintyRound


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
        ({}, 0.1, 0.25),
        ({}, 9, 4),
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
    assert not (tmp_path / "m").exists() and f"trained for 1 step, and scaled by {factor:.2f}" in log.text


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


@pytest.mark.parametrize(
    ("minutes", "step", "seconds", "limits"),
    [(6, 100, 60, (25, 2)), (6, 1, 360, (1, 2)), (None, 99, 10**6, (25, None))],
)
def test_round_is_shortened_once_a_single_round_of_the_mean_reaches_a_limit(minutes, step, seconds, limits):
    configured = tiny_model(training={"steps": 100, "minutes": minutes, "uncertainty_share": 0.25}).training
    state = SimpleNamespace(step=step, seconds=seconds, round_starts=[(0, 0)])
    derived = uncertainty._with_limits_of_round(configured, state)
    assert (derived.steps, derived.minutes) == limits


@pytest.fixture
def begin_round(tmp_path, monkeypatch):
    """Return a function that begins or resumes the round, after a mean that has been written."""
    mean = save_tiny_model(tmp_path / "mean", sources=[raw_file("y")])
    (mean / "batch.png").write_bytes(b"picture")
    history = [{"step": 3, "validation_loss": 0.1, "plain_loss": 0.2}]
    metrics = {"steps": 3, "seconds": 1, "device": "cpu", "history": history}
    (mean / "metrics.json").write_text(json.dumps(metrics))
    monkeypatch.setattr(uncertainty, "finish", lambda run, folder: None)
    run = SimpleNamespace(folder=tmp_path, patches=None, stop=None, provenance=SimpleNamespace(name="m"))
    run.model = tiny_model(training={"uncertainty_share": 0.25})
    run.state = SimpleNamespace(step=3, seconds=1, round_starts=[(0, 0)])
    run.ranks = Mock(device=torch.device("cpu"), first=True)
    return lambda: UncertaintyRound.after(run)


def test_round_has_seeded_weights_that_all_processes_share_and_resumes_from_its_last_step(begin_round, log):
    first, again = begin_round(), begin_round()
    torch.testing.assert_close(first.state.network.state_dict(), again.state.network.state_dict())
    again.ranks.broadcast_weights.assert_called_with(again.state.network)
    assert first.model.training.seed == 6 and "m: learning the errors of the mean" in log.text

    first._steps_of_round = lambda: ["a step"]
    first.state.step = 2
    assert list(first.steps()) == ["a step"]
    assert begin_round().state.step == 2


def test_mean_is_written_with_its_calibrated_uncertainty(begin_round, tmp_path):
    last_round = begin_round()
    expected = RestorationModel.load(tmp_path / "mean").network.state_dict()
    for name, value in last_round.state.average.state_dict().items():
        expected[f"uncertainty.{name}"] = value * (2 if name == "gain" else 1)
    last_round._calibration_factor = lambda folder: 2 * read_description(folder).has_variance
    (tmp_path / TRAINING_STATUS_FILE).touch()
    last_round.finish(best := tmp_path / "best")

    torch.testing.assert_close(weights(tmp_path), expected)
    assert [source.path for source in training_sources(best)] == ["y.tif"]
    assert (best / "batch.png").read_bytes() == b"picture" and last_round.ranks.wait.call_count == 1
    assert not (tmp_path / "mean").exists() and not (tmp_path / TRAINING_STATUS_FILE).exists()
