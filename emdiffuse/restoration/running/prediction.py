"""Evaluate the model on a batch of tiles.

A batch holds tiles of equal depth and is padded to its full size, so that the rounding of a tile does not
depend on which others it is computed with.

Slices arrive scaled to [-1, 1] by their own intensity range. Networks imported from the original publication
expect the authors' scaling instead, the *published range*, to which they are converted here.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
import torch
from torch import Tensor

from emdiffuse.core.batch import Batch
from emdiffuse.models.inference import SampleNoiseSource, blend_with_scan
from emdiffuse.restoration.corrections.denoising import restore_bounded
from emdiffuse.restoration.inputs.noise import tile_noise
from emdiffuse.restoration.inputs.views import NetworkView, restore_in_views
from emdiffuse.restoration.running.prepared import SliceEstimate, SliceSource, TileSlices


class ModelInput(NamedTuple):
    """The network's input for one tile.

    * slices: the slices that it was made from.
    * condition: the channels (C, H, W) that the network is conditioned on.
    * view: whether the network sees them inverted or transposed.
    """

    slices: TileSlices
    condition: Tensor
    view: NetworkView


def predict(source: SliceSource, inputs: Sequence[ModelInput], batch_size: int) -> list[SliceEstimate]:
    """Return the model's estimate for each tile."""
    model = source.model
    sampler = source.plan.sampler
    if source.plan.published_range:
        inputs = [_in_published_range(model_input) for model_input in inputs]

    # Pad the batch to its full size, and cut the noise of each tile from the global field.
    padded = [*inputs] + [inputs[-1]] * (batch_size - len(inputs))
    tiles = [model_input.slices for model_input in padded]
    batch = make_batch(source, padded)
    corners = [(source.grid.z.generated(slices.tile.gap).start, *slices.origin) for slices in tiles]
    white_noise = tile_noise(sampler.seed, corners, (batch.shape[1], *source.shape), model.device)

    def restore(oriented: Batch, noise: SampleNoiseSource) -> tuple[Tensor, Tensor]:
        if not source.plan.images:
            return model.restore(oriented, sampler, noise)
        typicals = (slices.typical_cell(slices.tile.gap) for slices in tiles)
        restored, deviation = restore_bounded(model, oriented, noise, sampler, typicals)
        scans = oriented.condition[:, model.description.context, None]
        return blend_with_scan(scans, restored, deviation, source.plan.image_weight, sampler.uncertainty)

    values, deviations = restore_in_views(
        restore, batch, white_noise, [model_input.view for model_input in padded]
    )
    estimates = [SliceEstimate(values[n], deviations[n]) for n in range(len(inputs))]
    if source.plan.published_range:
        pairs = zip(estimates, tiles, strict=False)  # without the padding
        return [_from_published_range(estimate, slices) for estimate, slices in pairs]
    return estimates


def _in_published_range(model_input: ModelInput) -> ModelInput:
    source = model_input.slices.source
    centres = [source.grid.z.centre(z) for z in model_input.slices.numbers]
    gain, offset = source.upload(source.published_map(centres))
    return model_input._replace(condition=model_input.condition * gain + offset)


def _from_published_range(estimate: SliceEstimate, slices: TileSlices) -> SliceEstimate:
    source = slices.source
    gain, offset = source.upload(source.published_map(source.grid.z.generated(slices.tile.gap)))
    return SliceEstimate((estimate.values - offset) / gain, estimate.deviation / gain)


def make_batch(source: SliceSource, inputs: Sequence[ModelInput]) -> Batch:
    """Return the conditions of tiles together with the geometry of their gaps."""
    grid = source.grid.z
    gaps = [model_input.slices.tile.gap for model_input in inputs]
    conditions = [model_input.condition for model_input in inputs]
    condition = torch.stack(conditions) if len(inputs) > 1 else conditions[0][None]
    positions = source.upload(np.stack([grid.positions(gap) for gap in gaps]))
    geometry = np.array([[grid.width(gap), grid.relative_thickness(gap)] for gap in gaps], np.float32)
    factor, thickness = source.upload(geometry.T)
    return Batch(condition, positions, factor, thickness)
