"""Provenance of a training run, used to resume it and to follow its job.

* A `Provenance` holds the settings and the inputs of a result. That of a model includes its *limits*: the
  settings that say when its training ends.
* The *identity* of a training is the hash of all else. It decides whether a saved state belongs to the
  requested training, so the limits may change at any time.
* An *experiment* is the folder of a run, with the finished model in ``best`` and the saved state in ``run``.
* `model` is the user's settings. The *starting model* is the one that is fine-tuned (`init_from`).
* A training that began from a version which is now retired keeps that link, finished or stopped.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import Any

from emdiffuse.config import Model, Network, Training
from emdiffuse.config.registry import LOSSES, NETWORKS
from emdiffuse.config.shipped import model_folder, shipped_name
from emdiffuse.models.backups import backup_folder
from emdiffuse.models.description import model_provenance
from emdiffuse.models.importing import shipped_version
from emdiffuse.models.retired import model_identity, recorded_link, retired_model_of
from emdiffuse.runtime.errors import StoreError
from emdiffuse.runtime.files.atomic import write_json
from emdiffuse.stores.provenance import (
    Provenance,
    digest,
    raw_file_provenance,
    read_provenance,
    stage_provenance,
)
from emdiffuse.version import __version__

SETTINGS_FILE = "settings.json"
"""The file next to the saved state that records its provenance."""
UNFINISHED_MARKER = "unfinished"
"""The file next to the saved state that exists until a model is made from that state."""
LIMIT_KEYS = ("steps", "minutes", "patience")
"""The limits in the section `training`. The last one, `extra_steps`, is recorded outside of it."""
UNHASHED_KEYS = {"training": ("accumulate", "feed", "precision"), "network": ("checkpointing",)}
"""Keys that affect only rounding, memory or speed, and may therefore change during a training run."""


def training_provenance(
    model: Model,
    name: str,
    patches: Provenance,
    rounding: Mapping[str, Any] | None = None,
    start: Provenance | None = None,
) -> Provenance:
    """Return the provenance of a model.

    The checkpoint interval is left out. The keys of `UNHASHED_KEYS` are hashed with their default values,
    whatever the user has set. To reproduce the hash of an earlier version, `rounding` can supply other values
    for them, as ``{section: {key: value}}``. Datasets, plug-ins and the starting model are identified by
    their content; `start` is the link of a retired starting model.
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
    starts = [] if start_name is None else [start or model_provenance(model_folder(start_name))]
    code = [raw_file_provenance(Path(file)) for file in code_of(model)]
    return stage_provenance("train", name, settings, patches, *starts, *code)


def code_of(model: Model) -> tuple[str, ...]:
    """Return the files of the plug-ins that train a model."""
    installed = [
        NETWORKS.installed_file(model.network.architecture),
        LOSSES.installed_file(model.training.loss),
    ]
    return tuple(str(file) for file in (*model.plugins, *installed) if file)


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
    start = _retired_start(model, patches, _stopped_provenances(experiment))
    for finished in _readable_provenances(*_finished_folders(experiment)):
        link = _retired_start(model, patches, [finished])
        if link and not _raises_a_limit(training_provenance(model, name, patches, start=link), finished):
            start = link
    return _provenance_in_folder(model, name, patches, experiment, start)


def provenance_to_train(model: Model, name: str, patches: Provenance, experiment: Path) -> Provenance:
    """Return the provenance of a run that starts now, which has a retired link only if it resumes."""
    start = _retired_start(model, patches, _stopped_provenances(experiment))
    return _provenance_in_folder(model, name, patches, experiment, start)


def can_resume(provenance: Provenance, experiment: Path) -> bool:
    """Return whether a folder holds a saved state of a training."""
    return training_identity(provenance) in map(training_identity, _stopped_provenances(experiment))


def _stopped_provenances(experiment: Path) -> list[Provenance]:
    """Return the provenance of the saved state in a folder, if there is one."""
    run = experiment / "run"
    return list(_readable_provenances(run / SETTINGS_FILE)) if (run / "state.pt").exists() else []


def _retired_start(model: Model, patches: Provenance, records: Iterable[Provenance]) -> Provenance | None:
    """Return the link of the retired version from which a recorded run with these settings began."""
    start = model.training.init_from
    for recorded in records:
        if start is None or not any(map(retired_model_of, recorded.inputs)):
            continue
        # A project's copy of a shipped model stands for all its versions, as its name does.
        name = shipped_name(start) or (shipped_version(model_folder(start)) or "").partition("@")[0]
        link = recorded_link(name, recorded.inputs)
        requested = training_provenance(model, "", patches, start=link)
        if link and training_identity(requested) == training_identity(recorded):
            return link
    return None


def _recorded_pretrained_start(model: Model, experiment: Path) -> Provenance | None:
    """Return the link that a folder records of a pretrained starting model, or of a project's copy of it.

    The two differ only in the precision of their weights, so one stands for the other.
    """
    start = model.training.init_from
    if start is None or not shipped_version(model_folder(start)):
        return None
    identity = model_identity(model_provenance(model_folder(start)))
    links = (link for recorded in recorded_provenances(experiment) for link in recorded.inputs)
    return next((link for link in links if model_identity(link) == identity), None)


def _provenance_in_folder(
    model: Model, name: str, patches: Provenance, experiment: Path, start: Provenance | None
) -> Provenance:
    start = start or _recorded_pretrained_start(model, experiment)
    current = training_provenance(model, name, patches, start=start)
    identity = training_identity(current)
    for finished in _readable_provenances(*_finished_folders(experiment)):
        is_same = training_identity(finished) == identity and not has_unfinished_state(experiment, current)
        if is_same and not _raises_a_limit(current, finished):
            return finished.but(name=name)
    for recorded in recorded_provenances(experiment):
        if training_identity(recorded) == identity:
            return training_provenance(model, name, patches, recorded.settings, start)
    return current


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
    made = provenance.without_training_names().as_json()
    write_json(run / SETTINGS_FILE, {"made": made, "release": __version__})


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
