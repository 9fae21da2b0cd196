"""Make a request from the keywords of Python and of the command line, and check their values."""

import contextlib
import difflib
import math
import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from enum import StrEnum
from fractions import Fraction
from pathlib import Path
from typing import Any, get_args

from emdiffuse.config import Sampler, Tiling
from emdiffuse.config.datasets import RepairKind, repair_kinds
from emdiffuse.config.instruments import Drift, Instrument
from emdiffuse.config.reading import InMemoryMask, Reading
from emdiffuse.config.restorations import Precision
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import ModelRef, model_ref
from emdiffuse.config.sources import source_text
from emdiffuse.config.voxel_sizes import parse_voxel_size
from emdiffuse.decision.decision import SHIPPED_DENOISER
from emdiffuse.decision.request import Request
from emdiffuse.readers.labels import mask_as_setting
from emdiffuse.runtime.errors import ConfigError


class Enhancement(Request):
    """How a file is restored; most of its fields are keywords of `emdiffuse.restore`."""


def _parse_numbers(name: str, value: Any, *counts: int) -> tuple[float, ...]:
    """Parse the setting `name` as finite numbers; `counts` are the allowed lengths, by default 1."""
    with contextlib.suppress(TypeError, ValueError):
        is_scalar = isinstance(value, str) or not hasattr(value, "__len__")
        numbers = (float(Fraction(value)),) if is_scalar else tuple(float(item) for item in value)
        if len(numbers) in (counts or (1,)) and all(math.isfinite(number) for number in numbers):
            return numbers
    expected = "a number" if not counts else f"{counts[-1]} numbers (z, y, x)"
    raise ConfigError(f"`{name}` is {value!r}, but needs {expected}")


def _parse_thickness(value: Any) -> Any:
    (thickness,) = _parse_numbers("thickness", value)
    if not 0 <= thickness <= 1:
        raise ConfigError(f"`thickness` is {value!r}, but must be a fraction of the slice spacing, 0 to 1")
    # An integer stays one, so that it still matches the text that interrupted work has recorded.
    return value if isinstance(value, int) else thickness


def _parse_choice(name: str, choices: type[StrEnum], value: Any) -> StrEnum:
    with contextlib.suppress(ValueError):
        return choices(str(value).lower())
    raise ConfigError(f"`{name}` is {value!r}, but must be one of {', '.join(choices)}")


def instrument_defaults(instrument: Instrument | None) -> Enhancement:
    """Return the settings that follow from an instrument alone."""
    if instrument is None:
        return Enhancement(None)
    return Enhancement(None, thickness=instrument.thickness, align=instrument.align, instrument=instrument)


def with_model(settings: Enhancement, model: ModelRef | str | Path | None) -> Enhancement:
    """Return settings with the model that the user has named, or else with the shipped denoiser."""
    if model is None:
        return replace(settings, model=SHIPPED_DENOISER, model_named=False)
    return replace(settings, model=model_ref(model), model_named=True)


def repair_fields(value: Any) -> dict[str, Any]:
    """Return the fields of a request for a value of the key `repair`."""
    kinds = repair_kinds(value if isinstance(value, str | list | tuple) else bool(value))
    if not set(kinds) <= set(get_args(RepairKind)):
        raise ConfigError(
            f"`repair` is {value!r}, but takes True, or any of {', '.join(get_args(RepairKind))}"
        )
    return {"repair": "slices" in kinds, "stripes": "stripes" in kinds, "brightness": "brightness" in kinds}


def _parse_mask(value: Any) -> str:
    if isinstance(value, str | os.PathLike) and not isinstance(value, InMemoryMask):
        return source_text(os.fspath(value))
    mask = mask_as_setting(value)
    if not isinstance(mask, InMemoryMask):
        raise ConfigError(f"`tissue_mask` is a {type(value).__name__}, but needs a path or an array")
    return mask


CONVERTERS: dict[str, Callable[[Any], Any]] = {
    "voxel_size": parse_voxel_size,
    "factor": lambda value: Fraction(*_parse_numbers("factor", value)).limit_denominator(10**6),
    "memory": lambda value: int(*_parse_numbers("memory", value)),
    # A position (y, x) gets z = 0.
    "place": lambda value: (0.0, *_parse_numbers("place", value, 2, 3))[-3:],
    "precision": lambda value: str(_parse_choice("precision", Precision, value)),
    "instrument": lambda value: _parse_choice("instrument", Instrument, value),
    "drift": lambda value: str(_parse_choice("drift", Drift, value)),
    "tissue_mask": _parse_mask,
    "tile": lambda value: parse(Tiling, {"tile": value}, "settings"),
    "thickness": _parse_thickness,
    "device": lambda value: str(value).lower(),  # also a number, or a `torch.device`
    "align": lambda value: value.lower() if isinstance(value, str) else value,
    **dict.fromkeys(("denoiser", "override", "repair"), lambda value: value),
}
"""Keywords other than the keys of `Reading` and `Sampler`, and how they become fields of `Enhancement`."""


def with_settings(settings: Enhancement, overrides: Mapping[str, Any]) -> Enhancement:
    """Return a copy of the settings with some keywords of `emdiffuse.restore` changed."""
    known_keys = (*CONVERTERS, *Reading.model_fields, *Sampler.model_fields)
    for key in overrides:
        if key not in known_keys:
            suggestions = [
                f"; did you mean `{match}`?" for match in difflib.get_close_matches(key, known_keys, 1)
            ]
            raise ConfigError(f"there is no setting `{key}`{''.join(suggestions)}")
    updates = {
        key: convert(overrides[key]) for key, convert in CONVERTERS.items() if overrides.get(key) is not None
    }
    # Some keywords reset or imply other settings.
    if {"factor", "voxel_size"} & updates.keys():
        settings = replace(settings, factor=None, voxel_size=None)
    if "instrument" in updates:
        defaults = instrument_defaults(updates["instrument"])
        updates = {"thickness": defaults.thickness, "align": defaults.align} | updates
    if updates.get("drift") == Drift.remove and not settings.align:
        updates.setdefault("align", True)
    if updates.get("instrument", settings.instrument) and not settings.model_named:
        updates["model"] = None
    if "repair" in updates:
        updates |= repair_fields(updates["repair"])
    if "tile" in updates:
        updates["tiling"] = updates.pop("tile")
    if "damage_mask" in overrides:
        overrides = {**overrides, "damage_mask": mask_as_setting(overrides["damage_mask"])}
    # The remaining keywords belong to the nested sections.
    for key, section in (("reading", Reading), ("sampler", Sampler)):
        chosen = {name: value for name, value in overrides.items() if name in section.model_fields}
        updates[key] = parse(
            section, getattr(settings, key).model_dump(exclude_unset=True) | chosen, "settings"
        )
    return replace(settings, **updates)
