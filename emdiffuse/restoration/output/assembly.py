"""Blend tiles and turn them into the outputs of a restoration, on the device that holds the tiles.

*Real* slices were measured, and a *gap* is the space between two of them. A *thick* real slice averages over
several output slices. Tiles are in *network units*, in which the intensity range of a slice is [-1, 1]. A
*fade* blends the result into a cheaper estimate, in empty regions or outside a tissue mask.

* Restored values are mapped back from [-1, 1], then rounded and clipped to the input's type. Real slices,
  fill and annotations are copied from the input (`passthrough`). The `margins` that are common to all nearby
  slices are 0.
* Thick slices are generated over their whole thickness. The result is corrected towards one that averages to
  the measured slices (`consistency`), or gets back some of their fine detail if they are noisy
  (`measured_detail`). This happens after blending, so tile borders do not show.
* Outside a tissue mask, the result fades to a cheap estimate, and the uncertainty to 0 (`tissue_border`).
* The uncertainty is float32. In real slices it is 0, unless a denoiser restored them or damage was filled in.
  The interval of a real slice is the slice itself.
* A voxel must have exactly the same value, whichever box is requested. Therefore only elementwise operations
  are used, each rounded on its own, and sums have a fixed order. float32 holds every stored type exactly.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property, lru_cache, reduce
from itertools import groupby
from typing import Any, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.boxes import Box, expand, intersect, overlaps, relative_to, shape_of
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.core.tiles import BlockGrid, Tile
from emdiffuse.models.devices import translate_device_errors, upload
from emdiffuse.models.filters import reproducible_gaussian, upsample_cells
from emdiffuse.restoration.corrections.consistency import smooth_profile
from emdiffuse.restoration.corrections.fades import Fade, Fades, pixel_weights
from emdiffuse.restoration.corrections.flicker import read_without_flicker
from emdiffuse.restoration.corrections.margins import common_margin_mask, unmeasured_mask
from emdiffuse.restoration.corrections.measured_detail import measured_detail
from emdiffuse.restoration.corrections.passthrough import PassthroughPixels
from emdiffuse.restoration.corrections.reach import (
    DETAIL_RADIUS,
    UNCERTAINTY_RADIUS,
    UNCERTAINTY_SIGMA,
    contributing_thick_slices,
    even_weights,
    with_even_neighbours,
    with_thick_slices,
)
from emdiffuse.restoration.corrections.shares import PixelVerdicts
from emdiffuse.restoration.corrections.tissue_border import read_enlarged_input
from emdiffuse.restoration.output.intervals import interval_bounds, uncertainty_floor
from emdiffuse.restoration.plans.plan import BOUND_OUTPUTS, REMOVED_OUTPUT, Plan, with_matched_ranges
from emdiffuse.stores.intensity import IntensityScaling
from emdiffuse.stores.volume import Volume

SLAB_DEPTH = 16
"""Number of slices that are assembled at a time, so that they stay in a CPU's cache."""
SMALLER_BATCH_ADVICE = "start again with a smaller `batch`, which resumes the work"
ReadSums = Callable[[int, Box], Tensor]
"""``read_sums(quantity, box)`` returns blended tiles (z, y, x) in network units, as a new tensor. Quantity 0
is the restored value, and quantity 1 its uncertainty."""


class TileValues(NamedTuple):
    """Windowed values (quantity, z, y, x) of one or more tiles, in a box of the restored volume."""

    box: Box
    values: Tensor


def blend_tiles(grid: BlockGrid, parts: Mapping[Tile, TileValues], quantity: int, box: Box) -> Tensor:
    """Return the sum of tiles in a box (z, y, x); their windows add up to one.

    `quantity` is an index into `Plan.quantities`. The order of the sum is fixed, and so is its rounding.
    """
    gaps = range(grid.z.gap_of(box[0].start), grid.z.gap_of(box[0].stop - 1) + 1)
    inside = (tile for tile in parts if tile.gap in gaps and overlaps(parts[tile].box, box))
    device = next((part.values.device for part in parts.values()), None)
    total = torch.zeros(shape_of(box), device=device)
    for tile in sorted(inside):
        part = parts[tile]
        overlap = intersect(part.box, box)
        total[relative_to(overlap, box)].add_(part.values[quantity][relative_to(overlap, part.box)])
    return total


