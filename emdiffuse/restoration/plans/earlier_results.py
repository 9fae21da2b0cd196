"""Recognise a restoration that an earlier version made with other defaults or another layout."""

from pathlib import Path

from emdiffuse.config import Restoration, Sampler, Tiling
from emdiffuse.models.description import ModelDescription
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.restoration.plans.tile_size import fit_tiling
from emdiffuse.runtime.files.additions import MANIFEST, list_nodes, read_attributes
from emdiffuse.runtime.files.manifest import write_manifest
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.outputs import prepare_output_folder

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


def remove_tile_store(plan: Plan) -> None:
    """Delete the tiles that an early version has left beside a restoration."""
    tiles = plan.folder / "tiles.zarr"
    if tiles.exists():
        remove(prepare_output_folder(tiles, (plan.input, plan.model)))


def add_missing_manifest(store: Path) -> None:
    """List our arrays in an unfinished restoration of 0.3.0 or earlier, which has only their hashes."""
    if (store / MANIFEST).exists() or (store / "zarr.json").exists():
        return
    arrays = [node for node in list_nodes(store) if "hash" in read_attributes(store / node)]
    if arrays:
        write_manifest(store, arrays)
