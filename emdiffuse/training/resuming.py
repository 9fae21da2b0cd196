"""Find the saved state that a training run continues from, and keep those of other runs.

Conventions
-----------
* A state belongs to a training if it has its identity, which leaves out the limits (`training.provenance`).
* A state of other settings or data is never overwritten. It moves to a folder in ``run/earlier``, and
  returns when those settings do.
* A training that another release left stopped is refused instead, as only the defaults may have changed.
* A state that began with retired models continues, and their current versions take their places.
"""

from pathlib import Path

from emdiffuse.config import Model
from emdiffuse.config.shipped import model_folder, name_or_successor
from emdiffuse.models.backups import link_files
from emdiffuse.models.description import DESCRIPTION_FILE, ModelDescription
from emdiffuse.models.retired import recorded_description, require_not_retired, retired_model_of
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.moving import remove
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.runtime.progress import logger
from emdiffuse.stores.provenance import Provenance, digest
from emdiffuse.training import checkpoints
from emdiffuse.training.curve import STATS_FILE
from emdiffuse.training.provenance import (
    SETTINGS_FILE,
    UNFINISHED_MARKER,
    can_resume,
    record_settings,
    training_identity,
)
from emdiffuse.version import __version__

STATE_FILES = (SETTINGS_FILE, STATS_FILE, "uncertainty/state.pt", "best.pt", "state.pt")
"""The files from which a training continues; the last one identifies it. They hold no image."""
LAST_UNRECORDED_RELEASE = "0.9.0"
"""The last release that did not record itself beside a state. It can finish those of all earlier ones."""
EARLIER_FOLDER = "earlier"
CURVES_FOLDER = "tensorboard"


def require_resumable(run: Path, provenance: Provenance) -> None:
    """Refuse to begin anew where another release has left a training stopped."""
    saved = checkpoints.peek(run / "state.pt")
    release = json_or_empty(run / SETTINGS_FILE).get("release", LAST_UNRECORDED_RELEASE)
    if release == __version__ or saved.get("identity") in (None, training_identity(provenance)):
        return
    is_unmarked = "unused_steps" not in saved  # before 0.6.0, only the lack of a model tells
    has_model = (run.with_name("best") / DESCRIPTION_FILE).exists()
    if (run / UNFINISHED_MARKER).exists() or (is_unmarked and not has_model):
        raise StoreError(
            f"{run}: an earlier release left this training stopped, and its settings or data now differ; "
            f"emdiffuse {release} can finish it, or move this folder away to begin anew",
            run,
        )


def prepare_run_folder(run: Path, provenance: Provenance) -> None:
    """Leave the state of this training in a folder, or none, and mark the training as unfinished."""
    identity = training_identity(provenance)
    if (saved := checkpoints.saved_identity_in(run)) and saved != identity:
        kept = run / EARLIER_FOLDER / digest(saved)[:12]
        _move_state(run, kept)
        logger.warning(
            "%s was made with other settings or data; it is kept in %s, and resumes if you return to them",
            run / "state.pt",
            kept,
        )
    if not checkpoints.saved_identity_in(run):
        for kept in sorted(run.glob(f"{EARLIER_FOLDER}/*")):
            if checkpoints.saved_identity_in(kept) == identity:
                _move_state(kept, run)
                remove(kept)
                break
    record_settings(run, provenance)
    (run / UNFINISHED_MARKER).touch()


def with_current_models(
    model: Model, provenance: Provenance, experiment: Path
) -> tuple[Model, ModelDescription | None]:
    """Return the settings without retired models, and the description of a retired starting model.

    A training that does not resume is refused if it names a retired model.
    """
    examples = model.examples
    teacher = examples.teacher if examples else None
    denoiser = model.augmentation.denoiser
    start = model.training.init_from
    if not can_resume(provenance, experiment):
        for name in filter(None, (start, denoiser, teacher)):
            require_not_retired(model_folder(name))
        return model, None

    if denoiser:
        model = model.but(augmentation=model.augmentation.but(denoiser=name_or_successor(denoiser)))
    if examples and teacher:
        model = model.but(examples=examples.but(teacher=name_or_successor(teacher)))
    for link in provenance.inputs:
        if retired := retired_model_of(link):
            return model.but(training=model.training.but(init_from=retired.model)), recorded_description(link)
    return model, None


def copy_states(source: Path, target: Path) -> None:
    """Copy the states in one folder to another: that of the current training, and those that were kept."""
    for kept in source.glob(f"{EARLIER_FOLDER}/*"):
        link_files(kept, target / EARLIER_FOLDER / kept.name, STATE_FILES)
    link_files(source, target, STATE_FILES)


def copy_curves(source: Path, target: Path) -> None:
    """Copy the TensorBoard curves of one run folder to another, without the pictures of the training data."""
    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
    from torch.utils.tensorboard import SummaryWriter

    if not (source / CURVES_FOLDER).is_dir():
        return
    curves = EventAccumulator(str(source / CURVES_FOLDER), {"scalars": 0}).Reload()  # 0 keeps all points
    remove(target / CURVES_FOLDER)
    with SummaryWriter(str(target / CURVES_FOLDER)) as board:
        for name in curves.Tags()["scalars"]:
            for point in curves.Scalars(name):
                board.add_scalar(name, point.value, point.step, point.wall_time)


def _move_state(source: Path, target: Path) -> None:
    """Move a state so that one of the two folders holds all of it, whenever the process is killed."""
    link_files(source, target, STATE_FILES)
    for name in reversed(STATE_FILES):
        (source / name).unlink(missing_ok=True)
