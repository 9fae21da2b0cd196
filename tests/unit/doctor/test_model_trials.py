"""A trial of `emdiffuse doctor` compares a device with the CPU."""

import numpy as np
import pytest

from emdiffuse.doctor import model_trials
from emdiffuse.doctor.model_trials import ModelTrial, run_trial

TRIAL = ModelTrial("linear", slices=2, noise=5, options={"factor": 6})


@pytest.fixture(autouse=True)
def _small_slices(monkeypatch):
    monkeypatch.setattr(model_trials, "SLICE_SIDES", (16, 24))


@pytest.mark.parametrize(("device", "difference"), [("cpu", None), ("cuda", 3)])
def test_result_of_another_device_is_compared_with_that_of_the_cpu(monkeypatch, device, difference):
    def restore(slices, model, device, factor):
        return np.clip(slices, 10, 240) - np.uint8(3 * (device != "cpu"))

    monkeypatch.setattr("emdiffuse.restore", restore)
    differences, rate = run_trial(TRIAL, device)
    assert np.all(differences == difference) and rate > 0
