"""Provenance of a training run, used to resume it and to follow its job.

* A `Provenance` holds the settings and the inputs of a result. That of a model includes its *limits*: the
  settings that say when its training ends.
* The *identity* of a training is the hash of all else. It decides whether a saved state belongs to the
  requested training, so the limits may change at any time.
* An *experiment* is the folder of a run, with the finished model in ``best`` and the saved state in ``run``.
* `model` is the user's settings. The *starting model* is the one that is fine-tuned (`init_from`).
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Any

from emdiffuse.compat.model_versions import version_used, warn_if_outdated
from emdiffuse.compat.unrecorded import find_starting_version
from emdiffuse.config import Model, Network, Training
from emdiffuse.config.registry import LOSSES, NETWORKS
from emdiffuse.config.shipped import model_folder, version_names
from emdiffuse.models.backups import backup_folder
from emdiffuse.models.description import model_provenance
from emdiffuse.patches.provenance import matches_settings
from emdiffuse.runtime.errors import ModelError, StoreError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.provenance import (
    Provenance,
    digest,
    raw_file_provenance,
    read_provenance,
    stage_provenance,
)
from emdiffuse.training import checkpoints

SETTINGS_FILE = "settings.json"
"""The file next to the saved state that records its provenance."""
UNFINISHED_MARKER = "unfinished"
"""The file next to the saved state that exists until a model is made from that state."""
LIMIT_KEYS = ("steps", "minutes", "patience")
"""The limits in the section `training`. The last one, `extra_steps`, is recorded outside of it."""
NEWER_START_ADVICE = "set `init_from: {}`"
UNHASHED_KEYS = {"training": ("accumulate", "feed", "precision"), "network": ("checkpointing",)}
"""Keys that affect only rounding, memory or speed, and may therefore change during a training run."""


def training_provenance(
    model: Model, name: str, patches: Provenance, rounding: Mapping[str, Any] | None = None
) -> Provenance:
    """Return the provenance of a model.

    The checkpoint interval is left out. The keys of `UNHASHED_KEYS` are hashed with their default values,
    whatever the user has set. To reproduce the hash of an earlier version, `rounding` can supply other values
    for them, as ``{section: {key: value}}``. Datasets, plug-ins and the starting model are identified by
    their content.
    """
    start_name = model.training.init_from
    _, *extra_steps = model.training.rounds
    settings: dict[str, Any] = {
        "task": model.task,
        "factors": list(model.factors),
        "network": model.network.model_dump(mode="json"),
        "augmentation": model.augmentation.model_dump(mode="json"),
        "training": model.training.model_dump(
            mode="json", exclude={"init_from", "checkpoint_minutes", "extra_steps"}
        ),
        # a key of its own, so that `emdiffuse provenance` shows it
        **({"extra_steps": extra_steps} if extra_steps else {}),
    }
    rounding = rounding or {"training": Training().model_dump(), "network": Network().model_dump()}
    for section, keys in UNHASHED_KEYS.items():
        settings[section] |= {key: rounding.get(section, {}).get(key) for key in keys}
    if model.examples:  # in the order of the datasets, whose names do not matter
        kinds = model.examples.model_dump(exclude={"teacher"}).items()
        settings["examples"] = {kind: [weights.get(n, 0) for n in model.datasets] for kind, weights in kinds}
        settings["examples"] |= model.examples.model_dump(include={"teacher"})
    start = [] if start_name is None else [model_provenance(model_folder(start_name))]
    installed = [
        NETWORKS.installed_file(model.network.architecture),
        LOSSES.installed_file(model.training.loss),
    ]
    code = [raw_file_provenance(Path(file)) for file in (*model.plugins, *installed) if file]
    return stage_provenance("train", name, settings, patches, *start, *code)


def training_identity(provenance: Provenance) -> str:
    """Return the hash of a training without its limits, and without the keys of `UNHASHED_KEYS`."""
    settings: dict[str, Any] = {**provenance.settings, "extra_steps": None}
    for section, keys in UNHASHED_KEYS.items():
        settings[section] = settings.get(section, {}) | dict.fromkeys((*keys, *LIMIT_KEYS))
    return digest(provenance.stage, settings, [source.hash for source in provenance.inputs])


def expected_provenance(model: Model, name: str, patches: Provenance, experiment: Path) -> Provenance:
    """Return the provenance of the model that these settings give in a folder.

    A finished model keeps its provenance unless a limit is raised, because nothing more would be trained.
    """
    current = training_provenance(model, name, patches)
    identity = training_identity(current)
    for finished in _readable_provenances(*_finished_folders(experiment)):
        is_same = training_identity(finished) == identity and not has_unfinished_state(experiment, current)
        if is_same and not _raises_a_limit(current, finished):
            return finished.but(name=name)
    for recorded in recorded_provenances(experiment):
        if training_identity(recorded) == identity:
            return training_provenance(model, name, patches, recorded.settings)

    # The first versions of emdiffuse recorded no settings, only a saved state. Its hash includes the actual
    # values of `UNHASHED_KEYS`.
    earlier = training_provenance(model, name, patches, model.model_dump(mode="json"))
    run = experiment / "run"
    if earlier == current or (run / SETTINGS_FILE).exists():
        return current
    return earlier if checkpoints.saved_identity_in(run) == earlier.hash else current


def _raises_a_limit(requested: Provenance, finished: Provenance) -> bool:
    new, old = _limits(requested), _limits(finished)
    return len(new) > len(old) or any(value > before for value, before in zip(new, old, strict=False))


def _limits(provenance: Provenance) -> list[float]:
    settings: dict[str, Any] = provenance.settings
    return [*(settings["training"][key] or inf for key in LIMIT_KEYS), *settings.get("extra_steps", ())]


def has_unfinished_state(experiment: Path, provenance: Provenance) -> bool:
    """Return whether a training has run in a folder since its last model was made, with any limits."""
    run = experiment / "run"
    begun = _readable_provenances(run / SETTINGS_FILE)
    return (run / UNFINISHED_MARKER).exists() and training_identity(provenance) in map(
        training_identity, begun
    )


def record_settings(run: Path, provenance: Provenance) -> None:
    """Record the settings, the data and the starting model of the run whose state is in `run`."""
    write_json(run / SETTINGS_FILE, {"made": provenance.without_training_names().as_json()})


def recorded_starting_version(model: Model, name: str, patches: Provenance, experiment: Path) -> str | None:
    """Return the version of a shipped starting model with which this run began in a folder, if any."""
    initial = model.training.init_from or ""
    run = experiment / "run"
    if not version_names(initial):
        return None

    def identities(version: str) -> list[str]:
        provenance = expected_provenance(with_starting_model(model, version), name, patches, experiment)
        return [training_identity(provenance), provenance.hash]  # the first versions saved the latter

    for recorded in recorded_provenances(experiment):
        version = version_used(initial, partial(_is_input, recorded))
        if version and training_identity(recorded) in identities(version):
            return version
    if (run / SETTINGS_FILE).exists():
        return None
    return find_starting_version(initial, checkpoints.saved_identity_in(run), identities)


def has_begun(model: Model, name: str, experiment: Path) -> bool:
    """Return whether a folder holds a finished or stopped run with these settings, on whatever data."""
    for recorded in recorded_provenances(experiment):
        if recorded.stage != "train":
            continue
        patches = recorded.inputs[0]
        if not matches_settings(model, patches):
            continue
        with suppress(ModelError):  # the starting model is still to be made
            if training_identity(recorded) == training_identity(training_provenance(model, name, patches)):
                return True
    return False


def with_starting_model(model: Model, start: Path | str) -> Model:
    """Return the model's settings with another starting model."""
    training = model.training.but(init_from=str(start))
    return model.but(training=training)


def pin_starting_model(model: Model, name: str, patches: Provenance, experiment: Path) -> Model:
    """Return the settings, pinned to the starting model's version that an existing run recorded."""
    version = recorded_starting_version(model, name, patches, experiment)
    if version and warn_if_outdated(version, name, NEWER_START_ADVICE):  # true if there is a newer version
        return with_starting_model(model, version)
    return model


def _is_input(training: Provenance, model: Path) -> bool:
    return model_provenance(model).hash in {source.hash for source in training.inputs}


def recorded_provenances(experiment: Path) -> Iterator[Provenance]:
    """Yield the provenance of the finished and of the interrupted run in a folder."""
    run = experiment / "run"
    return _readable_provenances(*_finished_folders(experiment), run / SETTINGS_FILE, run / "previous")


def _finished_folders(experiment: Path) -> tuple[Path, Path]:
    return experiment / "best", backup_folder(experiment / "best")


def _readable_provenances(*paths: Path) -> Iterator[Provenance]:
    for path in paths:
        with suppress(StoreError):
            yield read_provenance(path)
