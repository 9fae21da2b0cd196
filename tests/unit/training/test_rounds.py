"""Continuing a finished training."""

import json
import shutil
import signal

import pytest
from learning import model_settings

from emdiffuse.models.description import read_description, weights_hash
from emdiffuse.runtime.errors import ModelError
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.training import train as training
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
def test_finished_model_stands_until_its_training_continues(run, store, tmp_path):
    def job(**limits):
        return TrainingJob(store, model_settings(**limits), "m", tmp_path)

    run(tmp_path)
    assert job(steps=4).is_finished() and job(steps=3, minutes=1, patience=1).is_finished()
    assert not job(steps=5).is_finished() and not job(steps=3, patience=None).is_finished()

    stop = StopRequest()
    stop.number = signal.SIGTERM
    with pytest.raises(Interrupted):
        training.train(store, model_settings(steps=9), "m", tmp_path, "cpu", stop)
    shutil.rmtree(tmp_path / "best")  # as Snakemake does
    for folder in (tmp_path, tmp_path / "best"):
        with pytest.raises(ModelError, match=r"its training is unfinished; .*`training.steps: 5`"):
            read_description(folder)
    assert not job(steps=4).restore_from_copy() and not job(steps=4).is_finished()
    assert run(tmp_path) == [] and job(steps=4).is_finished()
    assert json.loads((tmp_path / "best/metrics.json").read_text())["steps"] == 5