@torch.inference_mode()
@translate_device_errors(SMALLER_BATCH_ADVICE)
def assemble(plan: Plan, volume: Volume, read_sums: ReadSums, name: str, box: Box) -> NDArray[Any]:
    """Return a box (z, y, x) of an output, in its final type.

    * volume: the plan's input.
    * read_sums: returns the blended tiles.
    * name: one of `Plan.outputs`, or `REMOVED_OUTPUT`.
    """
    assembly = _Assembly(plan, with_matched_ranges(volume), read_sums, box[1:])
    zs = box[0]
    result = np.empty(
        shape_of(box), np.float32 if name in ("uncertainty", REMOVED_OUTPUT) else volume.array.dtype
    )
    for start in range(zs.start, zs.stop, SLAB_DEPTH):
        result[start - zs.start :][:SLAB_DEPTH] = assembly.output(
            name, slice(start, min(start + SLAB_DEPTH, zs.stop))
        )

    # Blank the pixels that none of the nearby slices has imaged.
    for slices, group in groupby(_indices(zs), plan.grid.z.beside):
        nearby = range(max(slices[0] - 1, 0), min(slices[-1] + 2, plan.slices))
        unimaged = common_margin_mask(plan, volume, nearby, box[1:])
        if unimaged.any():
            for z in group:
                result[z - zs.start][unimaged] = 0
    return result


