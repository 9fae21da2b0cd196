"""The user's call, typed in a shell or in Python, and the same call with a remedy applied.

A call holds what the user meant: the inputs, the outputs, and the value of each setting. `Call.corrected` is
the only function that changes one. It gives no command rather than one that changes more than the remedy.
"""

import os
from abc import ABC, abstractmethod
from collections.abc import Collection, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from typing import Any

from emdiffuse.config.datasets import repair_kinds
from emdiffuse.config.notation import option_words
from emdiffuse.config.reading import SELECTING_KEYS
from emdiffuse.config.sources import source_text
from emdiffuse.runtime.remedies import Remedy, advising, current_call
from emdiffuse.runtime.system import shell_command

GRID_KEYS = {"crop", "without", "positions", "data_bar", "damage_mask", "tissue_mask", "second_scan"}
"""Settings that refer to the slices, rows and columns of the input, and so depend on its axes."""
KEYS_OF_THE_ORIGINAL = {"positions", "damage_mask", "tissue_mask", "second_scan", "frames", "like"}
"""Settings that belong to the input itself, and may not fit an exported copy."""


@dataclass(frozen=True, kw_only=True)
class Call(ABC):
    """A call with its inputs, the paths that follow them, and the `settings` that the user gave, by key."""

    name: str
    inputs: tuple[Any, ...]
    settings: Mapping[str, Any]
    outputs: tuple[Any, ...] = ()

    @property
    def wants_volume(self) -> bool:
        """Whether the call names an instrument."""
        return bool(self.settings.get("instrument"))

    def corrected(self, remedy: Remedy) -> str | None:
        """Return the whole call with a remedy applied; None if that could change anything else."""
        if remedy.source and not self._reads_only(remedy.source):
            return None
        inputs = self.inputs
        settings = _without_none(self.settings)
        export = ""
        if remedy.export:
            if settings.keys() & KEYS_OF_THE_ORIGINAL or not _is_path(inputs[0]):
                return None
            selection = {key: settings.pop(key) for key in SELECTING_KEYS if key in settings}
            export = remedy.export.command(*_options(selection))
            inputs = (remedy.export.target,)
            if remedy.export.voxel_size and settings.get("data_bar", "auto") != "auto":
                settings["data_bar"] = 0  # unless the remedy counts its rows in the resampled copy
        if "axes" in remedy.settings and settings.keys() & GRID_KEYS:
            return None

        # The permission to overwrite holds only for the paths that it was given for.
        if remedy.output or (remedy.export and not self.outputs):
            settings.pop("overwrite", None)
        if remedy.output and settings.get("uncertainty"):
            settings["uncertainty"] = "true"  # beside the new output, and not in place of the earlier map
        outputs = (remedy.output,) if remedy.output else self.outputs
        changes = dict(remedy.settings)
        if changes.get("repair") and settings.get("repair"):  # one more kind, besides those that were chosen
            changes["repair"] = (*repair_kinds(changes["repair"]), *repair_kinds(settings["repair"]))
        settings = _without_none(settings | changes)
        return replace(self, inputs=inputs, outputs=outputs, settings=settings).text(export)

    def _reads_only(self, source: str) -> bool:
        """Return whether a source is the only input, so that no setting reaches another one."""
        if len(self.inputs) != 1:
            return False
        (given,) = self.inputs
        return not _is_path(given) or source_text(os.fspath(given)) == source

    @abstractmethod
    def text(self, export: str = "") -> str | None:
        """Return the call as it is typed, after an `export` command; None if it cannot be typed."""


@dataclass(frozen=True, kw_only=True)
class ShellCall(Call):
    """A command.

    * keys: the settings for which it has options; None if it has all that are needed.
    """

    keys: Collection[str] | None = None

    def text(self, export: str = "") -> str | None:
        """Return the command line, after an `export` command; None if an option is lacking."""
        if not self.inputs or (self.keys is not None and self.settings.keys() - self.keys):
            return None
        # `init` has its inputs in --raw, after its output, and the key `raw` in --raw-layout.
        is_init = self.name == "init"
        names = {"raw": "raw_layout"} if is_init else {}
        options = _options({names.get(key, key): value for key, value in self.settings.items()})
        inputs, outputs = _path_words(self.inputs), _path_words(self.outputs)
        paths = [*outputs, "--raw", *inputs] if is_init else [*inputs, *outputs]
        command = shell_command(["emdiffuse", self.name, *paths, *options])
        return f"{export} && {command}" if export else command


def _path_words(paths: tuple[Any, ...]) -> list[str]:
    """Return paths as arguments that cannot be taken for options."""
    return [f"./{path}" if str(path).startswith("-") else str(path) for path in paths]


class PythonCall(Call):
    """A call of a function of the package, such as `emdiffuse.restore`."""

    def text(self, export: str = "") -> str:
        """Return the expression, after an `export` command."""
        (source,) = self.inputs
        words = [repr(os.fspath(source)) if _is_path(source) else "data"]
        words += [f"{key}={_python_value(key, value)}" for key, value in self.settings.items()]
        call = f"emdiffuse.{self.name}({', '.join(words)})"
        return f"{export}` in a shell, and then `{call}" if export else call


def python_call(function: str, source: Any, model: Any, keywords: Mapping[str, Any]) -> PythonCall:
    """Return the call of a function of the package, given its arguments."""
    return PythonCall(name=function, inputs=(source,), settings={"model": model, **keywords})


def narrowed_to(source: str, *outputs: Any, **settings: Any) -> AbstractContextManager[None]:
    """Advise, within a block, as if the command had only this input, and these outputs and settings."""
    call = current_call()
    if isinstance(call, ShellCall):
        call = replace(call, inputs=(source,), outputs=outputs, settings={**call.settings, **settings})
    return advising(call)


def _is_path(value: Any) -> bool:
    return isinstance(value, str | os.PathLike)


def _without_none(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in settings.items() if value is not None}


def _options(settings: Mapping[str, Any]) -> list[str]:
    return [word for key, value in settings.items() for word in option_words(key, value)]


def _python_value(key: str, value: Any) -> str:
    """Return a value as it is typed in Python; the name of its keyword stands for an array."""
    if _is_path(value):
        return repr(str(value))
    return key if getattr(value, "ndim", 0) > 1 else repr(value)
