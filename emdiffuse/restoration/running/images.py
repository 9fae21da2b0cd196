"""Restore the tiles of images, or of the slices of a stack: denoising and super-resolution.

Here, `Tile.gap` is the number of the slice, since each image counts as a gap of its own (`ImageStack`).
"""

from collections.abc import Iterator, Sequence

import torch

from emdiffuse.core.tiles import Tile
from emdiffuse.restoration.corrections.filled_in import interpolation_error
from emdiffuse.restoration.inputs.conditions import nearest_trusted_slices
from emdiffuse.restoration.inputs.views import NetworkView
from emdiffuse.restoration.running.prediction import ModelInput, predict
from emdiffuse.restoration.running.prepared import SliceEstimate, SliceSource, TileSlices
from emdiffuse.restoration.running.second_pass import with_ground_from_second_pass


@with_ground_from_second_pass
def restore_images(
    source: SliceSource, tiles: Sequence[TileSlices], batch_size: int
) -> Iterator[SliceEstimate]:
    """Yield the restored image of each tile of a batch."""
    if source.plan.denoising.neighbours:
        estimates = [_denoise_with_neighbours(slices) for slices in tiles]
    else:
        estimates = predict(source, [_model_input(slices) for slices in tiles], batch_size)

    for slices, estimate in zip(tiles, estimates, strict=True):
        if slices.tile.gap in source.plan.missing:
            yield _interpolate_missing(source, slices.tile, batch_size)
        else:
            yield estimate


def _model_input(slices: TileSlices) -> ModelInput:
    condition = torch.stack([slices.images[z] for z in slices.numbers])
    transposed = slices.is_transposed(slices.tile.gap, slices.source.model)
    return ModelInput(slices, condition, NetworkView(transposed=transposed))


def _denoise_with_neighbours(slices: TileSlices) -> SliceEstimate:
    z = slices.tile.gap
    estimate = slices.restored(z)
    if slices.source.plan.sampler.has_map:
        return estimate.with_error(slices.filling_error(z))
    return estimate


def _interpolate_missing(source: SliceSource, tile: Tile, batch_size: int) -> SliceEstimate:
    """Return a missing slice of a stack, interpolated between the nearest restored ones."""
    before, after = nearest_trusted_slices(source.volume, tile.gap)
    (first,) = restore_images(source, [source.read(tile._replace(gap=before))], batch_size)
    (second,) = restore_images(source, [source.read(tile._replace(gap=after))], batch_size)
    position = (tile.gap - before) / max(after - before, 1)
    values = torch.lerp(first.values, second.values, position)
    if not source.plan.sampler.has_map:
        return SliceEstimate.without_error(values)
    deviation = torch.lerp(first.deviation, second.deviation, position)
    return SliceEstimate(values, deviation).with_error(interpolation_error(first.values[0], second.values[0]))
