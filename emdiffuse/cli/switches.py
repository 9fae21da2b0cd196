"""Let a switch take the values of its key, as in ``--repair stripes`` or ``--auto-correct false``.

Typer's switches take no value, so it would read that word as a path. The values are therefore taken out of
the command before it is parsed. Every *bare* word after a switch, one without a suffix or a slash, counts as
its value, so that a misspelt value never becomes the name of an output. Only an existing input may be bare.
"""

import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, get_args

from emdiffuse.config.datasets import RepairKind
from emdiffuse.config.instruments import IF_NEEDED
from emdiffuse.config.sources import matching_files
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.files.manifest import is_own_folder

TRUTH_VALUES = dict.fromkeys(("true", "yes", "on", "1"), True) | dict.fromkeys(
    ("false", "no", "off", "0"), False
)
CHOICES: dict[str, tuple[str, ...]] = {"repair": get_args(RepairKind), "align": ("elastic", IF_NEEDED)}
"""The values of a switch besides true and false."""


def take_switch_values(words: Sequence[str], parameters: Sequence[Any]) -> tuple[list[str], dict[str, Any]]:
    """Return the words of a command without the values of its switches, and these by parameter name."""
    options = {
        name: option
        for option in parameters
        if option.param_type_name == "option"
        for name in (*option.opts, *option.secondary_opts)
    }
    remaining = list(words)
    kept: list[str] = []
    given: dict[str, list[bool | str]] = {}
    has_argument = False
    while remaining and remaining[0] != "--":  # only arguments follow that word
        word = remaining.pop(0)
        name, equals, attached = word.partition("=")
        option = options.get(name.lower())
        if option is None:
            has_argument = True
            kept.append(word)
        elif not option.is_flag:
            kept += [word] if equals or not remaining else [word, remaining.pop(0)]
        else:
            typed = [attached] if equals else _pop_values(remaining, name, option.name, has_argument)
            values = _parse_values(typed, name, option)
            given.setdefault(option.name, []).extend(values)
            if values != [False] or option.secondary_opts:
                kept.append(name)
    return kept + remaining, {key: _combined(key, values) for key, values in given.items()}


def _pop_values(words: list[str], switch: str, key: str, has_argument: bool) -> list[str]:
    """Remove the values of a switch from the start of the words that follow it, and return them."""
    values: list[str] = []
    while words and _is_bare(words[0]):
        word = words[0]
        is_ambiguous = os.path.lexists(word) and word.lower() in (*TRUTH_VALUES, *CHOICES.get(key, ()))
        if is_ambiguous and (has_argument or is_own_folder(Path(word))):
            raise ConfigError(
                f"{switch} {word}: this may be a value or a path; write {switch}={word}, or ./{word}"
            )
        if not has_argument and (os.path.lexists(word) or any(matching_files(word))):  # the input
            break
        values.append(words.pop(0))
        if key != "repair":  # no other switch takes several words
            break
    return values


def _is_bare(word: str) -> bool:
    """Return whether a word is no option, and has neither a slash nor a suffix; 0.5 has none."""
    has_suffix = any(map(str.isalpha, Path(word).suffix))
    return not (word.startswith("-") or has_suffix) and Path(word).name == word


def _items(text: str) -> list[str]:
    """Split a list, which may be written as in a configuration."""
    return [item.strip() for item in re.split(r"[][{},;:=]", text.lower()) if item.strip()]


def _parse_values(typed: Sequence[str], switch: str, option: Any) -> list[bool | str]:
    """Return what a switch means with the values that were typed after it, or refuse them."""
    text = ",".join(typed)
    items = _items(text) if typed else ["true"]
    choices = CHOICES.get(option.name, ())
    is_negative = switch.lower() in option.secondary_opts
    if len(items) == 1 and items[0] in TRUTH_VALUES:
        return [TRUTH_VALUES[items[0]] != is_negative]
    if items and set(items) <= set(choices) and not is_negative:
        return list(items)
    accepted = ", ".join(["true", "false", *(() if is_negative else choices)])
    elsewhere = "; for other methods, run `emdiffuse align` first" if option.name == "align" else ""
    raise ConfigError(
        f"{switch}: '{text}' is not one of {accepted}; omit the switch for its default, and put any path "
        f"or name before it{elsewhere}"
    )


def _combined(key: str, values: Sequence[bool | str]) -> Any:
    """Return the value of a switch that may be repeated: the last one, or all kinds of repair."""
    if key == "repair" and values[-1] and any(isinstance(value, str) for value in values):
        return tuple("slices" if value is True else value for value in values if value)
    return True if values[-1] == "elastic" else values[-1]
