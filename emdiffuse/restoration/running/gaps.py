"""Restore the tiles of the gaps between measured slices: isotropic reconstruction.

The model generates the slices of a gap from the four measured slices around it, whose indices in the input
are `TileSlices.numbers`. These may first be denoised, stretched to their local intensity range (`exposure`),
and freed of local *flicker*, the jumps in brightness from slice to slice. Afterwards, the stretch is undone,
and the flicker is put back as far as the plan keeps it.
"""

from collections.abc import Iterator, Sequence

import numpy as np
import torch
from numpy.typing import ArrayLike

from emdiffuse.core.batch import Batch, cubic_interpolation, linear_interpolation
from emdiffuse.core.slice_grid import CONDITION_OFFSETS, SliceGrid
from emdiffuse.models.inference import uncertainty_of_blend
from emdiffuse.restoration.corrections.consistency import smooth_profile
from emdiffuse.restoration.corrections.exposure import LocalExposure
from emdiffuse.restoration.corrections.faint_tissue import faint_exposure
from emdiffuse.restoration.corrections.flicker import removed_flicker_fraction
from emdiffuse.restoration.corrections.surfaces import with_measured_brightness
from emdiffuse.restoration.inputs.views import NetworkView
from emdiffuse.restoration.running.prediction import ModelInput, make_batch, predict
from emdiffuse.restoration.running.prepared import SliceEstimate, SliceSource, TileSlices
from emdiffuse.restoration.running.second_pass import with_ground_from_second_pass

NETWORK_WEIGHT = 2 / 3
"""Weight of the network in a gap that is `Plan.blended`; the benchmark `voxel_sizes` measures its gain."""


@with_ground_from_second_pass
def restore_gaps(
    source: SliceSource, tiles: Sequence[TileSlices], batch_size: int
) -> Iterator[SliceEstimate]:
    """Yield the restored slices of each tile of a batch."""
    if not source.grid.z.generated(tiles[0].tile.gap):  # all tiles of a batch have equally many slices
        yield from (_with_measured_slices(slices) for slices in tiles)
        return

    inputs = [_model_input(slices, batch_size) for slices in tiles]
    for model_input, estimate in zip(inputs, _generate(source, inputs, batch_size), strict=True):
        gap = make_batch(source, [model_input])
        estimate = _keep_surfaces(estimate, model_input.slices, gap)
        estimate = _blend_narrow_gap(estimate, model_input.slices, gap)
        estimate = _return_erased_tissue(estimate, model_input.slices)
        estimate = _add_input_errors(estimate, model_input.slices, gap)
        yield _with_measured_slices(model_input.slices, estimate)


def _model_input(slices: TileSlices, batch_size: int) -> ModelInput:
    """Return what the model sees of the slices around a gap: denoised, with unmeasured pixels filled in."""
    source = slices.source
    condition = slices.stack_and_fill([slices.denoised(z).values[0] for z in slices.numbers])

    # All tiles of a batch need the same channels, even if nothing was removed from some.
    is_denoised = any(slices.verdicts(z).is_denoised for z in slices.numbers)
    if _sees_removed_noise(source) and (batch_size > 1 or is_denoised):
        measured = slices.stack_and_fill([slices.images[z] for z in slices.numbers])
        condition = torch.cat([condition, measured - condition])

    # The slice just before the gap decides whether the network sees the tile inverted or transposed.
    before = slices.numbers[CONDITION_OFFSETS.index(0)]
    view = NetworkView(slices.verdicts(before).inverts(), slices.is_transposed(before, source.model))
    return ModelInput(slices, condition, view)


def _sees_removed_noise(source: SliceSource) -> bool:
    """Return whether the network also sees what the denoiser removed; never with a user's own denoiser."""
    is_user_trained = source.plan.denoiser and source.denoiser_description.input_noise is not None
    return source.model.description.sees_removed and not is_user_trained


def _generate(source: SliceSource, inputs: Sequence[ModelInput], batch_size: int) -> list[SliceEstimate]:
    """Return the model's estimates, or zeros if interpolation will replace them altogether."""
    plan = source.plan
    all_narrow = all(plan.interpolates(model_input.slices.tile.gap) for model_input in inputs)
    if plan.blended or plan.sampler.draws or plan.sampler.uncertainty or not all_narrow:
        exposures = [_exposure(model_input.slices) for model_input in inputs]
        estimates = predict(source, list(map(_to_local_range, inputs, exposures, strict=True)), batch_size)
        return list(map(_from_local_range, estimates, exposures, strict=True))
    batch = make_batch(source, inputs)
    return [SliceEstimate.without_error(zeros) for zeros in batch.condition.new_zeros(batch.shape)]


def _exposure(slices: TileSlices) -> LocalExposure | None:
    """Return the local range in which the model sees a tile, unless it is that of the whole slices."""
    if not slices.source.model.description.native:
        return slices.exposure
    measured = torch.stack([slices.images[z] for z in slices.numbers])
    if slices.exposure is None:
        return faint_exposure(measured)
    return slices.exposure.followed_by(faint_exposure(slices.exposure.stretch(measured, len(measured))))


def _to_local_range(model_input: ModelInput, exposure: LocalExposure | None) -> ModelInput:
    if exposure is None:
        return model_input
    return model_input._replace(condition=exposure.stretch(model_input.condition, len(CONDITION_OFFSETS)))


def _from_local_range(estimate: SliceEstimate, exposure: LocalExposure | None) -> SliceEstimate:
    return SliceEstimate(*exposure.undo(*estimate)) if exposure else estimate


