"""Choose the training recipe of `adapt`, for a training run that is limited only by time.

A *recipe* is a dictionary with the sections `patches`, `augmentation`, `network` and `training` of a model's
configuration. The recipe of `emdiffuse init` is used wherever it applies. This module has an extra recipe
for the networks of the EMDiffuse paper (the *published* ones), whose own recipe needs days.

In a recipe, `mean_share` is the fraction of examples that train the posterior mean, rather than sampling.
"""

from math import ceil
from typing import Any

from emdiffuse.config import Model, Patches
from emdiffuse.config.settings import parse
from emdiffuse.enhance.earlier_adaptations import with_first_limits
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.devices import resolve_device
from emdiffuse.patches.gaps import gap_length
from emdiffuse.project.creation.proposal import ModelProposal, ModelToTrain
from emdiffuse.project.creation.settings import fine_tuning_settings, fitting_patch_size, smallest_shape
from emdiffuse.training.recipes import DeviceKind, fit_to_time_budget, local_cpu_kind
from emdiffuse.training.starting_model import inherited_network_settings

DEFAULT_PATCHES = Patches(size=64, limit=4000)
"""Largest size and number of patches in the extra recipe. One core uses fewer in ten minutes."""
TRAINING_SCHEDULE = {
    "learning_rate": 3e-4,
    "warmup": 50,
    "ema": 0.99,
    "validate_every": 50,
    "checkpoint_minutes": 0.5,
}
MIN_PAIRS = 8
"""Minimum number of pairs, however short the time is, so that two fields can be held out."""
SECONDS_PER_PAIR = 4
"""Training time for each pair that is taken; registering a small one takes about a second."""
CPU_PIXELS_PER_SECOND = 100_000
"""A generous bound on the pixels that a CPU trains on in a second."""


def proposed_model(
    proposal: ModelProposal, settings: Enhancement, minutes: float, seed: int, is_first_recipe: bool
) -> Model:
    """Return the configuration of the proposed model, with its recipe.

    `is_first_recipe` says that the call resumes work of an early version of emdiffuse, and must keep to the
    recipe of that version (see `enhance.earlier_adaptations`).
    """
    model = proposal.model
    assert isinstance(model, ModelToTrain)
    start = str(settings.given_model)
    description = read_description(settings.given_model)
    network = inherited_network_settings(start)
    device: DeviceKind = "gpu" if _has_gpu(settings) else local_cpu_kind()

    # Only a model that fills the gaps between slices has `factors`.
    if model.factors and (is_first_recipe or network["architecture"] != "native"):
        keys = _interpolated_planes_recipe(proposal, model.factors, description, settings.thickness)
    else:
        keys = fine_tuning_settings(proposal, model, start, device)

    # Add the settings that both recipes share.
    if model.factors:
        keys["factor"] = model.factors
    keys["network"] = network | keys.get("network", {})
    keys["training"] |= {"init_from": start, "minutes": minutes, "seed": seed, "patience": None}
    keys = with_first_limits(keys) if is_first_recipe else fit_to_time_budget(keys, device, minutes)
    return parse(Model, {"task": model.task, "datasets": model.datasets, **keys})


def usable_pair_count(minutes: float, pixels: int, settings: Enhancement) -> int:
    """Return how many pairs a training run can use in its time; `pixels` is the size of one pair."""
    seconds = 60 * minutes
    count = seconds / SECONDS_PER_PAIR
    if not _has_gpu(settings):
        count = min(count, seconds * CPU_PIXELS_PER_SECOND / pixels)
    return max(ceil(count), MIN_PAIRS)


def _has_gpu(settings: Enhancement) -> bool:
    return resolve_device(settings.device).startswith("cuda")


def _interpolated_planes_recipe(
    proposal: ModelProposal, factors: tuple[int, ...], start: ModelDescription, thickness: float
) -> dict[str, Any]:
    """Return the recipe of a published network that fills gaps."""
    size = fitting_patch_size(
        DEFAULT_PATCHES, smallest_shape(proposal), max(factors), gap_length(max(factors), thickness)
    )
    return {
        "thickness": thickness,
        "patches": {"size": size, "limit": DEFAULT_PATCHES.limit},
        "augmentation": {"gain": 0.3, "brightness_jump": 0.03, "disturbances": start.corrects_slices},
        "training": {**TRAINING_SCHEDULE, "mean_share": 0.75},
    }
