"""The rules that choose between a trained model and another."""

from math import inf
from typing import get_args

import pytest

from emdiffuse.training.choice import Improvement, Measurement, Situation, choose


def is_kept(situation, gain, error, **others):
    return choose(situation, Measurement(Improvement(gain, error), "measured", "regions", **others)).trained


@pytest.mark.parametrize(
    ("situation", "error", "enough", "too_little"),
    [
        ("held-out data", 0.3, 0.5, 0.2),
        ("held-out data", 0.001, 0.2, 0.01),  # a significant gain may still be too small to matter
        ("simulated examples", 0.3, -0.1, -0.5),
        ("simulated examples", 0.001, -0.01, -0.2),
    ],
)
def test_each_situation_requires_its_own_gain(situation, error, enough, too_little):
    assert is_kept(situation, enough, error) and not is_kept(situation, too_little, error)


def test_only_another_zoom_excuses_a_loss_and_nothing_excuses_a_fault():
    situations = get_args(Situation)
    assert [each for each in situations if is_kept(each, -9, 0.1)] == ["another zoom"]
    assert not any(is_kept(each, 9, 0.1, fault="it invents detail") for each in situations)


def test_gain_without_an_interval_is_neither_a_win_nor_a_loss():
    assert not is_kept("held-out data", 9, inf) and is_kept("simulated examples", -9, inf)


@pytest.mark.parametrize(
    ("gain", "samples", "kept"), [(0, 0.3, True), (0, 0.03, False), (-0.03, 1, True), (-0.3, 1, False)]
)
def test_clearly_better_samples_count_unless_the_mean_is_clearly_worse(gain, samples, kept):
    assert is_kept("held-out data", gain, 0.1, samples=Improvement(samples, 0.1)) == kept
