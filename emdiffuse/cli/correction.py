"""Apply a remedy to the words of the command that the user has typed."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from emdiffuse.cli.values import format_option
from emdiffuse.config.reading import SELECTING_KEYS
from emdiffuse.config.sources import source_text
from emdiffuse.runtime.mentions import SettingMention
from emdiffuse.runtime.remedies import Call, Remedy
from emdiffuse.runtime.system import shell_command


class Part(NamedTuple):
    """A part of a command: an option with its value, or an argument, whose `key` is empty."""

    key: str
    words: list[str]


def typed_call(context: Any, words: Sequence[str]) -> Call:
    """Return the call of a command, given Typer's context and the words that follow its name."""
    return Call(partial(_corrected_command, context, words), bool(context.params.get("instrument")))


def _corrected_command(context: Any, words: Sequence[str], remedy: Remedy) -> str | None:
    parts = _split(words, context.command.params)
    new_values = {key: value for key, value in remedy.settings.items() if value is not None}
    options = [format_option(SettingMention(*item), context.params) for item in new_values.items()]
    has_several_sources = sum(part.key == "raw" for part in parts) > 1
    if None in options or has_several_sources:
        return None

    commands = []
    if export := remedy.export:
        source = next((part for part in parts if source_text(part.words[-1]) == export.source), None)
        if source is None or context.params.get("raw_layout"):  # as after the shell has expanded a pattern
            return None
        source.words[-1] = export.target
        selection = [part for part in parts if part.key in SELECTING_KEYS and part is not source]
        commands.append(export.command(*_words_of(selection)))
        parts = [part for part in parts if part not in selection]
    if remedy.outputs:
        old, new = remedy.outputs
        paths = (part for part in parts if part.key in ("", "out"))
        if output := next((part for part in paths if Path(part.words[-1]) == old), None):
            output.words[-1] = str(new)
        elif context.params.get("out", "") is None:  # the output has its default name
            parts.append(Part("out", ["--out", str(new)]))

    kept = _words_of([part for part in parts if part.key not in remedy.settings])
    added = [word for option in options if option for word in option.split()]
    end = kept.index("--") if "--" in kept else len(kept)  # only arguments may follow
    commands.append(shell_command(["emdiffuse", context.command.name, *kept[:end], *added, *kept[end:]]))
    return " && ".join(commands)


def _split(words: Sequence[str], parameters: Sequence[Any]) -> list[Part]:
    """Divide the words of a command into its arguments and options."""
    options = {name: each for each in parameters for name in (*each.opts, *each.secondary_opts)}
    parts = []
    remaining = iter(words)
    for word in remaining:
        name, equals, value = word.partition("=")
        option = options.get(name) if name.startswith("-") else None
        if option is None:
            parts.append(Part("", [word]))
        elif option.is_flag:
            parts.append(Part(option.name, [word]))
        else:
            parts.append(Part(option.name, [name, value if equals else next(remaining)]))
    return parts


def _words_of(parts: Sequence[Part]) -> list[str]:
    return [word for part in parts for word in part.words]
