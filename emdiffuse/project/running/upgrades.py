"""Bring a project up to this release wherever voxels or weights are computed, and nowhere else.

A project may hold plans and decisions of another release, and copies of retired models. They stay as long as
only finished results rest on them. Once a job is to compute with one, the job that made it runs again first.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from emdiffuse.compat.model_versions import retired_model_in, retired_models_behind
from emdiffuse.config import Model, layout
from emdiffuse.config.shipped import model_folder, retired_model_named
from emdiffuse.decision.record import read_decision
from emdiffuse.project.completion import Project
from emdiffuse.project.running.reruns import RequiredJob
from emdiffuse.restoration.planning.begun import is_of_this_release
from emdiffuse.restoration.planning.plan import read_plan
from emdiffuse.runtime.errors import EmdiffuseError, ModelError
from emdiffuse.version import __version__


class Upgrades:
    """Finds the jobs that an upgrade adds to the run of a project in a `folder`."""

    def __init__(self, config: Project, folder: Path) -> None:
        self.config = config
        self.folder = folder
        self.results = folder / layout.RESULTS
        self._restorations = {(item.dataset, item.label): item for item in config.restorations}

    def required_by(self, rule: str, wildcards: Mapping[str, str], is_forced: bool) -> Iterator[RequiredJob]:
        """Yield the jobs that must run because another one does."""
        if rule == "train":
            start = self.config.models[wildcards["model"]].training.init_from
            # A stopped training continues from a version that is named by its number, too.
            if start in self.config.models and not retired_model_named(self.config.models[start].weights):
                yield from self._imports([start])
        elif rule == "restore" and is_forced:
            yield from self._plan(wildcards["dataset"], wildcards["model"])
        elif rule in ("decide", "plan", "check"):
            item = self._restorations[wildcards["dataset"], wildcards["model"]]
            request = self.config.request_of(item) if self.config.is_decided(item) else item
            yield from self._imports(request.models)
            if rule == "plan":
                yield from self._decision(item.dataset, item.label)
                yield from self._check(item.dataset, item.label)

    def _imports(self, entries: Sequence[str]) -> Iterator[RequiredJob]:
        for entry in entries:
            with suppress(EmdiffuseError):  # it is still to be made
                if retired := retired_model_in(layout.model(self.folder, entry)):
                    cause = f"new work needs the successor of {retired.name}"
                    yield RequiredJob("import_weights", {"model": entry}, cause)

    def _plan(self, dataset: str, label: str) -> Iterator[RequiredJob]:
        with suppress(EmdiffuseError):
            if not is_of_this_release(read_plan(layout.plan(self.results, dataset, label))):
                yield RequiredJob("plan", {"dataset": dataset, "model": label}, "it is planned anew")

    def _decision(self, dataset: str, label: str) -> Iterator[RequiredJob]:
        with suppress(EmdiffuseError):
            if read_decision(layout.decision(self.results, dataset, label)).version != __version__:
                cause = "its steps are decided anew, as another release chose them"
                yield RequiredJob("decide", {"dataset": dataset, "model": label}, cause)

    def _check(self, dataset: str, label: str) -> Iterator[RequiredJob]:
        if retired_models_behind(layout.restored_store(self.results, dataset, label)):
            yield RequiredJob("check", {"dataset": dataset, "model": label}, "it is checked anew")


def require_trainable(model: Model, experiment: Path, is_forced: bool) -> None:
    """Refuse a training that names a retired version as its start, unless it may continue a saved state."""
    retired = retired_model_named(model.training.init_from)
    if retired and (is_forced or not (experiment / "run" / "state.pt").exists()):
        raise retired.refusal()


def require_importable(weights: str) -> None:
    """Refuse to import a retired version, or a copy of one."""
    folder = model_folder(weights)
    try:
        retired = retired_model_in(folder)
    except ModelError:  # a checkpoint, or a damaged model, which only its own job should fail for
        return
    if retired:
        raise retired.refusal(folder)
