"""What Snakemake was asked to do, and the jobs that it plans.

Only this module touches Snakemake's objects, and it only reads them. The options come from the settings
classes of Snakemake's API, and the jobs from the interfaces that it publishes for scheduler and executor
plug-ins. There is no public way to see which rules a Snakefile has and what they make.
"""

import io
import os
import re
import sys
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping
from contextlib import redirect_stderr, suppress
from functools import cached_property, partial
from pathlib import Path
from typing import Any, NamedTuple

import yaml
from snakemake.resources import Resource
from snakemake.settings.enums import Quietness
from snakemake_interface_executor_plugins.settings import DeploymentMethod, ExecMode

from emdiffuse.project.running.cluster.containers import ContainerImage
from emdiffuse.project.running.configuration import ConfigOrigin, LoadedConfig, merge_configs
from emdiffuse.project.running.data.snapshot import RunSnapshot
from emdiffuse.runtime.paths import make_absolute

LOCAL_EXECUTORS = (None, "local", "dryrun", "touch")
FILE_OPTION_PREFIXES = ("--report", "--summary", "-S", "--detailed", "-D", "--delete-", "--list-untracked")
"""How the options begin that concern the files of finished jobs."""


class PlannedJob(NamedTuple):
    """One of the jobs that Snakemake will run.

    * rule: the name of its rule in the user's Snakefile.
    * resources: returns its resources, which are evaluated only when needed.
    """

    rule: str
    wildcards: dict[str, str]
    outputs: list[str]
    resources: Callable[[], Any]


