"""Advise on an unknown key of the configuration: it may be misspelt, or belong in another section.

A *section* is a mapping in the file, and an *entry* is one dataset, model or restoration. A *location* lists
the actual keys that lead to a section, such as ("restorations", 0, "sampler"). A *path* does the same in the
schema, with placeholders for indices and names: ("restorations", "N", "sampler").
"""

from __future__ import annotations

import difflib
from collections.abc import Sequence

from emdiffuse.config.text import SchemaNode

MIN_SIMILARITY = 0.8
"""Similarity from which a key counts as a misspelling of another, even if it is valid in another section."""
MAX_NAMED_SECTIONS = 2
"""Maximum number of sections that the advice names."""
SectionPath = tuple[str, ...]


def unknown_key_advice(
    key: str, known_keys: Sequence[str], schema: SchemaNode, location: Sequence[int | str]
) -> str | None:
    """Return advice on an unknown key, or None if no similar key exists.

    * known_keys: the keys that are valid where it was written.
    * schema: the schema of the whole file.
    * location: the path to the section in which it was written.
    """
    intended_key = _similar_key(key, known_keys)
    sections = sorted(schema.sections(), key=lambda section: _distance(section[0], location))
    valid_paths = [path for path, keys in sections if key in keys]
    advice = []
    # Prefer the same key in another section and a similar key here, then a similar key in another section,
    # and last a loosely similar key here.
    if valid_paths:
        advice.append(f"it belongs {_describe_sections(valid_paths, location)}")
    elif not intended_key:
        similar = ((path, name) for path, keys in sections if (name := _similar_key(key, keys)))
        if elsewhere := next(similar, None):
            path, name = elsewhere
            advice.append(f"did you mean '{name}', which belongs {_describe_sections([path], location)}?")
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


def _describe_sections(paths: Sequence[SectionPath], location: Sequence[int | str]) -> str:
    """Describe the nearest sections in words; if one is in the same entry, name only that one."""
    if _is_in_same_entry(paths[0], location):
        # The first two parts of the location name the entry, for which the path has only a placeholder.
        return f"under {'.'.join(map(str, [*location[:2], *paths[0][2:]]))}"
    descriptions = [
        f"under {'.'.join(path)}" if path else "at the top, without indentation" for path in paths
    ]
    return " or ".join(descriptions[:MAX_NAMED_SECTIONS])
