"""Add training settings to each model that `proposal` has proposed.

A *recipe* is a set of such settings: for fine-tuning, or as in the published paper.
The tasks "vemdiffuse-i" and "vemdiffuse-a" fill the gaps between slices; the first learns from
isotropic volumes, and the second from the xy planes of anisotropic ones. Shapes are (z, y, x).
"""

from collections.abc import Sequence
from dataclasses import replace
from math import prod
from typing import Any

from emdiffuse.config import Model, Patches
from emdiffuse.config.defaults import with_training_defaults
from emdiffuse.config.published import PUBLISHED_DEFAULTS
from emdiffuse.config.settings import parse
from emdiffuse.config.shipped import shipped_model_for
from emdiffuse.patches.gaps import gap_length
from emdiffuse.patches.origins import split_bounds
from emdiffuse.project.creation.proposal import ModelProposal, ModelToTrain, TrainingChoices
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.progress import logger
from emdiffuse.training.expectations import log_expectations
from emdiffuse.training.recipes import (
    DeviceKind,
    fine_tuning_recipe,
    fit_to_time_budget,
    measure_disturbances,
)
from emdiffuse.training.starting_model import inherited_network_settings

CANDIDATE_PATCH_SIZES = (128, 64, 48, 32, 16)
"""Sides of the patches that are tried on a small volume, in pixels."""
MIN_PATCH_SIZE = 32
"""Side of the patches of the narrowest data, in pixels."""


def with_recipe(proposal: ModelProposal, wish: TrainingChoices, device: DeviceKind) -> ModelProposal:
    """Add the settings for training on the proposed data."""
    model = proposal.model
    assert isinstance(model, ModelToTrain)
    start = wish.start.path if wish.start else shipped_model_for(model.task)
    if wish.recipe == "published":
        keys = _published_recipe(proposal, model, wish)
    else:
        keys = fine_tuning_settings(proposal, model, start, device)
    keys = fit_to_time_budget(keys, device, wish.minutes)
    if wish.start:
        keys["training"]["init_from"] = wish.start.weights
    entry = {"task": model.task, "datasets": model.datasets, "factor": model.factors or None}
    proposed = parse(Model, entry | keys)
    shapes = [data.shape for data in proposal.sources]
    log_expectations(model.name, proposed, sum(shape[0] for shape in shapes), sum(map(prod, shapes)))
    if wish.recipe != "published":
        keys = _without_defaults(keys, entry, model.noisy, has_own_start=bool(wish.start))
    settings = {key: value for key, value in keys.items() if value}
    other_proposals = tuple(with_recipe(part, wish, device) for part in proposal.other_proposals)
    return replace(proposal, model=replace(model, settings=settings), other_proposals=other_proposals)


def _without_defaults(
    keys: dict[str, Any], entry: dict[str, Any], is_noisy: bool, has_own_start: bool
) -> dict[str, Any]:
    """Return the limit of a recipe, and the keys that a model would not get by default."""
    # These keys decide what the other defaults are.
    stated = ("init_from", "minutes") if has_own_start else ("minutes",)
    training = {key: keys["training"][key] for key in stated if key in keys["training"]}
    default = with_training_defaults(parse(Model, {**entry, "training": training}), is_noisy)
    proposed = parse(Model, entry | keys)

    def changed(name: str) -> dict[str, Any]:
        ours, theirs = getattr(proposed, name), getattr(default, name)
        return {key: value for key, value in keys[name].items() if getattr(ours, key) != getattr(theirs, key)}

    sections = {name: changed(name) for name, section in keys.items() if isinstance(section, dict)}
    limit = {} if "minutes" in training else {"steps": proposed.training.steps}  # for the user to change
    return keys | sections | {"training": training | limit | sections["training"]}


def fine_tuning_settings(
    proposal: ModelProposal, model: ModelToTrain, start: str, device: DeviceKind
) -> dict[str, Any]:
    """Return the recipe that fine-tunes the model `start`.

    A gap-filling model is trained with the slice thickness and the noise of the volumes that it will restore.
    """
    shape = min((data.shape for data in proposal.sources), key=lambda shape: min(shape[1:]))
    side = min(shape[1:])
    keys: dict[str, Any] = fine_tuning_recipe(model.task, start, device, side, model.noisy)
    patches = keys["patches"]
    if model.task == "vemdiffuse-i" and side < patches["size"]:
        patches["size"] = MIN_PATCH_SIZE
    if not (model.factors and proposal.restored):
        return keys
    thicknesses = [data.slice_thickness for data in proposal.restored]
    thin = min(thicknesses)
    thick = max(thicknesses)
    if model.task == "vemdiffuse-a":
        factor = max(model.factors)
        patches["size"] = fitting_patch_size(Patches(**patches), shape, factor, gap_length(factor, thick))
    # `isotropic` holds the first training volume, or nothing if the model learns from the restored ones.
    volume, *isotropic = (
        data.open_source().voxels for data in (proposal.restored[0], *proposal.training[:1])
    )
    keys["augmentation"]["disturbances"] = measure_disturbances(volume, thick > 0, *isotropic)
    return {"thickness": thick if thin == thick else [thin, thick], **keys}


def fitting_patch_size(patches: Patches, shape: Sequence[int], margin: int, fewest_rows: int = 0) -> int:
    """Return the largest patch size, up to that of `patches`, that fits into the training rows of a volume.

    The last rows (at least `fewest_rows`) serve for validation, and `margin` rows separate the two parts.
    """
    _, height, width = shape
    for size in CANDIDATE_PATCH_SIZES:
        rows, _ = split_bounds(height, patches.validation, max(fewest_rows, size), margin)
        if size <= min(patches.size, rows, width):
            break
    return size


def _published_recipe(proposal: ModelProposal, model: ModelToTrain, wish: TrainingChoices) -> dict[str, Any]:
    """Return the recipe of the paper, with the keys that a user is likely to change."""
    if model.noisy:
        raise ConfigError(
            "--recipe published: it needs pairs or clean images, but these are all noisy; add some, or use "
            "`--recipe fine-tune`"
        )
    for data in proposal.restored:
        if model.factors and data.ratio % 1:
            raise ConfigError(
                f"{data.typed_path}: the published network needs a whole anisotropy factor, not "
                f"{data.ratio:.4g}; round the slice spacing in `--voxel-size`, or use `--recipe fine-tune`"
            )
    training = {key: PUBLISHED_DEFAULTS["training"][key] for key in ("steps", "batch", "validate_every")}
    keys: dict[str, Any] = {
        "recipe": "published",
        "patches": {"size": _published_patch_size(proposal, model)},
    }
    if wish.start:
        keys["network"] = inherited_network_settings(wish.start.path)
    return keys | {"training": training}


def _published_patch_size(proposal: ModelProposal, model: ModelToTrain) -> int:
    """Halve the published size of a patch until the data have room for it, and for a validation patch."""
    room: list[float] = []
    for data in proposal.sources:
        count, height, width = data.shape
        # If validation patches come from the same images as training patches, both must fit in the height.
        divides_rows = model.task == "vemdiffuse-a" or count < 3
        room += [height // 2.5 if divides_rows else height, width]
    if any(data.kind == "pairs" for data in proposal.training):  # registration masks their edges
        room = [0.9 * side for side in room]
    size: int = PUBLISHED_DEFAULTS["patches"]["size"]
    while size > max(min(room), MIN_PATCH_SIZE):
        size //= 2
    if size < PUBLISHED_DEFAULTS["patches"]["size"]:
        logger.warning("the images are too small for the published patches, so these have %d pixels", size)
    return size
