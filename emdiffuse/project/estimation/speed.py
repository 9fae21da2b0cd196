"""Short trials on this machine, with a sample of the user's data: speed of networks, and compression.

Data sheets do not predict the speed of small networks. On a CPU, a trial runs on one thread, like a worker of
the workflow, and counts CPU time. Models that are not trained yet get random weights, which are as fast.
"""

from __future__ import annotations

import tempfile
import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from itertools import cycle
from math import prod
from pathlib import Path
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from emdiffuse.acquisition.conversion.on_demand import SourceVolume
from emdiffuse.config.reading import Reading
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.core.boxes import central_slice, shape_of
from emdiffuse.core.process import Draws
from emdiffuse.core.slice_grid import CONDITION_OFFSETS
from emdiffuse.core.tiles import Tile, support, tiles_in
from emdiffuse.models.devices import resolve_device
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.precision import arithmetic, autocast_for
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.processes import new_process
from emdiffuse.project.estimation.estimate import Extent, RestorationCost, TrainingCost
from emdiffuse.readers.arrays import ArraySource
from emdiffuse.restoration.corrections.reach import required_box
from emdiffuse.restoration.output.assembly import Part, assemble, blend
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.restoration.planning.planner import chain_of_entry, prepare, with_noise
from emdiffuse.restoration.running.engine import Engine
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.runtime.progress import Stopped, silenced
from emdiffuse.stores.array import SHARD, create_image_array
from emdiffuse.stores.provenance import made_by
from emdiffuse.stores.volume import Volume

SECONDS = 0.5
"""Least duration of a trial, after its first two evaluations or steps."""
SLICES, SIDE = 7, 512
"""Slices of a sample, and the side of the one that is compressed."""
MAX_SAMPLES = 8
"""Number of datasets whose compression is tried; the others are assumed to be like the last of them."""
SAVED_COPIES = 6
"""Copies of the weights on disk: the network, its average, two moments of Adam, the best state, the model."""
CPU_BATCH = 8
"""Most patches in a trial step on a CPU, where the time per patch does not depend on more."""


@dataclass(frozen=True)
class Speed:
    """Seconds per pixel of a finished tile or of a training patch, on one core or one GPU.

    `assembly` is the time per voxel in which a core turns tiles into the restored volume, and
    `state_bytes` the size of the checkpoints and models that a training saves.
    """

    seconds: float
    on_gpu: bool
    assembly: float = 0.0
    state_bytes: int = 0


class Trials:
    """The trials on a `device`; each result is reused for all work of the same kind."""

    def __init__(self, device: str) -> None:
        self._device = device
        self._speeds: dict[Hashable, Speed] = {}
        self._ratios: dict[str, float] = {}

    def restoration(self, cost: RestorationCost) -> Speed:
        """Return the speed of a restoration."""
        key = (cost.item.model, cost.item.sampler.canonical(), cost.slices)
        if key not in self._speeds:
            self._speeds[key] = restoration_speed(cost, self._device)
        return self._speeds[key]

    def training(self, cost: TrainingCost) -> Speed:
        """Return the speed of a training."""
        return _training_speed(cost, torch.device(resolve_device(self._device)))

    def ratio(self, extent: Extent) -> float:
        """Return the compressed size of a dataset, as a fraction."""
        if extent.source.name not in self._ratios and len(self._ratios) < MAX_SAMPLES:
            self._ratios[extent.source.name] = compression(extent)
        return self._ratios.get(extent.source.name) or [*self._ratios.values()][-1]


class _Stopwatch:
    """Times repeated work, without its first two parts, which select algorithms and grow the heap."""

    def __init__(self, device: torch.device, wall: bool = False) -> None:
        by_cpu_time = device.type == "cpu" and not wall
        self._clock: Callable[[], float] = time.process_time if by_cpu_time else time.perf_counter
        self._warm_up = 2
        self._start = 0.0
        self._units = 0
        self.seconds_per_unit = 0.0

    def count(self, units: int) -> None:
        """Count finished units of work, and raise `Stopped` when the time per unit is known."""
        if units and self._warm_up:
            self._warm_up -= 1
            self._start = self._clock()
        elif units:
            self._units += units
            elapsed = self._clock() - self._start
            if elapsed >= SECONDS:
                self.seconds_per_unit = elapsed / self._units
                raise Stopped


@contextmanager
def _like_a_worker(all_threads: bool = False) -> Iterator[None]:
    """Run on one thread or on all, without messages, until a stopwatch ends the work."""
    keep_freed_memory()
    threads = torch.get_num_threads()
    torch.set_num_threads(threads if all_threads else 1)
    try:
        with silenced(), suppress(Stopped):
            yield
    finally:
        torch.set_num_threads(threads)


