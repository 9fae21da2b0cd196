"""Word the remedy of a refusal or a warning for the call that the user has made.

A check states a fact, and lists the settings that would overcome it. It does not know what the user wants,
or how they asked. The command line and the Python functions do: they declare their `Call`, by which `advise`
drops the remedies that miss the goal, and adds the whole corrected command.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import yaml

from emdiffuse.runtime.system import shell_command


class Export(NamedTuple):
    """A copy of the `source` that `emdiffuse export` writes to `target`, with a `voxel_size` if given."""

    source: str
    target: str
    voxel_size: str = ""

    def command(self, *reading_options: str) -> str:
        """Return the command that writes the copy."""
        resampling = ["--voxel-size", self.voxel_size] if self.voxel_size else []
        return shell_command(["emdiffuse", "export", self.source, self.target, *reading_options, *resampling])


class Remedy(NamedTuple):
    """A change of the user's call.

    * settings: keys of a dataset with their new values; None removes one.
    * purpose: when or why it is right, as in "if the file is wrong".
    * wording: replaces the list of the settings and the purpose, where that would not say enough.
    * keeps_volume: whether all slices are still restored as one volume.
    * export: a copy that has to be made first, and then takes the place of the input.
    * output: a new output, if the call writes its own despite a warning.
    * source: the input that it is about; by default the one that is being opened, if any.
    """

    settings: Mapping[str, Any]
    purpose: str = ""
    wording: str = ""
    keeps_volume: bool = True
    export: Export | None = None
    output: Path | None = None
    source: str = ""


class Call(Protocol):
    """What the user has typed; see `enhance.calls`."""

    @property
    def wants_volume(self) -> bool:
        """Whether it names an instrument."""

    def corrected(self, remedy: Remedy) -> str | None:
        """Return the whole call with a remedy applied, or None if it cannot express that."""


_CALL: ContextVar[Call | None] = ContextVar("call", default=None)
_OPENED_SOURCE: ContextVar[str] = ContextVar("opened source", default="")


def current_call() -> Call | None:
    """Return the call for which remedies are worded, if there is one."""
    return _CALL.get()


@contextmanager
def advising(call: Call | None) -> Iterator[None]:
    """Word the remedies within a block for a call."""
    with _CALL.set(call):
        yield


@contextmanager
def opening(source: str) -> Iterator[None]:
    """Declare that the remedies within a block are about one source."""
    with _OPENED_SOURCE.set(source):
        yield


def advise(*remedies: Remedy) -> str:
    """Return the end of a message: the remedies that reach the user's goal, the first with its command."""
    call = _CALL.get()
    suitable = [remedy for remedy in remedies if remedy.keeps_volume] if call and call.wants_volume else []
    first, *others = suitable or remedies
    advice = _describe(first) + corrected_call(first)
    if first.export and not corrected_command(first):
        advice += f", with `{first.export.command()}`"
    return ", or ".join([advice, *map(_describe, others)])


def corrected_command(remedy: Remedy) -> str | None:
    """Return the user's whole call with a remedy applied; None if it is unknown or unsure."""
    call = _CALL.get()
    return call.corrected(remedy._replace(source=remedy.source or _OPENED_SOURCE.get())) if call else None


def corrected_call(remedy: Remedy, wording: str = ", as in {}") -> str:
    """Return the `corrected_command` in some `wording`, or nothing."""
    command = corrected_command(remedy)
    return wording.format(f"`{command}`") if command else ""


def _describe(remedy: Remedy) -> str:
    """Return a remedy with its settings as keys, which `mentions` respells for each interface."""
    if remedy.wording:
        return remedy.wording
    values = {key: value for key, value in remedy.settings.items() if value is not None}
    mentions = [f"`{key}: {_as_yaml(value)}`" for key, value in values.items()]
    if "override" in values:  # in a configuration, it lies within `voxel_size`
        action = f"add {' and '.join(mentions)} to it"
    elif values:
        action = f"set {' and '.join(mentions)}"
    else:
        action = f"remove `{next(iter(remedy.settings))}`"
    return f"{action} {remedy.purpose}".rstrip()


def _as_yaml(value: Any) -> str:
    return yaml.safe_dump(value, default_flow_style=True, sort_keys=False).splitlines()[0]
