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
from itertools import chain, repeat
from typing import Any, NamedTuple, TypeVar

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch, cubic_interpolation, linear_interpolation
from emdiffuse.core.boxes import Box, relative_to, shape_of
from emdiffuse.core.process import after_each_evaluation
from emdiffuse.core.slice_grid import CONDITION_OFFSETS, SliceGrid
from emdiffuse.core.tiles import BlockGrid, Tile, support
from emdiffuse.imaging.noise import is_scanned_along_columns
from emdiffuse.models.description import read_description
from emdiffuse.models.devices import device_errors, upload
from emdiffuse.models.filters import upsample
from emdiffuse.models.inference import RestorationModel, WhiteNoise, at_strength
from emdiffuse.models.networks.precision import arithmetic
from emdiffuse.restoration.corrections.brightness import (
    Brightness,
    BrightnessMatch,
    local_brightness,
    match_brightness,
)
from emdiffuse.restoration.corrections.cells import CELL, among_cells
from emdiffuse.restoration.corrections.denoising import (
    denoise_in_part,
    load_denoiser,
    means_with_texture,
    restore_with_neighbours,
)
from emdiffuse.restoration.corrections.filled_in import filling_error, interpolation_error
from emdiffuse.restoration.corrections.flicker import (
    cell_means,
    flicker,
    reference_slices,
    with_steady_ranges,
)
from emdiffuse.restoration.corrections.surfaces import shows_surface, with_measured_brightness
from emdiffuse.restoration.corrections.texture import NoiseBound
from emdiffuse.restoration.output.assembly import Part
from emdiffuse.restoration.planning.footprint import tile_bytes, tiles_at_once
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.restoration.running.conditions import read_image, stack_slices, stand_ins, trusted_around
from emdiffuse.restoration.running.noise import device_noise, noise_field
from emdiffuse.restoration.running.noise_bounds import NoiseBounds
from emdiffuse.restoration.running.views import View, restore_in_views
from emdiffuse.runtime.machine import memory
from emdiffuse.runtime.progress import Stopped
from emdiffuse.runtime.threads import Memo, in_order, thread_count
from emdiffuse.stores.context import context_slices
from emdiffuse.stores.volume import Volume

GPU_THREADS = (3, 8)
"""Fewest and most threads that read and write for a GPU."""
SHARE = 0.5
"""Fraction of the memory that tiles may use together."""
NETWORK_SHARE = 2 / 3
"""Weight of the network in a gap that is `Plan.blended`."""
Quantities = list[Tensor]
"""Restored slices (D, H, W), and perhaps their standard deviation."""
Item = TypeVar("Item")
Result = TypeVar("Result")


