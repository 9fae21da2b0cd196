"""What Snakemake was asked to do, and the jobs that it plans.

Only this module touches Snakemake's objects. It replaces none of their methods, and changes nothing but the
limits that an option has dropped, and the spelling of GPUs. The options come from the settings classes of
Snakemake's API, and the jobs from the interfaces that it publishes for scheduler and executor plug-ins.
There is no public way to see which rules a Snakefile has and what they make, or to change their resources.

A *profile* is a YAML file of Snakemake's options. Its *sections*, such as ``set-resources`` and
``default-resources``, correspond to the options of the same names. An option on the command line makes
Snakemake drop the whole section of the profile; this module reads the profiles again to recover those values.
"""

import io
import os
import re
import shlex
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
SITE_RESOURCES = ("slurm_account", "qos", "constraint", "clusters", "slurm_extra")
"""Resources that describe the cluster, and stay in force when another profile replaces the defaults."""
# Sections of a profile, under names that no rule can have.
DEFAULTS_SECTION = "--default-resources"
THREADS_SECTION = "--set-threads"
SCATTER_SECTION = "--set-scatter"
LIMITS_SECTION = "--resources"
RESOURCE_OPTION_PREFIXES = ("--prof", "--workflow-p", "--set-", "--default-r", "--res")
"""How the options begin that give resources; Snakemake accepts abbreviations."""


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
        shows_jobs = settings.dryrun or self.prints_commands or settings.verbose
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
                or self._command_line.get("executor") not in LOCAL_EXECUTORS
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
        return self._command_line.get("executor") == "slurm"

    @cached_property
    def profile_files(self) -> list[Path]:
        """The files of the profiles, first the one that overrides the others."""
        options = self._command_line
        names = [
            options.get("workflow_profile") or "profiles/default",
            *reversed(options.get("profile") or ()),
        ]
        files = []
        for name in names:
            path = Path(name)
            files += [path] if path.is_file() else sorted(path.glob("*.yaml"))
        return files

    @cached_property
    def slurm_settings(self) -> dict[str, Any]:
        """The options ``--slurm-*``, without that prefix. A dry run has them only on its command line."""
        if self.uses_slurm:
            return dict(vars(self._workflow.executor_settings))
        given = {
            key: value for key, value in self._command_line.items() if isinstance(value, str | int | Path)
        }
        return {key.removeprefix("slurm_"): given[key] for key in given if key.startswith("slurm_")}

    @cached_property
    def _profile_sections(self) -> dict[str, dict[str, Any]]:
        """The values in the profiles, by rule or section; empty if nothing can have overridden them.

        An option such as ``--set-resources`` replaces the whole section of a profile, and not just the values
        that it names. Our rules therefore declare the profile's values themselves, so that the option
        overrides only those that it names.
        """
        return dict(self.snapshot.frozen("resources of the profiles", self._read_profiles))

    def _read_profiles(self) -> dict[str, dict[str, Any]]:
        """Parse the profiles without the other options of the command line; see `_profile_sections`."""
        if not self._has_overrides:
            return {}
        given = self._command_line
        profiles = [f"--profile={profile}" for profile in given.get("profile") or ()]
        others = [f"--snakefile={self.snakefile}"]
        if workflow_profile := given.get("workflow_profile"):
            others.append(f"--workflow-profile={workflow_profile}")
        sections = _resources_by_rule(_parse_options(*profiles, *others))

        # If a later profile replaces the defaults of an earlier one, the `SITE_RESOURCES` stay in force.
        defaults = sections[DEFAULTS_SECTION]
        for profile in reversed(profiles):
            own = _resources_by_rule(_parse_options(profile, "--workflow-profile=none"))[DEFAULTS_SECTION]
            defaults = {key: own[key] for key in SITE_RESOURCES if key in own} | defaults

        # Leave out the defaults that Snakemake still has, since a value that a rule declares overrides them.
        kept = _resources_by_rule(given)[DEFAULTS_SECTION]
        return sections | {
            DEFAULTS_SECTION: {key: value for key, value in defaults.items() if key not in kept}
        }

    def declared(self, rule: str) -> dict[str, Any]:
        """Return what the profiles have for a rule or in a section, as a rule would declare it."""
        return {
            name: _resource_value(name, value) for name, value in self._profile_sections.get(rule, {}).items()
        }

    @cached_property
    def limits(self) -> dict[str, str]:
        """The values of ``--resources``."""
        return self._merge_with_profiles(LIMITS_SECTION, self._settings.resources)

    def restore_profile_limits(self) -> None:
        """Give Snakemake those limits of the profiles that ``--resources`` has dropped, such as the GPUs."""
        for name, value in self._profile_sections.get(LIMITS_SECTION, {}).items():
            if name not in self._settings.resources:
                self._workflow.register_resource(name, value)

    def change_resources(self, rule: str, changes: Mapping[str, str | None]) -> None:
        """Change resources of a rule, even those under `set-resources`; None removes one."""
        self._workflow.get_rule(rule).resources.update(changes)

    @cached_property
    def set_resources(self) -> dict[str, dict[str, str]]:
        """The values of ``--set-resources``, by rule."""
        kept = self._settings.overwrite_resources
        rules = {*kept, *self._profile_sections} - {
            DEFAULTS_SECTION,
            THREADS_SECTION,
            SCATTER_SECTION,
            LIMITS_SECTION,
        }
        return {rule: self._merge_with_profiles(rule, kept.get(rule, {})) for rule in rules}

    def set_resources_option(self, changes: Mapping[str, Mapping[str, str]]) -> str:
        """Return ``--set-resources`` with some changes by rule, and with what the user has typed there.

        It has to be one option, because Snakemake keeps only the last of several.
        """
        is_typed = any(word.startswith("--set-resources") for word in sys.argv)
        typed = self._settings.overwrite_resources if is_typed else {}
        words = [
            f"{rule}:{name}={value}"
            for rule in {**typed, **changes}
            for name, value in {**_as_written(typed.get(rule, {})), **changes.get(rule, {})}.items()
        ]
        return shlex.join(["--set-resources", *words])

    @cached_property
    def set_threads(self) -> dict[str, str]:
        """The values of ``--set-threads``, by rule."""
        return self._merge_with_profiles(THREADS_SECTION, self._settings.overwrite_threads)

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
    def _command_line(self) -> dict[str, Any]:
        return _parse_options(*sys.argv[1:]) if self.may_submit or self._has_overrides else {}

    @cached_property
    def _has_overrides(self) -> bool:
        """Whether there may be several sources of resources; parsing the options again takes time."""
        sources = sum(word.startswith(RESOURCE_OPTION_PREFIXES) for word in sys.argv)
        sources += ("SNAKEMAKE_PROFILE" in os.environ) + Path("profiles/default").exists()
        return self.is_main and sources > 1

    def _merge_with_profiles(self, section: str, kept: Mapping[str, Any]) -> dict[str, str]:
        """Return a section of the profiles, overridden by the values that Snakemake has `kept`, as text."""
        return _as_text({**self._profile_sections.get(section, {}), **kept})

    @cached_property
    def default_resources(self) -> dict[str, str]:
        """The values of ``--default-resources``."""
        return self._merge_with_profiles(DEFAULTS_SECTION, self._settings.default_resources or {})

    def _executor_has(self, setting: str) -> bool:
        plugin = self._workflow.executor_plugin  # None for options such as --dag
        return bool(plugin and getattr(plugin.common_settings, setting))


