"""Distribute tiles among threads, which read them (`prepared`) and restore them (`images` or `gaps`).

* On a CPU each tile is computed by one thread, and the cores work on different tiles: with several threads in
  one tile, its last bits would depend on their number.
  An Apple GPU is used in the same way, and the threads take turns at its network.
* On an NVIDIA GPU the threads read and upload, and only the calling thread runs the network, as CUDA graphs
  require.
"""

import os
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import lru_cache
from itertools import repeat

import torch
from torch import Tensor

from emdiffuse.core.boxes import relative_to, shape_of
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.core.tiles import BlockGrid, Tile, tile_support
from emdiffuse.models.devices import translate_device_errors
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.precision import arithmetic_settings
from emdiffuse.restoration.output.assembly import TileValues
from emdiffuse.restoration.plans.footprint import tile_bytes
from emdiffuse.restoration.running.gaps import restore_gaps
from emdiffuse.restoration.running.images import restore_images
from emdiffuse.restoration.running.prepared import SliceEstimate, SliceSource, TileSlices
from emdiffuse.runtime.machine import available_memory
from emdiffuse.runtime.progress import WorkCancelled
from emdiffuse.runtime.threads import thread_count

GPU_THREAD_RANGE = (3, 8)
"""Minimum and maximum number of threads that read and write for a GPU."""
TILE_MEMORY_FRACTION = 0.5
"""Fraction of the memory that tiles may use together."""


@dataclass(frozen=True)
class TileRunner:
    """Restores the tiles of a source, `batch` at a time."""

    source: SliceSource
    batch: int

    def run(
        self, batches: Iterable[Sequence[Tile]], on_progress: Callable[[int], None]
    ) -> Generator[TileValues]:
        """Yield the tiles of all batches; closing the generator ends the work after the current evaluations.

        `on_progress` is called after each network evaluation, with the number of tiles that it advanced.
        """
        model = self.source.model
        stopped = threading.Event()
        calls = model.description.calls(self.source.plan.sampler)

        def compute(inputs: list[TileSlices]) -> list[TileValues]:
            # Report progress for exactly `calls` evaluations; further ones, by a denoiser, count as 0.
            counts = repeat(len(inputs), calls)

            def after_evaluation() -> None:
                if stopped.is_set():
                    raise WorkCancelled
                on_progress(next(counts, 0))

            with after_each_evaluation(after_evaluation), arithmetic_settings(model.working_device):
                parts = self.restore(inputs)
            for count in counts:  # if no network was needed
                on_progress(count)
            return parts

        threads = tile_thread_count(self.source.grid, model)
        if model.working_device.type == "cpu":
            results = map_on_threads(lambda tiles: compute(self.read(tiles)), batches, threads)
        else:
            results = map(compute, map_on_threads(self.read, batches, threads))
        try:
            with translate_device_errors():
                for parts in results:
                    yield from parts
        finally:
            stopped.set()

    def read(self, tiles: Sequence[Tile]) -> list[TileSlices]:
        """Read what tiles need, and send it to the device."""
        return [self.source.read(tile) for tile in tiles]

    @torch.inference_mode()
    def restore(self, inputs: Sequence[TileSlices]) -> list[TileValues]:
        """Return the plan's quantities of a batch of tiles, windowed."""
        restore = restore_images if self.source.plan.images else restore_gaps
        estimates = restore(self.source, inputs, self.batch)
        return [apply_window(slices, estimate) for slices, estimate in zip(inputs, estimates, strict=False)]


def apply_window(slices: TileSlices, estimate: SliceEstimate) -> TileValues:
    """Crop a tile's values and any uncertainty to the voxels that it contributes to, and weight them.

    The weights are the tile's blending window; those of overlapping tiles add up to one.
    """
    source = slices.source
    grid = source.grid
    _, row, column = slices.tile
    box = tile_support(grid, slices.tile)

    def window() -> Tensor:
        return source.upload(grid.y.window(row))[:, None] * source.upload(grid.x.window(column))

    weights: Tensor = source.recent.get(("window", row, column), window)
    quantities = estimate[: len(source.plan.quantities)]
    weighted = weights.new_empty((len(quantities), *shape_of(box)))
    for values, out in zip(quantities, weighted, strict=True):
        torch.mul(values[:, *relative_to(box[1:], slices.yx_box)], weights, out=out)
    return TileValues(box, weighted)


def tile_thread_count(grid: BlockGrid, model: RestorationModel) -> int:
    """Return the number of threads that prepare or compute batches."""
    if model.device.type == "cuda":
        return max(GPU_THREAD_RANGE[0], thread_count(GPU_THREAD_RANGE[1]))
    if torch.get_num_threads() == 1:  # measuring the memory would take 2 % of the time of a small image
        return 1
    tiles_that_fit = int(TILE_MEMORY_FRACTION * available_memory()) // tile_bytes(grid, model.description)
    return max(1, min(torch.get_num_threads(), tiles_that_fit))


def map_on_threads[Item, Result](
    work: Callable[[Item], Result], items: Iterable[Item], threads: int, max_ahead: int | None = None
) -> Iterator[Result]:
    """Map items in order on the process's pool of `threads`, at most `max_ahead` items in advance."""
    if threads == 1:
        return map(work, items)
    return _thread_pool(os.getpid(), threads).map(work, items, buffersize=min(threads, max_ahead or threads))


@lru_cache(4)
def _thread_pool(process: int, count: int) -> ThreadPoolExecutor:
    """Return a pool of `count` threads, in each of which PyTorch uses one core.

    The `process` ID only serves as a key of the cache, so that a forked process gets its own pool.
    """
    pool = ThreadPoolExecutor(count, "tiles")
    barrier = threading.Barrier(count)

    def initialise_thread() -> None:
        # PyTorch resets a thread's core count to the global one at its first call, so make that call now.
        torch.get_num_threads()
        barrier.wait()  # ensures that every thread of the pool runs this function once
        torch.set_num_threads(1)

    default_threads = torch.get_num_threads()
    for started in [pool.submit(initialise_thread) for _ in range(count)]:
        started.result()
    torch.set_num_threads(default_threads)  # for this thread and new ones; the others keep theirs
    return pool
