"""The request: what the user asks for, made from the keywords of Python or of the command line."""

from __future__ import annotations

import contextlib
import difflib
import math
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from fractions import Fraction
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from emdiffuse.config import Restoration, Sampler, Tiling
from emdiffuse.config.instruments import Instrument
from emdiffuse.config.reading import ArrayName, Reading
from emdiffuse.config.restorations import Precision
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import keeping_version, model_folder, name_of
from emdiffuse.config.sources import source_text
from emdiffuse.config.voxel_sizes import parse_voxel_size
from emdiffuse.readers.labels import as_setting
from emdiffuse.runtime.errors import ConfigError

if TYPE_CHECKING:
    from emdiffuse.models.inference import RestorationModel

CHAIN = "chain"
"""The default by which an instrument corrects and denoises every volume, whatever its size and its gaps."""


@dataclass(frozen=True)
class Enhancement:
    """How a file is restored.

    * model: folder of the model; `Path()` for none, or if the voxel size is to decide (`decision`).
    * sampler: how the network is run.
    * factor: anisotropy factor, slice spacing over pixel size.
    * voxel_size: voxel size (z, y, x) in nanometers; None to take it from the file.
    * override: whether this, or the factor, takes precedence over the file.
    * thickness: for a volume, the fraction of the slice spacing that each slice integrates over.
    * reading: which part of the file to read.
    * device: "auto", "cpu", a CUDA device or "mps".
    * precision: numerical precision of the network; see `models.networks.precision`.
    * repair: whether doubtful slices of a volume are restored like gaps, rather than refused.
    * tiling: tiles and blocks; by default of the size that suits the image (`planning.tile_size`).
    * memory: memory for tiles that are computed on demand, in bytes.
    * align: whether the slices of a volume are aligned first; see `align_stack.aligned` for "if-needed".
    * place: position (z, y, x) of the first voxel of an array, in nanometers.
    * tissue_mask: path of a mask outside which nothing is restored, or an `ArrayName`.
    * model_named: whether the user chose the model; if not, the data decide how they are denoised.
    * default_switches: switches of the sampler that are on where they apply, unless the user sets them,
      and `CHAIN`. Resumed work has those that it began with.
    * instrument: the kind of acquisition; `with_settings` applies its defaults.
    * denoiser: folder of the model of the denoising step.
    """

    model: Path
    sampler: Sampler = field(default_factory=Sampler)
    factor: Fraction | None = None
    voxel_size: tuple[float, float, float] | None = None
    override: bool = False
    thickness: float = 0.0
    reading: Reading = field(default_factory=Reading)
    device: str = "auto"
    repair: bool = False
    tiling: Tiling = field(default_factory=lambda: Tiling(fit=True))
    memory: int = 2**30
    align: bool | Literal["if-needed"] = False
    place: tuple[float, float, float] | None = None
    model_named: bool = True
    precision: str = "auto"
    default_switches: tuple[str, ...] = (
        "hide_annotations",
        "neighbours",
        "denoise_first",
        "smooth_uncertainty",
        CHAIN,
    )
    tissue_mask: str | None = None
    instrument: Instrument | None = None
    denoiser: Path | None = None

    def __post_init__(self) -> None:
        if self.model != Path():  # which stands for no model
            object.__setattr__(self, "model", keeping_version(self.model))
        if self.denoiser:
            object.__setattr__(self, "denoiser", model_folder(self.denoiser))

    @property
    def restores(self) -> bool:
        """Whether there is a model, or an instrument that chooses one."""
        return bool(self.model.name or self.instrument)

    @property
    def model_name(self) -> str:
        """Name of the model: that of its folder, or of its experiment."""
        return name_of(self.model)

    def load_model(self) -> RestorationModel:
        """Load the model on its device, and with it PyTorch."""
        from emdiffuse.models.devices import resolve_device
        from emdiffuse.models.inference import RestorationModel

        return RestorationModel.load(self.model, resolve_device(self.device), self.precision)

    @property
    def follows_instrument(self) -> bool:
        """Whether there is an instrument, and `CHAIN` is in force."""
        return bool(self.instrument) and CHAIN in self.default_switches

    @property
    def adjusts_denoising(self) -> bool:
        """Whether an option is given that needs a denoising step."""
        return bool(self.denoiser or self.sampler.neighbours or self.sampler.strength < 1)

    def switch(self, key: str, applies: bool = True) -> bool | None:
        """Return a switch of the sampler: as the user set it, or on if it is a default that `applies`."""
        given: bool | None = getattr(self.sampler, key)
        return True if given is None and applies and key in self.default_switches else given

    def settings(self, dataset: str, stack: bool = False) -> Restoration:
        """Return the entry of a configuration for a dataset, of which only `stack` is known."""
        from emdiffuse.enhance.decision import decide  # both import this module
        from emdiffuse.enhance.survey import Survey

        return decide(self, Survey(stack)).restoration(dataset)


