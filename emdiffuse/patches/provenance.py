"""The provenance of a patch store, as both its job and the workflow compute it."""

from __future__ import annotations

from collections.abc import Sequence

from emdiffuse.config import Model
from emdiffuse.stores.provenance import Link, made_by

SWITCHES = ("measured_planes", "published_range")
"""Keys that are hashed only if they are on, so that switching one off gives the hash of earlier versions."""


def validated(model: Model) -> list[bool]:
    """Return, for each of a model's datasets, whether a part of it is held out for validation."""
    return [name in (model.patches.validation_datasets or model.datasets) for name in model.datasets]


def datasets_with_blocks(model: Model) -> list[int]:
    """Return the numbers of the volumes in which gaps are simulated, of which the store keeps blocks."""
    simulated = model.examples.simulated if model.examples and model.task == "vemdiffuse-i" else {}
    return [number for number, name in enumerate(model.datasets) if name in simulated]


def patches_link(model: Model, datasets: Sequence[Link]) -> Link:
    """Return the provenance of a model's patches; datasets are identified by content, not by name."""
    settings = {
        "task": model.task,
        "factors": list(model.factors),
        "thicknesses": list(model.thicknesses),
        "validated": validated(model),
        **model.patches.model_dump(mode="json", exclude={"validation_datasets", *SWITCHES}),
        **{key: True for key in SWITCHES if getattr(model.patches, key)},
    }
    if blocks := datasets_with_blocks(model):
        settings["blocks"] = blocks
    return made_by("patches", " and ".join(model.datasets), settings, *datasets)


def is_link_of(model: Model, patches: Link) -> bool:
    """Return whether patches were cut with the settings of a model, from whatever data."""
    return patches_link(model, patches.inputs).hash == patches.hash
