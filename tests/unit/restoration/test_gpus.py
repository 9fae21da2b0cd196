"""Workers on a workstation use different GPUs."""

import tempfile

import torch

from emdiffuse.restoration.running import gpus


def test_workers_take_free_gpus_before_sharing_one(monkeypatch, tmp_path):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 2)
    monkeypatch.setattr(gpus, "unusable", lambda number: None)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    claim = gpus.claimed_device
    with claim("auto", 2) as first, claim("auto", 2) as second, claim("auto", 2) as third:
        assert (first, second, third) == ("cuda:1", "cuda:0", "cuda:1")
    with claim("auto", 1) as first, claim("cpu", 2) as second:
        assert (first, second) == ("cuda:0", "cpu")
