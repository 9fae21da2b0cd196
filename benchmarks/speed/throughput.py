"""CPU time and disk use of everything around the network, stage by stage.

    python -m benchmarks throughput --cases linear vemdiffuse stack

Real tissue is tiled to a stack of 8-bit slices and restored with the settings that `init` writes:
gaps of six slices by `linear` and `vemdiffuse`, and a noisy stack by the denoiser with neighbours. All times
are CPU times of one thread per output voxel, without imports, model loading and the first
growth of the heap, which happen once per job.
The stage `restore` is divided into three:

* network: inside the networks;
* device: the other PyTorch operations on voxels, which run on the GPU if there is one;
* host: reading, masks, statistics, small matrices and compression, which stay on the CPU.

The lower bound is a plain copy of level 0 of the result with tensorstore. Workers store no checkpoints,
as on a GPU, where no shard takes a minute.
"""

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from math import inf, prod
from pathlib import Path
from typing import Annotated, Any
from unittest.mock import patch

import numpy as np
import tifffile
import torch
from numpy.typing import NDArray
from torch.overrides import TorchFunctionMode

from benchmarks.support.data import simulated_volume, temporary_folder, to_uint8
from benchmarks.support.tables import Table
from benchmarks.support.timing import timed
from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config import Restoration
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.core.tiles import Tile
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.neighbours import wiener
from emdiffuse.models.neighbours.networks import Refiner
from emdiffuse.models.networks.build import NoDetail
from emdiffuse.restoration.output.stitch import pyramid, stitch
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.running import regions
from emdiffuse.restoration.running.inference import Inference
from emdiffuse.restoration.running.prepared import TileSlices
from emdiffuse.restoration.running.strips import Strips
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.allocator import keep_freed_memory
from emdiffuse.stores.array import Array, create_image_array

FACTOR = 6
CASES = {
    "linear": ("linear", (17, 2048, 2048), {"even": True}),
    "vemdiffuse": ("vemdiffuse", (12, 1024, 1024), {"even": True}),
    "stack": ("emdiffuse-n", (32, 1024, 1024), {"neighbours": True}),
}
"""Model, shape of the input, and keys of the sampler."""
WARM_UP = (5, 96, 96)
"""Shape of the input of a first run, which imports modules and loads weights."""
TERAVOXEL_HOURS = 1e12 * 1e-9 / 3600
"""Hours that a nanosecond per voxel takes at 10^12 voxels."""


def tissue(zs: Sequence[int], height: int, width: int) -> NDArray[np.uint8]:
    """Return slices of simulated tissue, mirrored along all axes as often as needed."""
    volume = simulated_volume()
    order = np.pad(np.arange(len(volume)), (0, max(zs)), mode="reflect")
    padding = [
        (0, 0),
        *((0, max(n - have, 0)) for n, have in zip((height, width), volume.shape[1:], strict=True)),
    ]
    return np.asarray(np.pad(volume[order[list(zs)]], padding, mode="reflect")[:, :height, :width])


