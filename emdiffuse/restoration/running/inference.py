"""Run a network on tiles: read what they need, draw their noise, evaluate, and apply their windows.

* On a CPU each tile is computed by one thread, and the cores work on different tiles: with several threads in
  one tile, its last bits would depend on their number.
  An Apple GPU is used in the same way, and the threads take turns at its network.
* On an NVIDIA GPU the threads read and upload, and only the calling thread runs the network, as CUDA graphs
  require.
* A batch holds tiles of equal depth and is padded to its full size, so that the rounding of a tile does not
  depend on which others it is computed with.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import cached_property, lru_cache, partial
from itertools import repeat
from typing import Any, NamedTuple, TypeVar

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config import MINIMUM_FACTOR
from emdiffuse.core.batch import Batch, cubic_interpolation
from emdiffuse.core.boxes import relative_to, shape_of
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.core.tiles import BlockGrid, Tile, support
from emdiffuse.models.devices import device_errors, upload
from emdiffuse.models.filters import upsample
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.precision import arithmetic
from emdiffuse.restoration.corrections.brightness import (
    Brightness,
    BrightnessMatch,
    local_brightness,
    match_brightness,
)
from emdiffuse.restoration.corrections.cells import CELL, among_cells
from emdiffuse.restoration.corrections.denoising import denoise_first, restore_with_neighbours
from emdiffuse.restoration.corrections.flicker import (
    cell_means,
    flicker,
    reference_slices,
    with_steady_ranges,
)
from emdiffuse.restoration.output.assembly import Part
from emdiffuse.restoration.planning.footprint import tile_bytes, tiles_at_once
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.restoration.running.conditions import read_image, stack_slices
from emdiffuse.restoration.running.noise import device_noise, noise_field
from emdiffuse.runtime.machine import memory
from emdiffuse.runtime.progress import Stopped
from emdiffuse.runtime.threads import Memo, in_order, thread_count
from emdiffuse.stores.context import context_slices
from emdiffuse.stores.volume import Volume

GPU_THREADS = (3, 8)
"""Fewest and most threads that read and write for a GPU."""
SHARE = 0.5
"""Fraction of the memory that tiles may use together."""
Item = TypeVar("Item")
Result = TypeVar("Result")


class Inputs(NamedTuple):
    """What is read for a tile: numbered input slices (y, x), and their brightness if it is matched."""

    tile: Tile
    slices: list[tuple[int, Tensor]]
    brightness: list[Brightness]


@dataclass(frozen=True)
class Inference:
    """A model that runs on `batch` tiles at a time; `recent` caches what several tiles have in common."""

    plan: Plan
    volume: Volume
    model: RestorationModel
    batch: int
    recent: Memo[Any]

    def run(self, batches: Iterable[Sequence[Tile]], on_progress: Callable[[int], None]) -> Generator[Part]:
        """Yield the tiles of all batches; closing the generator ends the work after the current evaluations.

        `on_progress` is called after each network evaluation, with the number of tiles that it advanced.
        """
        stopped, calls = threading.Event(), self.model.description.calls(self.plan.sampler)

        def compute(inputs: list[Inputs]) -> list[Part]:
            counts = repeat(len(inputs), calls)  # evaluations of a denoiser are not part of the total

            def after_evaluation() -> None:
                if stopped.is_set():
                    raise Stopped
                on_progress(next(counts, 0))

            with after_each_evaluation(after_evaluation), arithmetic(self.model.working_device):
                return self.restore(inputs)

        threads = simultaneous(self.grid, self.model)
        if self.model.working_device.type == "cpu":
            results = on_threads(lambda tiles: compute(self.read(tiles)), batches, threads)
        else:
            results = map(compute, on_threads(self.read, batches, threads))
        try:
            with device_errors():
                for parts in results:
                    yield from parts
        finally:
            stopped.set()

    def read(self, tiles: Sequence[Tile]) -> list[Inputs]:
        """Read what tiles need, and send it to the device."""
        return [self._read(tile) for tile in tiles]

    @torch.inference_mode()
    def restore(self, inputs: Sequence[Inputs]) -> list[Part]:
        """Return the plan's quantities of a batch of tiles, windowed."""
        if self.plan.sampler.neighbours:
            return [self._windowed(tile, self._with_neighbours(tile, slices)) for tile, slices, _ in inputs]
        grid, sampler = self.grid, self.plan.sampler
        conditions, matches = zip(*map(self._matched, inputs), strict=True)
        padding = self.batch - len(inputs)
        tiles = [tile for tile, _, _ in inputs] + [inputs[-1].tile] * padding
        gaps = [[grid.z.width(tile.gap), grid.z.thickness_of(tile.gap)] for tile in tiles]
        batch = Batch(
            torch.stack(conditions + conditions[-1:] * padding) if self.batch > 1 else conditions[0][None],
            self._upload(np.stack([grid.z.positions(tile.gap) for tile in tiles])),
            *self._upload(np.array(gaps, np.float32).T),
        )
        quantities = self.model.restore(batch, sampler, partial(self._noise, tiles))
        parts = []
        for n, match in enumerate(matches):
            values = [quantity[n] for quantity in quantities[: len(self.plan.quantities)]]
            if self.plan.cubic and grid.z.width(tiles[n].gap) < MINIMUM_FACTOR:
                values[0] = cubic_interpolation(Batch(*(tensor[n, None] for tensor in batch)))[0]
            if match:
                match.undo(grid.z.positions(tiles[n].gap).tolist(), *values)
            parts.append(self._windowed(tiles[n], values))
        return parts

    @cached_property
    def grid(self) -> BlockGrid:
        """The tiles of the plan."""
        return self.plan.grid

    @cached_property
    def _scaled(self) -> Volume:
        """The input, with the intensity ranges that the plan maps back."""
        return with_steady_ranges(self.plan, self.volume)

    @cached_property
    def _shape(self) -> tuple[int, int]:
        return self.grid.y.tile, self.grid.x.tile

    def _origin(self, tile: Tile) -> tuple[int, int]:
        return self.grid.y.starts[tile.row], self.grid.x.starts[tile.column]

    def _upload(self, array: NDArray[Any]) -> Tensor:
        return upload(array, self.model.working_device)

    def _read(self, tile: Tile) -> Inputs:
        plan, volume, grid, origin = self.plan, self._scaled, self.grid.z, self._origin(tile)

        def image(z: int) -> Tensor:
            pixels = self._upload(read_image(volume, z, origin, self._shape, plan.scale)[0])
            return self._without_flicker(pixels, z, origin) if plan.corrects(z) else pixels

        def brightness(z: int) -> Brightness:
            return local_brightness(volume, z, origin, self._shape, self.model.working_device)

        numbers: Sequence[int] = [tile.gap]
        if isinstance(grid, SliceGrid):
            numbers = grid.around(tile.gap)
        elif plan.sampler.neighbours:
            numbers = stack_slices(volume, tile.gap)
        elif plan.context:
            numbers = context_slices(tile.gap, plan.slices, volume.facts.missing)
        slices = [(z, self.recent.get(("image", z, origin), partial(image, z))) for z in numbers]
        matched = numbers if plan.evened and not (plan.images or any(map(plan.corrects, numbers))) else []
        fields = [self.recent.get(("brightness", z, origin), partial(brightness, z)) for z in matched]
        return Inputs(tile, slices, fields)

    def _without_flicker(self, pixels: Tensor, z: int, origin: tuple[int, int]) -> Tensor:
        means = [
            self.recent.get(("cells", n, origin), partial(cell_means, self._scaled, n, origin, self._shape))
            for n in reference_slices(z, self.plan.slices)
        ]
        if not (excess := flicker(self.volume, means)).any():
            return pixels
        return pixels - upsample(excess, CELL, among_cells(origin, self._shape), pixels.device)

    def _condition(self, tile: Tile, slices: Sequence[tuple[int, Tensor]]) -> list[Tensor]:
        """Return the slices that the network sees, denoised if the plan says so."""
        denoiser, origin = self.plan.denoiser, self._origin(tile)

        def seen(z: int, image: Tensor) -> Tensor:
            if not (denoiser and (share := self.plan.denoised_share(z))):
                return image
            denoised = self.recent.get(
                (denoiser, z, origin), lambda: denoise_first(denoiser, self.model, image)
            )
            return denoised if share == 1 else torch.lerp(image, denoised, share)

        return [seen(z, image) for z, image in slices]

    def _matched(self, inputs: Inputs) -> tuple[Tensor, BrightnessMatch | None]:
        """Return the condition (C, H, W) of a tile, and how its brightness was matched."""
        slices = self._condition(inputs.tile, inputs.slices)
        if inputs.brightness:
            return match_brightness(slices, inputs.brightness)
        return torch.stack(slices), None

    def _with_neighbours(self, tile: Tile, slices: Sequence[tuple[int, Tensor]]) -> list[Tensor]:
        stack, white = torch.stack(self._condition(tile, slices)), partial(self._noise, [tile])
        quantities = restore_with_neighbours(self.model, stack, self.plan.sampler, white)
        return [image[None] for image in quantities[: len(self.plan.quantities)]]

    def _windowed(self, tile: Tile, quantities: Sequence[Tensor]) -> Part:
        """Crop the quantities (D, H, W) of a tile to its support, and weight them with its window."""
        grid, box = self.grid, support(self.grid, tile)

        def window() -> Tensor:
            return self._upload(grid.y.window(tile.row))[:, None] * self._upload(grid.x.window(tile.column))

        sides = tuple(
            slice(start, start + n) for start, n in zip(self._origin(tile), self._shape, strict=True)
        )
        weights: Tensor = self.recent.get(("window", tile.row, tile.column), window)
        windowed = weights.new_empty((len(quantities), *shape_of(box)))
        for values, out in zip(quantities, windowed, strict=True):
            torch.mul(values[:, *relative_to(box[1:], sides)], weights, out=out)
        return Part(box, windowed)

    def _noise(self, tiles: Sequence[Tile], sample: int, step: int) -> Tensor:
        """Return the noise of tiles (N, D, H, W), cut from the global field."""
        grid, seed, device = self.grid.z, self.plan.sampler.seed, self.model.device
        shape = (len(grid.generated(tiles[0].gap)), *self._shape)
        origins = [(grid.generated(tile.gap).start, *self._origin(tile)) for tile in tiles]
        if device.type == "cuda":
            return device_noise(seed, sample, step, origins, shape, device)
        return upload(np.stack([noise_field(seed, sample, step, o, shape) for o in origins]), device)


