"""A run of the workflow: its configuration, its raw inputs, and its jobs.

`scheduling` decides what the jobs request, and `events` acts when they start and end.

Snakemake evaluates the Snakefile in the *main* process, which the user started, and again in each cluster
job. Values that all must agree on are computed by the main process and passed on in a *snapshot*
(`data.snapshot`). "Our" rules are those of emdiffuse, as opposed to rules that the user's Snakefile adds.
"""

import os
import re
import sys
import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any

from snakemake.io import contains_wildcard, local
from snakemake.logging import logger

from emdiffuse.compat.checks import needs_check
from emdiffuse.config import Restoration, layout
from emdiffuse.config.restorations import shown_name
from emdiffuse.evaluation.report.files import read_json
from emdiffuse.project.completion import Project
from emdiffuse.project.running.cluster.containers import (
    ContainerDidNotStart,
    ContainerImage,
    require_same_build,
)
from emdiffuse.project.running.configuration import ConfigOrigin, LoadedConfig, exit_with_error
from emdiffuse.project.running.data.raw_inputs import RawInput
from emdiffuse.project.running.invocation import PlannedJob, invocation_of
from emdiffuse.project.running.reruns import RequiredJob, RerunPolicy
from emdiffuse.project.running.status.jobs import Job, JobRecord, is_newer, job_subject
from emdiffuse.runtime.errors import EmdiffuseError, LaunchError
from emdiffuse.runtime.extras import require_extra
from emdiffuse.runtime.system import NO_WORKFLOW_MESSAGE, WINDOWS
from emdiffuse.writers import VolumeFormat, require_library

if TYPE_CHECKING:
    from emdiffuse.project.running.staleness import StalenessChecker
    from emdiffuse.project.running.upgrades import Upgrades

PATH_VARIABLE = re.compile(r"<\w+>")


