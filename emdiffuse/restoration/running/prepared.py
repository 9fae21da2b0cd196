"""The source of prepared slices: the input of a tile, scaled, without flicker, and denoised on request.

* Slices are (y, x), scaled to [-1, 1], on the model's working device. The *origin* of a tile is its first row
  and column.
* *Flicker* is the jump in brightness from one slice to the next.
* The *verdicts* on a slice say how far each pixel is denoised and trusted; see `corrections.trust`.
* *Erased* tissue is what a denoiser has removed beyond the noise; see `corrections.dense_tissue`.
* `SliceSource.read` runs no network, so that other threads can read ahead for a GPU. The denoiser runs when
  `TileSlices` are asked for a denoised slice.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from fractions import Fraction
from functools import cached_property, partial
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.config import Tiling
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.boxes import Box, expand, shape_of
from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.core.tiles import BlockGrid, Tile
from emdiffuse.imaging.noise import is_scanned_along_columns
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.devices import upload
from emdiffuse.models.inference import RestorationModel, blend_with_scan
from emdiffuse.models.neighbours.bands import cached_bands
from emdiffuse.restoration.corrections.denoising import (
    NoisyStack,
    denoise_partially,
    load_denoiser,
    restore_with_neighbours,
)
from emdiffuse.restoration.corrections.dense_tissue import TypicalCell
from emdiffuse.restoration.corrections.exposure import LocalExposure, local_exposure
from emdiffuse.restoration.corrections.filled_in import filling_error
from emdiffuse.restoration.corrections.local_flicker import LocalFlicker, local_flicker
from emdiffuse.restoration.corrections.margins import substitution_weights, unmeasured_mask
from emdiffuse.restoration.corrections.particles import Particles, find_particles
from emdiffuse.restoration.corrections.shares import PixelVerdicts
from emdiffuse.restoration.inputs.conditions import denoising_slices, read_image
from emdiffuse.restoration.inputs.noise import tile_noise
from emdiffuse.restoration.inputs.views import NetworkView
from emdiffuse.restoration.plans.footprint import CARRIED_SLICES, tiles_per_region
from emdiffuse.restoration.plans.plan import Plan, with_matched_ranges
from emdiffuse.restoration.plans.tile_size import fit_tiling
from emdiffuse.restoration.running.removal_probes import MAX_CACHED_BLOCKS, RemovalProbes
from emdiffuse.runtime.threads import ThreadSafeCache
from emdiffuse.stores.context import context_slices
from emdiffuse.stores.intensity import to_published_range
from emdiffuse.stores.record import cell_statistics
from emdiffuse.stores.volume import Volume

Origin = tuple[int, int]
CACHE_ENTRIES_PER_TILE = 57
"""Slices, spectra and measurements that are cached for one tile; a gap between noisy slices uses about 49."""
CACHE_ENTRIES_PER_THREAD = 5
"""Further entries for each thread, as each works on a gap of its own."""


class SliceEstimate(NamedTuple):
    """Restored slices (D, H, W), and their standard deviation, which only an uncertainty map uses."""

    values: Tensor
    deviation: Tensor

    @classmethod
    def without_error(cls, values: Tensor) -> SliceEstimate:
        """Return values with a deviation of zero."""
        return cls(values, values.new_zeros(()).expand_as(values))

    def with_error(self, error: Tensor) -> SliceEstimate:
        """Return the estimate with a further, independent error."""
        return SliceEstimate(self.values, self.deviation.hypot(error))


class DenoisedSlice(NamedTuple):
    """A slice as the network for gaps sees it, and any `erased` tissue (y, x) that is added afterwards."""

    estimate: SliceEstimate
    erased: Tensor | None


class SliceCache:
    """The values that the tiles of one restoration reuse.

    `recent` holds slices, spectra and measurements, under keys that begin with their kind.
    """

    def __init__(self, grid: BlockGrid, threads: int) -> None:
        self.recent: ThreadSafeCache[Any] = ThreadSafeCache(
            CACHE_ENTRIES_PER_TILE + CACHE_ENTRIES_PER_THREAD * threads
        )
        self.verdicts: ThreadSafeCache[PixelVerdicts] = ThreadSafeCache(self.recent.capacity)
        self.probes: ThreadSafeCache[TypicalCell] = ThreadSafeCache(MAX_CACHED_BLOCKS)
        self._carried: ThreadSafeCache[ThreadSafeCache[DenoisedSlice]] = ThreadSafeCache(
            tiles_per_region(grid)
        )

    def denoised(
        self, z: int, origin: Origin, hides_particles: bool, denoise: Callable[[], DenoisedSlice]
    ) -> DenoisedSlice:
        """Return a denoised slice, which is computed only if it is not cached.

        A worker visits every tile position (y, x) in its region of the volume before it moves on along z,
        where the next gap needs the same slices again. By then `recent` has evicted them, so the last few
        denoised slices are also kept for each position.
        """
        key = ("denoised", z, origin, hides_particles)
        carried = self._carried.get(origin, lambda: ThreadSafeCache(CARRIED_SLICES))
        denoised: DenoisedSlice = self.recent.get(key, partial(carried.get, key, denoise))
        return denoised


class SliceSource:
    """Reads the slices of a plan's tiles for a model."""

    def __init__(self, plan: Plan, volume: Volume, model: RestorationModel, cache: SliceCache) -> None:
        self.plan = plan
        self.volume = volume = replace(volume, record=cell_statistics(volume))
        self.model = model
        self.cache = cache
        self.recent = cache.recent
        self.grid = plan.grid
        self.shape = (self.grid.y.tile, self.grid.x.tile)
        self._scaled = with_matched_ranges(volume)

    def read(self, tile: Tile) -> TileSlices:
        """Read and measure all that a tile needs, and send it to the device."""
        origin = (self.grid.y.starts[tile.row], self.grid.x.starts[tile.column])
        yx_box = self._tile_box(origin)
        numbers = self._input_slice_numbers(tile)
        to_denoise = [z for z in numbers if self.plan.images or self.verdicts(z, origin).is_denoised]
        needed = set(numbers).union(*(self.with_neighbours(z) for z in to_denoise))

        images = {}
        along_columns = {}
        particles = {}
        for z in sorted(needed):
            read = partial(self._read_slice, z, yx_box)
            images[z], along_columns[z], found = self.recent.get(("image", z, origin), read)
            if found:
                particles[z] = found
        substitutions = [] if self.plan.images else self._substitutions(numbers, origin)
        exposure = None
        if self.plan.by_cell and not self.plan.published_range:
            exposure = local_exposure(self._scaled, numbers, yx_box, self.model.working_device)
        return TileSlices(
            self, tile, yx_box, numbers, images, along_columns, substitutions, exposure, particles
        )

    def verdicts(self, z: int, origin: Origin) -> PixelVerdicts:
        """Return the verdicts on a slice in a tile."""
        create_verdicts = partial(PixelVerdicts, self.plan, self.volume, z, self._tile_box(origin))
        return self.cache.verdicts.get((z, origin), create_verdicts)

    def with_neighbours(self, z: int) -> list[int]:
        """Return a slice, followed by those that it is denoised with."""
        return denoising_slices(self.volume, z) if self.plan.denoising.neighbours else [z]

    def typical_cell(self, z: int, yx_box: Box, view: NetworkView) -> TypicalCell | None:
        """Return what the denoiser typically removes around a tile. This runs it, so `read` must not."""
        if self.plan.denoising.distant_neighbours:  # with them, even the typical cell would lose tissue
            return self._probes.around([z], yx_box, view)
        if self.grid.y.count == self.grid.x.count == 1 and self._is_one_tile_by_default:
            return None  # the tile is its own probe
        slices = self.with_neighbours(z)
        if self.plan.context:
            slices = list(context_slices(z, self.plan.slices, self.volume.facts.missing))
        return self._probes.around(slices, yx_box, view)

    def published_map(self, positions: Iterable[Fraction | int]) -> NDArray[np.float32]:
        """Return the gain and the offset (2, N, 1, 1) to the published range, at positions along z."""
        scaling = self.plan.intensity.at([float(position) for position in positions])
        return to_published_range(scaling, self.volume.array.dtype)

    def upload(self, array: NDArray[Any]) -> Tensor:
        """Return an array on the device of the slices."""
        return upload(array, self.model.working_device)

    @cached_property
    def denoiser(self) -> RestorationModel:
        """The model that denoises the slices: the plan's denoiser, or else its model."""
        return load_denoiser(self.plan, self.model) if self.plan.denoiser else self.model

    @cached_property
    def denoiser_description(self) -> ModelDescription:
        """The description of the `denoiser`, without loading it."""
        if self.plan.denoiser:
            return read_description(model_folder(self.plan.denoiser))
        return self.model.description

    def _tile_box(self, origin: Origin) -> Box:
        return tuple(slice(start, start + length) for start, length in zip(origin, self.shape, strict=True))

    def _input_slice_numbers(self, tile: Tile) -> Sequence[int]:
        if isinstance(self.grid.z, SliceGrid):
            return self.grid.z.around(tile.gap)
        if self.plan.context:
            return context_slices(tile.gap, self.plan.slices, self.volume.facts.missing)
        return [tile.gap]

    @cached_property
    def _is_one_tile_by_default(self) -> bool:
        _, height, width = self.plan.shape
        tiling = fit_tiling(Tiling(fit=True), (height, width), self.model.description.network)
        return height <= tiling.tile and width <= (tiling.width or tiling.tile)

    @cached_property
    def _probes(self) -> RemovalProbes:
        plan = self.plan

        def read(z: int, yx_box: Box) -> NDArray[np.float32]:
            pixels = self._read_pixels(z, yx_box)
            if plan.images and plan.published_range:
                gain, offset = self.published_map([z])[:, 0]
                pixels = pixels * gain + offset
            return pixels

        is_one_tile = self._is_one_tile_by_default
        return RemovalProbes(
            self.denoiser, plan.shape[1:], read, is_one_tile, plan.sampler, self.cache.probes
        )

    def _read_slice(self, z: int, yx_box: Box) -> tuple[Tensor, bool, Particles | None]:
        """Return a slice, whether it was scanned along its columns, and its particles."""
        pixels = self._read_pixels(z, yx_box)
        particles = find_particles(pixels, self.model.working_device, self.plan.scale)
        return self.upload(pixels), is_scanned_along_columns(pixels), particles

    def _read_pixels(self, z: int, yx_box: Box) -> NDArray[np.float32]:
        plan = self.plan
        rows, columns = yx_box
        height, width = shape_of(yx_box)
        origin = rows.start, columns.start
        pixels: NDArray[np.float32]
        (pixels,) = read_image(self._scaled, z, origin, (height, width), plan.scale, hides_fill=plan.images)
        if cell_flicker := self.flicker_around(z, yx_box):
            pixels += cell_flicker.correction(pixels, np.r_[rows], np.r_[columns])
        return pixels

    def flicker_around(self, z: int, yx_box: Box) -> LocalFlicker | None:
        """Return the local flicker that is removed from a box of a slice."""
        inside = expand(yx_box, 0, self.plan.shape[1:])  # a tile may overhang the slice
        return local_flicker(self.plan, self._scaled, z, inside)

    def _substitutions(self, numbers: Sequence[int], origin: Origin) -> list[Tensor]:
        """Return the `substitution_weights` that fill each slice's unmeasured pixels from the others."""
        masks = []
        for z in numbers:
            find = partial(unmeasured_mask, self.plan, self.volume, z, self._tile_box(origin))
            masks.append(self.recent.get(("lacking", z, origin), find))
        return [self.upload(array) for array in substitution_weights(numbers, masks)]