def parse_minutes(text: str) -> int:
    """Read a time as Snakemake reads `runtime`: minutes, or a number with a unit such as ``4h``."""
    return int(Resource("runtime", text).value or 0)


def _parse_options(*arguments: str) -> dict[str, Any]:
    """Return Snakemake's options with those of the profiles; none if another program has started it."""
    from snakemake.cli import parse_args

    with suppress(SystemExit), redirect_stderr(io.StringIO()):  # it would print the profiles' names again
        _, options = parse_args(list(arguments))
        return dict(vars(options))
    return {}


def _resources_by_rule(options: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Return the resources in Snakemake's options by rule, with the other sections."""
    sections = {
        DEFAULTS_SECTION: options.get("default_resources"),
        THREADS_SECTION: options.get("set_threads"),
        SCATTER_SECTION: options.get("set_scatter"),
        LIMITS_SECTION: options.get("resources"),
    }
    sections |= options.get("set_resources") or {}
    return {name: _as_written(resources or {}) for name, resources in sections.items()}


def _as_written(resources: Mapping[str, Any]) -> dict[str, Any]:
    """Return resources as the user wrote them; the command line wraps each in an object."""
    values = {name: getattr(value, "raw", value) for name, value in resources.items()}
    return {name: value for name, value in values.items() if value is not None}


def _as_text(resources: Mapping[str, Any]) -> dict[str, str]:
    """Return resources as text, without the quotes that keep Snakemake from evaluating them."""
    return {
        name: re.sub(r"""^(['"])(.*)\1$""", r"\2", str(value))
        for name, value in _as_written(resources).items()
    }


def _resource_value(name: str, written: int | str) -> int | Callable[..., Any]:
    """Return a number, or the function that evaluates a text as Snakemake would in a profile."""

    def value(wildcards: Any, input: Any, attempt: int, async_run: Any, threads: int | None = None) -> Any:
        return Resource.cli_evaluator(
            name,
            str(written),
            wildcards=wildcards,
            input=input,
            attempt=attempt,
            threads=threads,
            async_run=async_run,
        )

    return written if isinstance(written, int) else value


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
