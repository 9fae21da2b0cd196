"""Decide whether a restoration continues from its stored plan.

Another release may compute other voxels under the same hash, so its shards are never mixed with new ones.
What it has finished is kept, and what it has left unfinished starts afresh.
"""

from pathlib import Path

from emdiffuse.config import Restoration, Sampler
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.retired import retired_models_behind
from emdiffuse.restoration.planning.dependencies import PER_SLICE_FIELDS
from emdiffuse.restoration.plans.earlier_results import stored_tiling, with_earlier_defaults
from emdiffuse.restoration.plans.plan import Plan, matches_plan, read_plan
from emdiffuse.restoration.plans.provenance import complete_sampler
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.shards import lost_files
from emdiffuse.stores.array import Array
from emdiffuse.stores.provenance import file_or_backup, metadata_file, read_provenance, read_raw_metadata
from emdiffuse.version import __version__

UNHASHED_FIELDS = (
    *PER_SLICE_FIELDS,
    *("by_cell", "steps", "matched_ranges", "published_range", "blended"),
)
"""Fields of a plan that change voxels, but that its hash does not cover."""


def read_started_plan(path: Path) -> Plan | None:
    """Return the plan that is stored at a path, if anything that was computed for it can be kept."""
    try:
        plan = read_plan(file_or_backup(path))
    except StoreError:
        return None
    if is_of_this_release(plan):
        return plan if _has_voxels(plan) else None
    return plan if keeps_finished_result(plan) else None


def is_of_this_release(plan: Plan) -> bool:
    """Return whether a plan was made by this version of emdiffuse."""
    return plan.facts.version == __version__


def _has_voxels(plan: Plan) -> bool:
    has_shards = matches_plan(plan, plan.finest_level) and Array(plan.finest_level).written()
    return bool(has_shards or any(plan.strips.glob("*/*")))


def has_finished_result(plan: Plan) -> bool:
    """Return whether the result of a plan was finished, even if its metadata were removed since."""
    try:
        return read_provenance(metadata_file(plan.restored)).hash == plan.hash
    except StoreError:
        return False


def was_finished_by_this_release(plan: Plan) -> bool:
    """Return whether the result of a plan was finished, and says that this version has made it."""
    if not has_finished_result(plan):
        return False
    return read_raw_metadata(metadata_file(plan.restored)).get("version") == __version__


def keeps_finished_result(plan: Plan) -> bool:
    """Return whether a plan has a finished result with all its voxels, which no retired model has made."""
    if not has_finished_result(plan) or retired_models_behind(plan.restored):
        return False
    shard_folders = [plan.restored / name / "0" / "c" for name in plan.outputs]
    lost = lost_files(plan.restored)
    return not any(file.is_relative_to(folder) for file in lost for folder in shard_folders)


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


def with_stored_choices(stored: Plan, plan: Plan) -> Plan:
    """Return a plan with the choices of a stored one. Its paths stay, since the folders may have moved."""
    choices = {name: getattr(stored, name) for name in UNHASHED_FIELDS}
    if not plan.denoiser_provenance:  # a model's own denoiser has a name and no path
        choices["denoiser"] = stored.denoiser
    estimator = stored.facts.estimator or plan.facts.estimator  # it describes the voxels that are kept
    return plan.but(**choices, facts=plan.facts.but(version=stored.facts.version, estimator=estimator))
