"""The trials by which `estimate` measures this machine. Their times vary, so these tests count arithmetic."""

from pathlib import Path

import numpy as np
import pytest
import tifffile
import torch
from estimating import DENOISER, restoring, training

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import Network
from emdiffuse.project.estimation import speed
from emdiffuse.project.estimation.estimate import estimate
from emdiffuse.project.estimation.speed import SpeedTrials

RAW_SLICES = {"denoise_first": False}


@pytest.fixture(autouse=True)
def _short_trials(monkeypatch):
    monkeypatch.setattr(speed, "MIN_TRIAL_SECONDS", 0)


@pytest.fixture
def speed_of():
    """Time restorations as one estimate does, which remembers its trials."""
    trials = SpeedTrials("cpu")
    return lambda **keys: trials.restoration(
        estimate(restoring(tiling={"fit": True}, **keys)).restorations[0]
    )


def test_short_trial_stands_for_all_evaluations_and_leaves_the_threads_as_they_were(speed_of):
    threads = torch.get_num_threads()
    plain, sampled = speed_of(sampler=RAW_SLICES), speed_of(sampler=RAW_SLICES | {"steps": 5, "samples": 4})
    assert sampled.modelled == pytest.approx((1 + 5 * 4) * plain.modelled, rel=0.3)
    assert plain.seconds > 0 and torch.get_num_threads() == threads


def test_denoiser_and_its_reverse_process_add_their_own_time(speed_of):
    denoising = speed_of(model=DENOISER).modelled
    filling = speed_of(sampler=RAW_SLICES).modelled
    assert speed_of(denoiser="n").modelled == pytest.approx(filling + denoising, rel=0.05)
    assert speed_of(model=DENOISER, sampler={"sharpen": 1}).modelled > 2 * denoising


def test_training_is_priced_per_pixel_whatever_its_batch():
    def per_pixel(batch):
        config = training(batch=batch)
        tiny = config.models["m"].but(network=Network(channels=8, multipliers=(1,), blocks=1))
        counted = estimate(config.but(models={"m": tiny}))
        return SpeedTrials("cpu").training(counted.config.models["m"], counted.training_runs["m"]).modelled

    assert 0 < per_pixel(2) == pytest.approx(per_pixel(5), rel=0.05)


def test_gpu_gets_its_share_of_the_cores(monkeypatch):
    assert SpeedTrials("cpu").gpu_cores == 0
    monkeypatch.setattr(speed, "resolve_device", str)
    monkeypatch.setattr(speed.machine, "available_cores", lambda: 12)
    monkeypatch.setattr(speed.machine, "gpu_names", lambda: ["a", "b"])
    assert SpeedTrials("cuda").gpu_cores == 6


def test_estimated_size_of_a_dataset_is_that_of_its_store(specimen):
    tifffile.imwrite("a.tif", specimen[:10, :64, :64] // 8)
    acquire("a.tif", (30, 10, 10), Path("a.ome.zarr"), "a")
    stored = sum(path.stat().st_size for path in Path("a.ome.zarr").glob("0/c/*/*/*"))
    extent = estimate(restoring()).extents["a"]
    assert extent.work.voxels * SpeedTrials("cpu").ratio(extent) == pytest.approx(stored, rel=0.1)


def test_noise_does_not_compress_but_a_ramp_does():
    tifffile.imwrite("a.tif", np.random.default_rng(0).integers(256, size=(5, 128, 128), dtype=np.uint8))
    assert 0.98 < speed.compression_ratio(estimate(restoring()).extents["a"]) < 1.1
    tifffile.imwrite("a.tif", np.ones((5, 128, 128), np.uint16).cumsum(2, np.uint16))
    assert 0 < speed.compression_ratio(estimate(restoring()).extents["a"]) < 0.1
