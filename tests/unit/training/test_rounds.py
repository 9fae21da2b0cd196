"""Continuing a finished training."""

import json
import shutil

import pytest
import torch
from learning import model_settings

from emdiffuse.models.description import read_description, weights_hash
from emdiffuse.training import checkpoints
from emdiffuse.training import train as training
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.rounds import restore_latest_round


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
def test_extra_steps_continue_a_training_of_an_earlier_version(run, tmp_path):
    run(tmp_path)
    shutil.rmtree(tmp_path / "run/round-0")
    state = torch.load(tmp_path / "run/state.pt", weights_only=True)
    del state["round_starts"], state["revision"]
    torch.save(state, tmp_path / "run/state.pt")
    assert run(tmp_path, extra_steps=2) == [4, 5]
    assert read_description(tmp_path / "best").revision == 0, "its restorations would lose their identity"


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


@pytest.mark.parametrize(
    ("identities", "current", "number", "resumed"),
    [
        ("a", "x", 0, "x"),
        ("ab", "x", 0, "a"),
        ("ab", "b", 1, "b"),
        ("abc", "c", 2, "c"),
        ("abc", "x", 1, "b"),
        ("ay", "b", 0, "a"),
        ("xy", "c", 0, "c"),
    ],
)
def test_training_continues_from_the_last_round_that_it_shares(
    tmp_path, log, identities, current, number, resumed
):
    for folder, identity in {"round-0": "a", "round-1": "b", ".": current}.items():
        checkpoints.write(tmp_path / folder / "state.pt", {"identity": identity})
    assert restore_latest_round(tmp_path, list(identities)) == number
    assert checkpoints.saved_identity_in(tmp_path) == resumed
    assert ("starts with its first round" in log.text) == (identities == "xy")
