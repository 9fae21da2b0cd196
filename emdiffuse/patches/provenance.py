"""The provenance of a patch store: the settings and inputs whose hash tells whether it is up to date.

Both the job that cuts the patches and the workflow compute it here. `model` is the user's settings for a
model, not a network.
"""

from collections.abc import Iterator, Sequence
from typing import Literal

from emdiffuse.config import Model
from emdiffuse.stores.provenance import ESTIMATED_TARGETS, Provenance, stage_provenance

Reference = Literal["measured", "degraded", "estimated"]
"""What a restoration is scored against: a measured truth, the original of a degraded copy, or an estimate."""
KEYS_HASHED_IF_ON = ("measured_planes", "published_range")
"""Keys that are hashed only if they are on, so that switching one off gives the hash of earlier versions."""


def validation_flags(model: Model) -> list[bool]:
    """Return, for each of a model's datasets, whether a part of it is held out for validation."""
    return [name in (model.patches.validation_datasets or model.datasets) for name in model.datasets]


def datasets_with_blocks(model: Model) -> list[int]:
    """Return the indices of the datasets of which the store keeps whole cubes.

    Training simulates anisotropic stacks from these cubes (`examples.simulated`).
    """
    simulated = model.examples.simulated if model.examples and model.task == "vemdiffuse-i" else {}
    return [number for number, name in enumerate(model.datasets) if name in simulated]


def patches_provenance(model: Model, datasets: Sequence[Provenance]) -> Provenance:
    """Return the provenance of a model's patches; datasets are identified by content, not by name."""
    settings = {
        "task": model.task,
        "factors": list(model.factors),
        "thicknesses": list(model.thicknesses),
        "validated": validation_flags(model),
        **model.patches.model_dump(mode="json", exclude={"validation_datasets", *KEYS_HASHED_IF_ON}),
        **{key: True for key in KEYS_HASHED_IF_ON if getattr(model.patches, key)},
    }
    if blocks := datasets_with_blocks(model):
        settings["blocks"] = blocks
    return stage_provenance("patches", " and ".join(model.datasets), settings, *datasets)


def data_history(provenance: Provenance) -> Iterator[Provenance]:
    """Yield the steps that made some data, without those that made any model that was applied to them."""
    if provenance.stage != "model":
        yield provenance
        for source in provenance.inputs:
            yield from data_history(source)


def reference_of(patches: Provenance) -> Reference:
    """Return what the targets of some patches are."""
    steps = list(data_history(patches))
    if any((step.stage, step.name) == ("acquire", ESTIMATED_TARGETS) for step in steps):
        return "estimated"
    return "degraded" if any(step.stage == "degrade" for step in steps) else "measured"


def matches_settings(model: Model, patches: Provenance) -> bool:
    """Return whether patches were cut with the settings of a model, from whatever data."""
    return patches_provenance(model, patches.inputs).hash == patches.hash