class WorkflowRun:
    """A run of a Snakemake `workflow` whose results lie in `folder`.

    * planned: the jobs of all rules, by number.
    * jobs: those of our rules.
    * rerun_reasons: the changes that make jobs run again.
    * missing_input_errors: the message for each missing raw input, in case no rule makes it.
    """

    def __init__(self, workflow: Any, folder: Path) -> None:
        self.invocation = invocation_of(workflow)
        self.folder = folder
        self.results = folder / layout.RESULTS
        self.record = JobRecord(folder)
        self.origin = ConfigOrigin([], {})
        self.reruns = RerunPolicy(workflow, self._judge, self._required_by)
        self.rules = self.reruns.rules
        self.planned: dict[int, PlannedJob] = {}
        self.jobs: dict[int, Job] = {}
        self._raw: dict[str, RawInput] = {}
        self._checked_images: set[ContainerImage] = set()
        self.rerun_reasons: set[str] = set()
        self.missing_input_errors: dict[str, str] = {}

    def configure(self, values: dict[str, Any]) -> Project:
        """Validate the `config` of the Snakefile. A job gets the configuration with which the run started."""
        if WINDOWS:
            exit_with_error(NO_WORKFLOW_MESSAGE)
        snapshot = self.invocation.snapshot
        key = f"configuration of {self.folder}"
        if snapshot.saved:
            self.config = Project.model_validate(snapshot.frozen(key, dict))  # a job never calls `dict`
        else:
            if not isinstance(values, LoadedConfig) and self.invocation.has_loaded(values):
                values = self.invocation.configuration()  # parsed again, as the commands would
            self.origin = getattr(values, "origin", None) or ConfigOrigin([], values)
            try:
                self.config = self.origin.validated(values, self.folder, self.invocation.forces_any)
            except EmdiffuseError as error:
                exit_with_error(error)
            snapshot.frozen(key, self.config.as_snapshot)
        return self.config

    def name_of(self, rule: str) -> str:
        """Return the name that one of our rules has in the user's Snakefile."""
        return self.rules[rule].name if rule in self.rules else rule

    def raw(self, name: str) -> RawInput:
        """Return the raw data of a dataset. Missing ones are looked for again: a job may make them."""
        if name not in self._raw or self._raw[name].missing:
            self._raw[name] = RawInput.of(self.config, self.folder, name)
        return self._raw[name]

    @property
    def unfinished_jobs(self) -> list[Job]:
        """Those of our jobs that are not done."""
        return [job for job in self.jobs.values() if job.state != "done"]

    @property
    def raw_names(self) -> list[str]:
        """The datasets that are not derived from others."""
        return [name for name, dataset in self.config.datasets.items() if not dataset.derived]

    @cached_property
    def last_files(self) -> dict[str, str]:
        """The file with which each stack ended when the run began. Later files wait for the next run."""

        def find() -> dict[str, str]:
            files = {name: self.raw(name).last_file for name in self.raw_names}
            return {name: str(file) for name, file in files.items() if file}

        return dict(self.invocation.snapshot.frozen(f"last files of {self.folder}", find))

    @cached_property
    def left_out(self) -> dict[str, list[str]]:
        """The raw files of each dataset that were there when the run began, but that it does not take."""

        def find() -> dict[str, list[str]]:
            files = {name: self.raw(name).left_out for name in self.raw_names if not self.confirms_loss(name)}
            return {name: [str(path) for path in paths] for name, paths in files.items() if paths}

        return dict(self.invocation.snapshot.frozen(f"files left out of {self.folder}", find))

    @cached_property
    def checked(self) -> list[int]:
        """The indices of the restorations that are checked on their own data."""

        def find() -> list[int]:
            return [index for index, item in enumerate(self.config.restorations) if self._is_checked(item)]

        return list(self.invocation.snapshot.frozen(f"checks of {self.folder}", find))

    def _is_checked(self, item: Restoration) -> bool:
        """Return whether a restoration is checked.

        By default, a result of an earlier release stays as it is: its input or its model may be gone.
        """
        if not needs_check(self.config, item, self.results):
            return False
        names = (self.results, item.dataset, item.label)
        if self.config.check or layout.check(*names).exists():
            return True
        plan = layout.plan(*names)
        if not _has_earlier_result(plan) or self.invocation.forces_file(plan):
            return True
        return bool(self._staleness.reason("plan", {"dataset": item.dataset, "model": item.label}, [plan]))

    def find_jobs(self) -> None:
        """Record the jobs that Snakemake has planned so far; a user's ``checkpoint`` adds more."""
        planned = self.invocation.jobs()
        for number, job in planned.items():
            # Keep a known job, unless it was up to date before and must now run.
            if number in self.planned and self.planned[number].runs >= job.runs:
                continue
            self.planned[number] = job
            if rule := self.reruns.original_name(job.rule):
                # A job is identified by the path of its first log.
                needs = [log for earlier in job.needs for log in planned[earlier].logs[:1]]
                self.jobs[number] = own_job = Job(rule, job.wildcards, job.outputs, job.logs[0], needs)
                own_job.state = "waiting" if job.runs else "done"
                if "scatteritem" in job.wildcards and not job.runs:  # a finished worker's marker may be gone
                    own_job.outputs = list(filter(os.path.exists, job.outputs))

    def raw_inputs(self, name: str) -> list[str]:
        """Return the inputs of the conversion of a raw dataset, which a user's rule may have to make."""
        raw = self.raw(name)
        if not self.invocation.is_main:  # if this job needs what is missing, its command says so
            return self.external_inputs(raw.inputs())
        if self.refusal(name):
            return self._inputs_after_a_loss(raw)
        if not raw.missing:
            return self.external_inputs(raw.inputs())
        message = self.origin.missing_raw_data(self.config, name, self.folder)
        if not message or raw.path.exists() or not (inputs := self.external_inputs([raw.path])):
            exit_with_error(message or f"datasets.{name}: {raw.missing}")
        self.missing_input_errors[inputs[0]] = message
        return inputs

    def missing_raw_data(self) -> list[str]:
        """Return the error of each dataset whose raw data are missing, and are made by no rule."""
        names = [name for name in self.raw_names if not self.can_fetch(self.raw(name))]
        errors = (self.origin.missing_raw_data(self.config, name, self.folder) for name in names)
        return [error for error in errors if error]

    def refusal(self, name: str) -> str | None:
        """Return why a dataset is not converted again."""
        return None if self.confirms_loss(name) else self.raw(name).refusal

    def confirms_loss(self, name: str) -> bool:
        """Return whether the user accepts the loss of a dataset's files, by forcing its store by name."""
        raw = self.raw(name)
        return not raw.missing and self.invocation.forces_file(raw.store / "zarr.json")

    def can_fetch(self, raw: RawInput) -> bool:
        """Return whether raw data are absent, and a user's rule makes them."""
        return not raw.path.exists() and self.invocation.has_rule_for(raw.path)

    def _inputs_after_a_loss(self, raw: RawInput) -> list[str]:
        """Return the inputs to declare for a conversion whose raw data are lost."""
        if self.can_fetch(raw):
            return self.external_inputs([raw.path])
        if not raw.can_continue():
            return []  # the job refuses to work, if anything needs it
        raw.restore_metadata()
        # Declare an input that never exists. Snakemake then drops the job, even a forced one, and continues
        # from its existing output.
        return self.external_inputs([raw.store / "lost raw data"])

    def require_raw_data(self) -> None:
        """Exit if raw data are missing; for a workflow without other rules that could make them."""
        for name in self.raw_names:
            self.raw_inputs(name)
        self.require_producers()

    def require_producers(self) -> None:
        """Exit if raw data are missing and no job makes them; Snakemake would silently keep old results."""
        awaited = self.missing_input_errors
        self.missing_input_errors = {}
        made = {output for job in self.planned.values() for output in job.outputs}
        for path in (path for path in awaited if path not in made):
            exit_with_error(awaited[path])

    def require_extras(self) -> None:
        """Exit if a job needs optional packages (a pip extra) that are not installed."""
        if self.invocation.deploys_software:
            return
        waiting = [job for job in self.jobs.values() if job.state == "waiting"]
        datasets = (self.config.datasets[job.name] for job in waiting if job.rule == "register")
        try:
            if any(dataset.pairs and dataset.alignment.method != "check" for dataset in datasets):
                require_extra("pairs", "Registering image pairs")
            if self.config.export and any(job.rule == "export_result" for job in waiting):
                require_library(VolumeFormat(self.config.export), "export")
        except EmdiffuseError as error:
            exit_with_error(error)

    def require_current_models(self) -> None:
        """Exit if new work needs a retired model that the configuration names."""
        from emdiffuse.project.running.upgrades import require_importable, require_trainable

        for number, job in self.jobs.items():
            if job.state == "done":
                continue
            try:
                if job.rule == "train":
                    model = self.config.model_to_train(job.name, self.folder)
                    is_forced = self.invocation.forces(self.planned[number])
                    require_trainable(model, layout.model(self.folder, job.name).parent, is_forced)
                elif job.rule == "import_weights":
                    require_importable(str(self.config.models[job.name].weights))
            except EmdiffuseError as error:
                exit_with_error(f"models.{job.name}: {error}")

    def require_images(self) -> None:
        """Exit if the image of some jobs is missing, or has another emdiffuse. A dry run only warns."""
        for image in self.invocation.images(self.jobs) - self._checked_images:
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

    @cached_property
    def _staleness(self) -> StalenessChecker:
        """The checker of existing results. It is imported late, as only the main process needs it."""
        from emdiffuse.project.running.staleness import StalenessChecker

        return StalenessChecker(self.config, self.folder, logger.info, self.invocation.deploys_software)

    @cached_property
    def _upgrades(self) -> Upgrades:
        from emdiffuse.project.running.upgrades import Upgrades

        return Upgrades(self.config, self.folder)

    def _required_by(self, rule: str, wildcards: Mapping[str, str], is_forced: bool) -> list[RequiredJob]:
        """Return the jobs that must run because another one does."""
        if not self.invocation.is_main:
            return []
        return list(self._upgrades.required_by(rule, wildcards, is_forced))

    def _left_out_files_changed(self) -> str | None:
        """Return why the report is out of date, if it names other files as left out."""
        with suppress(EmdiffuseError):
            numbers = read_json(layout.report(self.results).with_suffix(".json"))
            if numbers and numbers.get("left_out", {}) != self.left_out:
                return "other raw files are left out"
        return None

    def _judge(self, rule: str, wildcards: Mapping[str, str], outputs: list[Path]) -> str | None:
        """Return why a job must run again, or None, and remember the reason for the user."""
        if not self.invocation.is_main:
            return None
        cause = self._staleness.reason(rule, wildcards, outputs)
        if rule == "report" and not cause:
            cause = self._left_out_files_changed()
        if cause:
            self.rerun_reasons.add(f"{shown_name(job_subject(wildcards)) or rule}: {cause}")
        return cause


def _has_earlier_result(file: Path) -> bool:
    """Return whether another release has made a plan, and finished its result."""
    from emdiffuse.restoration.planning.begun import has_finished_result, is_of_this_release  # slow to import
    from emdiffuse.restoration.planning.plan import read_plan

    with suppress(EmdiffuseError):
        plan = read_plan(file)
        return has_finished_result(plan) and not is_of_this_release(plan)
    return False


def add_command_to_path() -> None:
    """Let jobs find the `emdiffuse` beside this Python, if its environment is not activated."""
    folder = Path(sys.executable).parent
    search_path = os.environ.get("PATH", os.defpath)
    if str(folder) not in search_path.split(os.pathsep) and (folder / "emdiffuse").exists():
        os.environ["PATH"] = f"{folder}{os.pathsep}{search_path}"
