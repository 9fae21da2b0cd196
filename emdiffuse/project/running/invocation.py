"""What Snakemake was asked to do, and the jobs that it plans.

Apart from the patch in `reruns`, only this module touches Snakemake's objects, and it only reads them. The
options come from the settings classes of Snakemake's API, and the jobs from the interfaces that it publishes
for scheduler and executor plug-ins.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import yaml
from snakemake_interface_executor_plugins.settings import DeploymentMethod, ExecMode

from emdiffuse.project.running.configuration import LoadedConfig, Origin, merged
from emdiffuse.project.running.snapshot import Snapshot
from emdiffuse.runtime.paths import absolute

Made = TypeVar("Made")


class PlannedJob(NamedTuple):
    """One of Snakemake's jobs, under the name that its `rule` has in the user's Snakefile.

    `needs` has the numbers of the jobs that it depends on. Unless it `runs`, its outputs are up to date.
    """

    rule: str
    wildcards: dict[str, str]
    outputs: list[str]
    logs: list[str]
    needs: list[int]
    runs: bool


class Invocation:
    """The process that evaluates the Snakefile of a `workflow`: the one that the user started, or a job."""

    def __init__(self, workflow: Any) -> None:
        self._workflow = workflow
        mode = workflow.workflow_settings.exec_mode
        self.is_main, self.is_cluster_job = mode == ExecMode.DEFAULT, mode == ExecMode.REMOTE
        self.snapshot = Snapshot(self.is_main)

    @property
    def snakefile(self) -> Path:
        """The Snakefile that the user has named."""
        return Path(self._workflow.main_snakefile).resolve()

    @property
    def needs_default_config(self) -> bool:
        """Whether there is neither a ``--configfile`` nor the snapshot of a job."""
        return not (self._workflow.config_settings.configfiles or self.snapshot.saved)

    def configuration(self, file: str | None = None) -> LoadedConfig:
        """Read ``--configfile``, or else a `file` or those of the Snakefile, and add ``--config``."""
        settings = self._workflow.config_settings
        files = settings.configfiles or ([file] if file else self._workflow.configfiles)
        return LoadedConfig.of(Origin(list(map(str, files)), dict(settings.config)))

    def has_loaded(self, values: dict[str, Any]) -> bool:
        """Return whether some values are those of Snakemake's files; a parent workflow may change them."""
        loaded: dict[str, Any] = {}
        for file in (files := self._workflow.configfiles):
            with suppress(OSError, yaml.YAMLError):
                loaded = merged(loaded, yaml.safe_load(Path(file).read_bytes()) or {})
        return bool(files) and values == merged(loaded, self._workflow.config_settings.overwrite_config)

    @property
    def uses_containers(self) -> bool:
        """Whether jobs run in Apptainer."""
        return DeploymentMethod.APPTAINER in self._workflow.deployment_settings.deployment_method

    @property
    def is_dry_run(self) -> bool:
        """Whether jobs are only listed."""
        return self._executor_has("dryrun_exec")

    @property
    def only_touches(self) -> bool:
        """Whether the user has given ``--touch``."""
        return self._executor_has("touch_exec")

    @property
    def submits(self) -> bool:
        """Whether jobs are submitted to a scheduler, or would be if this were not a dry run."""
        if self.is_dry_run:
            return self._workflow.resource_settings.nodes is not None and "mem_mb" in self._defaults
        return self._executor_has("non_local_exec")

    @property
    def slurm_logs(self) -> Path | None:
        """The folder below which SLURM writes its logs; None with other executors."""
        if self._workflow.executor_plugin.name != "slurm":
            return None
        return Path(self._workflow.executor_settings.logdir or "").resolve()

    @cached_property
    def limits(self) -> dict[str, str]:
        """The values of ``--resources``."""
        return _as_text(self._workflow.resource_settings.resources)

    @cached_property
    def set_resources(self) -> dict[str, dict[str, str]]:
        """The values of ``--set-resources``, by rule."""
        rules = self._workflow.resource_settings.overwrite_resources
        return {rule: _as_text(resources) for rule, resources in rules.items()}

    def resources(self, rule: str) -> dict[str, str]:
        """Return the resources that the profile gives to a rule, including the defaults."""
        return self._defaults | self.set_resources.get(rule, {})

    @cached_property
    def free_groups(self) -> dict[str, int]:
        """The values of ``--group-components``, from which each module takes the names that it uses.

        There are none if the user assigns the groups with ``--groups``.
        """
        settings = self._workflow.group_settings
        return {} if settings.overwrite_groups else dict(settings.group_components)

    def forces(self, number: int) -> bool:
        """Return whether the user forces a job. Snakemake also calls the jobs of a killed run forced."""
        settings, job = self._workflow.dag_settings, self.jobs[number]
        names = {*settings.forcerun, *(settings.targets if settings.forcetargets else ())}
        is_named = job.rule in names or not set(map(absolute, names)).isdisjoint(map(absolute, job.outputs))
        return job.runs and (settings.forceall or is_named)

    @cached_property
    def jobs(self) -> dict[int, PlannedJob]:
        """The jobs that must run and all that they depend on, by number, once Snakemake has planned them."""
        dag = self._workflow.dag
        running, jobs = set(dag.needrun_jobs()), {}
        pending = list(running)
        while pending:
            if (job := pending.pop()).jobid not in jobs:
                (target,) = job.get_target_spec()
                earlier = list(dag.job_dependencies(job))
                files = list(map(str, job.output)), list(map(str, job.log))
                needs = [other.jobid for other in earlier]
                jobs[job.jobid] = PlannedJob(
                    job.name, {**target.wildcards_dict}, *files, needs, job in running
                )
                pending += earlier
        return dict(sorted(jobs.items()))

    def unfinished(self) -> Iterable[int]:
        """Return the numbers of the jobs that have not succeeded so far."""
        dag = self._workflow.dag
        return [job.jobid for job in dag.needrun_jobs() if not dag.finished(job)]

    @cached_property
    def _defaults(self) -> dict[str, str]:
        return _as_text(self._workflow.resource_settings.default_resources or {})

    def _executor_has(self, setting: str) -> bool:
        plugin = self._workflow.executor_plugin  # None for options such as --dag
        return bool(plugin and getattr(plugin.common_settings, setting))


def _as_text(resources: Mapping[str, Any]) -> dict[str, str]:
    """Return resources as the user wrote them; the command line wraps each in an object."""
    values = {name: getattr(value, "raw", value) for name, value in resources.items()}
    return {name: str(value).strip("'\"") for name, value in values.items() if value is not None}


def once_per_workflow(create: Callable[..., Made]) -> Callable[..., Made]:
    """Cache a function whose first argument is a workflow, which cannot be hashed."""
    made: dict[tuple[object, ...], tuple[Any, Made]] = {}

    def cached(workflow: Any, *arguments: Hashable) -> Made:
        if (key := (id(workflow), *arguments)) not in made:
            made[key] = workflow, create(workflow, *arguments)  # while it lives, its id is not reused
        return made[key][1]

    return cached


invocation_of = once_per_workflow(Invocation)
