"""Continue a restoration from its stored plan.

A later version may choose other defaults, or judge a slice differently. If it planned a stopped restoration
anew, it would discard the written shards or leave a seam beside them. So the choices of a stored plan stay in
force until the request, the input or a model changes.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from emdiffuse.config import Restoration, Sampler
from emdiffuse.models.description import ModelDescription
from emdiffuse.restoration.compat.begun import has_tile_store, stored_tiling, with_earlier_defaults
from emdiffuse.restoration.planning.dependencies import PER_SLICE_FIELDS
from emdiffuse.restoration.planning.plan import Plan, matches_plan, read_plan
from emdiffuse.restoration.planning.provenance import complete_sampler
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.array import Array
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.provenance import file_or_backup
from emdiffuse.version import __version__

UNHASHED_FIELDS = (
    *PER_SLICE_FIELDS,
    *("by_cell", "denoising", "matched_ranges", "published_range", "cubic", "blended"),
)
"""Fields of a plan that change voxels, but that its hash does not cover."""


def read_started_plan(path: Path, verify: bool = True) -> Plan | None:
    """Return the plan that is stored at a path, if anything has been computed for it; see `read_plan`."""
    try:
        plan = read_plan(file_or_backup(path), verify)
    except StoreError:
        return None
    return plan if _has_voxels(plan) else None


def _has_voxels(plan: Plan) -> bool:
    has_shards = matches_plan(plan, plan.finest_level) and Array(plan.finest_level).written()
    has_strips = any(plan.strips.glob("*/*"))
    return bool(has_shards or has_strips or has_tile_store(plan))


def with_stored_defaults(
    plan: Plan, settings: Restoration, model: ModelDescription, denoiser: ModelDescription | None
) -> Restoration:
    """Return the settings, with their defaults filled in as the version that made the stored plan did."""
    sampler = _stored_sampler(plan, settings, model, denoiser)
    return settings.but(sampler=sampler, tiling=stored_tiling(plan, settings.tiling, model))


def _stored_sampler(
    plan: Plan, settings: Restoration, model: ModelDescription, denoiser: ModelDescription | None
) -> Sampler:
    if settings.sampler == plan.sampler:
        return plan.sampler
    denoised = bool(settings.sampler.denoise_first and plan.denoiser)
    sampler = complete_sampler(settings, model, denoiser, denoised, plan.grid.z.thick)
    return with_earlier_defaults(sampler, settings, model, plan)


def stored_plan_warnings(plan: Plan, model: ModelDescription) -> Iterator[str]:
    """Yield a warning for each fault that a result can get because an earlier version began it."""
    if model.needs_published_range and not plan.published_range:
        yield (
            "an earlier version began this result with too much contrast for the imported weights; import "
            "the checkpoint again to correct it (in a project, with `--forcerun import_weights`)"
        )
    is_of_other_version = plan.facts.version != __version__
    denoises_stack = not plan.single_images if plan.images else bool(plan.facts.denoising)
    if is_of_other_version and denoises_stack and not is_finished(plan.restored) and _has_voxels(plan):
        yield (
            "another version began this result, and noisy slices can get a seam where it stopped; to rule "
            "that out, restore them into a new output (in a project, use `--forcerun plan restore`)"
        )


def with_stored_choices(stored: Plan, plan: Plan) -> Plan:
    """Return a plan with the choices of a stored one. Its paths stay, since the folders may have moved."""
    choices = {name: getattr(stored, name) for name in UNHASHED_FIELDS}
    if not plan.denoiser_provenance:  # a model's own denoiser has a name and no path
        choices["denoiser"] = stored.denoiser
    return plan.but(**choices)
