"""Short trials on this machine: the speed of its cores and of the networks, and the compression of data.

Data sheets do not predict the speed of small networks. On a CPU, a trial runs on one thread, like a worker of
the workflow, and counts CPU time. The networks get random weights, which are as fast as trained ones.
"""

import tempfile
import time
import timeit
from collections.abc import Callable, Hashable
from contextlib import nullcontext
from functools import cached_property
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from torch.utils.flop_counter import FlopCounterMode

from emdiffuse.config import Model, Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.boxes import central_slice
from emdiffuse.core.process import Draws
from emdiffuse.core.slice_grid import CONDITION_OFFSETS
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.precision import arithmetic_settings, autocast_for
from emdiffuse.models.processes import new_process, process_of
from emdiffuse.project.estimation import costs
from emdiffuse.project.estimation.estimate import DatasetExtent, RestorationCost
from emdiffuse.runtime import machine
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.system import WINDOWS
from emdiffuse.stores.array import create_image_array

MIN_TRIAL_SECONDS = 0.5
"""Least duration of a trial, after a first run that selects algorithms and grows the heap."""
PROBE_REPEATS = 100
"""Number of times that the speed of a core is probed, which together take up to a second."""
COMPRESSION_SAMPLE_SHAPE = (7, 512, 512)
"""Shape of the part of a dataset that is compressed."""
MAX_COMPRESSION_TRIALS = 8
"""Number of datasets whose compression is tried; the others are assumed to be like the last of them."""
CPU_TRIAL_PIXELS = 8 * 48**2
"""Pixels of a trial step on a CPU, where the time per patch does not depend on more."""


class NetworkSpeed(NamedTuple):
    """Seconds that the networks take per pixel of a tile or a patch.

    * seconds: measured on this machine.
    * modelled: predicted for an A100.
    """

    seconds: float
    modelled: float


