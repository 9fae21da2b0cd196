"""Keep the work that a project finished under the defaults of 0.7.0 or earlier.

These releases took an entry as it was written: a model started from scratch, a restoration could run without
a decision, and a trained model was used untested. Today's defaults would change the hashes of such work. So
an entry is still taken as written while its stored work is up to date. Once it has to be made again, because
its settings or its data have changed or it is forced, it gets today's defaults.
"""

from collections.abc import Callable, Iterable
from pathlib import Path

from emdiffuse.config import Config, Model, Restoration, layout
from emdiffuse.config.defaults import with_training_defaults
from emdiffuse.project.completion import NOTHING_KEPT, KeptWork, Project, all_restorations, complete_config
from emdiffuse.project.rules import IncompleteStoreReason
from emdiffuse.project.running.staleness import StalenessChecker
from emdiffuse.runtime.errors import EmdiffuseError
from emdiffuse.runtime.files.additions import json_or_empty
from emdiffuse.stores.provenance import Provenance, metadata_file, read_raw_metadata
from emdiffuse.training.provenance import (
    expected_provenance,
    recorded_provenances,
    training_identity,
    training_provenance,
)

EARLIER_VERSIONS = tuple(f"0.{minor}." for minor in range(8))
IsForced = Callable[[Iterable[str], Iterable[Path]], bool]
"""Says whether the user forces one of some rules, or one of some files."""


def complete_project(config: Config, where: str, folder: Path, is_forced: IsForced) -> Project:
    """Return the complete configuration of the run in a `folder`, with its earlier work as it was made."""
    candidates = _earlier_work(config, folder)
    project = complete_config(config, where, folder, candidates)
    if candidates == NOTHING_KEPT:
        return project
    work = _StoredWork(project, folder, is_forced)
    finished = (item for item in project.restorations if item.key in candidates.results)
    results = {item.key for item in finished if work.has_result(item)}
    kept = KeptWork(
        models=frozenset(filter(work.has_training, candidates.models)),
        results=frozenset(results),
        undecided=candidates.undecided & results,
        untested=candidates.untested & results,
    )
    return project if kept == candidates else complete_config(config, where, folder, kept)


def _earlier_work(config: Config, folder: Path) -> KeptWork:
    """Return the entries that earlier defaults have made, whether or not they are up to date."""
    results = folder / layout.RESULTS
    trained = {name for name, model in config.models.items() if not model.weights}
    models = {name for name in trained if _was_trained_as_written(config, name, folder)}
    finished, undecided, untested = set(), set(), set()
    for item in all_restorations(config):
        decision = layout.decision(results, item.dataset, item.label)
        store = layout.restored_store(results, item.dataset, item.label)
        states_images = "images" in config.datasets[item.dataset].model_fields_set  # false was overridden
        is_affected = (
            (states_images or trained.intersection(item.models)) if decision.exists() else item.model
        )
        if not (is_affected and _is_of_earlier_release(store)):
            continue
        finished.add(item.key)
        if not decision.exists():
            undecided.add(item.key)
        elif not json_or_empty(decision).get("made", {}).get("settings", {}).get("fallbacks"):
            untested.add(item.key)
    return KeptWork(frozenset(models), frozenset(finished), frozenset(undecided), frozenset(untested))


def _is_of_earlier_release(store: Path) -> bool:
    try:
        version = read_raw_metadata(metadata_file(store)).get("version")
    except EmdiffuseError:
        return False
    return not version or str(version).startswith(EARLIER_VERSIONS)


def _was_trained_as_written(config: Config, name: str, folder: Path) -> bool:
    experiment = layout.model(folder, name).parent
    records = _training_records(experiment)
    if not records:  # the first releases recorded no settings beside a saved state
        return (experiment / "run" / "state.pt").exists()
    model = config.models[name]
    completed = with_training_defaults(model, config.learns_from_noisy(name))
    is_superseded = completed != model and any(_has_settings(record, completed) for record in records)
    return any(_has_settings(record, model) for record in records) and not is_superseded


def _training_records(experiment: Path) -> list[Provenance]:
    return [record for record in recorded_provenances(experiment) if record.stage == "train"]


def _has_settings(record: Provenance, model: Model) -> bool:
    """Return whether a training had the settings of a model, whatever its limits, its data and its start."""
    requested = training_provenance(model.but(training=model.training.but(init_from=None)), "", record)
    return training_identity(requested.but(inputs=record.inputs)) == training_identity(record)


class _StoredWork:
    """Tells which work in a `folder` is up to date for a project, along with all that it was made from."""

    def __init__(self, project: Project, folder: Path, is_forced: IsForced) -> None:
        self.project = project
        self.folder = folder
        self.is_forced = is_forced
        self.checker = StalenessChecker(project, folder, lambda message: None)

    def has_training(self, name: str) -> bool:
        """Return whether the training of a model is finished or can continue, perhaps to a higher limit."""
        model, *ancestors = self.project.lineage(name)
        folder = layout.model(self.folder, model)
        if self.is_forced(("patches", "train"), (folder / "model.json", folder / "model.safetensors")):
            return False
        has_data = all(map(self._has_dataset, self.project.models[model].datasets))
        has_inputs = has_data and self._is_current("patches", model=model)
        return has_inputs and all(map(self._has_model, ancestors[:1])) and self._has_same_start(model)

    def has_result(self, item: Restoration) -> bool:
        """Return whether a restoration is up to date."""
        results = self.folder / layout.RESULTS
        plan = layout.plan(results, item.dataset, item.label)
        metadata = layout.restored_store(results, item.dataset, item.label) / "zarr.json"
        if self.is_forced(("decide", "plan", "restore"), (plan, metadata)):
            return False
        rules = ("decide", "plan") if self.project.is_decided(item) else ("plan",)
        has_inputs = self._has_dataset(item.dataset) and all(map(self._has_model, item.models))
        return has_inputs and all(
            self._is_current(rule, dataset=item.dataset, model=item.label) for rule in rules
        )

    def _has_model(self, name: str) -> bool:
        if self.project.models[name].weights:
            return self._is_current("import_weights", model=name)
        return self.has_training(name) and self._is_current("train", model=name)

    def _has_same_start(self, name: str) -> bool:
        experiment = layout.model(self.folder, name).parent
        model = self.project.model_to_train(name, self.folder)
        records = _training_records(experiment)
        try:
            expected = [expected_provenance(model, name, record.inputs[0], experiment) for record in records]
        except EmdiffuseError:  # the starting model is missing, and is imported again
            return True
        identities = set(map(training_identity, records))
        return not records or not identities.isdisjoint(map(training_identity, expected))

    def _has_dataset(self, name: str) -> bool:
        converted = (self._is_current("acquire", dataset=name) for name in (self.project.origin(name), name))
        return all(converted) and self._is_current("register", dataset=name)

    def _is_current(self, rule: str, **wildcards: str) -> bool:
        """Return whether no change makes a job run again; a store that is merely missing does not count."""
        return isinstance(self.checker.reason(rule, wildcards, outputs=()), IncompleteStoreReason | None)
