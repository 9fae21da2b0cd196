"""The folder of a model that is trained without a project, and the work folder in which it is made.

* All stages work in ``.NAME.adapting`` beside the model; see `runtime.files.work_folders`.
* The model keeps its *record* (the request and the recipe), its curves and the state of its training in its
  folder ``run``, so that a call with more time continues the training.
* The model folder is moved into place by renaming: whenever the work is killed, it is the earlier model,
  missing, or the new one. An earlier model is kept next to it, unless the new one continues it.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from emdiffuse.config.migrations import migrate, with_format_version
from emdiffuse.models.backups import MODEL_FILES
from emdiffuse.models.card import CARD_FILE
from emdiffuse.models.description import DESCRIPTION_FILE, read_description
from emdiffuse.models.saving import require_model_folder
from emdiffuse.models.unfinished import ADAPTATION_FILE
from emdiffuse.runtime.errors import OutputError, StoreError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.runtime.files.moving import move, move_aside, remove
from emdiffuse.runtime.files.outputs import is_own_output
from emdiffuse.runtime.files.permissions import copy_permissions, copy_permissions_within
from emdiffuse.runtime.files.records import is_damaged, json_or_empty
from emdiffuse.runtime.files.replacing import Replacement, may_overwrite, prepare_replacement
from emdiffuse.runtime.files.work_folders import resumable_work_folder, work_folder
from emdiffuse.runtime.progress import logger
from emdiffuse.runtime.system import shell_command
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.training.provenance import training_identity
from emdiffuse.training.resuming import CURVES_FOLDER, STATE_FILES, copy_curves, copy_states

STATE_FOLDER = "run"
"""The folder in a model from which its training continues."""


def interrupted_record(out: Path) -> dict[str, Any]:
    """Return the record of an interrupted call; it is empty if there is none."""
    return _read_record(work_folder(out, "adapting"))


def finished_record(out: Path, data_digest: str) -> dict[str, Any]:
    """Return the record of a model that was trained on the same data, unless it is to be overwritten."""
    record = _read_record(out / STATE_FOLDER)
    return record if record.get("data") == data_digest and not may_overwrite() else {}


def _read_record(folder: Path) -> dict[str, Any]:
    record = json_or_empty(folder / ADAPTATION_FILE)
    return migrate("adaptation", record, folder / ADAPTATION_FILE) if record else {}


@contextmanager
def adaptation_folder(out: Path, record: dict[str, Any], continues: bool) -> Iterator[Path]:
    """Yield the work folder, with its `record` written, and afterwards move its ``model`` into place.

    If it `continues` the training of the model `out`, it begins with the saved state of that model.
    """
    with resumable_work_folder(out, "adapting") as work:
        best, run = work / "model" / "best", work / "model" / "run"
        write_json(work / ADAPTATION_FILE, with_format_version("adaptation", record))
        if continues and not (run / "state.pt").exists():
            copy_curves(out / STATE_FOLDER, run)
            copy_states(out / STATE_FOLDER, run)
        yield work
        copy_curves(run, best / STATE_FOLDER)
        copy_states(run, best / STATE_FOLDER)
        # The command names the user's folders, and the model may be passed on.
        kept_record = with_format_version("adaptation", record | {"finish": None})
        write_json(best / STATE_FOLDER / ADAPTATION_FILE, kept_record)
        require_free(out, inputs=[])  # the user may have added to it meanwhile
        if out.exists():
            copy_permissions(out, best)
            copy_permissions_within(out, best)
        successor = Replacement(
            has_input_of=lambda _: _is_continuation(best, out), side_files=_marked_files(out)
        )
        prepare_replacement(out / DESCRIPTION_FILE, successor, keep=lambda _: move_aside(out))
        if out.exists():
            remove(work / "earlier")  # left by a run that was killed after the next line
            move(out, work / "earlier", output=out)
        move(best, out)


def require_free(out: Path, inputs: Sequence[Path]) -> None:
    """Refuse a folder with anything but an earlier emdiffuse model, since it is replaced as a whole."""
    require_model_folder(out, list(inputs))
    if out.exists() and not out.is_dir():
        raise OutputError(f"{out}: a file is in the way; move it, or choose another output")
    replaceable = may_overwrite() or is_own_output(out / DESCRIPTION_FILE)
    model_files = [*MODEL_FILES, CARD_FILE]
    if (out / STATE_FOLDER / ADAPTATION_FILE).is_file():
        model_files.append(STATE_FOLDER)
    for file in sorted(out.iterdir()) if out.exists() else []:
        if not (replaceable and file.name in model_files):
            raise OutputError(
                f"{file}: this file is not part of a model written by emdiffuse; move it, or choose another "
                "output"
            )


def log_verdict(model: Path) -> None:
    """Say where the curves are, and which weights were kept; recommend the model only if they are new."""
    curves = shell_command(["tensorboard", "--logdir", str(model / STATE_FOLDER / CURVES_FOLDER)])
    logger.info("to see the curves, run: %s", curves)
    outlook = json_or_empty(model / "metrics.json")["outlook"]
    _, kept, _ = outlook["sentences"]
    if outlook["kept_step"]:
        usage = shell_command([read_description(model).usage_option, str(model)])
        logger.info("%s: in the end, %s; use it with `%s`", model, kept, usage)
        return
    logger.info("the validation scores only select the best step; other tests decide whether it is kept")
    logger.info("%s: in the end, %s; go on with the starting model, which gives the same voxels", model, kept)


def _marked_files(model: Path) -> list[Path]:
    """Return the files of a folder that are ours only if they say so; the records of a training cannot."""
    records = ["metrics.json", "batch.png", ADAPTATION_FILE, *STATE_FILES, "events.out.tfevents.*"]
    files = [path for path in model.rglob("*") if not path.is_dir()]
    if not is_own_output(model / DESCRIPTION_FILE):
        return files
    return [file for file in files if not any(map(file.match, records))]


def _is_continuation(new: Path, earlier: Path) -> bool:
    """Return whether a model comes from the same training as an earlier one, and has at least its steps."""
    if is_damaged(earlier / "metrics.json"):
        return False
    with suppress(StoreError):
        new_identity, identity = (training_identity(read_provenance(model)) for model in (new, earlier))
        new_steps, steps = (json_or_empty(model / "metrics.json").get("steps", 0) for model in (new, earlier))
        return new_identity == identity and bool(new_steps >= steps)
    return False
