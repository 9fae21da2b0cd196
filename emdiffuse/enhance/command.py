"""Build the command line that is equivalent to some settings, for viewers and hints to show."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from emdiffuse.config import Tiling
from emdiffuse.config.reading import SELECTING_KEYS, Crop, InMemoryMask, Raw
from emdiffuse.config.settings import Section
from emdiffuse.config.voxel_sizes import format_voxel_size
from emdiffuse.decision.request import ascii_name
from emdiffuse.enhance import DefaultModel
from emdiffuse.enhance.results import default_output
from emdiffuse.enhance.settings import Enhancement, instrument_defaults
from emdiffuse.runtime.remedies import Call, Remedy
from emdiffuse.runtime.system import shell_command

INPUT_OPTIONS = ("factor", "voxel_size", "override", "thickness", "repair", "align", "drift", "tissue_mask")
"""Fields of `Enhancement` that describe the input, and have an option of the same name."""


def enhance_command(source: Any, settings: Enhancement, dtype: np.dtype[Any]) -> str | None:
    """Return the command that restores a source with these settings, into voxels of this type.

    There is none for an array, or for settings that the command line lacks.
    """
    if not isinstance(source, str | Path):
        return None
    output = default_output(str(source))
    would_be_rounded = output.suffix.lower() == ".png" and dtype.kind == "f"
    # PNG cannot hold floats, so name a TIFF instead of the default output.
    paths = [source, output.with_suffix(".tif")] if would_be_rounded else [source]
    return command_line("enhance", paths, settings)


def command_line(name: str, paths: Sequence[Any], settings: Enhancement, *more: str) -> str | None:
    """Return an emdiffuse command line, or None if the command line cannot express these settings.

    * name: the subcommand.
    * paths: its positional arguments.
    * more: words to append after the options.
    """
    changes = _non_default_settings(settings)
    if not all(isinstance(path, str | Path) for path in paths):
        return None
    # The command line has no way to give a mask as an array, or to set the `name` of the sampler.
    if "name" in changes or any(isinstance(value, InMemoryMask) for value in changes.values()):
        return None
    if changes.pop("uncertainty", False) and name == "enhance":  # there, `--uncertainty` takes a file name
        changes["uncertainty"] = f"{ascii_name(Path(paths[0]).stem, 'image')}.uncertainty.tif"
    arguments = [f"./{path}" if str(path).startswith("-") else str(path) for path in paths]
    options = [word for key, value in changes.items() for word in _option_words(key, value)]
    return shell_command(["emdiffuse", name, *arguments, *options, *more])


def python_call(function: str, source: Any, model: Any, keywords: Mapping[str, Any]) -> Call:
    """Return the call of a function of the package, such as `emdiffuse.restore`, with its arguments."""

    def corrected(remedy: Remedy) -> str | None:
        given = os.fspath(source) if isinstance(source, os.PathLike) else source
        values = {**keywords, **remedy.settings}
        export = remedy.export
        if export and any(keywords.get(key) is not None for key in SELECTING_KEYS):
            return None
        given = export.target if export else given
        words = [repr(given) if isinstance(given, str) else "data"]
        if model and not isinstance(model, DefaultModel):
            words.append(repr(str(model)))
        words += [f"{key}={_python_value(key, value)}" for key, value in values.items() if value is not None]
        call = f"emdiffuse.{function}({', '.join(words)})"
        return f"{export.command()}` in a shell, and then `{call}" if export else call

    return Call(corrected, wants_volume=bool(keywords.get("instrument")))


def _python_value(key: str, value: Any) -> str:
    """Return a value as it is typed in Python; the name of its keyword stands for an array."""
    if isinstance(value, str | os.PathLike):
        return repr(str(value))
    return key if getattr(value, "ndim", 0) > 1 else repr(value)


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
    changes |= _changed_keys(settings.reading) | _changed_keys(settings.sampler)
    if settings.tiling != Tiling(fit=True):
        changes["tile"] = settings.tiling.tile
    return changes


def _changed_keys(section: Section) -> dict[str, Any]:
    fields = type(section).model_fields
    return {key: value for key, value in section if value != fields[key].default}


def _option_words(key: str, value: Any) -> Iterator[str]:
    """Yield the words that set an option."""
    yield f"--{'no-' if value is False else ''}{key.replace('_', '-')}"
    if key == "voxel_size":
        yield format_voxel_size(value)
    elif not isinstance(value, bool):
        yield _format_value(value)


def _format_value(value: Any) -> str:
    """Return a value as it is typed."""
    if isinstance(value, Crop):
        return ",".join(f"{axis}={side[0]}:{side[1]}" for axis, side in value if side)
    if isinstance(value, Raw):
        return _format_value((*value.shape, value.dtype, value.byte_order, value.offset))
    if isinstance(value, tuple):
        return ",".join(map(_format_value, value))
    return np.format_float_positional(value, trim="-") if isinstance(value, float) else str(value)
