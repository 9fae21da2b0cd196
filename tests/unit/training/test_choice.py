"""The rules that choose between a trained model and another, on both sides of each threshold."""

from math import inf
from typing import get_args

import pytest

from emdiffuse.patches.provenance import ESTIMATED_TARGETS, reference_of
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.training.choice import Improvement, Measurement, Situation, choose

THRESHOLDS = [
    ("held-out data", 0.3, 0.3),
    ("held-out data", 0.01, 0.05),
    ("simulated examples", 0.3, -0.3),
    ("simulated examples", 0.01, -0.05),
    ("held-out stacks", 0.3, 0),
    ("noisy stack", inf, 0.1),
    ("training images", 0.3, -0.3),
    ("new data", 0.01, 0.01),
    ("new data, after a win", inf, 0),
]


def is_kept(situation, gain, error, **others):
    return choose(situation, Measurement(Improvement(gain, error), "measured", "regions", **others)).trained


@pytest.mark.parametrize(("situation", "error", "threshold"), THRESHOLDS)
def test_model_is_kept_only_above_the_threshold_of_its_situation(situation, error, threshold):
    assert is_kept(situation, threshold + 0.001, error) and not is_kept(situation, threshold - 0.001, error)


def test_only_two_situations_accept_any_loss_and_none_accepts_a_fault():
    situations = get_args(Situation)
    assert [each for each in situations if is_kept(each, -9, 0.1)] == ["another zoom", "familiar noise"]
    assert not any(is_kept(each, 9, 0.1, fault="it invents detail") for each in situations)


def test_gain_without_an_interval_is_neither_a_win_nor_a_loss():
    assert not is_kept("new data", 9, inf) and is_kept("training images", -9, inf)


@pytest.mark.parametrize(
    ("gain", "samples", "kept"), [(0, 0.11, True), (0, 0.09, False), (-0.09, 1, True), (-0.11, 1, False)]
)
def test_clearly_better_samples_count_unless_the_mean_is_clearly_worse(gain, samples, kept):
    assert is_kept("held-out data", gain, 0.1, samples=Improvement(samples, 0.1)) == kept


def test_reference_of_patches_ignores_how_a_model_of_their_targets_was_trained():
    def patches(stage, name, *inputs):
        return stage_provenance("patches", "m", {}, stage_provenance(stage, name, {}, *inputs))

    degraded = patches("degrade", "a")
    model = stage_provenance("model", "start", {}, stage_provenance("train", "start", {}, degraded))
    assert reference_of(degraded) == "degraded"
    assert reference_of(patches("acquire", ESTIMATED_TARGETS, model)) == "estimated"
    assert reference_of(patches("restore", "a", model)) == "measured"
