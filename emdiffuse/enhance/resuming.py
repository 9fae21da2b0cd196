"""Continue work with the model version and the defaults that it began with.

A folder that can be resumed records what the user asked for, and what was decided for the rest
(`ResolvedSettings`). For a folder of an earlier version, these decisions are found with `compat`.
"""

from __future__ import annotations

from contextlib import suppress
from dataclasses import fields, replace
from pathlib import Path

from pydantic import JsonValue

from emdiffuse.compat.model_versions import continued_model
from emdiffuse.compat.unrecorded import Defaults, earlier_defaults, watch_hash
from emdiffuse.config import Tiling
from emdiffuse.config.settings import Record, Section, added_field, parse_record
from emdiffuse.decision.decision import decide
from emdiffuse.decision.steps import Decision
from emdiffuse.enhance.inputs import OpenedInput
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import model_link
from emdiffuse.restoration.planning.plan import Plan, read_plan
from emdiffuse.restoration.planning.planner import prepare
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.work_folders import work_folder
from emdiffuse.runtime.mentions import filtered
from emdiffuse.stores.volume import open_volume

NOT_REQUESTED = ("model", "default_switches", "device", "precision", "memory")
"""Fields of `Enhancement` that are recorded otherwise, or change voxels only by rounding."""
SETTINGS = "settings.json"
OTHER_MODEL, OTHER_FOLDER = "add `--model {}`", "choose another folder"
"""How to get the newest version of a model."""


class ResolvedSettings(Record):
    """The settings that the user changed (`request`), the hash of the model, and the defaults in force."""

    request: dict[str, JsonValue]
    model: str
    default_switches: tuple[str, ...]
    tiling: Tiling
    odd_slices: str
    denoiser: str | None = added_field(None)

    @classmethod
    def of(cls, requested: Enhancement, resolved: Enhancement) -> ResolvedSettings:
        """Return the record of some settings, and of those that are used for them."""
        return cls(
            request=_request(requested),
            model=model_link(resolved.model).hash,
            default_switches=resolved.default_switches,
            tiling=resolved.tiling,
            odd_slices=resolved.reading.odd_slices,
        )

    @classmethod
    def of_decision(cls, requested: Enhancement, decision: Decision[Enhancement]) -> ResolvedSettings:
        """Return the record of a request, and of the models that were chosen for it."""
        denoiser = model_link(decision.denoiser).hash if decision.denoiser else None
        record = cls.of(requested, replace(decision.request, model=decision.model))
        return record.but(denoiser=denoiser)

    def continued(self, settings: Enhancement, work: Path, instruction: str) -> Enhancement | None:
        """Return the settings with which the work continues; None if others are requested now."""
        if _request(settings) != self.request:
            return None
        model = model_with_hash(settings.model, self.model, work, instruction)
        if model_link(model).hash != self.model:
            return None
        reading = settings.reading.but(odd_slices=self.odd_slices)
        return replace(
            settings, model=model, default_switches=self.default_switches, tiling=self.tiling, reading=reading
        )


def _request(settings: Enhancement) -> dict[str, JsonValue]:
    """Return every setting that differs from its default, so that a new one cannot be forgotten."""
    default = Enhancement(Path())
    request = dict[str, JsonValue]()
    for key in (field.name for field in fields(settings) if field.name not in NOT_REQUESTED):
        value = getattr(settings, key)
        if value != getattr(default, key):
            is_section = isinstance(value, Section)
            request[key] = value.model_dump(mode="json", exclude_defaults=True) if is_section else str(value)
    return request


def model_with_hash(model: Path, recorded: str, work: Path, instruction: str = OTHER_MODEL) -> Path:
    """Return the version of a shipped model that has the recorded hash, or else the model itself."""
    return continued_model(model, lambda version: model_link(version).hash == recorded, work, instruction)


def resumed_request(data: OpenedInput, output: Path) -> Enhancement | None:
    """Return the request that finishes the interrupted work on an output, if it has other defaults."""
    work = work_folder(output, "restoring")
    denoiser = data.decision.denoiser
    request = replace(data.settings, model=data.decision.model)
    with suppress(StoreError, OSError):  # a missing or damaged file means new work
        file = work / SETTINGS
        if not file.exists():
            return _request_of_plan(request, data, read_plan(work / "plan.json"), output)
        record = parse_record(ResolvedSettings, file.read_bytes(), file, StoreError)
        if record == ResolvedSettings.of_decision(data.settings, data.decision):
            return None
        earlier = record.continued(request, output, OTHER_MODEL)
        if earlier and denoiser and record.denoiser:
            return replace(
                earlier, denoiser=model_with_hash(denoiser, record.denoiser, output, "add `--denoiser {}`")
            )
        return earlier
    return None


def _request_of_plan(request: Enhancement, data: OpenedInput, plan: Plan, output: Path) -> Enhancement:
    """Return the request for which an earlier version made a plan."""
    model = model_with_hash(request.model, plan.restored_by.inputs[1].hash, output)
    request = replace(request, model=model)
    volume = open_volume(plan.folder / "input.ome.zarr")
    for defaults in earlier_defaults(request.tiling):
        earlier = replace(request, default_switches=defaults.switches, tiling=defaults.tiling)
        decision = decide(earlier, data.survey)
        with filtered(lambda record: False):  # planning repeats its warnings
            planned = prepare(volume, model, decision.restoration(data.name), None, decision.denoiser)
        if planned.hash == plan.hash:
            return earlier
    return request


def resumed_watch(settings: Enhancement, recorded: str, file: Path) -> Enhancement | None:
    """Return the settings for a watched folder by the record in its `file`; None if it has other ones."""
    if recorded.startswith("{"):
        record = parse_record(ResolvedSettings, recorded, file, StoreError, OTHER_FOLDER)
        return record.continued(settings, file.parent, OTHER_FOLDER)

    def defaults_with(model: Path) -> Defaults | None:
        candidates = earlier_defaults(settings.tiling)
        link = model_link(model)
        return next((each for each in candidates if watch_hash(settings, each, link) == recorded), None)

    model = continued_model(
        settings.model, lambda version: bool(defaults_with(version)), file.parent, OTHER_FOLDER
    )
    defaults = defaults_with(model)
    if defaults is None:
        return None
    reading = settings.reading
    if not defaults.looks_for_odd_slices:
        reading = reading.but(odd_slices="keep")
    return replace(
        settings, model=model, default_switches=defaults.switches, tiling=defaults.tiling, reading=reading
    )
