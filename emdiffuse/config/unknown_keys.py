"""Advise on an unknown key: it may be misspelt, or belong in another section."""

from __future__ import annotations

import difflib
from collections.abc import Sequence

from emdiffuse.config.text import ExpectedValue

MIN_SIMILARITY = 0.8
"""Similarity from which a key counts as another one that is misspelt, even if it fits elsewhere."""
MAX_PLACES = 2
"""Number of sections that are named."""
SectionPath = tuple[str, ...]


def advice_on(
    key: str, known: Sequence[str], whole: ExpectedValue, location: Sequence[int | str]
) -> str | None:
    """Return what to do with a key that is not among those `known` at a `location` in a `whole` file."""
    misspelt = _resembling(key, known)
    others = sorted(whole.sections(), key=lambda section: _distance(section[0], location))
    places = [path for path, keys in others if key in keys]
    advice = []
    if places:
        advice.append(f"it belongs {_describe(places, location)}")
    elif not misspelt:
        similar = ((path, name) for path, keys in others if (name := _resembling(key, keys)))
        if elsewhere := next(similar, None):
            path, name = elsewhere
            advice.append(f"did you mean '{name}', which belongs {_describe([path], location)}?")
        else:
            misspelt = next(iter(difflib.get_close_matches(key, known, n=1)), None)
    if misspelt:
        advice.append(f"did you mean '{misspelt}'?")
    return ", or ".join(advice) or None


def _resembling(key: str, keys: Sequence[str]) -> str | None:
    """Return a key that is spelt nearly the same, or else one that begins or ends with this one."""
    longer = [name for name in keys if len(key) > 3 and (name.startswith(key) or name.endswith(key))]
    return next(iter([*difflib.get_close_matches(key, keys, 1, MIN_SIMILARITY), *longer]), None)


def _is_within(path: SectionPath, location: Sequence[int | str]) -> bool:
    """Return whether a section lies in the same entry as a location, such as the same restoration."""
    return len(location) > 1 and len(path) > 1 and path[0] == location[0]


def _distance(path: SectionPath, location: Sequence[int | str]) -> tuple[bool, int]:
    return not _is_within(path, location), len(path)


def _describe(paths: Sequence[SectionPath], location: Sequence[int | str]) -> str:
    """Return the nearest sections in words; one in the same entry is the only one that is named."""
    if _is_within(paths[0], location):
        return f"under {'.'.join(map(str, [*location[:2], *paths[0][2:]]))}"
    places = [f"under {'.'.join(path)}" if path else "at the top, without indentation" for path in paths]
    return " or ".join(places[:MAX_PLACES])
