"""Workers on a workstation use different GPUs."""

import tempfile
from contextlib import ExitStack

import pytest
import torch

from emdiffuse.models import devices, gpus


@pytest.fixture
def workstation(monkeypatch, tmp_path):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 2)
    monkeypatch.setattr(devices, "explain_unusable_gpu", lambda number: None)
    monkeypatch.setattr(torch.cuda, "mem_get_info", lambda number: (0, 0))
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


def test_workers_take_free_gpus_before_sharing_one(workstation):
    def claim(device, worker):
        return gpus.claimed_devices(device, 1, worker)

    with claim("auto", 2) as first, claim("auto", 2) as second, claim("auto", 2) as third:
        assert first + second + third == ["cuda:1", "cuda:0", "cuda:1"]
    with claim("auto", 1) as first, claim("cpu", 2) as second:
        assert first + second == ["cuda:0", "cpu"]


def test_training_runs_spread_evenly_over_the_gpus(workstation, monkeypatch):
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 4)
    with ExitStack() as running:
        runs = [running.enter_context(gpus.claimed_devices("auto", n)) for n in (1, 2, 2, 1, 1, 5)]
    numbers = [[device.removeprefix("cuda:") for device in run] for run in runs]
    assert numbers == [["0"], ["1", "2"], ["3", "0"], ["1"], ["2"], ["auto"] * 5]


def test_job_that_sees_the_gpus_in_another_order_avoids_the_busy_one(workstation, monkeypatch):
    with gpus.claimed_devices("auto", 1) as first:
        monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "1,0")
        with gpus.claimed_devices("auto", 1) as second:
            assert first == second == ["cuda:0"]  # which is GPU 1 of the machine for the second


def test_workers_still_get_a_gpu_when_all_slots_are_taken(workstation, monkeypatch):
    monkeypatch.setattr(gpus, "SLOTS_PER_GPU", 1)
    with gpus.claimed_devices("auto", 2), gpus.claimed_devices("auto", 1, worker=2) as extra:
        assert extra == ["cuda:1"]
