"""What only the files can tell about a job: the checksums of its inputs, and the state of its result."""

from contextlib import suppress
from pathlib import Path
from typing import Any

from emdiffuse.config import Config, Model, layout
from emdiffuse.config.shipped import is_shipped_name, model_folder, name_or_successor, shipped_name
from emdiffuse.decision.in_project import ProjectRequest
from emdiffuse.decision.record import read_decision
from emdiffuse.evaluation.provenance import lpips_provenance
from emdiffuse.models.backups import has_complete_weights
from emdiffuse.models.description import WEIGHTS_FILE, model_provenance
from emdiffuse.models.importing import is_copy
from emdiffuse.models.retired import retired_model_in
from emdiffuse.patches.provenance import matches_settings
from emdiffuse.restoration.planning.begun import has_finished_result, is_of_this_release
from emdiffuse.restoration.plans.plan import marker_file, matches_plan, read_plan
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.manifest import Manifest, describe_loss
from emdiffuse.runtime.files.records import json_or_empty
from emdiffuse.stores.metadata import is_finished
from emdiffuse.stores.provenance import Provenance, raw_file_provenance, read_provenance
from emdiffuse.version import __version__
from emdiffuse.writers.export_record import read_export

UNREADABLE = "unreadable"
"""The checksum of a file that cannot be read. The job then runs, and says what is wrong."""


def checksum(key: str, value: Any) -> str:
    """Return the hashes with which a provenance would record the files that a key names."""
    try:
        return " ".join(link.hash for link in _links(key, value) if link)
    except EmdiffuseError, OSError:
        return UNREADABLE


def _links(key: str, value: Any) -> list[Provenance | None]:
    match key:
        case "tissue_mask":  # which of the two applies depends on the volume
            from emdiffuse.readers.tissue import tissue_provenances

            return list(tissue_provenances(value))
        case "transforms" | "flow":
            from emdiffuse.registration.provenance import transforms_provenance, weights_provenance

            return [transforms_provenance(Path(value)) if key == "transforms" else weights_provenance(value)]
        case "lpips":
            return [lpips_provenance(value, raw_file_provenance)]
        case "plugins":
            return [raw_file_provenance(Path(file)) for file in value]
        case _:  # a model; the name of a shipped one stands for all its versions
            if is_shipped_name(value):
                return []
            source = model_folder(value)
            return [model_provenance(source) if source.is_dir() else raw_file_provenance(source)]


def lost_file(store: Path) -> str | None:
    """Return which file a finished store has lost. Other programs would read its voxels as black."""
    lost = Manifest(store).missing() if is_finished(store) else None
    return describe_loss(lost) if lost else None


def exported_files(marker: Path) -> list[Path]:
    """Return the files and folders that the marker of an export records."""
    export = read_export(marker)
    return export.files if export else []


def cards(config: Config, results: Path) -> list[Path]:
    """Return the files from which the pages that are handed over are assembled."""
    return [layout.page_card(results, item.dataset, item.label) for item in config.exported_restorations]


def lost_card(config: Config, results: Path) -> str | None:
    """Return which of the `cards` is missing or damaged."""
    return next((f"{file} is missing" for file in cards(config, results) if not json_or_empty(file)), None)


def lost_weights(model: Path) -> str | None:
    """Return what has happened to the weights of a model, if they are not whole."""
    return None if has_complete_weights(model) else describe_loss(model / WEIGHTS_FILE)


def unfinished_training(model: Path) -> str | None:
    """Return why a trained model is not complete: it has lost its weights, or its training has gone on."""
    from emdiffuse.training.provenance import has_unfinished_state

    is_continued = has_unfinished_state(model.parent, read_provenance(model))
    return "its training is unfinished" if is_continued else lost_weights(model)


def unfinished_alignment(quality: Path) -> str | None:
    """Return why a quality file may not describe its store: it is written first, and completed last."""
    is_unfinished = quality.exists() and "registered" not in json_or_empty(quality)
    return "its alignment was interrupted" if is_unfinished else None


def unusable_plan(file: Path) -> str | None:
    """Return why a restoration must be planned again before its workers can go on."""
    plan = read_plan(file)
    if not (is_of_this_release(plan) or has_finished_result(plan)):
        return "it starts afresh, as another release began it"
    if not plan.restored.exists():
        return describe_loss(plan.restored)
    if not (has_finished_result(plan) or matches_plan(plan, plan.finest_level)):
        return "its planning was interrupted"
    return lost_file(plan.restored)


def unfinished_result(store: Path) -> str | None:
    """Return why a restored volume is not complete: it has lost a file, or is about to be replaced."""
    return "it is being restored again" if layout.successor(store).exists() else lost_file(store)


def has_share(plan: Path, rule: str, share: str) -> bool:
    """Return whether a worker has done its share of the present plan."""
    with suppress(EmdiffuseError):
        return read_plan(plan).is_named_in(marker_file(plan.parent, rule, share))
    return False


def other_files_left_out(numbers: Path, left_out: dict[str, list[str]]) -> str | None:
    """Return why a report is out of date, if it names other raw files as left out."""
    return None if json_or_empty(numbers).get("left_out", {}) == left_out else "other raw files are left out"


def is_superseded_copy(folder: Path, weights: str) -> bool:
    """Return whether a project's copy of a model is of a retired version, or of an earlier one."""
    with suppress(EmdiffuseError):  # it is still to be made
        is_earlier = shipped_name(weights) and not is_copy(folder, model_folder(name_or_successor(weights)))
        return bool(is_earlier or retired_model_in(folder))
    return False


def has_other_patches(record: Path, model: Model) -> bool:
    """Return whether patches were cut with other settings, such as the defaults of another release."""
    with suppress(EmdiffuseError):
        return not matches_settings(model, read_provenance(record))
    return False


def withdrawn_overruling(file: Path, request: ProjectRequest) -> str | None:
    """Return why a decision is void, if it has overruled a test and the user no longer asks for that."""
    if request.fallbacks and not request.overrule_test:
        with suppress(EmdiffuseError):
            if any(choice.overruled for choice in read_decision(file).choices):
                return "overrule_test changed"
    return None


def is_earlier_decision(file: Path) -> bool:
    """Return whether another release has chosen the steps of a restoration."""
    with suppress(EmdiffuseError):
        return read_decision(file).version != __version__
    return False


def is_earlier_plan(file: Path) -> bool:
    """Return whether another release has planned a restoration."""
    with suppress(EmdiffuseError):
        return not is_of_this_release(read_plan(file))
    return False
