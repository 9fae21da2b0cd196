"""Saved states are complete, belong to their settings, and open on any device."""

import os
from types import SimpleNamespace

import torch

from emdiffuse.training import checkpoints


def test_checkpoint_of_other_settings_is_not_used(tmp_path, log):
    checkpoints.write(path := tmp_path / "state.pt", {"identity": "a", "step": 3})
    assert checkpoints.read(path, "b") is None
    assert f"{path} was made with other settings" in log.text
    assert checkpoints.saved_steps(tmp_path) == {path: ("a", 3)}


def test_checkpoint_reaches_the_disk_before_it_gets_its_name(tmp_path, monkeypatch):
    path = tmp_path / "state.pt"
    synchronised = []

    def fsync(descriptor):
        synchronised.append((os.fstat(descriptor).st_size, path.exists()))

    monkeypatch.setattr(checkpoints, "os", SimpleNamespace(fsync=fsync))
    checkpoints.write(path, {"identity": "a"})
    assert synchronised == [(path.stat().st_size, False)]


def test_checkpoint_of_a_gpu_is_read_on_the_cpu(tmp_path, monkeypatch):
    monkeypatch.setattr(torch.serialization, "location_tag", lambda storage: "cuda:0")
    checkpoints.write(path := tmp_path / "state.pt", {"identity": "a", "weight": torch.ones(2)})
    for saved in (checkpoints.read(path, "a"), checkpoints.peek(path)):
        torch.testing.assert_close(saved["weight"], torch.ones(2))
