"""Continuing a finished training, and watching it."""

import json
import logging
import shutil

import pytest
import torch
from learning import model_settings, weights
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

from emdiffuse.models.description import read_description, weights_hash
from emdiffuse.project.running.status.progress import read_stages
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.status import TRAINING_STATUS_FILE, Status
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.training import train as training
from emdiffuse.training.curve import latest_validation
from emdiffuse.training.launch import TrainingJob


@pytest.fixture
def run(store, monkeypatch):
    """Return a function that trains, and returns the steps that it took."""
    steps, update = [], training.update_average
    monkeypatch.setattr(
        training, "update_average", lambda *arguments: (steps.append(arguments[-1]), update(*arguments))
    )
    monkeypatch.setattr("emdiffuse.training.validation.PATCHES_PER_VALIDATION", 2)

    def train(folder, **settings):
        steps.clear()
        training.train(store, model_settings(**{"steps": 4, **settings}), "m", folder, "cpu")
        return list(steps)

    return train


@pytest.fixture
def log(caplog, monkeypatch):
    monkeypatch.setattr(logger, "propagate", True)
    caplog.set_level(logging.INFO, logger.name)
    return caplog


@pytest.mark.slow
def test_extra_steps_continue_and_equal_one_run(run, tmp_path):
    continued, at_once = tmp_path / "continued", tmp_path / "at once"
    assert run(continued) == [0, 1, 2, 3]
    assert run(continued, extra_steps=1) == [4]
    assert run(continued, extra_steps=3) == [4, 5, 6]
    assert run(continued, extra_steps=[3, 2]) == [7, 8]
    assert run(continued, extra_steps=[3, 2]) == []
    assert run(at_once, extra_steps=[3, 2]) == list(range(9))
    torch.testing.assert_close(weights(continued), weights(at_once), rtol=0, atol=0)
    assert read_provenance(continued).settings["extra_steps"] == [3, 2]
    history = json.loads((continued / "best/metrics.json").read_text())["history"]
    assert [entry["step"] for entry in history] == [3, 4, 6, 7, 9]


@pytest.mark.slow
def test_extra_steps_continue_a_training_of_an_earlier_version(run, tmp_path):
    run(tmp_path)
    shutil.rmtree(tmp_path / "run/round-0")
    state = torch.load(tmp_path / "run/state.pt", weights_only=True)
    del state["round_starts"], state["revision"]
    torch.save(state, tmp_path / "run/state.pt")
    assert run(tmp_path, extra_steps=2) == [4, 5]
    assert read_description(tmp_path / "best").revision == 0, "its restorations would lose their identity"


@pytest.mark.slow
def test_raised_steps_point_to_extra_steps(run, tmp_path, log):
    run(tmp_path)
    assert all("shipped" in record.message for record in log.records if record.levelname == "WARNING")
    log.clear()
    assert run(tmp_path, steps=5)[0] == 0
    assert "set `steps: 4` and `extra_steps: 1`" in log.text


@pytest.mark.slow
def test_previous_model_stays_usable(run, store, tmp_path):
    run(tmp_path)
    before = weights_hash(tmp_path / "best")
    shutil.rmtree(tmp_path / "best")  # as Snakemake does
    job = TrainingJob(store, model_settings(steps=4, extra_steps=2), "m", tmp_path)
    assert not job.restore_from_copy() and not job.is_finished()
    assert weights_hash(tmp_path / "best") == before
    run(tmp_path, extra_steps=2)
    assert job.is_finished()
    assert weights_hash(tmp_path / "run/previous") == before
    assert json.loads((tmp_path / "best/metrics.json").read_text())["steps"] == 6


@pytest.mark.slow
def test_loss_and_psnr_can_be_watched(run, tmp_path, log):
    run(tmp_path, steps=25, validate_every=100)
    assert "tensorboard --logdir" in log.text
    step, _, scores = latest_validation(tmp_path / "run").partition(": ")
    assert step == "step 25" and scores.startswith("loss ") and "dB (input " in scores and scores in log.text
    shutil.copytree(tmp_path / "run", running := tmp_path / "project/experiments/m/run")
    Status("training", 0.5, 3).write(running / TRAINING_STATUS_FILE)
    (stage,) = read_stages(tmp_path / "project", tmp_path / "project/results")
    assert str(stage) == f"train running, 50 %, 3 s left ({step}: {scores})"
    board = EventAccumulator(str(tmp_path / "run/tensorboard")).Reload()
    assert [entry.step for entry in board.Scalars("loss")] == [1, 10, 20, 25]