@dataclass(frozen=True)
class TileSlices:
    """The input of one tile, which covers the rows and columns `yx_box`.

    * numbers: the slices that the model sees.
    * images: these slices, and those that they are denoised with.
    * along_columns: whether each image was scanned along its columns.
    * stand_ins: how the unmeasured pixels of each are filled from the others; see
      `margins.substitution_weights`.
    * exposure: the local range in which the model sees them, unless it is that of the whole slices.
    * particles: those of the images that have any; see `corrections.particles`.
    * hides_particles: whether this is the input of the second pass, in which they are clipped.
    """

    source: SliceSource
    tile: Tile
    yx_box: Box
    numbers: Sequence[int]
    images: dict[int, Tensor]
    along_columns: dict[int, bool]
    stand_ins: list[Tensor]
    exposure: LocalExposure | None
    particles: dict[int, Particles]
    hides_particles: bool = False

    @property
    def origin(self) -> Origin:
        """The first row and column."""
        return self.yx_box[0].start, self.yx_box[1].start

    def without_particles(self) -> TileSlices:
        """Return the same input with its particles hidden."""
        hidden = {z: particles.hide(self.images[z]) for z, particles in self.particles.items()}
        return replace(self, images=self.images | hidden, particles={}, hides_particles=True)

    def verdicts(self, z: int) -> PixelVerdicts:
        """Return the verdicts on a slice."""
        return self.source.verdicts(z, self.origin)

    def typical_cell(self, z: int) -> TypicalCell | None:
        """Return what the denoiser typically removes from a slice; None if the tile shows all of it."""
        return self.source.typical_cell(z, self.yx_box, self._denoiser_view(z))

    def is_transposed(self, z: int, model: RestorationModel) -> bool:
        """Return whether a slice is transposed for a model, so that its scan lines become rows."""
        return self.along_columns[z] and model.description.prefers_scans_along_rows

    def stack_and_fill(self, images: list[Tensor]) -> Tensor:
        """Stack one image for each slice that the model sees, and fill in their unmeasured pixels."""
        stack = torch.stack(images)
        if self.stand_ins:
            pixels, patterns, weights = self.stand_ins
            flat = stack.flatten(1)
            # The weights of the pixels are (target slice, source slice, pixel); sum over the sources.
            flat[:, pixels] = (weights[:, :, patterns.long()] * flat[:, pixels]).sum(1)
        return stack

    def denoised(self, z: int) -> SliceEstimate:
        """Return a slice as the network for gaps sees it, denoised as far as its verdicts say."""
        return self._denoised(z).estimate

    def erased(self, z: int) -> Tensor | None:
        """Return the tissue (y, x) that a thick slice still lacks after denoising."""
        return self._denoised(z).erased

    def _denoised(self, z: int) -> DenoisedSlice:
        source = self.source
        if not self.verdicts(z).is_denoised:
            return DenoisedSlice(SliceEstimate.without_error(self.images[z][None]), None)

        def denoise() -> DenoisedSlice:
            view, stack = self._denoiser_input(z)
            uncertainty = source.plan.sampler.uncertainty
            weight = view.convert_map(source.upload(self.verdicts(z).denoised_weight()))
            image, error, tissue = denoise_partially(source.denoiser, stack, weight, uncertainty)
            deviation = view.convert_map(error)[None]
            if source.grid.z.thick:  # the network would smooth most of the tissue away again
                estimate = SliceEstimate(view.convert_image(image)[None], deviation)
                return DenoisedSlice(estimate, view.convert_image(tissue))
            return DenoisedSlice(SliceEstimate(view.convert_image(image + tissue)[None], deviation), None)

        return source.cache.denoised(z, self.origin, self.hides_particles, denoise)

    def restored(self, z: int) -> SliceEstimate:
        """Return a slice as the denoiser restores it with the plan's sampler."""
        denoiser = self.source.denoiser
        sampler = self.source.plan.sampler
        view, stack = self._denoiser_input(z)
        white_noise = tile_noise(sampler.seed, [(z, *self.origin)], (1, *self.source.shape), denoiser.device)
        image, error = restore_with_neighbours(denoiser, stack, sampler, view.convert_noise(white_noise))
        weight = self.source.plan.image_weight
        image, error = blend_with_scan(stack.slices[0], image, error, weight, sampler.uncertainty)
        return SliceEstimate(view.convert_image(image)[None], view.convert_map(error)[None])

    def filling_error(self, z: int) -> Tensor:
        """Return the error of the filled-in parts of a slice; 0 unless the tile has both its neighbours."""
        nearby = self.source.with_neighbours(z) if self.source.plan.images else self.numbers
        earlier = [n for n in nearby if n < z]
        later = [n for n in nearby if n > z]
        if not (earlier and later):
            return torch.zeros_like(self.images[z])
        return filling_error(self.images[max(earlier)], self.images[z], self.images[min(later)])

    def _denoiser_view(self, z: int) -> NetworkView:
        return NetworkView(transposed=self.is_transposed(z, self.source.denoiser))

    def _denoiser_input(self, z: int) -> tuple[NetworkView, NoisyStack]:
        """Return the denoiser's view of a slice, and the slice with its neighbours in that view."""
        view = self._denoiser_view(z)
        numbers = self.source.with_neighbours(z)
        stack = view.convert_image(torch.stack([self.images[n] for n in numbers]))
        if len(numbers) == 1:
            return view, NoisyStack(stack, None, self.typical_cell(z))

        bands = cached_bands(tuple(stack.shape[1:]), stack.device)
        spectra = []
        for n, image in zip(numbers, stack.split(1), strict=True):
            key = ("spectrum", n, self.origin, view, self.hides_particles)
            spectra.append(self.source.recent.get(key, partial(bands.spectra, image)))
        return view, NoisyStack(stack, torch.cat(spectra), self.typical_cell(z))
