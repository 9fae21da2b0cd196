"""What a model of a project is trained with, unless its entry says otherwise.

A native model fine-tunes the pretrained one of its task, with small batches of small patches, which allow the
most steps. It starts from scratch if it has ``init_from: null`` or a network of its own.
The U-Nets, plug-ins and our own pretraining (`examples`) get nothing from here.

No default depends on the device or on `minutes`, except for `steps`: the training would otherwise begin again
with another profile or a longer time. ``python -m benchmarks stated_gain`` measures these settings.
"""

from math import ceil
from typing import Any

from emdiffuse.config.models import Model
from emdiffuse.config.settings import Section
from emdiffuse.config.shipped import is_shipped_name, shipped_model_for
from emdiffuse.config.tasks import TASKS

RecipeSection = dict[str, Any]
Recipe = dict[str, RecipeSection]
"""Keys of the sections of a model, such as `patches` and `training`."""

CPU_MINUTES = 10
"""Default training time on a CPU, to which the amount of data in a recipe is matched."""
STEPS_PER_MINUTE = 3000
"""More steps than any device takes with these recipes, so that a run uses all its time."""


def steps_for_minutes(minutes: float) -> int:
    """Return more steps than any device completes in this time."""
    return ceil(STEPS_PER_MINUTE * minutes)


def fine_tuning_defaults(task: str) -> Recipe:
    """Return the settings that fine-tune a native model."""
    # A smaller held-out part of so little data would not show a gain reliably.
    patches: RecipeSection = {"size": 48, "validation": 0.25, "limit": 6000}
    augmentation: RecipeSection = {}
    training: RecipeSection = {
        "steps": 1000,
        "batch": 4,
        "optimizer": "muon",
        "learning_rate": 1e-3,
        "warmup": 20,
        "ema": 0.99,
        "mean_share": 0.75,
        "uncertainty_share": 0.1,
        "validate_every": 100,
    }
    if task == "vemdiffuse-i":  # more patches matter more than samples along z
        patches["axes"] = ["z", "y", "x"]
    if task == "vemdiffuse-a":
        patches["restored_planes"] = True
        training["learning_rate"] = 4e-4  # the pretrained model has little to learn, and much to forget
    if not TASKS[task].volumetric:
        augmentation["transposition"] = False  # scan noise has a direction
    if task == "emdiffuse-n":  # without simulated noise, it would forget all other kinds
        augmentation["scan_noise"] = {"share": 0.25, "level": [0.01, 0.12]}
    return {"patches": patches, "augmentation": augmentation, "network": {}, "training": training}


def default_recipe(model: Model, is_noisy: bool) -> Recipe:
    """Return the defaults of a model's entry; `is_noisy` says that it has no clean images."""
    if model.weights or model.examples or model.network.architecture != "native":
        return {}
    recipe = _self_supervised_defaults(model) if is_noisy else _supervised_defaults(model)
    if model.training.minutes:
        recipe["training"]["steps"] = steps_for_minutes(model.training.minutes)
    return recipe


def for_noisy_targets(recipe: Recipe) -> Recipe:
    """Return a recipe without what needs clean images: simulated noise, the uncertainty and the samples."""
    needs_clean_images = ("scan_noise", "uncertainty_share", "mean_share", "reverse_process")
    return {
        name: {key: value for key, value in section.items() if key not in needs_clean_images}
        for name, section in recipe.items()
    }


def _self_supervised_defaults(model: Model) -> Recipe:
    if model.is_fine_tuned:
        return for_noisy_targets(_supervised_defaults(model))
    training: RecipeSection = {"validate_every": 100}
    if "steps" not in model.training.model_fields_set:
        training |= {"steps": steps_for_minutes(CPU_MINUTES), "minutes": CPU_MINUTES}
    return {"network": {"blocks": 1}, "training": training}  # half as many allow twice as many steps


def _supervised_defaults(model: Model) -> Recipe:
    start = shipped_model_for(model.task) if model.starts_from_pretrained else model.training.init_from
    if start is None:
        return {"training": {"optimizer": "muon"}}
    recipe = fine_tuning_defaults(model.task)
    recipe["training"]["init_from"] = start
    # Models that were finished with these two removed keys must keep their settings.
    if model.patches.left_out_slices:
        recipe["patches"].pop("restored_planes", None)
    if model.patches.context:
        recipe["augmentation"].pop("scan_noise")
    elif is_shipped_name(start) and not model.volumetric:
        recipe["network"]["reverse_process"] = True
    return recipe


def with_training_defaults(model: Model, is_noisy: bool) -> Model:
    """Return a model with the defaults for all keys that its entry does not set."""
    recipe = default_recipe(model, is_noisy)
    return model.but(**{name: with_defaults(getattr(model, name), keys) for name, keys in recipe.items()})


def with_defaults[SectionType: Section](section: SectionType, defaults: RecipeSection) -> SectionType:
    """Return a section with the given values for those keys that the user has not set."""
    values = type(section)(**defaults)
    return section.but(**{key: getattr(values, key) for key in defaults.keys() - section.model_fields_set})
