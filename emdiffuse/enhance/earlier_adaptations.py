"""Recover the recipe of an `adapt` run that an earlier version began without storing it.

An *adaptation* is a run of `emdiffuse adapt`, which fine-tunes a model. Its *recipe* consists of the settings
for training and for cutting the training patches.
"""

from collections.abc import Container
from pathlib import Path
from typing import Any

from emdiffuse.config import Patches
from emdiffuse.stores.provenance import read_provenance


def predates_recorded_settings(recorded: Container[str] | None) -> bool:
    """Return whether an adaptation began before emdiffuse recorded settings.

    Such an adaptation keeps the first recipe, which learns to fill in slices from interpolated planes.
    `recorded` holds the keys of its saved state, and is None if there is no interrupted adaptation.
    """
    return recorded is not None and "settings" not in recorded


def with_first_limits(recipe: dict[str, Any]) -> dict[str, Any]:
    """Return a recipe with the steps of the first one, which did not depend on the time."""
    return recipe | {"training": recipe["training"] | {"steps": 100_000}}


def read_original_recipe(provenance: Path) -> dict[str, Any]:
    """Read the recipe from the provenance file of a training run; it is empty if the run had not begun."""
    if not provenance.is_file():
        return {}
    training = read_provenance(provenance)
    patch_settings = training.inputs[0].settings  # the first input of a training run is its store of patches
    patches = {key: value for key, value in patch_settings.items() if key in Patches.model_fields}
    return {**training.settings, "patches": patches}
