"""Training recovers from being killed and from a damaged checkpoint, and stops on a NaN loss."""

import json
import re
import signal

import numpy as np
import pytest
import torch
from dying import fork_server, train_and_die
from learning import model_settings, weights

from emdiffuse.config import Augmentation
from emdiffuse.patches.cut import PatchStore
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.training import feed
from emdiffuse.training.train import train

EVERYTHING = Augmentation(blur=0.5, noise=0.2, contrast=0.2, brightness_jump=0.2)


def test_repeatedly_killed_training_gives_the_same_weights(store, tmp_path):
    model = model_settings(steps=24, validate_every=5, checkpoint_minutes=1e-6)
    model = model.model_copy(update={"augmentation": EVERYTHING})
    torch.set_num_threads(1)
    train(store, model, "m", tmp_path / "whole", "cpu")
    kills = np.sort(np.random.default_rng(6).choice(np.arange(1, 24), 4, replace=False)).tolist()
    context = fork_server()
    for number, step in enumerate(kills):
        process = context.Process(
            target=train_and_die, args=(store, tmp_path / "killed", model, step, number % 2 == 1)
        )
        process.start()
        process.join()
        assert process.exitcode == -signal.SIGKILL
    train(store, model, "m", tmp_path / "killed", "cpu")
    whole, killed = weights(tmp_path / "whole"), weights(tmp_path / "killed")
    assert all(torch.equal(whole[name], killed[name]) for name in whole)
    result = [
        json.loads((tmp_path / n / "best/metrics.json").read_text())["history"] for n in ("whole", "killed")
    ]
    assert [{**entry, "seconds": 0} for entry in result[0]] == [
        {**entry, "seconds": 0} for entry in result[1]
    ]


@pytest.mark.parametrize("damage", ["cut", "zeros", "foreign"])
def test_unusable_checkpoint_is_reported_and_training_restarts(store, tmp_path, caplog, damage):
    caplog.set_level("INFO", "emdiffuse")
    state, model = tmp_path / "run/state.pt", model_settings(steps=2)
    train(store, model, "m", tmp_path, "cpu")
    whole, content = weights(tmp_path), state.read_bytes()
    half = len(content) // 2
    if damage == "foreign":
        torch.save({"identity": "another"}, state)
    else:
        state.write_bytes(content[:half] + (bytes(half) if damage == "zeros" else b""))
    caplog.clear()
    train(store, model, "m", tmp_path, "cpu")
    reason = "settings" if damage == "foreign" else "damaged"
    assert re.search(rf"state\.pt .*{reason}", caplog.text) and "resumes from" not in caplog.text
    again = weights(tmp_path)
    assert all(torch.equal(again[name], whole[name]) for name in whole)


def test_nan_loss_stops_the_training(store, tmp_path, monkeypatch):
    model = model_settings(validate_every=2)
    draw, crops = feed.draw_batch, feed.crops_of_step(PatchStore(store), model, 4)

    def broken(patches, model, step, *others):
        batch, target = draw(patches, model, step, *others)
        return (batch._replace(condition=batch.condition * float("nan")) if step == 4 else batch), target

    monkeypatch.setattr(feed, "draw_batch", broken)
    with pytest.raises(EmdiffuseError, match=r"nan.*step 4.*failed_batch\.json"):
        train(store, model, "m", tmp_path, "cpu")
    assert not (tmp_path / "best").exists()
    failed = json.loads((tmp_path / "run/failed_batch.json").read_text())
    assert [(p["z"], *p["offset"]) for p in failed["patches"]] == [(c.block.z, *c.offset) for c in crops]
    assert failed["patches"][0]["dataset"] == "a"
    saved = torch.load(tmp_path / "run/state.pt", weights_only=True)
    assert saved["step"] == 4 and all(value.isfinite().all() for value in saved["network"].values())
    monkeypatch.undo()
    train(store, model, "m", tmp_path, "cpu")
    train(store, model, "m", tmp_path / "fresh", "cpu")
    again, fresh = weights(tmp_path), weights(tmp_path / "fresh")
    assert all(torch.equal(again[name], fresh[name]) for name in fresh)
