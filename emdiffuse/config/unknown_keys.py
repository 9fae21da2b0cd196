"""Advise on an unknown key of the configuration: it may be misspelt, or belong in another section.

A *section* is a mapping in the file, and an *entry* is one dataset, model or restoration. A *location* lists
the actual keys that lead to a section, such as ("restorations", 0, "sampler"). A *path* does the same in the
schema, with placeholders for indices and names: ("restorations", "N", "sampler").
"""

import difflib
import json
import math
from collections.abc import Sequence
from typing import Any

import yaml

from emdiffuse.config.text import SchemaNode

MIN_SIMILARITY = 0.8
"""Similarity from which a key counts as a misspelling of another, even if it is valid in another section."""
MAX_NAMED_SECTIONS = 2
"""Maximum number of sections that the advice names."""
MAX_VALUE_LENGTH = 80
"""Most characters of a value that the advice repeats."""
SectionPath = tuple[str, ...]


def unknown_key_advice(
    keys: Sequence[int | str], value: Any, known_keys: Sequence[str], schema: SchemaNode, file: Any
) -> str | None:
    """Return advice on an unknown key, or None if no similar key exists.

    * keys: the location of the section in which it was written, followed by the key itself.
    * value: what was written for it.
    * known_keys: the keys that are valid in that section.
    * schema, file: the schema and the values of the whole file.
    """
    location = keys[:-1]
    key = str(keys[-1])
    if len(str(value)) > MAX_VALUE_LENGTH:
        value = "VALUE"
    intended_key = _similar_key(key, known_keys)
    sections = sorted(schema.sections(), key=lambda section: _distance(section[0], location))
    valid_paths = [path for path, keys in sections if key in keys]
    advice = []
    # Prefer the same key in another section and a similar key here, then a similar key in another section,
    # and last a loosely similar key here.
    if valid_paths:
        is_in_entry = _is_in_same_entry(valid_paths[0], location)
        nearest = valid_paths[: 1 if is_in_entry else MAX_NAMED_SECTIONS]
        places = [_describe_line(path, {key: value}, location, file) for path in nearest]
        advice.append(f"it belongs {', or '.join(places)}")
    elif not intended_key:
        similar = ((path, name) for path, keys in sections if (name := _similar_key(key, keys)))
        if elsewhere := next(similar, None):
            path, name = elsewhere
            place = _describe_line(path, {name: value}, location, file)
            advice.append(f"did you mean '{name}', which belongs {place}?")
        else:
            intended_key = next(iter(difflib.get_close_matches(key, known_keys, n=1)), None)
    if intended_key:
        advice.append(f"did you mean '{intended_key}'?")
    return ", or ".join(advice) or None


def _similar_key(key: str, keys: Sequence[str]) -> str | None:
    """Return a key that is spelt nearly the same, or else one that begins or ends with this one."""
    longer = [name for name in keys if len(key) > 3 and (name.startswith(key) or name.endswith(key))]
    return next(iter([*difflib.get_close_matches(key, keys, n=1, cutoff=MIN_SIMILARITY), *longer]), None)


def _is_in_same_entry(path: SectionPath, location: Sequence[int | str]) -> bool:
    """Return whether a section lies in the same entry as a location, such as the same restoration."""
    return len(location) > 1 and len(path) > 1 and path[0] == location[0]


def _distance(path: SectionPath, location: Sequence[int | str]) -> tuple[bool, int]:
    """Return a sort key that puts sections of the same entry first, and then shallow ones."""
    return not _is_in_same_entry(path, location), len(path)


def _describe_line(path: SectionPath, line: dict[str, Any], location: Sequence[int | str], file: Any) -> str:
    """Say where a key belongs, and show the line to write there; `line` holds the key and its value."""
    is_in_entry = len(path) > 1 and path[1] in ("N", "NAME")
    for section in reversed(path[2:] if is_in_entry else path):
        line = {section: line}
    if not is_in_entry:
        return f"at the top, without indentation, as `{_as_yaml(line)}`"
    if _is_in_same_entry(path, location):
        return f"under {path[0]}.{location[1]}, as `{_as_yaml(line)}`"

    # The entry in which the key was written tells which dataset or model is meant.
    names = _named_entries(location, file)
    if path[0] == "restorations":
        return f"under restorations, as `- {{{_as_yaml({'dataset': names.get('datasets', 'NAME')} | line)}}}`"
    return f"under {path[0]}.{names.get(path[0], path[1])}, as `{_as_yaml(line)}`"


def _named_entries(location: Sequence[int | str], file: Any) -> dict[int | str, Any]:
    """Return the names of the dataset and the model that a location concerns, by their sections."""
    if len(location) < 2:
        return {}
    section, name = location[:2]
    if section != "restorations":
        return {section: name}
    entry = file[section][name]
    trained = (entry.get(role) for role in ("model", "denoiser"))
    return {"datasets": entry.get("dataset", "NAME"), "models": next(filter(None, trained), "NAME")}


def _as_yaml(line: dict[str, Any]) -> str:
    """Return keys and their values as one line of YAML."""
    values = json.loads(json.dumps(line, default=str, skipkeys=True))  # Python callers may pass any object
    text = yaml.safe_dump(
        values, default_flow_style=True, sort_keys=False, allow_unicode=True, width=math.inf
    )
    return text.strip()[1:-1]
