"""Default patch settings for the published network.

`recipe: published` follows the authors of the EMDiffuse paper in two settings:

* `published_range`: intensities are scaled as the authors scale them, instead of by the measured range of
  each image. Fine-tuning ignores the recipe here, and keeps the scaling of its starting model.
* `measured_planes`: side views of an anisotropic volume have one row per slice, instead of being
  interpolated along z.

Neither setting existed before version 0.5.0. A patch store that was cut without them keeps its settings, and
so keeps its hash.
"""

from contextlib import suppress
from pathlib import Path

from emdiffuse.config import Model
from emdiffuse.config.shipped import is_shipped_name, model_folder
from emdiffuse.models.description import DESCRIPTION_FILE, read_description
from emdiffuse.patches.provenance import matches_settings
from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import metadata_file, read_provenance


def with_published_patches(model: Model, start_has_range: bool) -> Model:
    """Fill in the unset patch keys that follow from the recipe or from the starting model.

    `start_has_range` says whether the starting model was trained in the authors' intensity range.
    """
    if model.network.architecture != "unet":
        return model
    patches = model.patches
    has_recipe = model.recipe == "published"
    needs_range = start_has_range if model.training.init_from else has_recipe
    if patches.published_range is None and needs_range:
        patches = patches.but(published_range=True)
    if patches.measured_planes is None and has_recipe and model.task == "vemdiffuse-a":
        patches = patches.but(measured_planes=True)
    return model.but(patches=patches)


def has_published_range(name: str | None) -> bool:
    """Return whether a name or folder refers to a model that was trained in the authors' range."""
    if name is None or is_shipped_name(name) or not (model_folder(name) / DESCRIPTION_FILE).is_file():
        return False
    return read_description(model_folder(name)).needs_published_range


def settings_for_store(model: Model, store: Path) -> Model:
    """Return the settings with which a store is cut, or with which it was cut before."""
    if model.network.architecture != "unet":
        return model
    with suppress(StoreError):  # there may be no store yet
        if matches_settings(model, read_provenance(metadata_file(store))):
            return model
    return with_published_patches(model, has_published_range(model.training.init_from))