def _numbers(name: str, value: Any, *counts: int) -> tuple[float, ...]:
    """Return one number, or as many as are allowed."""
    with contextlib.suppress(TypeError, ValueError):
        single = isinstance(value, str) or not hasattr(value, "__len__")
        numbers = tuple(map(float, [Fraction(value)] if single else value))
        if len(numbers) in (counts or (1,)) and all(map(math.isfinite, numbers)):
            return numbers
    expected = "a number" if not counts else f"{counts[-1]} numbers (z, y, x)"
    raise ConfigError(f"`{name}` is {value!r}, but needs {expected}")


def _thickness(value: Any) -> Any:
    if not 0 <= (thickness := _numbers("thickness", value)[0]) <= 1:
        raise ConfigError(f"`thickness` is {value!r}, but must be a fraction of the slice spacing, 0 to 1")
    return value if isinstance(value, int) else thickness  # resumed work has recorded it as it was given


def _choice(name: str, choices: type[StrEnum], value: Any) -> StrEnum:
    with contextlib.suppress(ValueError):
        return choices(value)
    raise ConfigError(f"`{name}` is {value!r}, but must be one of {', '.join(choices)}")


def defaults_of(instrument: Instrument | None) -> Enhancement:
    """Return the settings that follow from an instrument alone."""
    if instrument is None:
        return Enhancement(Path())
    return Enhancement(Path(), thickness=instrument.thickness, align=instrument.align, instrument=instrument)


def _mask(value: Any) -> str:
    if isinstance(value, str | os.PathLike) and not isinstance(value, ArrayName):
        return source_text(os.fspath(value))
    if not isinstance(mask := as_setting(value), ArrayName):
        raise ConfigError(f"`tissue_mask` is a {type(value).__name__}, but needs a path or an array")
    return mask


CONVERTERS: dict[str, Callable[[Any], Any]] = {
    "voxel_size": parse_voxel_size,
    "factor": lambda value: Fraction(*_numbers("factor", value)).limit_denominator(10**6),
    "memory": lambda value: int(*_numbers("memory", value)),
    "place": lambda value: (0.0, *_numbers("place", value, 2, 3))[-3:],
    "precision": lambda value: str(_choice("precision", Precision, value)),
    "instrument": lambda value: _choice("instrument", Instrument, value),
    "tissue_mask": _mask,
    "tile": lambda value: parse(Tiling, {"tile": value}, "settings"),
    "thickness": _thickness,
    **dict.fromkeys(("denoiser", "override", "repair", "device", "align"), lambda value: value),
}
"""Keywords beside the keys of `Reading` and `Sampler`, and how they become attributes of `Enhancement`."""


def with_settings(settings: Enhancement, overrides: Mapping[str, Any]) -> Enhancement:
    """Return a record with some keywords of `emdiffuse.restore` changed."""
    known = (*CONVERTERS, *Reading.model_fields, *Sampler.model_fields)
    for key in overrides:
        if key not in known:
            close = [f"; did you mean `{match}`?" for match in difflib.get_close_matches(key, known, 1)]
            raise ConfigError(f"there is no setting `{key}`{''.join(close)}")
    updates = {
        key: convert(overrides[key]) for key, convert in CONVERTERS.items() if overrides.get(key) is not None
    }
    if {"factor", "voxel_size"} & updates.keys():
        settings = replace(settings, factor=None, voxel_size=None)
    if "instrument" in updates:
        defaults = defaults_of(updates["instrument"])
        updates = {"thickness": defaults.thickness, "align": defaults.align} | updates
    if updates.get("instrument", settings.instrument) and not settings.model_named:
        updates["model"] = Path()
    if "tile" in updates:
        updates["tiling"] = updates.pop("tile")
    if "damage_mask" in overrides:
        overrides = {**overrides, "damage_mask": as_setting(overrides["damage_mask"])}
    for key, section in (("reading", Reading), ("sampler", Sampler)):
        chosen = {name: value for name, value in overrides.items() if name in section.model_fields}
        updates[key] = parse(
            section, getattr(settings, key).model_dump(exclude_unset=True) | chosen, "settings"
        )
    return replace(settings, **updates)
