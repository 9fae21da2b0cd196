"""A run of the workflow: its configuration, its raw inputs, and its jobs.

`agenda` finds the due jobs, `scheduling` what they request, and `events` acts when they start and end.

Snakemake evaluates the Snakefile in the *main* process, which the user started, and again in each cluster
job. Values that all must agree on are computed by the main process and passed on in a *snapshot*
(`data.snapshot`). "Our" rules are those of emdiffuse, as opposed to rules that the user's Snakefile adds.
"""

import os
import re
import sys
import time
from collections.abc import Iterable, Mapping
from functools import cached_property
from pathlib import Path
from typing import Any

from snakemake.io import contains_wildcard, local
from snakemake.logging import logger

from emdiffuse.config import Model, layout
from emdiffuse.config.shipped import model_folder, retired_model_named
from emdiffuse.models.retired import retired_model_in
from emdiffuse.project.completion import Project
from emdiffuse.project.rules import AUXILIARY_RULES, RULES
from emdiffuse.project.running.cluster.containers import (
    ContainerDidNotStart,
    ContainerImage,
    require_same_build,
)
from emdiffuse.project.running.configuration import ConfigOrigin, LoadedConfig, exit_with_error
from emdiffuse.project.running.data.keeping import RawData
from emdiffuse.project.running.invocation import PlannedJob, invocation_of
from emdiffuse.project.running.status.jobs import JobRecord, ScheduledJob, is_newer
from emdiffuse.runtime.errors import EmdiffuseError, LaunchError, ModelError
from emdiffuse.runtime.extras import require_extra
from emdiffuse.runtime.system import NO_WORKFLOW_MESSAGE, WINDOWS
from emdiffuse.stores.provenance import digest
from emdiffuse.writers import VolumeFormat, require_library

PATH_VARIABLE = re.compile(r"<\w+>")


