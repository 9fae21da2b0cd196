"""Evaluate the model on a batch of tiles.

A batch holds tiles of equal depth and is padded to its full size, so that the rounding of a tile does not
depend on which others it is computed with.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from fractions import Fraction
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from emdiffuse.core.batch import Batch
from emdiffuse.models.inference import WhiteNoise
from emdiffuse.restoration.corrections.denoising import means_with_texture
from emdiffuse.restoration.running.noise import tile_noise
from emdiffuse.restoration.running.prepared import Estimate, SliceSource, TileSlices
from emdiffuse.restoration.running.views import View, restore_in_views
from emdiffuse.stores.intensity import to_published_range


class ModelInput(NamedTuple):
    """The condition (C, H, W) that was made from the slices of a tile, and the view in which it is shown."""

    slices: TileSlices
    condition: Tensor
    view: View


def predict(source: SliceSource, inputs: Sequence[ModelInput], batch_size: int) -> list[Estimate]:
    """Return the model's estimate for each tile."""
    model = source.model
    sampler = source.plan.sampler
    if source.plan.published_range:
        inputs = list(map(_in_published_range, inputs))
    padded = [*inputs] + [inputs[-1]] * (batch_size - len(inputs))
    tiles = [each.slices for each in padded]
    batch = batch_of(source, padded)
    corners = [(source.grid.z.generated(each.tile.gap).start, *each.origin) for each in tiles]
    white = tile_noise(sampler.seed, corners, (batch.shape[1], *source.shape), model.device)

    def restore(seen: Batch, noise: WhiteNoise) -> tuple[Tensor, Tensor]:
        mean = None
        # Dense texture returns to the mean first, because the samples and the map are derived from it.
        if model.description.keeps_texture and model.description.gives_mean(sampler):
            bounds = [each.bounds[each.tile.gap] for each in tiles]
            mean = means_with_texture(model, seen, sampler.ensemble, bounds)
        return model.restore(seen, sampler, noise, mean)

    values, deviations = restore_in_views(restore, batch, white, [each.view for each in padded])
    estimates = [Estimate(values[n], deviations[n]) for n in range(len(inputs))]
    if source.plan.published_range:
        return list(map(_in_range_of_result, estimates, tiles))
    return estimates


def _in_published_range(shown: ModelInput) -> ModelInput:
    grid = shown.slices.source.grid.z
    gain, offset = _to_published_range(shown.slices.source, map(grid.centre, shown.slices.numbers))
    return shown._replace(condition=shown.condition * gain + offset)


def _in_range_of_result(estimate: Estimate, slices: TileSlices) -> Estimate:
    gain, offset = _to_published_range(slices.source, slices.source.grid.z.generated(slices.tile.gap))
    return Estimate((estimate.values - offset) / gain, estimate.deviation / gain)


def _to_published_range(source: SliceSource, positions: Iterable[Fraction | int]) -> Tensor:
    """Return the gain and the offset, (2, N, 1, 1), at some positions along z in the result."""
    scaling = source.plan.intensity.at(map(float, positions))
    return source.upload(to_published_range(scaling, source.volume.array.dtype))


def batch_of(source: SliceSource, inputs: Sequence[ModelInput]) -> Batch:
    """Return the conditions of tiles together with the geometry of their gaps."""
    grid = source.grid.z
    gaps = [each.slices.tile.gap for each in inputs]
    conditions = [each.condition for each in inputs]
    condition = torch.stack(conditions) if len(inputs) > 1 else conditions[0][None]
    positions = source.upload(np.stack([grid.positions(gap) for gap in gaps]))
    geometry = np.array([[grid.width(gap), grid.thickness_of(gap)] for gap in gaps], np.float32)
    factor, thickness = source.upload(geometry.T)
    return Batch(condition, positions, factor, thickness)
