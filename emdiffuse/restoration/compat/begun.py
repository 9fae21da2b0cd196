"""Recognise a restoration that an earlier version started with other defaults or another layout."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from emdiffuse.config import Restoration, Sampler, Tiling
from emdiffuse.models.description import ModelDescription
from emdiffuse.restoration.planning.plan import Plan, matches_plan
from emdiffuse.restoration.planning.tile_size import fit_tiling
from emdiffuse.runtime.files.inputs import require_not_an_input
from emdiffuse.runtime.files.moving import move, remove
from emdiffuse.runtime.files.outputs import prepare_output_folder
from emdiffuse.stores.array import Array

EARLIER_TILE_BYTES = 6e8
"""The memory in bytes to which tiles were fitted up to commit 3dacf897."""


def stored_tiling(plan: Plan, requested: Tiling, model: ModelDescription) -> Tiling:
    """Fit the requested tiling as an earlier version did, if that gives the tiling of the stored plan."""
    earlier = fit_tiling(requested, plan.shape[1:], model.network, memory=EARLIER_TILE_BYTES)
    return earlier if earlier == plan.tiling else fit_tiling(requested, plan.shape[1:], model.network)


def with_earlier_defaults(
    sampler: Sampler, settings: Restoration, model: ModelDescription, plan: Plan
) -> Sampler:
    """Return a complete sampler with the defaults that the hash of a stored plan covers.

    The plans that lack `matched_ranges` were made up to commit 3dacf897, with other defaults for the
    uncertainty (`samples` and `uncertainty`), for `empty` and for `consistent`.
    """
    if plan.matched_ranges:
        return sampler
    requested = model.resolve(settings.sampler)
    sampler = sampler.but(samples=requested.samples, uncertainty=requested.uncertainty)
    if model.corrects_slices or not settings.denoiser:
        return sampler
    if not requested.denoise_first:
        sampler = sampler.but(empty=requested.empty)
    if requested.consistent is None:
        sampler = sampler.but(consistent=plan.grid.z.thick and not requested.denoise_first)
    return sampler


def has_tile_store(plan: Plan) -> bool:
    """Return whether a restoration was begun in a tile store; see `tile_store`."""
    return matches_plan(plan, plan.tiles)


def block_workload(plan: Plan) -> NDArray[np.float64]:
    """Return 1 for each chunk of a tile store that has to be computed, and 0 for the others."""
    grid = plan.grid
    is_busy = [float(not grid.is_empty_block(grid.at((z, 0, 0)))) for z in range(grid.counts[0])]
    return np.broadcast_to(np.reshape(is_busy, (-1, 1, 1)), (1, *grid.counts))


def remove_stale_tile_store(plan: Plan) -> None:
    """Delete a tile store that belongs to another plan."""
    inputs = (plan.input, plan.model)
    require_not_an_input(plan.tiles, inputs)
    if plan.tiles.exists() and not has_tile_store(plan):
        remove(prepare_output_folder(plan.tiles, inputs))


def remove_used_tile_store(plan: Plan) -> None:
    """Delete the tile store of a finished restoration, if it was temporary."""
    if not has_tile_store(plan) or plan.tiles.is_symlink():
        return
    if Array(plan.tiles).attributes.get("temporary"):
        plan.work.mkdir(exist_ok=True)
        move(plan.tiles, plan.strips)  # so that a kill leaves no partial store under its name
        remove(plan.strips)
