"""Recover the recipe of an `adapt` run that an earlier version began without storing it."""

from __future__ import annotations

from collections.abc import Container
from pathlib import Path
from typing import Any

from emdiffuse.config import Patches
from emdiffuse.stores.provenance import read_provenance


def predates_recorded_settings(recorded: Container[str] | None) -> bool:
    """Return whether an adaptation began before any settings were recorded; its planes were interpolated."""
    return recorded is not None and "settings" not in recorded


def read_original_recipe(provenance: Path) -> dict[str, Any]:
    """Read the recipe from the provenance file of a training run; it is empty if the run had not begun."""
    if not provenance.is_file():
        return {}
    training = read_provenance(provenance)
    patch_settings = training.inputs[0].settings
    patches = {key: value for key, value in patch_settings.items() if key in Patches.model_fields}
    return {**training.settings, "patches": patches}
