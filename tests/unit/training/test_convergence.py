"""Messages of a training: its duration, why it ended, the kept state, and whether more steps would help."""

import json

import numpy as np
import pytest
from learning import model_settings

from emdiffuse.config import Training
from emdiffuse.training.convergence import (
    MIN_SLOPE_SIGNIFICANCE,
    WeightsChoice,
    assess_convergence,
    describe_remaining_time,
    tail_rise,
)
from emdiffuse.training.train import train


def curve(values, begun=False, every=100):
    first = 0 if begun else every
    return [{"step": first + every * i, "validation_psnr": float(v)} for i, v in enumerate(values)]


def test_slope_is_fitted_to_the_last_third():
    early, late = np.linspace(20, 24, 20), 24 + np.arange(1, 11) * 0.05
    rise, error = tail_rise(curve([*early, *late]))
    assert rise == pytest.approx(0.5, abs=1e-6) and error == pytest.approx(0, abs=1e-6)


def test_slope_error_matches_repeated_curves():
    """Over many curves with the same slope and new noise, the rises scatter by the stated error."""
    rng = np.random.default_rng(0)
    result = np.array(
        [tail_rise(curve(20 + 0.01 * np.arange(60) + rng.normal(0, 0.1, 60))) for _ in range(400)]
    )
    rises, errors = result.T
    assert rises.mean() == pytest.approx(0.19, abs=0.02)
    assert rises.std() == pytest.approx(np.sqrt(np.mean(errors**2)), rel=0.15)


@pytest.mark.parametrize(
    ("values", "verdict", "sentence"),
    [
        (np.arange(30) + 0.01 * (np.arange(30) % 2), "more", "more steps would help"),
        (10 - np.arange(30) + 0.01 * (np.arange(30) % 2), "enough", "more steps would not help"),
        (20 + 1e-3 * np.arange(30), "little", "rose by only 0.01 ± 0.00 dB: more steps would hardly help"),
        (
            [30, *(20 + np.arange(29))[:9], *(20 + 0.1 * np.arange(20))],
            "past",
            "stayed below an earlier state: more",
        ),
        (20 + 0.1 * np.cos(np.arange(30) * 2.4), "unclear", "is flat within its error"),
        ([20, 21, 22], "unclear", "too few validations to tell"),
    ],
)
def test_assessment_reports_whether_more_steps_would_help(values, verdict, sentence):
    result = assess_convergence(curve(values), "all steps were completed")
    assert result.verdict == verdict and sentence in result.sentence
    if result.rise is not None:
        assert (abs(result.rise) > MIN_SLOPE_SIGNIFICANCE * result.error) == (verdict != "unclear")


def test_earliest_best_step_is_kept_and_gain_is_relative_to_the_start():
    history = curve([21, 20.5, 20.5], begun=True)  # the comparison decides, not these patches
    better = assess_convergence(history, "", WeightsChoice(True, 0.3, 0.1, "held-out regions"))
    assert (better.kept_step, better.gain) == (100, 0.3) and "0.30 ± 0.10 dB better" in better.kept
    same = assess_convergence(history, "", WeightsChoice(False, 0.3, 0.4, "held-out regions"))
    assert (same.kept_step, same.gain) == (0, 0) and "unchanged" in same.kept
    assert assess_convergence(curve([20, 21]), "").gain is None


@pytest.mark.slow
def test_stalled_training_stops_and_reports_why(store, tmp_path, monkeypatch, caplog):
    assert Training().patience == 10
    monkeypatch.setattr("emdiffuse.training.convergence.TIMED_SECONDS", 0.0)
    monkeypatch.setattr("emdiffuse.runtime.progress.logger.propagate", True)
    caplog.set_level("INFO", "emdiffuse")
    train(store, model_settings(steps=1000, validate_every=1, learning_rate=1.0), "m", tmp_path, "cpu")
    facts = json.loads((tmp_path / "best/metrics.json").read_text())
    kept = facts["outlook"]["kept_step"]
    assert facts["steps"] == kept + 10
    ended = facts["outlook"]["ended"]
    assert ended.startswith("10 validations in a row were no better than") and "(`patience`)" in ended
    assert json.loads((tmp_path / "best/model.json").read_text())["training"]["ended"] == ended
    assert f"m: {ended}" in caplog.text and "steps per second here" in caplog.text


def test_training_time_follows_the_nearer_limit():
    by_steps = describe_remaining_time(Training(steps=1000, patience=None), 1000, 0, 0.0, 2.0)
    assert by_steps == "2 steps per second here: 8:20 for the steps up to 1000"
    by_time = describe_remaining_time(Training(steps=1000, minutes=1), 1000, 10, 30.0, 2.0)
    assert "0:30 for the steps up to 70, less if 10 validations in a row are no better" in by_time
