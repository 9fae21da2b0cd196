"""Time a core and a network on this machine, to scale the `rates` of the reference machine."""

import time
import timeit
from collections.abc import Callable

import numpy as np
import torch

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.costs import rates
from emdiffuse.costs.work import Speed, model_seconds
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.inference import RestorationModel
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.system import WINDOWS

CORE_REPEATS = 100
NETWORK_REPEATS = 4
"""Runs of each probe. The fastest counts, since other work can slow a login node by a half for a moment."""
CPU_BATCH = (1, 1, 384, 384)
GPU_BATCH = (8, 1, 768, 768)
"""The shapes of the images with which the network is timed."""


def measure_speed(device: str, threads: int = 1) -> Speed:
    """Return the speed of this machine, where the networks run on a `device`, or else on some `threads`."""
    keep_freed_memory()
    image = np.random.default_rng(0).random((512, 512), np.float32)
    seconds = _shortest_time(lambda: np.fft.irfft2(np.fft.rfft2(np.exp(image).cumsum(1))), CORE_REPEATS)
    host = seconds / rates.PROBE_SECONDS

    device = resolve_device(device)
    earlier_threads = torch.get_num_threads()
    torch.set_num_threads(threads)
    try:
        network = _time_network(device, by_clock=device != "cpu" or threads > 1)
    finally:
        torch.set_num_threads(earlier_threads)
    return Speed(host, network) if device == "cpu" else Speed(host, host, network, has_gpu=True)


def _time_network(device: str, by_clock: bool) -> float:
    """Return the time of the pretrained denoiser, relative to the time that the rates give it."""
    model = RestorationModel.load(model_folder("emdiffuse-n"), device)
    images = torch.randn(CPU_BATCH if device == "cpu" else GPU_BATCH, generator=torch.Generator())
    batch = Batch.of_images(images).to(torch.device(device))
    noise = torch.zeros(batch.shape, device=device)
    sampler = model.description.resolve(Sampler())
    seconds = _shortest_time(
        lambda: model.restore(batch, sampler, lambda *_: noise), NETWORK_REPEATS, by_clock
    )
    return seconds / (images.numel() * model_seconds(model.description, sampler))


def _shortest_time(run: Callable[[], object], repeats: int, by_clock: bool = False) -> float:
    clock = time.perf_counter if by_clock or WINDOWS else time.thread_time  # Windows' CPU time is too coarse
    return min(timeit.repeat(run, timer=clock, number=1, repeat=repeats))