def _keep_surfaces(estimate: SliceEstimate, slices: TileSlices, gap: Batch) -> SliceEstimate:
    """Where a large structure begins or ends, undo the model's evening out of the brightness."""
    if not slices.source.model.description.corrects_slices:
        return estimate
    return estimate._replace(values=with_measured_brightness(estimate.values, gap))


def _blend_narrow_gap(estimate: SliceEstimate, slices: TileSlices, gap: Batch) -> SliceEstimate:
    """Fill a gap of less than two pixels by cubic interpolation, alone or blended with the network."""
    plan = slices.source.plan
    if not plan.interpolates(slices.tile.gap):
        return estimate
    values = cubic_interpolation(gap)[0]
    if plan.blended:
        values = torch.lerp(values, estimate.values, NETWORK_WEIGHT)
    return estimate._replace(values=values)


def _return_erased_tissue(estimate: SliceEstimate, slices: TileSlices) -> SliceEstimate:
    """Give thick slices back the dense tissue that the denoiser has erased."""
    source = slices.source
    grid = source.grid.z
    assert isinstance(grid, SliceGrid)
    generated = grid.generated(slices.tile.gap)
    values = estimate.values
    for z in dict.fromkeys(slices.numbers):
        if z not in grid.missing and (tissue := slices.erased(z)) is not None:
            start, weights = smooth_profile(grid, z)
            profile = dict(enumerate(weights, start))
            fractions = np.array([profile.get(n, 0) for n in generated], np.float32)
            if fractions.any():
                values = torch.addcmul(values, source.upload(fractions)[:, None, None], tissue)
    return estimate._replace(values=values)


def _add_input_errors(estimate: SliceEstimate, slices: TileSlices, gap: Batch) -> SliceEstimate:
    """Carry the errors of the slices around a gap over into its uncertainty."""
    plan = slices.source.plan
    errors = []
    # The variance head knows the errors of denoising if it sees what was removed.
    if plan.sampler.uncertainty and plan.denoiser and not _sees_removed_noise(slices.source):
        errors.append(torch.cat([slices.denoised(z).deviation for z in slices.numbers]))
    if plan.sampler.has_map:
        errors.append(torch.stack([slices.filling_error(z) for z in slices.numbers]))
    for error in errors:
        estimate = estimate.with_error(linear_interpolation(error[None], gap.positions)[0])
    return estimate


def _with_measured_slices(slices: TileSlices, generated: SliceEstimate | None = None) -> SliceEstimate:
    """Put the measured slices that belong to a tile around the generated ones."""
    grid = slices.source.grid.z
    gap = slices.tile.gap
    pieces = []
    for z in grid.restored(gap):
        measured = grid.real(z)
        if measured is not None:
            pieces.append(
                _put_flicker_back(_measured_slice(slices, measured), slices, [measured], weights=[[1.0]])
            )
        elif generated and z == grid.generated(gap).start:
            # Add all generated slices at once. Their flicker is interpolated between the two slices that
            # bound the gap; `after` is the weight of the later one.
            after = np.clip(grid.positions(gap), 0, 1)
            pieces.append(_put_flicker_back(generated, slices, slices.numbers[1:3], [1 - after, after]))
    if len(pieces) == 1:
        return pieces[0]
    values = torch.cat([piece.values for piece in pieces])
    if not slices.source.plan.sampler.has_map:
        return SliceEstimate.without_error(values)
    return SliceEstimate(values, torch.cat([piece.deviation for piece in pieces]))


def _put_flicker_back(
    estimate: SliceEstimate, slices: TileSlices, numbers: Sequence[int], weights: Sequence[ArrayLike]
) -> SliceEstimate:
    """Put the fraction of the local flicker that the plan keeps back into an estimate.

    * numbers: the input slices whose flicker is put back.
    * weights: for each of them, its weight in each slice of the estimate.
    """
    source = slices.source
    kept_fraction = 1 - removed_flicker_fraction(source.plan)
    values = estimate.values
    for z, weight in zip(numbers, weights, strict=True):
        if kept_fraction and (cell_flicker := source.flicker_around(z, slices.yx_box)):
            factor, offset = source.upload(cell_flicker.inverse(*(np.r_[side] for side in slices.yx_box)))
            weight_map = source.upload(kept_fraction * np.asarray(weight, np.float32))[:, None, None]
            values = torch.addcmul(values, weight_map, torch.addcmul(offset, factor, estimate.values))
    return estimate._replace(values=values)


def _measured_slice(slices: TileSlices, z: int) -> SliceEstimate:
    """Return a measured slice as the denoising step leaves it."""
    plan = slices.source.plan
    verdicts = slices.verdicts(z)
    if verdicts.is_denoised and verdicts.replaced_weight().any():
        estimate = _denoised_in_result(slices, z)
    else:  # the assembly copies the measured slice over it
        estimate = SliceEstimate.without_error(slices.denoised(z).values)
    if plan.sampler.has_map:
        return estimate.with_error(slices.filling_error(z))
    return estimate


def _denoised_in_result(slices: TileSlices, z: int) -> SliceEstimate:
    """Return the mixture of a measured slice and its denoised copy that the result shows."""
    plan = slices.source.plan
    is_sampled = plan.sampler.draws and not slices.source.denoiser_description.mean_only
    denoised = slices.restored(z) if is_sampled else slices.denoised(z)
    replaced = slices.verdicts(z).replaced_weight()
    if replaced.min() == 1:
        return denoised
    weight_map = slices.source.upload(replaced)
    measured = slices.images[z][None]
    deviation = uncertainty_of_blend(
        denoised.deviation, measured - denoised.values, weight_map, plan.sampler.uncertainty
    )
    return SliceEstimate(torch.lerp(measured, denoised.values, weight_map), deviation * (weight_map > 0))