class Invocation:
    """The process that evaluates the Snakefile of a `workflow`: the one that the user started, or a job."""

    def __init__(self, workflow: Any) -> None:
        self._workflow = workflow
        self._settings = workflow.resource_settings
        mode = workflow.workflow_settings.exec_mode
        self.is_main = mode == ExecMode.DEFAULT
        self.is_cluster_job = mode == ExecMode.REMOTE
        self.snapshot = RunSnapshot(self.is_main)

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
        return LoadedConfig.of(ConfigOrigin([str(path) for path in files], dict(settings.config)))

    def has_loaded(self, values: dict[str, Any]) -> bool:
        """Return whether some values are those of Snakemake's files; a parent workflow may change them."""
        loaded: dict[str, Any] = {}
        files = self._workflow.configfiles
        for file in files:
            with suppress(OSError, yaml.YAMLError):
                loaded = merge_configs(loaded, yaml.safe_load(Path(file).read_bytes()) or {})
        return bool(files) and values == merge_configs(
            loaded, self._workflow.config_settings.overwrite_config
        )

    @property
    def uses_containers(self) -> bool:
        """Whether jobs run in Apptainer."""
        return DeploymentMethod.APPTAINER in self._workflow.deployment_settings.deployment_method

    @property
    def apptainer_options(self) -> str:
        """The value of ``--apptainer-args``."""
        return self._workflow.deployment_settings.apptainer_args or ""

    def images(self, numbers: Collection[int]) -> set[ContainerImage]:
        """Return the images of those among some jobs that still have to run in a container."""
        images = set()
        for job in self._workflow.dag.needrun_jobs():
            if job.jobid in numbers and job.container_img_path:
                path = os.path.expandvars(job.container_img_path)  # Snakemake passes it to a shell
                images.add(ContainerImage(job.container_img_url, Path(path).expanduser()))
        return images

    @property
    def deploys_software(self) -> bool:
        """Whether jobs get their own software, as in a container or a conda environment."""
        return bool(self._workflow.deployment_settings.deployment_method)

    @property
    def is_dry_run(self) -> bool:
        """Whether jobs are only listed."""
        return self._executor_has("dryrun_exec")

    @property
    def writes_log(self) -> bool:
        """Whether Snakemake writes a log file; unlike `is_dry_run`, this is known from the first message."""
        return not self._workflow.output_settings.dryrun

    @property
    def prints_commands(self) -> bool:
        """Whether the user has given ``--printshellcmds``."""
        return bool(self._workflow.output_settings.printshellcmds)

    @property
    def is_brief(self) -> bool:
        """Whether the terminal shows stages instead of jobs, as ``quiet: host`` in our profiles asks."""
        settings = self._workflow.output_settings
        shows_jobs = self.prints_commands or settings.verbose
        return Quietness.HOST in (settings.quiet or ()) and not shows_jobs

    @property
    def targets(self) -> list[str]:
        """The files and rules that the user has asked for."""
        return sorted(map(str, self._workflow.dag_settings.targets))

    @property
    def only_touches(self) -> bool:
        """Whether the user has given ``--touch``."""
        return self._executor_has("touch_exec")

    @property
    def may_submit(self) -> bool:
        """Whether this may be a run that `submits`, which is not known while the Snakefile is read."""
        return self.is_main and self._settings.nodes is not None

    @property
    def max_jobs(self) -> int | None:
        """The value of ``--jobs``, unless it is absent or unlimited."""
        jobs: int | None = self._settings.nodes
        return None if jobs == sys.maxsize else jobs

    @property
    def retries(self) -> int:
        """The value of ``--retries``."""
        return int(self._workflow.execution_settings.retries or 0)

    @property
    def slots(self) -> int:
        """The most jobs that run at a time."""
        return (self._settings.nodes if self.submits else self._settings.cores) or 1

    @property
    def submits(self) -> bool:
        """Whether jobs are submitted to a scheduler, or would be if this were not a dry run."""
        if self.is_dry_run:
            return self.may_submit and (
                "mem_mb" in self.default_resources
                or self._executor_options.get("executor") not in LOCAL_EXECUTORS
            )
        return self._executor_has("non_local_exec")

    @property
    def uses_slurm(self) -> bool:
        """Whether jobs are really submitted, by the plugin for SLURM."""
        plugin = self._workflow.executor_plugin
        return bool(plugin and plugin.name == "slurm")

    @property
    def is_for_slurm(self) -> bool:
        """Whether the plugin for SLURM submits the jobs, or would if this were not a dry run."""
        return self.uses_slurm or (self.submits and self.names_slurm)

    @property
    def names_slurm(self) -> bool:
        """Whether the options name the plugin for SLURM; this is known before Snakemake has loaded it."""
        return self._executor_options.get("executor") == "slurm"

    @cached_property
    def slurm_settings(self) -> dict[str, Any]:
        """The options ``--slurm-*``, without that prefix. A dry run has them only on its command line."""
        if self.uses_slurm:
            return dict(vars(self._workflow.executor_settings))
        given = {
            key: value for key, value in self._executor_options.items() if isinstance(value, str | int | Path)
        }
        return {key.removeprefix("slurm_"): given[key] for key in given if key.startswith("slurm_")}

    @property
    def limits(self) -> dict[str, str]:
        """The values of ``--resources``."""
        return _as_text(self._settings.resources)

    @cached_property
    def set_resources(self) -> dict[str, dict[str, str]]:
        """The values of ``--set-resources``, by rule."""
        return {rule: _as_text(given) for rule, given in self._settings.overwrite_resources.items()}

    @cached_property
    def set_threads(self) -> dict[str, str]:
        """The values of ``--set-threads``, by rule."""
        return _as_text(self._settings.overwrite_threads)

    def resources(self, rule: str) -> dict[str, str]:
        """Return the resources that the profile gives to a rule, including the defaults."""
        return self.default_resources | self.set_resources.get(rule, {})

    @property
    def executes(self) -> bool:
        """Whether jobs are run, touched or listed in a dry run, unlike with an option such as ``--dag``."""
        return self._workflow.executor_plugin is not None

    @property
    def changes_results(self) -> bool:
        """Whether jobs really run."""
        return self.executes and not (self.is_dry_run or self.only_touches)

    @property
    def deletes_outputs(self) -> bool:
        """Whether the user has given ``--delete-all-output``."""
        return any(word.startswith("--delete-all") for word in sys.argv)

    @cached_property
    def shows_all_jobs(self) -> bool:
        """Whether an option such as ``--rulegraph`` concerns the whole pipeline, and not its files."""
        return not (self.executes or any(word.startswith(FILE_OPTION_PREFIXES) for word in sys.argv))

    @property
    def allows_batches(self) -> bool:
        """Whether no option needs each job under its own rule."""
        settings = self._workflow.dag_settings
        has_own_groups = self._workflow.group_settings.overwrite_groups
        return not (has_own_groups or settings.omit_from or settings.allowed_rules or settings.batch)

    @property
    def until(self) -> Collection[str]:
        """The rules and files of ``--until``."""
        return frozenset(self._workflow.dag_settings.until)

    def names_rule(self, rule: str) -> bool:
        """Return whether an option names a rule. One without wildcards is then a target."""
        settings = self._workflow.dag_settings
        return rule in (*settings.targets, *settings.forcerun, *settings.until)

    def forces(self, rules: Iterable[str] = (), files: Iterable[Path] = ()) -> bool:
        """Return whether the user forces one of some rules or files."""
        is_named = not self._forced_names.isdisjoint(rules) or any(map(self.forces_file, files))
        return is_named or self._workflow.dag_settings.forceall

    def forces_file(self, file: Path) -> bool:
        """Return whether the user forces a file by its name."""
        return bool(self._forced_names) and make_absolute(file) in map(make_absolute, self._forced_names)

    @cached_property
    def _forced_names(self) -> set[str]:
        settings = self._workflow.dag_settings
        return {*settings.forcerun, *(settings.targets if settings.forcetargets else ())}

    def used_names(self, rules: Any, names: Iterable[str]) -> dict[str, str]:
        """Return which of some `rules` of a module the user's Snakefile has taken, and under which names."""
        used = {id(rule) for rule in self._workflow.rules}
        defined = {name: getattr(rules, name).rule for name in names}
        return {name: rule.name for name, rule in defined.items() if id(rule) in used}

    @property
    def rule_names(self) -> set[str]:
        """The names of all rules."""
        return {rule.name for rule in self._workflow.rules}

    def has_rule_for(self, path: Path, among: Collection[str] | None = None) -> bool:
        """Return whether any rule, or one `among` some, can make a file or a folder."""
        rules = (rule for rule in self._workflow.rules if among is None or rule.name in among)
        return any(rule.is_producer(str(path)) for rule in rules)

    def jobs(self) -> dict[int, PlannedJob]:
        """Return the jobs that still have to run, by number."""
        jobs = {}
        for job in self._workflow.dag.needrun_jobs():
            (target,) = job.get_target_spec()
            outputs = [str(output) for output in job.output]
            resources = partial(getattr, job, "resources")
            jobs[job.jobid] = PlannedJob(job.name, {**target.wildcards_dict}, outputs, resources)
        return dict(sorted(jobs.items()))

    @cached_property
    def _executor_options(self) -> dict[str, Any]:
        """The executor and its options, which Snakemake hides from a Snakefile and drops in a dry run."""
        from snakemake.cli import parse_args

        if self.may_submit:
            # It prints the profiles' names again, and exits if another program has started Snakemake.
            with suppress(SystemExit), redirect_stderr(io.StringIO()):
                options = vars(parse_args(sys.argv[1:])[1])
                return {key: options[key] for key in options if key.startswith(("executor", "slurm_"))}
        return {}

    @cached_property
    def default_resources(self) -> dict[str, str]:
        """The values of ``--default-resources``."""
        return _as_text(self._settings.default_resources or {})

    def _executor_has(self, setting: str) -> bool:
        plugin = self._workflow.executor_plugin  # None for options such as --dag
        return bool(plugin and getattr(plugin.common_settings, setting))


def parse_minutes(text: str) -> int:
    """Read a time as Snakemake reads `runtime`: minutes, or a number with a unit such as ``4h``."""
    return int(Resource("runtime", text).value or 0)


def _as_text(resources: Mapping[str, Any]) -> dict[str, str]:
    """Return resources as they were written, without the quotes that keep Snakemake from evaluating them."""
    values = {name: getattr(value, "raw", value) for name, value in resources.items()}
    return {
        name: re.sub(r"""^(['"])(.*)\1$""", r"\2", str(value))
        for name, value in values.items()
        if value is not None
    }


def once_per_workflow[Instance](create: Callable[..., Instance]) -> Callable[..., Instance]:
    """Cache a function whose first argument is a workflow, which cannot be hashed."""
    instances: dict[tuple[object, ...], tuple[Any, Instance]] = {}

    def cached(workflow: Any, *arguments: Hashable) -> Instance:
        key = (id(workflow), *arguments)
        if key not in instances:
            # Keep a reference to the workflow, so that no other object can get its id.
            instances[key] = workflow, create(workflow, *arguments)
        _, instance = instances[key]
        return instance

    return cached


invocation_of = once_per_workflow(Invocation)
