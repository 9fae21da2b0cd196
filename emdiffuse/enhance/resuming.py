"""Continue stopped work with the versions of the models that it began with, and from its stored plan.

A work folder stores the *request*, which is the settings that the user changed (`ResolvedSettings`), and the
*plan*, which fixes the models and steps of the restoration. As long as the request stays the same, the stored
plan is used. Later changes to defaults, or new versions of models, therefore need no special handling here.
"""

from __future__ import annotations

from dataclasses import fields, replace
from pathlib import Path

from pydantic import ConfigDict, JsonValue

from emdiffuse.compat.model_versions import continued_model
from emdiffuse.compat.unrecorded import (
    denoiser_name_from_path,
    legacy_watch_hashes,
    plan_matches_request,
)
from emdiffuse.config.settings import Record, Section, added_field, parse_record
from emdiffuse.config.shipped import ModelRef
from emdiffuse.decision.decision import SHIPPED_DENOISER, correction_for, explicit_chain
from emdiffuse.decision.steps import Align, Decision, RestorationStep
from emdiffuse.decision.wording import describe_steps
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import model_provenance, read_description
from emdiffuse.restoration.planning.begun import read_started_plan
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.work_folders import work_folder

UNRECORDED_FIELDS = ("model", "device", "precision", "memory")
"""Fields of `Enhancement` that are recorded elsewhere, or change voxels at most by rounding."""
SETTINGS_FILE = "settings.json"
OTHER_MODEL_ADVICE = "add `--model {}`"
"""How to get the newest version of a model for an output."""
OTHER_FOLDER_ADVICE = "choose another folder"
"""How to get the newest version of a model for a watched folder."""


class ResolvedSettings(Record):
    """The settings that the user changed (`request`), and the hashes of the model and of any plan."""

    model_config = ConfigDict(extra="ignore")  # stored records may also list the defaults of their time
    request: dict[str, JsonValue]
    model: str
    plan: str | None = added_field(None)

    @classmethod
    def of(cls, requested: Enhancement, resolved: Enhancement) -> ResolvedSettings:
        """Return the record of some settings, and of the model that is used for them."""
        return cls(
            request=_non_default_settings(requested), model=model_provenance(resolved.given_model).hash
        )

    def is_for(self, settings: Enhancement) -> bool:
        """Return whether this record matches the current settings."""
        recorded = dict(self.request)
        if "denoiser" in recorded:
            recorded["denoiser"] = denoiser_name_from_path(str(recorded["denoiser"]))
        return recorded == _non_default_settings(settings)

    def continued(self, settings: Enhancement, work: Path, instruction: str) -> Enhancement | None:
        """Return the settings with which the work continues; None if others are requested now."""
        if not self.is_for(settings):
            return None
        model = model_with_hash(settings.given_model, self.model, work, instruction)
        if model_provenance(model).hash != self.model:
            return None
        return replace(settings, model=model)


def _non_default_settings(settings: Enhancement) -> dict[str, JsonValue]:
    """Return the settings that differ from their defaults; settings added later are covered too."""
    settings = replace(settings, denoiser=settings.named_denoiser)
    default = Enhancement(None)
    request = dict[str, JsonValue]()
    for key in (field.name for field in fields(settings) if field.name not in UNRECORDED_FIELDS):
        value = getattr(settings, key)
        if value != getattr(default, key):
            is_section = isinstance(value, Section)
            request[key] = value.model_dump(mode="json", exclude_defaults=True) if is_section else str(value)
    return request


def model_with_hash(
    model: ModelRef, recorded: str, work: Path, instruction: str = OTHER_MODEL_ADVICE
) -> ModelRef:
    """Return the version of a shipped model that has the recorded hash, or else the model itself."""
    return continued_model(
        model, lambda version: model_provenance(version).hash == recorded, work, instruction
    )


def record_request(settings: Enhancement, plan: Plan) -> None:
    """Record next to a plan which request it was made for."""
    record = ResolvedSettings(
        request=_non_default_settings(settings), model=plan.model_link.hash, plan=plan.hash
    )
    write_json(plan.folder / SETTINGS_FILE, record.as_json())


def resumed_decision(data: OpenedInput, output: Path) -> Decision[Enhancement] | None:
    """Return the steps with which the interrupted work on an output began; None if there is no such work."""
    # An edited plan is made again, but it still names the models whose shards can be kept.
    plan = read_started_plan(work_folder(output, "restoring") / "plan.json", verify=False)
    current = data.decision
    if plan is None or not _is_plan_for(plan, data):
        return None
    # Find the versions of the models with which the plan was made.
    model = model_with_hash(current.model, plan.model_link.hash, output)
    if model_provenance(model).hash != plan.model_link.hash:
        return None
    denoiser = None
    if plan.denoiser_provenance:
        requested = current.denoiser or SHIPPED_DENOISER
        denoiser = model_with_hash(requested, plan.denoiser_provenance.hash, output, "add `--denoiser {}`")
        if model_provenance(denoiser).hash != plan.denoiser_provenance.hash:
            return None

    # Rebuild the steps from the plan.
    steps: list[RestorationStep] = []
    if plan.facts.kind == "volume":
        steps.append(correction_for(current.request))
    if align := current.step(Align):
        steps.append(align)
    steps += explicit_chain(model, denoiser, plan.sampler, data.survey, plan.denoising).steps
    decision = Decision(tuple(steps), replace(current.request, tiling=plan.tiling), plan.sampler)
    return replace(decision, lines=describe_steps(decision, data.survey), unused=current.unused)


def _is_plan_for(plan: Plan, data: OpenedInput) -> bool:
    """Return whether a plan was made for the same request. The planner notices a changed input."""
    if plan.slices != data.raw.shape[0]:
        return False
    file = plan.folder / SETTINGS_FILE
    # Earlier versions did not record the request, so compare it with the plan itself.
    if not file.exists():
        sampler = read_description(data.decision.model).resolve(data.settings.sampler)
        return not plan.denoiser_provenance and plan_matches_request(
            data.settings, sampler, plan.sampler, plan.tiling
        )
    try:
        record = parse_record(ResolvedSettings, file.read_bytes(), file, StoreError)
    except (StoreError, OSError):  # a damaged record means new work
        return False
    return record.is_for(data.settings) and record.plan in (None, plan.hash)


def resumed_watch(settings: Enhancement, recorded: str, file: Path) -> Enhancement | None:
    """Return the settings with which a watch continues; None if its folder was made with other settings.

    `recorded` is the text in the marker `file` of the output folder: `ResolvedSettings` as JSON, or, from
    earlier versions, a hash of the settings and the model.
    """
    if recorded.startswith("{"):
        record = parse_record(ResolvedSettings, recorded, file, StoreError, OTHER_FOLDER_ADVICE)
        return record.continued(settings, file.parent, OTHER_FOLDER_ADVICE)

    def is_recorded(model: Path) -> bool:
        return recorded in legacy_watch_hashes(settings, model_provenance(model))

    model = continued_model(settings.given_model, is_recorded, file.parent, OTHER_FOLDER_ADVICE)
    return replace(settings, model=model) if is_recorded(model.folder) else None