class _Assembly:
    """The outputs within `yx_box` (y, x). Methods take a range `zs` of output slices, and work in place."""

    def __init__(self, plan: Plan, volume: Volume, read_sums: ReadSums, yx_box: Box) -> None:
        self.plan = plan
        self.volume = volume
        self.read_sums = read_sums
        self.yx_box = yx_box
        self.grid = plan.grid.z
        self.passthrough = PassthroughPixels(plan, volume, yx_box)
        self._particles = lru_cache(maxsize=1)(self.passthrough.particles_of)
        self.fades = Fades.of(plan, volume, yx_box)
        self._residuals: dict[int, Tensor] = {}  # of the last range, as the next one shares some

    def output(self, name: str, zs: slice) -> NDArray[Any]:
        """Return slices of the output called `name`."""
        plan = self.plan
        dtype = self.volume.array.dtype
        if name == "uncertainty":
            return self.read_evened(self.uncertainty, zs).clamp_(min=0).cpu().numpy()
        values = self.read_evened(self.restored, zs)
        if plan.sampler.even:
            self._finish_evened(values, zs)
        restored = to_numpy(self._copy_particles(values, zs), dtype)
        if name == REMOVED_OUTPUT:
            return self.volume.array[(zs, *self.yx_box)].astype(np.float32) - restored.astype(np.float32)
        if name not in BOUND_OUTPUTS:
            return restored
        # What remains is the lower or the upper bound of the calibrated interval.
        assert plan.calibration is not None
        floor = uncertainty_floor(plan.intensity.at(_indices(zs)))
        bounds = interval_bounds(restored, self.uncertainty(zs).cpu().numpy(), plan.calibration.scale, floor)
        bound = torch.from_numpy(bounds[BOUND_OUTPUTS.index(name)].astype(np.float32))
        self.copy_unchanged(bound, zs)
        return to_numpy(self._copy_particles(bound, zs), dtype)

    def read_evened(self, read: Callable[[slice], Tensor], zs: slice) -> Tensor:
        """Return the slices that `read` gives for a range.

        With `sampler.even`, each real slice is replaced by an interpolation of the generated ones beside it.
        """
        if not self.plan.sampler.even:
            return read(zs)
        padded = with_even_neighbours(self.grid, zs)
        values = read(padded)
        for z in _indices(zs):
            terms = [(values[n - padded.start], weight) for n, weight in even_weights(self.grid, z).items()]
            if terms:
                (first, first_weight), (second, second_weight) = terms
                # The weights are powers of two, so the products are exact.
                torch.mul(first, first_weight, out=values[z - padded.start]).add_(second, alpha=second_weight)
        return values[relative_to((zs,), (padded,))]

    def restored(self, zs: slice) -> Tensor:
        """Return the rounded result, with the real slices as measured."""
        estimate = self._corrected_estimate(zs)
        # Outside the tissue mask, fade to the interpolated input.
        for slices, gap, weight in self._faded_runs(self.fades.border, estimate, zs):
            images = [
                _to_device_of(estimate, read_enlarged_input(self.plan, self.volume, z, self.yx_box))
                for z in slices
            ]
            estimate[gap].mul_(weight).add_(self._interpolate_gap(images, _indices(zs)[gap]).mul_(1 - weight))
        return self.copy_unchanged(round_to_dtype_(estimate, self.volume.array.dtype), zs)

    def uncertainty(self, zs: slice) -> Tensor:
        """Return the standard deviation, in intensities."""
        plan = self.plan
        box = (zs, *self.yx_box)
        if plan.sampler.smooths_map:
            padded = (zs, *expand(self.yx_box, UNCERTAINTY_RADIUS, plan.shape[1:]))
            values = self.read_sums(1, padded)
            for image in values:  # smooth the variance, not the standard deviation
                image.copy_(
                    reproducible_gaussian(image * image, UNCERTAINTY_SIGMA, UNCERTAINTY_RADIUS).sqrt_()
                )
            values = values[relative_to(box, padded)].contiguous()
        else:
            values = self.read_sums(1, box)

        # Fade it out where the result fades, and convert it to intensities.
        for fade in self.fades:
            for _, gap, weight in self._faded_runs(fade, values, zs):
                values[gap].mul_(weight)
        values *= _to_device_of(values, plan.intensity.at(_indices(zs)).span / 2)

        # Pixels that are copied from the input have no uncertainty.
        for slices, gap in self._computed_runs(zs):
            _, mask = self.passthrough.at(slices)
            if mask.any():
                values[gap].masked_fill_(upload(mask, values.device), 0)
        return values

    def copy_unchanged(self, values: Tensor, zs: slice) -> Tensor:
        """Copy real slices and the other pass-through pixels from the input."""
        for slices, gap in self._computed_runs(zs):
            _copy_where(values[gap], *self.passthrough.at(slices))
        self._copy_real_slices(values, zs)
        return values

    def _copy_particles(self, values: Tensor, zs: slice) -> Tensor:
        """Copy the particles of the nearest real slice. This comes last, as `even` would extrapolate them."""
        if isinstance(self.grid, SliceGrid):
            for z, image in zip(_indices(zs), values, strict=True):
                _copy_where(image, *self._particles(self.grid.nearest_present(z)))
        return values

    def _finish_evened(self, values: Tensor, zs: slice) -> None:
        """Round the real slices, which `read_evened` has interpolated, and copy their annotations."""
        for z, image in zip(_indices(zs), values, strict=True):
            real = self.grid.real(z)
            if real is not None:
                round_to_dtype_(image, self.volume.array.dtype)
                if annotations := self.volume.annotations:
                    _copy_where(image, self._read_slice(real), annotations.mask(real, *self.yx_box))

    def _estimate(self, zs: slice) -> Tensor:
        """Return the generated intensities, before rounding."""
        values = self.read_sums(0, (zs, *self.yx_box))
        # In empty regions, fade to the fallback.
        for slices, gap, weight in self._faded_runs(self.fades.empty, values, zs):
            images = values[gap]
            fallbacks = self._fallbacks(slices, _indices(zs)[gap], values)
            images += fallbacks.sub_(images).mul_(1 - weight)
        return to_intensities(values, self.plan.intensity.at(_indices(zs)))

    def _corrected_estimate(self, zs: slice) -> Tensor:
        """Return the estimate with what it gets back from the thick slices."""
        if self.plan.returned_detail:
            inner = relative_to(self.yx_box, self._surroundings.yx_box)
            return self._surroundings._consistent_estimate(zs)[:, *inner].contiguous()
        return self._consistent_estimate(zs) if self.plan.has_consistency else self._estimate(zs)

    @cached_property
    def _surroundings(self) -> _Assembly:
        """The assembly of all pixels on which the returned detail of this one depends."""
        yx_box = expand(self.yx_box, DETAIL_RADIUS, self.plan.shape[1:])
        return _Assembly(self.plan, self.volume, self.read_sums, yx_box)

    def _consistent_estimate(self, zs: slice) -> Tensor:
        """Return the estimate, corrected towards one that averages to the thick slices."""
        grid = self.grid
        assert isinstance(grid, SliceGrid)
        padded = with_thick_slices(grid, zs)
        values = self._estimate(padded)
        estimate = values[relative_to((zs,), (padded,))]
        correction = torch.zeros_like(estimate)

        # Spread the residual of each thick slice over the output slices nearby, by its profile.
        slices = contributing_thick_slices(grid, zs)
        new = [z for z in slices if z not in self._residuals]
        known = self._residuals | self._returned_residuals(new, values, padded.start)
        self._residuals = {z: known[z] for z in slices if z in known}
        for z, residual in self._residuals.items():
            start, fractions = smooth_profile(grid, z)
            reached = intersect((zs,), (slice(start, start + len(fractions)),))
            outputs = correction[relative_to(reached, (zs,))]
            fractions = fractions[reached[0].start - start :][: len(outputs), None, None]
            for part, factors in _in_batches(outputs, _to_device_of(outputs, fractions)):
                part.add_(factors * residual)
        return correction.add_(estimate)

    def _returned_residuals(self, slices: Sequence[int], values: Tensor, start: int) -> dict[int, Tensor]:
        """Return what is added back of each thick slice minus the average of its output slices, if anything.

        `values` are the output slices (z, y, x) from `start` on.
        """
        residuals = {}
        distrusted = {}
        for z in slices:
            consistency = self._pixel_verdicts(z).consistency()
            returns_detail = self.plan.returned_detail and consistency.min() < 1
            if consistency.any() or returns_detail:
                residual, average = self._residual(z, values, start)
                trust = _to_device_of(values, consistency)
                residuals[z] = residual * trust
                if returns_detail:
                    distrusted[z] = residual, average, trust.expand_as(residual)

        # Where a slice is not trusted, only some of its fine detail is returned.
        if distrusted and self.plan.returned_detail:
            stacks = map(torch.stack, zip(*distrusted.values(), strict=True))
            details: list[Tensor] = []
            for residual, average, trust in _in_batches(*stacks):
                details += measured_detail(residual, average, self.plan.returned_detail).mul_(1 - trust)
            for z, detail in zip(distrusted, details, strict=True):
                residuals[z].add_(detail)
        return residuals

    def _residual(self, z: int, values: Tensor, start: int) -> tuple[Tensor, Tensor]:
        """Return a thick slice minus the average of its output slices, and that average."""
        assert isinstance(self.grid, SliceGrid)
        first, weights = self.grid.integration_weights(z)
        section = values[first - start :][: len(weights)]
        average = reduce(torch.add, section * _to_device_of(section, weights[:, None, None]))
        measured = read_without_flicker(self.plan, self.volume, z, self.yx_box)
        residual = (_to_device_of(section, measured) - average).nan_to_num_(0)  # NaN would spread
        _, particles = self._particles(z)  # these are copied, and would cast a halo
        hidden = particles | unmeasured_mask(self.plan, self.volume, z, self.yx_box)
        if hidden.any():
            residual.masked_fill_(upload(hidden, section.device), 0)
        return residual, average

    def _faded_runs(
        self, fade: Fade | None, like: Tensor, zs: slice
    ) -> Iterator[tuple[Sequence[int], slice, Tensor]]:
        """Yield the `_computed_runs` that a fade changes, with the weight (y, x) of the result."""
        for slices, gap in self._computed_runs(zs):
            weights = pixel_weights(fade, slices, like.device)
            if weights is not None:
                yield slices, gap, weights

    def _fallbacks(self, slices: Sequence[int], generated: range, like: Tensor) -> Tensor:
        """Return what replaces the empty regions of the generated slices of a gap, in network units.

        An image is replaced by its block means. A gap gets the interpolation of the two `slices` around it,
        each of which is replaced by its block means as far as it is denoised. `like` gives the device.
        """
        empty = self.fades.empty
        assert empty is not None
        if isinstance(self.grid, ImageStack):
            return upsample_cells(empty.analyse(slices[0]).means, empty.size, empty.yx_box, like.device)[None]
        images = []
        for z in slices:
            analysis = empty.analyse(z)
            image = _to_device_of(like, analysis.pixels)[empty.yx_box]
            denoised = self._pixel_verdicts(z).denoised_weight()
            if denoised.any():
                weight = _to_device_of(like, denoised)
                means = upsample_cells(analysis.means, empty.size, empty.yx_box, like.device)
                image = image * (1 - weight) + means * weight
            images.append(image)
        return self._interpolate_gap(images, generated)

    def _interpolate_gap(self, images: Sequence[Tensor], generated: range) -> Tensor:
        """Return the slices of a gap, interpolated between the two images beside it; or the one image."""
        if isinstance(self.grid, ImageStack):
            return images[0][None].clone()
        before, after = images
        fractions = np.clip([float(self.grid.position(self.grid.gap_of(z), z)) for z in generated], 0, 1)
        return ((after - before) * _to_device_of(before, fractions)[:, None, None]).add_(before)

    def _computed_runs(self, zs: slice) -> Iterator[tuple[Sequence[int], slice]]:
        """Yield each run of consecutive output slices that are generated or denoised within one gap.

        A run is given by the numbers of the real slices around the gap, and its range relative to `zs.start`.
        """
        generated = (
            z for z in _indices(zs) if (real := self.grid.real(z)) is None or self.plan.replaces(real)
        )
        for slices, group in groupby(generated, self.grid.beside):
            members = list(group)
            yield slices, slice(members[0] - zs.start, members[-1] + 1 - zs.start)

    def _copy_real_slices(self, values: Tensor, zs: slice) -> None:
        """Copy the real slices into `values`; of a denoised slice, only the pixels that stay."""
        for z, image in zip(_indices(zs), values, strict=True):
            real = self.grid.real(z)
            if real is None:
                continue
            if self.plan.replaces(real):
                pixels = PassthroughPixels(self.plan, self.volume, self.yx_box, denoised=True)
                plane, passes_through = pixels.at([real])
                _copy_where(
                    image, plane, passes_through | (self._pixel_verdicts(real).replaced_weight() == 0)
                )
            else:
                image.copy_(_to_device_of(values, self._read_slice(real)))

    def _pixel_verdicts(self, z: int) -> PixelVerdicts:
        return PixelVerdicts(self.plan, self.volume, z, self.yx_box)

    def _read_slice(self, z: int) -> NDArray[Any]:
        return self.volume.array[(slice(z, z + 1), *self.yx_box)][0]


