"""Record the settings with which a watch or an adaptation began, so that the same call can continue it."""

from dataclasses import fields, replace

from pydantic import ConfigDict, JsonValue

from emdiffuse.config.settings import Record, Section
from emdiffuse.config.shipped import ModelRef, RetiredModel
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import model_provenance
from emdiffuse.models.retired import retired_versions_of

UNRECORDED_FIELDS = ("model", "model_named", "device", "precision", "memory")
"""Fields of `Enhancement` that are recorded elsewhere, or change voxels at most by rounding."""


class ResolvedSettings(Record):
    """The settings that the user changed (`request`), and the hash of the model."""

    model_config = ConfigDict(extra="ignore")  # stored records may also list the defaults of their time
    request: dict[str, JsonValue]
    model: str

    @classmethod
    def of(cls, settings: Enhancement) -> ResolvedSettings:
        """Return the record of some settings."""
        return cls(request=_non_default_settings(settings), model=model_provenance(settings.given_model).hash)

    def is_for(self, settings: Enhancement) -> bool:
        """Return whether this records some settings, perhaps with a retired version of their model."""
        current = ResolvedSettings.of(settings)
        has_same_model = self.model == current.model or self.retired_version_of(settings.given_model)
        request = {key: value for key, value in self.request.items() if key not in UNRECORDED_FIELDS}
        return request == current.request and bool(has_same_model)

    def retired_version_of(self, model: ModelRef) -> RetiredModel | None:
        """Return the recorded model, if it is a retired version of the given one."""
        return next((retired for retired in retired_versions_of(model) if retired.hash == self.model), None)


def _non_default_settings(settings: Enhancement) -> dict[str, JsonValue]:
    """Return the settings that differ from their defaults; settings added later are covered too."""
    settings = replace(settings, denoiser=settings.named_denoiser, align=settings.align or None)
    settings = replace(settings, reading=settings.reading.but(labels=None))  # it changes no voxel
    default = Enhancement(None)
    request = dict[str, JsonValue]()
    for key in (field.name for field in fields(settings) if field.name not in UNRECORDED_FIELDS):
        value = getattr(settings, key)
        if value != getattr(default, key):
            is_section = isinstance(value, Section)
            request[key] = value.model_dump(mode="json", exclude_defaults=True) if is_section else str(value)
    return request