class WorkflowRun:
    """A run of a Snakemake `workflow`, with the folders to which a module's `prefix` has moved its files.

    * rules: the name that each of our stages has in the user's Snakefile, unless that leaves it out.
    * batched_rules: those whose jobs may run in `short_jobs`.
    * planned: the jobs of all rules that Snakemake runs, by number.
    * jobs: those of our stages, by their logs.
    """

    def __init__(self, workflow: Any, results: Path, experiments: Path, logs: Path) -> None:
        self.invocation = invocation_of(workflow)
        self.results = results
        self.experiments = experiments
        self.logs = logs
        self.folder = results.parent
        self.markers = self.invocation.snapshot.markers / digest(str(results))[:4]  # one for each module
        self.record = JobRecord(self.folder)
        self.origin = ConfigOrigin([], {})
        self.rules: dict[str, str] = {}
        self.batched_rules: set[str] = set()
        self.planned: dict[int, PlannedJob] = {}
        self.jobs: dict[str, ScheduledJob] = {}
        self._names: dict[str, str] = {}
        self._checked_images: set[ContainerImage] = set()

    def configure(self, values: dict[str, Any]) -> Project:
        """Validate the `config` of the Snakefile. A job gets the configuration with which the run started."""
        if WINDOWS:
            exit_with_error(NO_WORKFLOW_MESSAGE)
        snapshot = self.invocation.snapshot
        key = f"configuration of {self.results}"
        if snapshot.saved:
            self.config = Project.model_validate(snapshot.frozen(key, dict))  # a job never calls `dict`
        else:
            if not isinstance(values, LoadedConfig) and self.invocation.has_loaded(values):
                values = self.invocation.configuration()  # parsed again, as the commands would
            self.origin = getattr(values, "origin", None) or ConfigOrigin([], values)
            try:
                self.config = self.origin.validated(values, self.folder)
            except EmdiffuseError as error:
                exit_with_error(error)
            snapshot.frozen(key, self.config.as_snapshot)
        return self.config

    def adopt(self, rules: Any) -> None:
        """Record which of our Snakefile's `rules` the current ``use rule`` statement imports.

        A rule that has a statement of its own may have been changed, so its jobs stay out of the batches.
        """
        used = self.invocation.used_names(rules, (*RULES, *AUXILIARY_RULES, "folders"))
        self._names |= used
        self.rules |= {name: used[name] for name in RULES if name in used}
        self.batched_rules -= used.keys()
        if {"short_jobs", "finish"} <= used.keys():
            self.batched_rules |= used.keys() & RULES.keys()

    def name_of(self, rule: str) -> str:
        """Return the name that one of our rules has in the user's Snakefile."""
        return self._names.get(rule, rule)

    def is_ours(self, name: str) -> bool:
        """Return whether a name in the user's Snakefile is that of one of our rules."""
        return name in self._names.values()

    @property
    def has_own_rules(self) -> bool:
        """Whether the user's Snakefile has other rules, and can wait for them."""
        return bool(self._other_rules) and "raw_data" in self._names

    def has_own_rule_for(self, path: Path) -> bool:
        """Return whether one of the user's own rules makes a file or a folder."""
        return bool(self._other_rules) and self.invocation.has_rule_for(path, self._other_rules)

    @cached_property
    def _other_rules(self) -> set[str]:
        return self.invocation.rule_names - {*self._names.values()}

    @cached_property
    def raw(self) -> RawData:
        """The raw data of all datasets."""
        return RawData(self.config, self.results, self.invocation.forces_file, self.has_own_rule_for)

    def made_raw_files(self, name: str) -> list[str]:
        """Return the files or folders of a raw dataset that a user's rule makes, as inputs."""
        files = self.raw[name].inputs() or [self.raw[name].path]
        return self.external_inputs(filter(self.has_own_rule_for, files))

    def require_raw_data(self, names: Iterable[str]) -> None:
        """Exit if the raw data of some datasets are missing, were never converted, and have no rule."""
        raw = self.raw
        errors = [
            self.origin.missing_raw_data(self.config, name, self.folder)
            or f"datasets.{name}: {raw[name].missing}"
            for name in names
            if raw[name].missing and not raw[name].refusal and not raw.can_fetch(name)
        ]
        if errors:
            exit_with_error("\nerror: ".join(errors))

    @property
    def unfinished_jobs(self) -> list[ScheduledJob]:
        """Those of our jobs that are not done."""
        return [job for job in self.jobs.values() if job.state != "done"]

    def require_extras(self) -> None:
        """Exit if a job needs optional packages (a pip extra) that are not installed."""
        if self.invocation.deploys_software:
            return
        waiting = [job for job in self.jobs.values() if job.state == "waiting"]
        datasets = (self.config.datasets[job.name] for job in waiting if job.rule == "register")
        try:
            if any(dataset.pairs and dataset.alignment.method != "check" for dataset in datasets):
                require_extra("pairs", "Registering image pairs")
            if any(job.rule == "export_result" for job in waiting):
                for format in self.config.export_formats:
                    require_library(VolumeFormat(format), "export")
        except EmdiffuseError as error:
            exit_with_error(error)

    def require_current_models(self, is_forced: Mapping[ScheduledJob, bool]) -> None:
        """Exit if one of some jobs needs a retired model that the configuration names."""
        for job in is_forced:
            try:
                if job.rule == "train":
                    run = self.experiments.parent
                    state = layout.training_run(run, job.name) / "state.pt"
                    can_resume = state.exists() and not is_forced[job]
                    _require_trainable(self.config.model_to_train(job.name, run), can_resume)
                elif job.rule == "import_weights":
                    _require_importable(str(self.config.models[job.name].weights))
            except EmdiffuseError as error:
                exit_with_error(f"models.{job.name}: {error}")

    def require_images(self, numbers: Iterable[int]) -> None:
        """Exit if the image of some jobs is missing, or has another emdiffuse. A dry run only warns."""
        for image in self.invocation.images(set(numbers)) - self._checked_images:
            self._checked_images.add(image)
            if image.is_remote and not image.path.exists():
                continue
            logger.info(f"Checking the image {image.name}.")
            try:
                require_same_build(image, self.invocation.apptainer_options)
            except LaunchError as error:
                may_start_on_nodes = isinstance(error, ContainerDidNotStart) and self.invocation.submits
                if not (self.invocation.is_dry_run or may_start_on_nodes):
                    exit_with_error(error)
                logger.warning(f"warning: {error}")

    def external_inputs(self, files: Iterable[Path]) -> list[str]:
        """Return external files as inputs, to which the `prefix` of a module does not apply.

        Snakemake takes ``{name}`` for a wildcard and ``<name>`` for a path variable, and rejects an output
        that is older than an input. So files with such names or a date in the future are left out; changes
        in them are still noticed.
        """
        now = time.time()
        literal = [
            file for file in files if not (contains_wildcard(str(file)) or PATH_VARIABLE.search(str(file)))
        ]
        return [local(str(file)) for file in literal if not is_newer(file, now)]


def _require_trainable(model: Model, can_resume: bool) -> None:
    """Refuse a training that names a retired version as its start, unless it continues a saved state."""
    if (retired := retired_model_named(model.training.init_from)) and not can_resume:
        raise retired.refusal()


def _require_importable(weights: str) -> None:
    """Refuse to import a retired version, or a copy of one."""
    folder = model_folder(weights)
    try:
        retired = retired_model_in(folder)
    except ModelError:  # a checkpoint, or a damaged model, which only its own job should fail for
        return
    if retired:
        raise retired.refusal(folder)


def add_command_to_path() -> None:
    """Let jobs find the `emdiffuse` beside this Python, if its environment is not activated."""
    folder = Path(sys.executable).parent
    search_path = os.environ.get("PATH", os.defpath)
    if str(folder) not in search_path.split(os.pathsep) and (folder / "emdiffuse").exists():
        os.environ["PATH"] = f"{folder}{os.pathsep}{search_path}"