class Inputs(NamedTuple):
    """What is read for a tile: the numbers of its input slices, and their brightness if it is matched.

    `images` (y, x) holds these slices, and those that they are denoised with. `bounds` holds the bounds of
    the noise of those slices whose dense texture is kept. `along_columns` holds the slices that were
    scanned along their columns.
    """

    tile: Tile
    slices: Sequence[int]
    images: dict[int, Tensor]
    brightness: list[Brightness]
    bounds: dict[int, NoiseBound | None]
    along_columns: set[int]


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
        stopped = threading.Event()
        calls = self.model.description.calls(self.plan.sampler)

        def compute(inputs: list[Inputs]) -> list[Part]:
            counts = repeat(len(inputs), calls)  # evaluations of a denoiser are not part of the total

            def after_evaluation() -> None:
                if stopped.is_set():
                    raise Stopped
                on_progress(next(counts, 0))

            with after_each_evaluation(after_evaluation), arithmetic(self.model.working_device):
                parts = self.restore(inputs)
            for count in counts:  # if no network was needed
                on_progress(count)
            return parts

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
        parts = []
        for each, values in zip(inputs, self._generate(inputs), strict=True):
            if self.plan.images and each.tile.gap in self.plan.missing:
                values = self._between_neighbours(each.tile)
            elif self.plan.denoising_step:
                values = self._with_real_slices(each, values)
            parts.append(self._windowed(each.tile, values[: len(self.plan.quantities)]))
        return parts

    def _generate(self, inputs: Sequence[Inputs]) -> list[Quantities]:
        """Return the generated slices of each tile of a batch."""
        plan = self.plan
        grid = self.grid.z
        if plan.images and plan.denoising.neighbours:
            return [self._slice_of_stack(each) for each in inputs]
        if not grid.generated(inputs[0].tile.gap):
            return [[] for _ in inputs]
        conditions, matches = zip(*map(self._matched, inputs), strict=True)
        # the last tile is repeated until the batch is full
        padding = self.batch - len(inputs)
        padded = [*inputs, *[inputs[-1]] * padding]
        batch = self._batch_of([each.tile for each in padded], conditions + conditions[-1:] * padding)
        predicted = self._predict(padded, batch)
        results = []
        for n, (each, match) in enumerate(zip(inputs, matches, strict=True)):
            single = Batch(*(tensor[n, None] for tensor in batch))
            values = self._corrected(each.tile, single, [quantity[n] for quantity in predicted])
            if match:
                match.undo(grid.positions(each.tile.gap).tolist(), *values)
            for errors in self._errors_of_slices(each):
                values[1] = values[1].hypot(linear_interpolation(errors[None], single.positions)[0])
            results.append(values)
        return results

    def _slice_of_stack(self, inputs: Inputs) -> Quantities:
        """Return the tile of a slice that is denoised with its neighbours, and the uncertainty of that."""
        z = inputs.tile.gap
        image, error = self._with_neighbours(self.model, inputs, z)
        return [image, self._with_filling_error(error, inputs, z)]

    def _corrected(self, tile: Tile, batch: Batch, predicted: Quantities) -> Quantities:
        """Return the prediction for one tile with its surfaces, and with its share of interpolation."""
        restored = predicted[0] if predicted else None
        if restored is not None and self.model.description.corrects_slices:
            restored = with_measured_brightness(restored, batch)
        if self.plan.interpolates(tile.gap):
            spline = cubic_interpolation(batch)[0]
            if restored is not None and self.plan.blended:
                restored = torch.lerp(spline, restored, NETWORK_SHARE)
            else:
                restored = spline
        assert restored is not None
        return [restored, *predicted[1:]]

    def _errors_of_slices(self, inputs: Inputs) -> Iterator[Tensor]:
        """Yield the errors (4, H, W) of the slices around a gap that carry over into its uncertainty."""
        # the variance head knows the errors of denoising if it sees what was removed
        if self.plan.sampler.uncertainty and self.plan.denoiser and not self._shows_removed:
            yield torch.stack([self._denoised(inputs, z)[1] for z in inputs.slices])
        if self.plan.sampler.has_map and not self.plan.images:
            yield torch.stack([self._filling_error(inputs, z) for z in inputs.slices])

    def _batch_of(self, tiles: Sequence[Tile], conditions: Sequence[Tensor]) -> Batch:
        grid = self.grid.z
        condition = torch.stack(list(conditions)) if len(tiles) > 1 else conditions[0][None]
        positions = self._upload(np.stack([grid.positions(tile.gap) for tile in tiles]))
        gaps = [[grid.width(tile.gap), grid.thickness_of(tile.gap)] for tile in tiles]
        factor, thickness = self._upload(np.array(gaps, np.float32).T)
        return Batch(condition, positions, factor, thickness)

    def _predict(self, inputs: Sequence[Inputs], batch: Batch) -> list[Tensor]:
        """Return the plan's quantities (N, D, H, W) as the network gives them; none if it is not needed."""
        plan = self.plan
        grid = self.grid.z
        sampler = self.plan.sampler
        tiles = [each.tile for each in inputs]
        only_interpolated = not plan.blended and all(plan.interpolates(tile.gap) for tile in tiles)
        if only_interpolated and not (sampler.draws or sampler.uncertainty):
            return []
        corners = [(grid.generated(tile.gap).start, *self._origin(tile)) for tile in tiles]
        white = partial(self._noise, corners, batch.shape[1])

        def restore(seen: Batch, noise: WhiteNoise) -> tuple[Tensor, Tensor]:
            mean = None
            if self.model.description.keeps_texture and self.model.description.gives_mean(sampler):
                bounds = [each.bounds[each.tile.gap] for each in inputs]
                mean = means_with_texture(self.model, seen, sampler.ensemble, bounds)
            return self.model.restore(seen, sampler, noise, mean)

        views = [self._view_of(each) for each in inputs]
        return list(restore_in_views(restore, batch, white, views))[: len(plan.quantities)]

    def _view_of(self, inputs: Inputs) -> View:
        """Return how the network sees a tile; for a gap, that depends on the slice before it."""
        if self.plan.images:
            return View(transposed=self._is_transposed(self.model, inputs, inputs.tile.gap))
        z = inputs.slices[CONDITION_OFFSETS.index(0)]
        return View(self.plan.inverts(z), self._is_transposed(self.model, inputs, z))

    def _is_transposed(self, model: RestorationModel, inputs: Inputs, z: int) -> bool:
        return z in inputs.along_columns and model.description.prefers_scans_along_rows

    def _between_neighbours(self, tile: Tile) -> Quantities:
        """Return a missing slice of a stack, interpolated between the nearest restored ones."""
        before, after = trusted_around(self.volume, tile.gap)
        first, second = (self._generate(self.read([tile._replace(gap=z)]))[0] for z in (before, after))
        position = (tile.gap - before) / max(after - before, 1)
        values = [torch.lerp(a, b, position) for a, b in zip(first, second, strict=True)]
        if self.plan.sampler.has_map:
            values[1] = values[1].hypot(interpolation_error(first[0][0], second[0][0]))
        return values

    def _with_real_slices(self, inputs: Inputs, generated: Quantities) -> Quantities:
        """Put the real slices of a tile, as the denoising step leaves them, around the generated ones."""
        grid = self.grid.z
        gap = inputs.tile.gap
        pieces = []
        for z in grid.restored(gap):
            real = grid.real(z)
            if real is not None:
                pieces.append(self._real_slice(inputs, real))
            elif z == grid.generated(gap).start:
                pieces.append(generated)
        return pieces[0] if len(pieces) == 1 else [torch.cat(each) for each in zip(*pieces, strict=False)]

    def _real_slice(self, inputs: Inputs, z: int) -> Quantities:
        """Return a real slice with its share of the denoising, and the uncertainty of that."""
        sampler = self.plan.sampler
        if not self.plan.replaces(z):
            image = self._denoised(inputs, z)[0][None]  # the assembly copies the measured slice over it
            return [image, self._with_filling_error(torch.zeros_like(image), inputs, z)]
        if sampler.draws and not self._denoiser.description.mean_only:
            image, error = self._with_neighbours(self._denoiser, inputs, z)
        else:
            image, error = (quantity[None] for quantity in self._denoised(inputs, z))
        share = self.plan.replaced_share(z)
        if share < 1:
            measured = inputs.images[z][None]
            error = at_strength(error, measured - image, share, sampler.uncertainty)
            image = torch.lerp(measured, image, share)
        return [image, self._with_filling_error(error, inputs, z)]

    def _with_filling_error(self, error: Tensor, inputs: Inputs, z: int) -> Tensor:
        return error.hypot(self._filling_error(inputs, z)) if self.plan.sampler.has_map else error

    def _filling_error(self, inputs: Inputs, z: int) -> Tensor:
        """Return the error of what was filled in of a slice; 0 unless the tile has both its neighbours."""
        image = inputs.images[z]
        nearby = self._stack(z) if self.plan.images else inputs.slices
        earlier = [n for n in nearby if n < z]
        later = [n for n in nearby if n > z]
        if not (earlier and later):
            return torch.zeros_like(image)
        return filling_error(inputs.images[max(earlier)], image, inputs.images[min(later)])

    @cached_property
    def _denoiser(self) -> RestorationModel:
        return load_denoiser(self.plan, self.model)

    @cached_property
    def _keeps_texture(self) -> bool:
        if self.plan.denoiser:  # which is not loaded here, on a thread that only reads
            return read_description(model_folder(self.plan.denoiser)).keeps_texture
        return self.model.description.keeps_texture

    @cached_property
    def _shows_removed(self) -> bool:
        """Whether the network judges what the denoiser removed; a lab's own one is taken at its word."""
        own = self.plan.denoiser and self._denoiser.description.input_noise is not None
        return self.model.description.sees_removed and not own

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

    def _sides(self, tile: Tile) -> Box:
        return tuple(slice(at, at + n) for at, n in zip(self._origin(tile), self._shape, strict=True))

    def _upload(self, array: NDArray[Any]) -> Tensor:
        return upload(array, self.model.working_device)

    def _read(self, tile: Tile) -> Inputs:
        plan = self.plan
        volume = self._scaled
        grid = self.grid.z
        origin = self._origin(tile)

        def read_slice(z: int) -> tuple[Tensor, bool]:
            (pixels,) = read_image(volume, z, origin, self._shape, plan.scale)
            image = self._upload(pixels)
            if plan.corrects(z):
                image = self._without_flicker(image, z, origin)
            return image, is_scanned_along_columns(pixels)

        def brightness(z: int) -> Brightness:
            return local_brightness(self._scaled, z, origin, self._shape, self.model.working_device)

        numbers: Sequence[int] = [tile.gap]
        if isinstance(grid, SliceGrid):
            numbers = grid.around(tile.gap)
        elif plan.context:
            numbers = context_slices(tile.gap, plan.slices, volume.facts.missing)
        stacks = (self._stack(z) if plan.images or plan.denoised_share(z) else [z] for z in numbers)
        read = {z: self.recent.get(("image", z, origin), partial(read_slice, z)) for z in chain(*stacks)}
        images = {z: image for z, (image, _) in read.items()}
        along_columns = {z for z, (_, is_along_columns) in read.items() if is_along_columns}
        matched = [] if plan.images or any(map(plan.corrects, numbers)) else numbers
        fields = [self.recent.get(("brightness", z, origin), partial(brightness, z)) for z in matched]
        if fields and self.model.description.corrects_slices and shows_surface(fields):
            fields = []
        return Inputs(tile, numbers, images, fields, self._noise_bounds(tile, numbers), along_columns)

    def _noise_bounds(self, tile: Tile, slices: Sequence[int]) -> dict[int, NoiseBound | None]:
        """Return the bounds of the noise of those slices that are denoised, if their texture is kept."""
        if not self._keeps_texture:
            return {}
        bounds: NoiseBounds = self.recent.get("noise bounds", NoiseBounds)
        denoised = [z for z in slices if self.plan.images or self.plan.denoised_share(z)]
        return {z: bounds.around(self._scaled, z, self._sides(tile)) for z in denoised}

    def _without_flicker(self, pixels: Tensor, z: int, origin: tuple[int, int]) -> Tensor:
        means = [
            self.recent.get(("cells", n, origin), partial(cell_means, self._scaled, n, origin, self._shape))
            for n in reference_slices(z, self.plan.slices)
        ]
        excess = flicker(self.volume, means)
        if not excess.any():
            return pixels
        return pixels - upsample(excess, CELL, among_cells(origin, self._shape), pixels.device)

    def _stack(self, z: int) -> list[int]:
        """Return a slice, followed by those that it is denoised with."""
        return stack_slices(self.volume, z) if self.plan.denoising.neighbours else [z]

    def _denoised(self, inputs: Inputs, z: int) -> Quantities:
        """Return a slice as the network sees it, denoised as far as the plan says, and the error of that."""
        image = inputs.images[z]
        plan = self.plan
        share = plan.denoised_share(z)
        if not share:
            return [image, image.new_zeros(()).expand_as(image)]

        def denoise() -> Quantities:
            view, stack = self._seen_by(self._denoiser, inputs, z)
            bound = inputs.bounds.get(z)
            quantities = denoise_in_part(self._denoiser, stack, bound, share, plan.sampler.uncertainty)
            return [view.of_map(each) for each in quantities]

        return list(self.recent.get(("denoised", z, self._origin(inputs.tile), share), denoise))

    def _matched(self, inputs: Inputs) -> tuple[Tensor, BrightnessMatch | None]:
        """Return the condition (C, H, W) of a tile, and how its brightness was matched."""
        box = self._sides(inputs.tile)
        shares = None if self.plan.images else stand_ins(self.plan, self.volume, inputs.slices, box)

        def whole(slices: list[Tensor]) -> list[Tensor]:
            return slices if shares is None else list((self._upload(shares) * torch.stack(slices)).sum(1))

        slices = whole([self._denoised(inputs, z)[0] for z in inputs.slices])
        matched = match_brightness(slices, inputs.brightness) if inputs.brightness else None
        condition, match = matched or (torch.stack(slices), None)
        if self._shows_removed and (self.batch > 1 or any(map(self.plan.denoised_share, inputs.slices))):
            measured = whole([inputs.images[z] for z in inputs.slices])
            condition = torch.cat([condition, torch.stack(measured) - torch.stack(slices)])
        return condition, match

    def _with_neighbours(self, model: RestorationModel, inputs: Inputs, z: int) -> Quantities:
        view, stack = self._seen_by(model, inputs, z)
        white = view.of_noise(partial(self._noise, [(z, *self._origin(inputs.tile))], 1))
        images = restore_with_neighbours(model, stack, inputs.bounds.get(z), self.plan.sampler, white)
        return [view.of_map(image)[None] for image in images]

    def _seen_by(self, denoiser: RestorationModel, inputs: Inputs, z: int) -> tuple[View, Tensor]:
        """Return a denoiser's view of a slice, and in that view the slice and those it is denoised with."""
        view = View(transposed=self._is_transposed(denoiser, inputs, z))
        return view, view.of_image(torch.stack([inputs.images[n] for n in self._stack(z)]))

    def _windowed(self, tile: Tile, quantities: Sequence[Tensor]) -> Part:
        """Crop the quantities (D, H, W) of a tile to its support, and weight them with its window."""
        grid = self.grid
        box = support(self.grid, tile)

        def window() -> Tensor:
            return self._upload(grid.y.window(tile.row))[:, None] * self._upload(grid.x.window(tile.column))

        weights: Tensor = self.recent.get(("window", tile.row, tile.column), window)
        windowed = weights.new_empty((len(quantities), *shape_of(box)))
        for values, out in zip(quantities, windowed, strict=True):
            torch.mul(values[:, *relative_to(box[1:], self._sides(tile))], weights, out=out)
        return Part(box, windowed)

    def _noise(self, origins: list[tuple[int, int, int]], depth: int, sample: int, step: int) -> Tensor:
        """Return the noise of tiles (N, D, H, W), cut from the global field."""
        seed = self.plan.sampler.seed
        device = self.model.device
        shape = (depth, *self._shape)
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
    pool = ThreadPoolExecutor(count, "tiles")
    barrier = threading.Barrier(count)

    def begin() -> None:
        torch.get_num_threads()  # a thread's first call sets its number to the common one
        barrier.wait()
        torch.set_num_threads(1)

    common = torch.get_num_threads()
    for started in [pool.submit(begin) for _ in range(count)]:
        started.result()
    torch.set_num_threads(common)  # for this thread and new ones; the others keep theirs
    return pool