def _indices(side: slice) -> range:
    return range(side.start, side.stop)


def _in_batches(*stacks: Tensor) -> Iterator[tuple[Tensor, ...]]:
    """Yield stacks whole for a GPU, which wants few calls, and slice by slice for a CPU's cache."""
    step = 1 if stacks[0].is_cpu else len(stacks[0])
    return zip(*(stack.split(step) for stack in stacks), strict=True)


def _to_device_of(tensor: Tensor, array: NDArray[Any]) -> Tensor:
    """Return an array as a float32 tensor on the device of another."""
    return upload(np.asarray(array, np.float32), tensor.device)


def _copy_where(images: Tensor, plane: NDArray[Any], mask: NDArray[np.bool_]) -> None:
    """Copy the masked pixels of a plane (y, x) into images (..., y, x)."""
    if mask.any():
        images.copy_(torch.where(upload(mask, images.device), _to_device_of(images, plane), images))


def to_intensities(values: Tensor, scaling: IntensityScaling) -> Tensor:
    """Map slices (z, y, x) from network units to intensities in place."""
    linear_maps = np.stack([scaling.sign * scaling.span / 2, scaling.low]).reshape(2, -1, 1, 1)
    gains, lows = _to_device_of(values, linear_maps)
    for images, gain, low in _in_batches(values, gains, lows):
        images.add_(scaling.sign).mul_(gain).add_(low)
    return values


def round_to_dtype_(values: Tensor, dtype: np.dtype[Any]) -> Tensor:
    """Round and clip values in place to those that an integer type can hold."""
    if dtype.kind == "f":
        return values
    return values.round_().clamp_(np.iinfo(dtype).min, np.iinfo(dtype).max)


def to_numpy(values: Tensor, dtype: np.dtype[Any]) -> NDArray[Any]:
    """Return rounded values as an array; they leave the device in their final type."""
    if dtype == np.uint16:  # not every device supports this type, so its bits travel as int16
        return values.to(torch.int32).to(torch.int16).cpu().numpy().view(np.uint16)
    if dtype == np.uint8:  # a CPU converts floats to bytes much faster in two steps
        values = values.to(torch.int16)
    return values.to(getattr(torch, dtype.name)).cpu().numpy()