class Stopwatch(TorchFunctionMode):
    """Adds up this thread's CPU time in networks and in other PyTorch operations."""

    def __init__(self) -> None:
        super().__init__()
        self.seconds: Counter[str] = Counter()
        self._inside, self._calls = False, 0

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        self._calls += not self._inside
        return self.measure("device", func, *args, **(kwargs or {}))

    def measure(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Call a function, and count its time unless an outer call is being counted."""
        if self._inside:
            return function(*args, **kwargs)
        self._inside, start = True, time.thread_time()
        try:
            return function(*args, **kwargs)
        finally:
            self._inside = False
            self.seconds[name] += time.thread_time() - start  # type: ignore[assignment]

    def overhead(self) -> float:
        """Estimate the CPU seconds that measuring has added outside the counted calls."""
        probe, (first, second), calls = Stopwatch(), torch.zeros(2, 512, 512), 2000
        with timed() as elapsed, probe:
            for _ in range(calls):
                first.add_(second)  # like most calls, it pushes the interpreter out of the cache
        return (elapsed.cpu - probe.seconds.total()) * self._calls / calls

    @contextmanager
    def running(self) -> Iterator[None]:
        """Measure within a block."""
        bind = NativeNetwork.bind

        def timed_bind(*args: Any) -> Callable[..., Any]:
            return partial(self.measure, "network", self.measure("network", bind, *args))

        with ExitStack() as stack, self:
            stack.enter_context(patch.object(NativeNetwork, "bind", timed_bind))
            for network in (Refiner, NoDetail):
                call = partial(self.measure, "network", network.forward)
                stack.enter_context(patch.object(network, "forward", lambda *args, call=call: call(*args)))
            on_host = partial(self.measure, "host", wiener.estimate_noise)
            stack.enter_context(patch.object(wiener, "estimate_noise", on_host))
            yield


def disk_use(folder: Path) -> tuple[int, int]:
    """Return the bytes and the number of the files in a folder, counting hard links once."""
    sizes = {}
    for parent, _, names in os.walk(folder):
        for name in names:
            try:
                status = Path(parent, name).stat()
            except FileNotFoundError:
                continue
            sizes[status.st_ino] = status.st_size
    return sum(sizes.values()), len(sizes)


def copy(source: Array, path: Path) -> None:
    """Copy an array shard by shard."""
    target = create_image_array(path, source.shape, source.dtype)
    for box in target.boxes():
        target[box] = source[box]


def measure(case: str, shape: tuple[int, int, int], folder: Path, workers: int) -> dict[str, float]:
    """Return the nanoseconds per output voxel of each part, the peak disk ratio and the tile ratio."""
    (model, _, sampler), (slices, height, width) = CASES[case], shape
    step = 1 if case == "stack" else FACTOR
    values = tissue(range(0, slices * step, step), height, width)
    if case == "stack":
        values = to_uint8(values + np.random.default_rng(0).normal(0, 20, values.shape))
    keys = {"sampler": {"hide_annotations": True, **sampler}, "tiling": {"fit": True}}
    settings, path = Restoration.model_validate({"dataset": "a", "model": "m", **keys}), folder / "plan.json"
    raw, volume = folder.with_suffix(".tif"), folder / "a.ome.zarr"
    tifffile.imwrite(raw, values, photometric="minisblack")
    with timed() as acquiring:
        acquire(str(raw), (10 * step, 10, 10), volume, "a")
    plan, stopwatch = make_plan(volume, model_folder(model), settings, path), Stopwatch()
    loaded = RestorationModel.load(plan.model)
    tiles: list[Tile] = []
    evaluate = Inference.restore

    def counted(inference: Inference, inputs: Sequence[TileSlices]) -> object:
        tiles.extend(each.tile for each in inputs)
        return evaluate(inference, inputs)

    samples, remove = [], Strips.remove

    def sampled(strips: Strips, tile: Tile) -> None:  # disk use peaks just before something is deleted
        samples.append(stopwatch.measure("sampling", disk_use, folder))
        remove(strips, tile)

    with patch.object(Strips, "remove", sampled), patch.object(regions, "CHECKPOINT_SECONDS", inf):
        with timed() as restoring, stopwatch.running(), patch.object(Inference, "restore", counted):
            for worker in range(workers):
                restore(read_plan(path), worker + 1, workers, model=loaded)
        with timed() as stitching:
            for worker in range(workers):
                stitch(read_plan(path), worker + 1, workers)
        with timed() as finishing:
            pyramid(read_plan(path))
    samples.append(disk_use(folder))
    with timed() as copying:
        copy(Array(plan.restored / "restored" / "0"), folder / "copy")
    seconds = {
        "acquire": acquiring.cpu,
        "restore: network": stopwatch.seconds["network"],
        "restore: device": stopwatch.seconds["device"],
        "restore: host": restoring.cpu
        - stopwatch.seconds.total()
        + stopwatch.seconds["host"]
        - stopwatch.overhead(),
        "stitch": stitching.cpu,
        "pyramid": finishing.cpu,
        "plain copy": copying.cpu,
    }
    peak, source, result = max(samples)[0], disk_use(volume)[0], disk_use(plan.restored)[0]
    ratios = {"disk": peak / result, "input": source / result, "tiles": len(tiles) / len(set(tiles))}
    return {name: 1e9 * cpu / prod(plan.shape) for name, cpu in seconds.items()} | ratios


def main(
    *,
    cases: Annotated[Sequence[str], "linear, vemdiffuse, stack"] = tuple(CASES),
    workers: Annotated[int, "run one after the other"] = 1,
) -> None:
    keep_freed_memory()
    torch.set_num_threads(1)
    results = {}
    with temporary_folder() as folder:  # for the heap
        measure("linear", CASES["linear"][1], folder / "warm-up", 1)
    for case in cases:
        with temporary_folder() as folder:
            measure(case, WARM_UP, folder / "warm-up", 1)
            results[case] = measure(case, CASES[case][1], folder / "run", workers)
    stages = Table("stage", *(f"{case} (ns per voxel; hours at 10^12)" for case in cases))
    for stage in list(results[cases[0]])[:-3]:
        times = (result[stage] for result in results.values())
        stages.row(stage, *(f"{ns:.1f}; {ns * TERAVOXEL_HOURS:.1f}" for ns in times))
    outside = ("acquire", "restore: device", "restore: host", "stitch", "pyramid")
    rows: dict[str, Callable[[dict[str, float]], float]] = {
        "outside the network, all stages (ns)": lambda result: sum(result[stage] for stage in outside),
        "on the host in a GPU job (ns)": lambda result: result["restore: host"],
        "total on a CPU (ns)": lambda result: sum(result[stage] for stage in (*outside, "restore: network")),
        "peak disk use with the input, over the result's size": lambda result: result["disk"],
        "the same without the input": lambda result: result["disk"] - result["input"],
        "tiles computed, over tiles needed": lambda result: result["tiles"],
    }
    summary = Table("", *cases)
    for name, value in rows.items():
        summary.row(name, *map(value, results.values()))
