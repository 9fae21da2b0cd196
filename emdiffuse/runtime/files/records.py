"""Read the small JSON files in which emdiffuse records what it has done.

A damaged record may count as a missing one only if that repeats work, or keeps something.
"""

import json
from contextlib import suppress
from pathlib import Path
from typing import Any


def json_or_empty(file: Path) -> dict[str, Any]:
    """Return the mapping in a JSON file; it is empty if the file is missing or damaged."""
    return _read_mapping(file) or {}


def is_damaged(file: Path) -> bool:
    """Return whether a JSON file exists, but holds no readable mapping."""
    return file.exists() and _read_mapping(file) is None


def _read_mapping(file: Path) -> dict[str, Any] | None:
    with suppress(OSError, ValueError):
        content = json.loads(file.read_text(encoding="utf-8"))
        return content if isinstance(content, dict) else None
    return None
