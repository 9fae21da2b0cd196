"""The settings with which a project cuts the training patches of a model.

Patches for the published network (the architecture "unet") have defaults that depend on the recipe and on the
model that training starts from, such as the authors' intensity range; see `patches.published`. The settings
are needed before that starting model exists, and after the patches have been deleted. So they are derived
from the configuration.
"""

from pathlib import Path

from emdiffuse.config import Config, Model
from emdiffuse.config.shipped import model_folder
from emdiffuse.patches.published import has_published_range, with_published_patches


def model_with_patch_settings(config: Config, name: str, run: Path) -> Model:
    """Return the settings of a model, with those of its patches resolved; `run` is the run's folder."""
    stated = config.model_to_train(name, run)
    if stated.network.architecture != "unet":
        return stated
    start = config.models[name].training.init_from
    return with_published_patches(stated, _has_published_range(config, start, run))


def _has_published_range(config: Config, start: str | None, run: Path) -> bool:
    """Return whether the starting model `start` uses the intensity range of the published models."""
    if start is None or start not in config.models:
        return has_published_range(start)
    weights = config.models[start].weights
    if weights is None:
        return bool(model_with_patch_settings(config, start, run).patches.published_range)
    is_checkpoint = not model_folder(weights).is_dir()  # a single file, as the authors published them
    return is_checkpoint or has_published_range(weights)
