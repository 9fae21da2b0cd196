"""The trials of `estimate`, with a made-up clock and tiny networks."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import numpy as np
import pytest
import torch

from emdiffuse.config import Model, Restoration, Sampler
from emdiffuse.models.description import ModelDescription
from emdiffuse.project.estimation import costs, speed
from emdiffuse.project.estimation.speed import NetworkSpeed, SpeedTrials

NETWORK = {"architecture": "native", "channels": 8, "multipliers": [1], "blocks": 1, "residual_scale": 0.2}
GAPS = ModelDescription(task="vemdiffuse-i", factors=(3,), network=NETWORK)
IMAGES = ModelDescription(task="emdiffuse-n", network=NETWORK | {"conditions": 1})


@pytest.fixture(autouse=True)
def threads(monkeypatch):
    """The thread counts that were set, on a machine that uses 5 threads."""
    counts = []
    monkeypatch.setattr(speed, "keep_freed_memory", lambda: None)
    monkeypatch.setattr(torch, "get_num_threads", lambda: 5)
    monkeypatch.setattr(torch, "set_num_threads", counts.append)
    return counts


def test_gpu_gets_its_share_of_the_cores(monkeypatch):
    assert SpeedTrials("cpu").gpu_cores == 0
    monkeypatch.setattr(speed, "resolve_device", str)
    monkeypatch.setattr(speed.machine, "available_cores", lambda: 12)
    monkeypatch.setattr(speed.machine, "gpu_names", lambda: ["a", "b"])
    assert SpeedTrials("cuda").gpu_cores == 6


def test_slowness_is_that_of_the_fastest_probe(monkeypatch):
    def repeat(probe, number, repeat):
        probe()
        return [number * factor * costs.PROBE_SECONDS for factor in (4, 3, 5)]

    monkeypatch.setattr(speed.timeit, "repeat", repeat)
    assert SpeedTrials("cpu").slowness == pytest.approx(3)


@pytest.mark.parametrize(("seconds", "runs"), [(0.125, 4), (0.1875, 3), (2, 1)])
def test_work_is_repeated_for_half_a_second(seconds, runs):
    done = []
    assert speed._mean_seconds(lambda: done.append(seconds), lambda: 100 + sum(done)) == seconds
    assert len(done) == runs


@pytest.mark.parametrize(
    ("all_threads", "gpu_cores", "used", "clock"),
    [(False, 0, 1, "process_time"), (True, 0, 5, "perf_counter"), (False, 2, 1, "perf_counter")],
)
def test_speed_is_given_per_pixel(all_threads, gpu_cores, used, clock, threads, monkeypatch):
    operations = []
    counter = MagicMock(get_total_flops=lambda: sum(operations))
    monkeypatch.setattr(speed, "FlopCounterMode", lambda display: None if display else counter)
    monkeypatch.setattr(speed, "_mean_seconds", lambda run, timer: 6 if timer.__name__ == clock else 0)
    trials = SpeedTrials("cpu", all_threads) if all_threads else SpeedTrials("cpu")
    trials.gpu_cores = gpu_cores
    found = trials._measure_speed(lambda: operations.append(60), pixels=4)
    assert (found.seconds, found.modelled * costs.GPU_FLOPS) == pytest.approx((1.5, 15))
    assert threads == [used, 5] and counter.__enter__.called == (not gpu_cores)


@pytest.fixture
def trials(monkeypatch):
    """Trials that run their work once, and return the number of pixels that it stands for."""

    def count_pixels(self, run, pixels):
        run()
        return pixels

    monkeypatch.setattr(SpeedTrials, "_measure_speed", count_pixels)
    return SpeedTrials("cpu")


@pytest.mark.parametrize(
    ("sampler", "shortened"), [(Sampler(), (1, 1)), (Sampler(steps=6, samples=5, texture=1), (2, 2))]
)
def test_short_restoration_stands_for_its_share_of_the_evaluations(sampler, shortened, trials, monkeypatch):
    calls = []
    monkeypatch.setattr(speed.RestorationModel, "restore", lambda self, *arguments: calls.append(arguments))
    pixels = trials._time_restoring(IMAGES, sampler, (8, 12))
    ((batch, short, noise),) = calls
    assert (short.steps, short.samples) == shortened and noise().shape == batch.shape == (1, 1, 8, 12)
    assert pixels == pytest.approx(96 * IMAGES.calls(short) / IMAGES.calls(sampler))


@pytest.mark.parametrize(("batch", "gpu_cores", "patches"), [(2, 0, 2), (9, 0, 3), (9, 1, 9)])
def test_training_step_on_a_cpu_takes_few_patches(batch, gpu_cores, patches, trials, monkeypatch):
    calls = []

    def optimizer(parameters, lr):
        weights = list(parameters)
        return SimpleNamespace(
            zero_grad=lambda: calls.append("reset"),
            step=lambda: calls.append((lr, any(each.grad is not None for each in weights))),
        )

    def random_batch(*arguments, make=speed._random_batch):
        calls.append(arguments[1:])
        return make(*arguments)

    monkeypatch.setattr(torch.optim, "AdamW", optimizer)
    monkeypatch.setattr(speed, "_random_batch", random_batch)
    monkeypatch.setattr(speed, "CPU_TRIAL_PIXELS", 600)
    keys = {"factor": [2, 3], "patches": {"size": 16}, "training": {"batch": batch}}
    trials.gpu_cores = gpu_cores
    assert trials.training(Model(task="vemdiffuse-i", datasets=["a"], **keys), GAPS) == patches * 256
    assert calls == [(patches, (16, 16), 2), "reset", (0, True)]


def test_denoiser_adds_its_time_and_each_kind_of_work_is_tried_once(monkeypatch):
    tried = []

    def time_restoring(self, description, sampler, *sizes):
        tried.append((description.task, *sizes))
        return NetworkSpeed(3, 0.5)

    def cost(**keys):
        grid = SimpleNamespace(y=SimpleNamespace(tile=8), x=SimpleNamespace(tile=12))
        item = Restoration(dataset="a", model="m", **keys)
        return SimpleNamespace(item=item, slices=2, grid=grid, description=GAPS)

    monkeypatch.setattr(SpeedTrials, "_time_restoring", time_restoring)
    trials = SpeedTrials("cpu")
    assert [trials.restoration(each) for each in (cost(), cost(), cost(denoiser="n"))] == [(3, 0.5)] * 2 + [
        (6, 1)
    ]
    assert tried == [("vemdiffuse-i", (8, 12), 2)] * 2 + [("emdiffuse-n", (8, 12))]


def test_datasets_beyond_the_limit_get_the_last_ratio(monkeypatch):
    ratios = iter([0.1, 0.2, 0.3, 0.4])
    monkeypatch.setattr(speed, "compression_ratio", lambda extent: next(ratios))
    monkeypatch.setattr(speed, "MAX_COMPRESSION_TRIALS", 3)
    trials = SpeedTrials("cpu")
    extents = [SimpleNamespace(source=SimpleNamespace(name=name)) for name in "aabcda"]
    assert [trials.ratio(extent) for extent in extents] == [0.1, 0.1, 0.2, 0.3, 0.3, 0.1]


@pytest.mark.parametrize(("slices", "positions"), [(0, [0.5]), (3, [0.25, 0.5, 0.75])])
def test_random_gaps_have_evenly_spaced_slices(slices, positions):
    batch = speed._random_batch(GAPS, 2, (5, 7), slices)
    assert (batch.condition.shape, batch.positions.tolist()) == ((2, 4, 5, 7), [positions] * 2)


def test_random_images_have_their_neighbours():
    description = SimpleNamespace(fills_gaps=False, context=2)
    assert speed._random_batch(description, 3, (5, 7), 1).condition.shape == (3, 5, 5, 7)


def test_compression_is_tried_on_the_central_slices_that_exist():
    read = []

    def read_slices(start, stop, y, x):
        read.extend(range(start, stop))
        return np.ones((stop - start, 8, 8), np.uint8)

    source = SimpleNamespace(shape=(11, 8, 8), missing={3, 4}, read=read_slices)
    speed.compression_ratio(SimpleNamespace(source=source))
    assert read == [2, 5, 6, 7, 8]
