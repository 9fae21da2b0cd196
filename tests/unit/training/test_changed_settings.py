"""Settings that affect only rounding, memory or speed may change while a training is under way."""

import shutil
import signal

import pytest
import torch
from learning import model_settings, save_tiny_model, tiny_model

from emdiffuse.config import Model
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.interruption import Interrupted, StopRequest
from emdiffuse.training.launch import TrainingJob
from emdiffuse.training.provenance import record_settings, training_provenance
from emdiffuse.training.train import train

OTHER = {"accumulate": 2, "feed": "device", "precision": "float16"}


def settings(checkpointing=False, **training) -> Model:
    model = model_settings(**training)
    network = model.network.model_copy(update={"checkpointing": checkpointing})
    return model.model_copy(update={"network": network})


@pytest.mark.slow
def test_training_resumes_with_other_rounding(store, tmp_path):
    stop = StopRequest()
    stop.number = signal.SIGTERM  # after each step
    for step, model in enumerate([settings(batch=2), settings(True, batch=2, **OTHER), settings(batch=2)], 1):
        with pytest.raises(Interrupted):
            train(store, model, "m", tmp_path, "cpu", stop)
        assert torch.load(tmp_path / "run/state.pt", weights_only=True)["step"] == step


@pytest.mark.parametrize("folder", ["run", "best"])
def test_work_of_an_earlier_version_keeps_its_identity(tiny_gaps, tmp_path, folder):
    """Those versions hashed these settings."""

    def identity(model):
        return TrainingJob(tiny_gaps, model, "m", tmp_path).identity

    began, fresh = settings(True, **OTHER), identity(settings())
    earlier = training_provenance(began, "m", PatchStore(tiny_gaps).facts.made, began.model_dump(mode="json"))
    assert earlier.settings["training"]["accumulate"] == 2 and identity(began) == fresh != earlier.hash
    record_settings(tmp_path / folder, earlier)
    if folder == "best":
        (tmp_path / "best/settings.json").rename(tmp_path / "best/model.json")
    assert identity(began) == identity(settings()) == identity(settings(accumulate=4)) == earlier.hash
    assert identity(settings(seed=1)) not in (earlier.hash, fresh)


def test_identity_covers_the_content_of_the_start_and_the_rounds_but_not_the_saving(tiny_pairs, tmp_path):
    def identity(**training):
        return TrainingJob(tiny_pairs, tiny_model(training=training), "m", tmp_path / "m").identity

    start, other = (save_tiny_model(tmp_path / str(blocks), network={"blocks": blocks}) for blocks in (1, 2))
    moved = shutil.copytree(start, tmp_path / "moved")
    assert identity(init_from=str(start)) == identity(init_from=str(moved), checkpoint_minutes=9)
    others = [
        identity(),
        identity(extra_steps=1),
        identity(extra_steps=[1, 1]),
        identity(init_from=str(other)),
    ]
    rounds = training_provenance(
        tiny_model(training={"extra_steps": [3, 2]}), "m", PatchStore(tiny_pairs).facts.made
    )
    assert rounds.settings["extra_steps"] == [3, 2]
    assert len({identity(init_from=str(start)), *others}) == 5
