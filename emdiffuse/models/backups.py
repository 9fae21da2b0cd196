"""Backups of finished models, which survive when a file of the model is deleted.

Conventions
-----------
* The backup of ``experiments/NAME/best`` is ``experiments/NAME/.best.kept``. Its files are hard links, which
  need no space, or copies on file systems without them.
* A job that would produce the same model restores the backup instead of computing it again.
"""

import shutil
from collections.abc import Callable, Sequence
from pathlib import Path

from safetensors import SafetensorError, safe_open

from emdiffuse.models.description import DESCRIPTION_FILE, SOURCES_FILE, WEIGHTS_FILE
from emdiffuse.runtime.files.links import link_file

MODEL_FILES = (WEIGHTS_FILE, SOURCES_FILE, "metrics.json", "batch.png", DESCRIPTION_FILE)
"""Files of a model, of which only earlier versions have the picture. One with a description is complete."""


def backup_folder(model: Path) -> Path:
    """Return the folder of a model's backup."""
    return model.parent / f".{model.name}.kept"


def has_complete_weights(model: Path) -> bool:
    """Return whether the weights of a model exist and are not truncated."""
    try:
        with safe_open(model / WEIGHTS_FILE, "np"):
            return True
    except FileNotFoundError, SafetensorError:
        return False


def _is_usable(model: Path) -> bool:
    return (model / DESCRIPTION_FILE).exists() and has_complete_weights(model)


def back_up_model(model: Path) -> None:
    """Back up a finished model of the workflow, unless its backup is up to date."""
    original = model / DESCRIPTION_FILE
    backup = backup_folder(model) / DESCRIPTION_FILE
    is_backed_up = backup.exists() and original.samefile(backup)
    if model.name == "best" and not is_backed_up and has_complete_weights(model):
        link_files(model, backup.parent)


def restore_backup(model: Path, is_current: Callable[[Path], bool]) -> bool:
    """Restore a deleted model if `is_current` accepts its backup folder; return whether it was restored."""
    backup = backup_folder(model)
    if (model / DESCRIPTION_FILE).exists() or not _is_usable(backup) or not is_current(backup):
        return False
    link_files(backup, model)
    return True


def keep_previous_model(model: Path, copy: Path) -> bool:
    """Keep a finished model usable while it is trained again; return whether it has a usable backup.

    The model is restored from its backup. The backup is also linked to the folder `copy`, which outlasts
    the new model.
    """
    if not _is_usable(backup_folder(model)):
        return False
    restore_backup(model, lambda backup: True)
    link_files(backup_folder(model), copy)
    return True


def discard_training(model: Path) -> None:
    """Remove the state of a training run. Its finished model stays usable in ``run/previous``."""
    state = model.with_name("run")
    if (model / DESCRIPTION_FILE).exists():
        back_up_model(model)
    # Without a backup, ``run/previous`` may hold the only copy of the model, and must not be removed.
    if backup_folder(model).exists() or not (state / "previous").exists():
        shutil.rmtree(state, ignore_errors=True)
        keep_previous_model(model, state / "previous")
    shutil.rmtree(backup_folder(model), ignore_errors=True)
    (model / DESCRIPTION_FILE).unlink(missing_ok=True)


def link_files(source: Path, target: Path, names: Sequence[str] = MODEL_FILES) -> None:
    """Replace the named files of `target` by links to those of `source`.

    The last file is removed first and linked last, so its presence shows that all are in place.
    """
    target.mkdir(parents=True, exist_ok=True)
    for name in reversed(names):
        (target / name).unlink(missing_ok=True)
    for name in names:
        if (source / name).exists():
            (target / name).parent.mkdir(exist_ok=True)
            link_file(source / name, target / name)