def batch_for(grid: BlockGrid, model: RestorationModel) -> int:
    """Return the number of tiles per network call: one on a CPU, whose cores work on different tiles."""
    return tiles_at_once(grid, model.description, model.memory)


def simultaneous(grid: BlockGrid, model: RestorationModel) -> int:
    """Return the number of threads that prepare or compute batches."""
    if model.device.type == "cuda":
        return max(GPU_THREADS[0], thread_count(GPU_THREADS[1]))
    fitting = int(SHARE * memory()) // tile_bytes(grid, model.description)
    return max(1, min(torch.get_num_threads(), fitting))


def on_threads(
    work: Callable[[Item], Result], items: Iterable[Item], threads: int, most: int | None = None
) -> Iterator[Result]:
    """Map items in order on the process's pool of `threads`, with at `most` so many in advance."""
    if threads == 1:
        return map(work, items)
    return in_order(_pool(os.getpid(), threads), work, items, min(threads, most or threads))


@lru_cache(4)
def _pool(process: int, count: int) -> ThreadPoolExecutor:
    """Return threads of this process in each of which PyTorch uses one core."""
    pool, barrier = ThreadPoolExecutor(count, "tiles"), threading.Barrier(count)

    def begin() -> None:
        torch.get_num_threads()  # a thread's first call sets its number to the common one
        barrier.wait()
        torch.set_num_threads(1)

    common = torch.get_num_threads()
    for started in [pool.submit(begin) for _ in range(count)]:
        started.result()
    torch.set_num_threads(common)  # for this thread and new ones; the others keep theirs
    return pool