def restoration_speed(cost: RestorationCost, device: str, all_threads: bool = False) -> Speed:
    """Time the tiles of a restoration, with all their evaluations and filters.

    With `all_threads`, as `enhance` uses them, the result is wall time.
    """
    target = torch.device(resolve_device(device))
    scale = cost.description.scale
    values = _sample(cost.extent, cost.grid.y.tile // scale, cost.grid.x.tile // scale)
    if values.min() == values.max():
        values = np.random.default_rng(0).integers(256, size=values.shape, dtype=np.uint8)
    source = ArraySource(values, reading=Reading(axes="zyx"))
    source.odd_slices = "keep"
    size = cost.extent.size or (1.0, 1.0, 1.0)
    provenance = made_by("trial", "", {})
    lazy = SourceVolume(source, size, provenance, not cost.description.fills_gaps, cost.extent.thickness)
    item = cost.item.but(tiling=cost.tiling, real_slices=None)
    stopwatch = _Stopwatch(target, wall=all_threads)
    with tempfile.TemporaryDirectory() as temporary, _like_a_worker(all_threads):
        folder = cost.folder or Path(temporary)
        if cost.folder is None:
            save_model(folder, build_network(cost.description.network), cost.description)
        denoiser = model_folder("emdiffuse-n") if item.denoiser else None  # a fine-tuned one is as fast
        volume = lazy.measured_around(0, len(values) - 1)
        plan = with_noise(prepare(volume, chain_of_entry(volume, folder, item, denoiser), item), volume)
        assembly = _assembly_seconds(plan, volume)
        gaps = [gap for gap in range(plan.grid.z.gaps) if plan.grid.z.restored(gap)]
        engine = Engine(lambda: RestorationModel.load(folder, str(target)))
        tiles = cycle(gaps)
        with closing(engine.compute(plan, volume, (Tile(z, 0, 0) for z in tiles), stopwatch.count)) as parts:
            for _ in parts:
                pass
    seconds = stopwatch.seconds_per_unit * cost.description.calls(plan.sampler)
    return Speed(seconds / (plan.grid.y.tile * plan.grid.x.tile), target.type != "cpu", assembly)


def _assembly_seconds(plan: Plan, volume: Volume) -> float:
    """Return the CPU time per voxel in which random tiles are blended and converted to all outputs."""
    grid = plan.grid
    box = tuple(slice(0, min(sides)) for sides in zip(plan.shape, SHARD, strict=True))
    boxes = {tile: support(grid, tile) for tile in tiles_in(grid, required_box(plan, box))}
    parts = {
        tile: Part(part, torch.rand(len(plan.quantities), *shape_of(part))) for tile, part in boxes.items()
    }
    for _ in range(2):  # the first time loads libraries
        start = time.process_time()
        for name in plan.outputs:
            assemble(plan, volume, partial(blend, grid, parts), name, box)
    return (time.process_time() - start) / prod(shape_of(box))


def _training_speed(cost: TrainingCost, target: torch.device) -> Speed:
    """Time the steps of a training."""
    training = cost.model.training
    count = min(training.batch, CPU_BATCH) if target.type == "cpu" else training.batch
    batch = _patches(cost, count).to(target)
    stopwatch = _Stopwatch(target)
    network = build_network(cost.description.network, cost.model.network.checkpointing).to(target)
    process = new_process(network, training)
    optimizer = torch.optim.AdamW(network.parameters(), lr=0)
    autocast, _ = autocast_for(target, training.precision, training=True)
    clean = torch.randn(batch.shape).to(target)
    draws = Draws(0, count, device=target if target.type == "cuda" else "cpu")
    with _like_a_worker(), arithmetic(target, training.precision):
        while True:
            arguments, objective = process.example(batch, clean, draws)
            with autocast:
                output = network(*arguments)
            loss = process.loss(output, objective)
            optimizer.zero_grad()
            loss.backward()
            optimizer.step()
            loss.item()  # waits for a GPU
            stopwatch.count(count)
    size = SAVED_COPIES * sum(parameter.nbytes for parameter in network.parameters())
    return Speed(
        stopwatch.seconds_per_unit / cost.model.patches.size**2, target.type != "cpu", state_bytes=size
    )


def _patches(cost: TrainingCost, count: int) -> Batch:
    """Return a batch of random gaps or images."""
    patches = cost.model.patches
    if not cost.description.fills_gaps:
        return Batch.of_images(torch.randn(count, 1 + 2 * patches.context, patches.size, patches.size))
    condition = torch.randn(count, len(CONDITION_OFFSETS), patches.size, patches.size)
    return Batch.of_gaps(condition, torch.arange(1, cost.slices + 1) / (cost.slices + 1), cost.slices + 1.0)


def compression(extent: Extent) -> float:
    """Return the size of a dataset in a store, as a fraction of the size of its voxels."""
    values = _sample(extent, SIDE, SIDE)
    with tempfile.TemporaryDirectory() as folder:
        array = create_image_array(Path(folder, "0"), values.shape, values.dtype)
        array[array.box((0, 0, 0))] = values
        return float(array.chunk_path((0, 0, 0)).stat().st_size / values.nbytes)


def _sample(extent: Extent, height: int, width: int) -> NDArray[Any]:
    """Read the centre of the middle slices of a dataset's files."""
    source = extent.source
    zs, y, x = map(central_slice, source.shape, (SLICES, height, width))
    present = [z for z in range(zs.start, zs.stop) if z not in source.missing] or [zs.start]
    return np.concatenate([source.read(z, z + 1, y, x) for z in present])
