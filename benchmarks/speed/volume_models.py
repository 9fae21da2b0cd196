"""Time and memory of volume models: the network alone, and whole restorations.

    python -m benchmarks volume_models Lucchi++/Test_In [--models vemdiffuse FOLDER]

Groups of eight slices of an isotropic volume are averaged into twelve thick slices. The noisy ones get noise
of sigma 12. The clean ones pass a Gaussian of 1 pixel, so that they need no denoising. A restoration runs all
the steps of ``enhance --instrument sbf-sem`` from one TIFF to another, on one thread of a new process, after
a small run that pays for the imports.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated

import numpy as np
import torch
from scipy.ndimage import gaussian_filter

import emdiffuse
from benchmarks.speed.gigavoxel import WARM_UP, restore_file
from benchmarks.support.data import Images, to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import cpu_seconds, in_new_process, peak_memory, timed
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.flow import NativeProcess
from emdiffuse.models.networks.build import load_network
from emdiffuse.runtime.allocator import keep_freed_memory

FACTOR, SLICES, SIGMA = 8, 12, 12
TILE_SIDE = 512
REPEATS = 7


def main(
    volume: Annotated[Path, "a file, or a folder of slices"],
    *,
    models: Annotated[Sequence[str], "shipped models or folders"] = ("vemdiffuse",),
) -> None:
    planes = emdiffuse.open(volume)[: FACTOR * SLICES]
    thick = planes.reshape(-1, FACTOR, *planes.shape[1:]).mean(1)
    stacks = {
        "noisy": to_uint8(np.random.default_rng(0).normal(thick, SIGMA)),
        "clean": to_uint8(gaussian_filter(thick, (0, 1, 1))),
    }
    table = Table("measure", *models)
    table.row("the network, CPU minutes per gigavoxel", *in_new_process(network_minutes, models))
    for name, slices in stacks.items():
        minutes, memory = zip(
            *(in_new_process(restoration_cost, slices, model) for model in models), strict=True
        )
        table.row(f"{name} slices, CPU minutes per gigavoxel", *minutes)
        table.row(f"{name} slices, peak memory in MiB", *map(round, memory))


def network_minutes(names: Sequence[str]) -> list[float]:
    """Return the time per gigavoxel of each network, for a gap between denoised slices; they take turns."""
    keep_freed_memory()
    torch.set_num_threads(1)
    positions = (torch.arange(FACTOR) + 0.5) / FACTOR
    batch = Batch.of_gaps(0.3 * torch.randn(1, 8, TILE_SIDE, TILE_SIDE), positions, FACTOR, thickness=1.0)
    networks = [load_network(model_folder(name)).eval() for name in names]
    calls = [partial(NativeProcess(scale=1).mean, network, batch) for network in networks]
    with torch.inference_mode():
        seconds = np.median([[cpu_seconds(call) for call in calls] for _ in range(REPEATS)], axis=0)
    return [minutes_per_gigavoxel(each, batch.shape) for each in seconds]


def restoration_cost(slices: Images, model: str) -> tuple[float, float]:
    """Return the time per gigavoxel of a restoration, and the peak memory of the process."""
    keep_freed_memory()
    torch.set_num_threads(1)
    restore = partial(restore_file, model=model, instrument="sbf-sem", factor=FACTOR)
    restore(slices[WARM_UP])
    with timed() as elapsed:
        shape = restore(slices)
    return minutes_per_gigavoxel(elapsed.cpu, shape), peak_memory()


def minutes_per_gigavoxel(seconds: float, shape: Sequence[int]) -> float:
    return float(seconds / 60 / (np.prod(shape) / 1e9))
