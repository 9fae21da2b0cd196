"""Messages of a training: its duration, why it ended, the kept state, and whether more steps would help."""

import numpy as np
import pytest
from scipy.stats import linregress

from emdiffuse.config import Training
from emdiffuse.training.choice import Improvement, Measurement, WeightsChoice
from emdiffuse.training.convergence import (
    MIN_SLOPE_SIGNIFICANCE,
    assess_convergence,
    describe_remaining_time,
    tail_rise,
)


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


def choice_of(trained, gain, error, reference="measured", **others):
    return WeightsChoice(trained, Measurement(Improvement(gain, error), reference, "regions", **others))


def test_earliest_best_step_is_kept_and_gain_is_relative_to_the_start():
    history = curve([21, 20.5, 20.5], begun=True)  # the comparison decides, not these patches
    better = assess_convergence(history, "", choice_of(True, 0.3, 0.1))
    assert (better.kept_step, better.gain) == (100, 0.3) and "0.30 ± 0.10 dB better" in better.kept
    same = assess_convergence(history, "", choice_of(False, 0.3, 0.4))
    assert (same.kept_step, same.gain) == (0, 0) and "unchanged" in same.kept
    assert assess_convergence(curve([20, 21]), "").gain is None


def test_training_time_follows_the_nearer_limit():
    by_steps = describe_remaining_time(Training(steps=1000, patience=None), 1000, 0, 0.0, 2.0)
    assert by_steps == "2 steps per second here: 8:20 for the steps up to 1000"
    by_time = describe_remaining_time(Training(steps=1000, minutes=1), 1000, 10, 30.0, 2.0)
    assert "0:30 for the steps up to 70, less if 10 validations in a row are no better" in by_time


def test_slope_needs_five_validations_and_uses_at_least_those():
    assert tail_rise(curve([20, 21, 22, 23])) is None
    assert tail_rise(curve([20, 21, 22, 23, 24]))[0] == pytest.approx(4)
    values = [0, 20.0, 20.4, 20.3, 20.9, 21.0]
    fit = linregress(np.linspace(0, 1, 5), values[1:])
    assert tail_rise(curve(values)) == pytest.approx((fit.slope, fit.stderr))


@pytest.mark.parametrize(("peak", "verdict"), [(18, "past"), (20, "more")])
def test_rise_counts_unless_the_best_state_lies_before_the_last_third(monkeypatch, peak, verdict):
    monkeypatch.setattr("emdiffuse.training.convergence.tail_rise", lambda history: (0.5, 0.2))
    assert assess_convergence(curve(np.arange(30) == peak), "").verdict == verdict


def test_small_rise_counts_against_noisy_pixels_and_a_fall_keeps_its_sign_only_if_unclear(monkeypatch):
    def sentence(history, rise):
        monkeypatch.setattr("emdiffuse.training.convergence.tail_rise", lambda history: (rise, 0.01))
        return assess_convergence(history, "").sentence

    assert "rose by 0.03 ± 0.01 dB: more" in sentence([{"step": 1, "validation_loss": 0.1}], 0.03)
    assert "rose by 0.05 ± 0.01 dB: more" in sentence(curve([20]), 0.05)
    assert "fell by 0.03 ± 0.01 dB" in sentence(curve([20]), -0.03)
    assert "(-0.02 ± 0.01 dB)" in sentence(curve([20]), -0.02)
    assert "(+0.02 ± 0.01 dB)" in sentence(curve([20]), 0.02)


@pytest.mark.parametrize(
    ("choice", "ending"),
    [
        (
            choice_of(True, -0.01, 0.1, samples=Improvement(0.5, 0.1)),
            "0.01 ± 0.10 dB worse than the starting model on regions; its samples were 0.50 dB better (CRPS)",
        ),
        (
            choice_of(False, 0.3, 0.1, fault="it is odd"),
            "better than the starting model on regions, but it is odd",
        ),
        (
            choice_of(True, 0.3, 0.1, is_optimistic=True),
            "0.20 dB better than the starting model on regions, by the lower end of 0.30 ± 0.10 dB",
        ),
        (
            choice_of(True, 0.3, np.inf, "estimated"),
            "about 0.30 dB better than the starting model on regions (an estimate, as there is no ground "
            "truth)",
        ),
        (WeightsChoice.unmeasured("it diverged"), "kept: the starting model, unchanged; it diverged"),
    ],
)
def test_choice_of_weights_is_stored_as_a_sentence(choice, ending):
    stored = assess_convergence(curve([20]), "ended", choice).as_json()
    assert stored["sentences"][1].endswith(ending) and "reason" not in stored


def test_remaining_time_leaves_out_the_steps_that_are_done():
    assert "0:20 for the steps up to 100" in describe_remaining_time(Training(minutes=9), 100, 60, 30.0, 2.0)
