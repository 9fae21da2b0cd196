"""The trials of `emdiffuse doctor`: what is restored, compared and timed."""

import logging
from unittest.mock import Mock

import numpy as np
import pytest

from emdiffuse.doctor import model_trials
from emdiffuse.doctor.model_trials import ModelTrial, run_trial

TRIAL = ModelTrial("linear", slices=2, noise=0, options={"factor": 6})


@pytest.fixture(autouse=True)
def _small_tissue(monkeypatch):
    """Let the tissue be 4 pixels wide, with the grey levels 0, 10, 20 and 255 along x."""
    monkeypatch.setattr(model_trials, "SLICE_SIDES", (4, 9, 12))
    monkeypatch.setattr(model_trials, "_tissue", model_trials._tissue.__wrapped__)
    tissue = Mock(side_effect=lambda shape: Mock(image=np.broadcast_to(np.uint8([0, 10, 20, 255]), shape)))
    monkeypatch.setattr(model_trials, "simulate_specimen", tissue)


def test_scan_shows_mirrored_tissue_beside_resin():
    scan = model_trials._noisy_scan(TRIAL, 9)
    assert scan.shape == (2, 9, 9) and scan.dtype == np.uint8
    assert (scan == [1, 10, 20, 254, 254, 20, 215, 215, 215]).all()
    noisy = model_trials._noisy_scan(TRIAL._replace(noise=5, slices=3), 60)
    assert noisy[..., 40:].std() == pytest.approx(5, rel=0.1) and len(noisy) == 3


@pytest.mark.parametrize(
    ("device", "runs", "differences"),
    [
        ("cpu", [(4, "cpu"), (4, "cpu"), (9, "cpu")], None),
        ("cuda", [(4, "cuda"), (4, "cpu"), (4, "cuda"), (9, "cuda"), (9, "cuda")], [3] * 4),
    ],
)
def test_slices_grow_until_a_warm_run_is_long_enough(monkeypatch, device, runs, differences):
    def restore(trial, side, device):
        return np.full(side, 13 if device == "cpu" else 10, np.uint8), 0.19 if side == 4 else 0.2

    monkeypatch.setattr(model_trials, "_timed_restore", timed := Mock(side_effect=restore))
    np.testing.assert_equal(run_trial(TRIAL, device), (differences, 9 / 0.2))
    assert [call.args[1:] for call in timed.call_args_list] == runs


def test_trial_is_timed_and_logs_only_the_engine(monkeypatch, caplog):
    def restore(slices, model, **options):
        for module in ("engine", "hints"):
            fields = {"name": "emdiffuse", "levelno": logging.WARNING, "module": module, "msg": module}
            logging.getLogger("emdiffuse").handle(logging.makeLogRecord(fields))
        assert (model, options) == ("linear", {"device": "cuda", "factor": 6})
        return slices[0]

    monkeypatch.setattr("emdiffuse.restore", restore)
    monkeypatch.setattr(model_trials, "time", Mock(perf_counter=iter([10, 13]).__next__))
    result, seconds = model_trials._timed_restore(TRIAL, 4, "cuda")
    assert (result.shape, seconds, caplog.messages) == ((4, 4), 3, ["engine"])
