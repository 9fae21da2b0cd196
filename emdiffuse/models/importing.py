"""Import models that were trained elsewhere: published checkpoints, and model folders.

A *shipped* model is one that comes with the package.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import numpy as np
from safetensors import SafetensorError, safe_open
from safetensors.numpy import load_file, save_file

from emdiffuse.config.shipped import (
    SHIPPED_TASKS,
    model_in_folder,
    model_ref,
    retired_models,
)
from emdiffuse.config.tasks import TASKS
from emdiffuse.models.backups import (
    MODEL_FILES,
    back_up_model,
    has_complete_weights,
    link_files,
    restore_backup,
)
from emdiffuse.models.card import CARD_FILE, copy_card, write_card
from emdiffuse.models.description import (
    DESCRIPTION_FILE,
    UNHASHED_KEYS,
    WEIGHTS_FILE,
    ModelDescription,
    read_description,
    training_sources,
    weights_hash,
)
from emdiffuse.models.retired import require_not_retired, retired_model_in
from emdiffuse.models.saving import require_model_folder, write_model
from emdiffuse.models.specs import LinearSpec
from emdiffuse.runtime.errors import ModelError
from emdiffuse.runtime.files.moving import earlier_name
from emdiffuse.runtime.files.outputs import is_own_output
from emdiffuse.runtime.files.replacing import Replacement, prepare_replacement
from emdiffuse.runtime.paths import PathLike
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.provenance import Provenance, raw_provenance, stage_provenance


def import_model(model: PathLike, task: str, out: Path) -> None:
    """Import a ``.pth`` checkpoint or a model folder, writing its weights, description and card."""
    reference = model_ref(model)
    source = reference.folder
    if reference.is_shipped:
        # Verify the checksum. A copy of damaged weights would later be mistaken for the user's own model.
        weights_hash(source)
    if source.is_dir() and restore_backup(
        out, lambda backup: is_copy(backup, source) and read_description(backup).task == task
    ):
        logger.info("%s: already imported from the same weights; nothing to do", out)
        return

    # Convert a published checkpoint.
    if not source.is_dir():
        # Imported here, because the workflow imports this module and must not wait for PyTorch to load.
        from emdiffuse.models.networks.weights import import_published, save_model

        published, description = import_published(source, task)
        require_model_folder(out, [source])
        provenance = import_provenance(description.name or task, task, raw_provenance(description.sources))
        _keep_other_model(out, lambda: read_description(out).sources == description.sources)
        save_model(out, published, description.but(made=provenance))
        write_card(out)
        return

    # Copy a model folder.
    require_not_retired(source)
    description = _for_task(read_description(source), task)
    if description.task != task:
        raise ModelError(f"{source}: its task is {description.task}, not {task}; correct `task`", source)
    description = description.but(sources=training_sources(source))
    save = _shipped_saver(source) if reference.is_shipped else _checked_saver(source)
    require_model_folder(out, [source, *source.iterdir()])
    _keep_other_model(out, lambda: is_copy(out, source))
    save(out, description=description)
    copy_card(source, out)
    back_up_model(out)


def _checked_saver(source: Path) -> Callable[..., None]:
    """Check that a model's weights fit its network, and return a function that saves a copy of it."""
    from emdiffuse.models.networks.build import load_network
    from emdiffuse.models.networks.weights import save_model

    return partial(save_model, network=load_network(source))


def _shipped_saver(source: Path) -> Callable[..., None]:
    """Return a function that saves a copy of a shipped model.

    Its checksum makes loading the network unnecessary, which saves the seconds of importing PyTorch.
    """
    stored = load_file(source / WEIGHTS_FILE)
    weights = {name: values.astype(np.float32) for name, values in stored.items()}
    return partial(write_model, save_weights=partial(save_file, weights))


def _keep_other_model(out: Path, is_same: Callable[[], bool]) -> None:
    """Save the existing model in `out` under another name, unless it is damaged or is the same."""

    def copy_aside(description: Path) -> Path:  # the folder may hold other files too
        aside = earlier_name(out)
        link_files(out, aside, (CARD_FILE, *MODEL_FILES))
        (out / CARD_FILE).unlink(missing_ok=True)
        return aside

    if is_own_output(out / DESCRIPTION_FILE):
        with suppress(ModelError, SafetensorError):
            prepare_replacement(
                out / DESCRIPTION_FILE, Replacement(has_input_of=lambda _: is_same()), copy_aside
            )


def _for_task(description: ModelDescription, task: str) -> ModelDescription:
    """Return a description unchanged, except that the baseline `linear` serves any volume task."""
    is_volume_baseline = isinstance(description.network, LinearSpec) and TASKS[task].volumetric
    return description.but(task=task) if is_volume_baseline else description


def import_provenance(name: str, task: str, checkpoint: Provenance) -> Provenance:
    """Return the provenance of a model that is imported from a published checkpoint."""
    return stage_provenance("import", name, {"task": task}, checkpoint)


def shipped_version(folder: Path) -> str | None:
    """Return the name and version of a shipped model, or of a copy of it; None for any other model."""
    name = read_description(folder).name or ""
    if name not in SHIPPED_TASKS:
        return None
    current = model_ref(name)
    if model_in_folder(folder).is_shipped or is_copy(folder, current.folder):
        return f"{name}@{current.version}"
    retired = retired_model_in(folder)
    return retired.name if retired else None


def shipped_weights_hash(version: str) -> str:
    """Return the SHA-256 of the weights with which a current or retired version was shipped."""
    retired = retired_models().get(version)
    return retired.weights if retired else weights_hash(model_ref(version))


def is_copy(folder: Path, source: Path) -> bool:
    """Return whether the model in `folder` was imported from `source`.

    That is so if they agree in everything that affects the restored voxels. Missing or truncated weights are
    not compared.
    """
    copy = read_description(folder)
    original = _for_task(read_description(source), copy.task)
    hashed_keys = {*ModelDescription.model_fields} - UNHASHED_KEYS
    if any(getattr(copy, key) != getattr(original, key) for key in hashed_keys):
        return False
    # Only the hashes of the provenances are equal, because a copy omits the names of the training data.
    if (copy.made and copy.made.hash) != (original.made and original.made.hash):
        return False
    return not has_complete_weights(folder) or have_same_weights(folder, source)


def have_same_weights(folder: Path, source: Path, ignored: str | tuple[()] = ()) -> bool:
    """Return whether two models have equal weights, except for those whose names begin with `ignored`."""
    with (
        safe_open(folder / WEIGHTS_FILE, "np") as copied,
        safe_open(source / WEIGHTS_FILE, "np") as reference,
    ):
        names = {name for name in copied.keys() if not name.startswith(ignored)}  # noqa: SIM118
        reference_names = {name for name in reference.keys() if not name.startswith(ignored)}  # noqa: SIM118
        return names == reference_names and all(  # the copy may have another precision
            np.array_equal(copied.get_tensor(name), reference.get_tensor(name)) for name in names
        )
