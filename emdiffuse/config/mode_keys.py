"""Load a configuration of 0.7.0 or earlier, whose keys `decide` and `only_if_better` chose between modes."""

from typing import Any

MODE_KEYS = ("decide", "only_if_better")


def without_mode_keys(content: dict[str, Any]) -> dict[str, Any]:
    """Return a configuration without these keys; adoption keeps what was finished under them."""
    content = {key: value for key, value in content.items() if key != "decide"}
    if isinstance(content.get("restorations"), list | tuple):
        content["restorations"] = [_restoration(entry) for entry in content["restorations"]]
    return content


def _restoration(entry: Any) -> Any:
    if not isinstance(entry, dict):
        return entry
    return {key: value for key, value in entry.items() if key not in MODE_KEYS}