class SpeedTrials:
    """The trials on a `device`; each result is reused for all work of the same kind.

    With `all_threads`, as `enhance` uses them, the networks are timed by the clock. `gpu_cores` are the cores
    that each GPU of this machine has to work beside it, or 0 if the device is the CPU.
    """

    def __init__(self, device: str, all_threads: bool = False) -> None:
        self._device = torch.device(resolve_device(device))
        self._threads = torch.get_num_threads() if all_threads else 1
        self._speeds: dict[Hashable, NetworkSpeed] = {}
        self._ratios: dict[str, float] = {}
        self.gpu_cores = 0
        if self._device.type != "cpu":
            self.gpu_cores = costs.cores_per_gpu(machine.available_cores(), len(machine.gpu_names()))
        keep_freed_memory()

    @cached_property
    def slowness(self) -> float:
        """How many times longer a core takes here than on the reference machine, outside the networks."""
        image = np.random.default_rng(0).random((512, 512), np.float32)

        def probe() -> None:
            np.fft.irfft2(np.fft.rfft2(np.exp(image).cumsum(1)))

        # The fastest one counts, since other work can slow a login node by a half for a moment.
        clock = time.perf_counter if WINDOWS else time.thread_time  # Windows counts CPU time too coarsely
        return min(timeit.repeat(probe, timer=clock, number=1, repeat=PROBE_REPEATS)) / costs.PROBE_SECONDS

    def restoration(self, cost: RestorationCost) -> NetworkSpeed:
        """Return the speed of the networks of a restoration, with its denoiser."""
        item = cost.item
        key = (item.model, item.denoiser, item.sampler.canonical(), cost.slices)
        if key not in self._speeds:
            shape = (cost.grid.y.tile, cost.grid.x.tile)
            speeds = [self._time_restoring(cost.description, item.sampler, shape, cost.slices)]
            if item.denoiser:  # a fine-tuned one is as fast as the shipped one
                speeds.append(
                    self._time_restoring(read_description(model_folder("emdiffuse-n")), Sampler(), shape)
                )
            self._speeds[key] = NetworkSpeed(
                seconds=sum(speed.seconds for speed in speeds),
                modelled=sum(speed.modelled for speed in speeds),
            )
        return self._speeds[key]

    def training(self, model: Model, description: ModelDescription) -> NetworkSpeed:
        """Return the speed of a training run."""
        training = model.training
        side = model.patches.size
        count = training.batch if self.gpu_cores else min(training.batch, CPU_TRIAL_PIXELS // side**2 + 1)
        slices_per_gap = max(model.factors) - 1
        batch = _random_batch(description, count, (side, side), slices_per_gap).to(self._device)
        clean = torch.randn(batch.shape).to(self._device)
        draws = Draws(0, count, device=self._device if self._device.type == "cuda" else "cpu")
        network = build_network(description.network, model.network.checkpointing).to(self._device)
        process = new_process(network, training)
        optimizer = torch.optim.AdamW(network.parameters(), lr=0)
        autocast, _ = autocast_for(self._device, training.precision, training=True)

        def step() -> None:
            arguments, objective = process.example(batch, clean, draws)
            with autocast:
                output = network(*arguments)
            loss = process.loss(output, objective)
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
            loss.item()  # waits for a GPU

        with arithmetic_settings(self._device, training.precision):
            return self._measure_speed(step, count * side**2)

    def ratio(self, extent: DatasetExtent) -> float:
        """Return the compressed size of a dataset, as a fraction."""
        if extent.source.name not in self._ratios and len(self._ratios) < MAX_COMPRESSION_TRIALS:
            self._ratios[extent.source.name] = compression_ratio(extent)
        # A dataset that was not tried gets the ratio of the last one that was.
        return self._ratios.get(extent.source.name) or [*self._ratios.values()][-1]

    def _time_restoring(
        self, description: ModelDescription, sampler: Sampler, shape: tuple[int, int], slices: int = 1
    ) -> NetworkSpeed:
        """Time a tile with few steps and samples, and scale the result to all evaluations."""
        network = build_network(description.network).to(self._device).eval()
        network.requires_grad_(False)  # or counting the arithmetic of a reverse process fails
        uncertainty = getattr(network, "uncertainty", None)
        model = RestorationModel(
            network, process_of(description), description, self._device, uncertainty=uncertainty
        )
        full = description.resolve(sampler)
        max_count = 2 if description.native else 1  # with one step, a native network would only give its mean
        short = full.but(steps=min(full.steps or 1, max_count), samples=min(full.samples, max_count))
        batch = _random_batch(description, 1, shape, slices)
        noise = torch.randn(batch.shape).to(self._device)
        fraction_of_calls = description.calls(short) / description.calls(full)
        return self._measure_speed(
            lambda: model.restore(batch, short, lambda *_: noise), fraction_of_calls * shape[0] * shape[1]
        )

    def _measure_speed(self, run: Callable[[], object], pixels: float) -> NetworkSpeed:
        """Return the time of `run` per pixel. Without a GPU, also count its FLOPs to predict an A100's."""
        by_cpu_time = self._threads == 1 and not self.gpu_cores
        counter = FlopCounterMode(display=False)
        threads = torch.get_num_threads()
        torch.set_num_threads(self._threads)
        try:
            with nullcontext() if self.gpu_cores else counter:
                run()
            seconds = _mean_seconds(run, time.process_time if by_cpu_time else time.perf_counter)
        finally:
            torch.set_num_threads(threads)
        return NetworkSpeed(seconds / pixels, counter.get_total_flops() / costs.GPU_FLOPS / pixels)


def _mean_seconds(run: Callable[[], object], clock: Callable[[], float]) -> float:
    """Return the mean time of some work, which is repeated for at least `MIN_TRIAL_SECONDS`."""
    start = clock()
    count = 0
    while not count or clock() - start < MIN_TRIAL_SECONDS:
        run()
        count += 1
    return (clock() - start) / count


def _random_batch(description: ModelDescription, count: int, shape: tuple[int, int], slices: int) -> Batch:
    """Return `count` random inputs: images, or gaps in each of which `slices` slices are to be generated."""
    if not description.fills_gaps:
        return Batch.of_images(torch.randn(count, 1 + 2 * description.context, *shape))
    factor = max(slices, 1) + 1
    condition = torch.randn(count, len(CONDITION_OFFSETS), *shape)  # the real slices around each gap
    positions = torch.arange(1, factor) / factor  # of the generated slices, as fractions of the gap
    return Batch.of_gaps(condition, positions, factor)


def compression_ratio(extent: DatasetExtent) -> float:
    """Return the size of the centre of a dataset in a store, as a fraction of the size of its voxels."""
    source = extent.source
    zs, y, x = (
        central_slice(length, side)
        for length, side in zip(source.shape, COMPRESSION_SAMPLE_SHAPE, strict=True)
    )
    present = [z for z in range(zs.start, zs.stop) if z not in source.missing] or [zs.start]
    values = np.concatenate([source.read(z, z + 1, y, x) for z in present])
    with tempfile.TemporaryDirectory() as folder:
        array = create_image_array(Path(folder, "0"), values.shape, values.dtype)
        array[array.box((0, 0, 0))] = values
        return float(array.chunk_path((0, 0, 0)).stat().st_size / values.nbytes)
