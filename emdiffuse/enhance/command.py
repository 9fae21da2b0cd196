"""Build the command line that is equivalent to some settings, for viewers and `check` to show."""

from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.config import Tiling
from emdiffuse.config.extensions import stem_of
from emdiffuse.config.reading import InMemoryMask
from emdiffuse.config.settings import Section
from emdiffuse.config.voxel_sizes import format_voxel_size
from emdiffuse.decision.request import ascii_name
from emdiffuse.enhance.calls import ShellCall
from emdiffuse.enhance.results import default_output
from emdiffuse.enhance.settings import Enhancement, instrument_defaults

INPUT_OPTIONS = ("factor", "voxel_size", "override", "thickness", "repair", "align", "drift", "tissue_mask")
"""Fields of `Enhancement` that describe the input, and have an option of the same name."""


def enhance_command(source: Any, settings: Enhancement, dtype: np.dtype[Any]) -> str | None:
    """Return the command that restores a source with these settings, into voxels of this type.

    There is none for an array, or for settings that the command line lacks.
    """
    if not isinstance(source, str | Path):
        return None
    changes = _non_default_settings(settings)
    # The command line has no way to give a mask as an array, or to set these keys of the sampler.
    if changes.keys() & {"name", "even"} or any(
        isinstance(value, InMemoryMask) for value in changes.values()
    ):
        return None
    if changes.pop("uncertainty", False):  # the option takes a file name
        changes["uncertainty"] = f"{ascii_name(stem_of(Path(source).name), 'image')}.uncertainty.tif"
    output = default_output(str(source))
    would_be_rounded = output.suffix.lower() == ".png" and dtype.kind == "f"
    # PNG cannot hold floats, so name a TIFF instead of the default output.
    outputs = (output.with_suffix(".tif"),) if would_be_rounded else ()
    return ShellCall(name="enhance", inputs=(source,), outputs=outputs, settings=changes).text()


def _non_default_settings(settings: Enhancement) -> dict[str, Any]:
    """Return the settings that can change a voxel and differ from the defaults of `enhance`."""
    default = instrument_defaults(settings.instrument)
    changes: dict[str, Any] = {"instrument": settings.instrument} if settings.instrument else {}
    for key, model in (("model", settings.named_model), ("denoiser", settings.named_denoiser)):
        if model:
            changes[key] = model.as_typed
    for key in (*INPUT_OPTIONS, "device", "precision"):
        if getattr(settings, key) != getattr(default, key):
            changes[key] = getattr(settings, key)
    if settings.stripes or settings.brightness:
        changes["repair"] = settings.repairs
    if settings.voxel_size:
        changes["voxel_size"] = format_voxel_size(settings.voxel_size)
    changes |= _changed_keys(settings.reading) | _changed_keys(settings.sampler)
    if settings.tiling != Tiling(fit=True):
        changes["tile"] = settings.tiling.tile
    return changes


def _changed_keys(section: Section) -> dict[str, Any]:
    fields = type(section).model_fields
    return {key: value for key, value in section if value != fields[key].default}
