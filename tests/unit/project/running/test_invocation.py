"""What Snakemake was asked to do is read from stand-ins for its settings, its command line and its jobs."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from snakemake_interface_executor_plugins.settings import ExecMode

from emdiffuse.project.running.invocation import Invocation
from emdiffuse.runtime.status import SNAPSHOT_VARIABLE


@pytest.fixture
def workflow(tmp_path, monkeypatch):
    """The workflow of a plain `snakemake`, without any option."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv(SNAPSHOT_VARIABLE, "")
    monkeypatch.delenv("SNAKEMAKE_PROFILE", raising=False)
    monkeypatch.setattr(sys, "argv", ["snakemake"])
    return SimpleNamespace(
        main_snakefile="Snakefile",
        configfiles=[],
        executor_plugin=None,
        workflow_settings=SimpleNamespace(exec_mode=ExecMode.DEFAULT),
        config_settings=SimpleNamespace(configfiles=[], config={}, overwrite_config={}),
        deployment_settings=SimpleNamespace(deployment_method=set(), apptainer_args=None),
        dag_settings=SimpleNamespace(forceall=False, forcerun=[], forcetargets=False, targets=[]),
        resource_settings=SimpleNamespace(
            nodes=None, resources={}, default_resources=None, overwrite_resources={}, overwrite_threads={}
        ),
    )


def type_options(*words):
    sys.argv += words


def plugin(name, **settings):
    common = dict.fromkeys(("dryrun_exec", "touch_exec", "non_local_exec"), False) | settings
    return SimpleNamespace(name=name, common_settings=SimpleNamespace(**common))


def true_flags(workflow):
    process = Invocation(workflow)
    names = ("is_main", "is_cluster_job", "is_dry_run", "only_touches")
    names += ("may_submit", "submits", "uses_slurm", "is_for_slurm")
    return {name for name in names if getattr(process, name)}


@pytest.mark.parametrize(
    ("mode", "flags"), [(ExecMode.REMOTE, {"is_cluster_job"}), (ExecMode.SUBPROCESS, set())]
)
def test_job_never_submits(workflow, mode, flags):
    workflow.workflow_settings.exec_mode = mode
    workflow.resource_settings.nodes = 5
    assert true_flags(workflow) == flags


DRY_RUN = plugin("dryrun", dryrun_exec=True)


@pytest.mark.parametrize(
    ("running", "nodes", "named", "defaults", "flags"),
    [
        (None, None, None, {}, ""),
        (plugin("touch", touch_exec=True), 5, "slurm", {}, "only_touches may_submit"),
        (plugin("slurm", non_local_exec=True), 5, None, {}, "may_submit submits uses_slurm is_for_slurm"),
        (plugin("lsf", non_local_exec=True), 5, None, {}, "may_submit submits"),
        (DRY_RUN, None, None, {"mem_mb": 1}, "is_dry_run"),
        (DRY_RUN, 5, "local", {}, "is_dry_run may_submit"),
        (DRY_RUN, 5, None, {"mem_mb": 1}, "is_dry_run may_submit submits"),
        (DRY_RUN, 5, "slurm", {}, "is_dry_run may_submit submits is_for_slurm"),
    ],
)
def test_dry_run_is_for_the_executor_that_it_names(workflow, running, nodes, named, defaults, flags):
    workflow.executor_plugin = running
    workflow.resource_settings.nodes = nodes
    workflow.resource_settings.default_resources = defaults
    if named:
        type_options("--executor", named)
    assert true_flags(workflow) == {"is_main", *flags.split()}


def test_configfile_option_replaces_other_files_and_config_option_overrides_all(workflow):
    for name in ("snakefile", "given", "option"):
        Path(name).write_text(f"file: {name}\nseed: 1", encoding="utf-8")
    workflow.configfiles = ["snakefile"]
    workflow.config_settings.config = {"seed": 2}
    process = Invocation(workflow)
    assert process.needs_default_config
    assert process.configuration() == {"file": "snakefile", "seed": 2}
    assert process.configuration("given")["file"] == "given"
    workflow.config_settings.configfiles = [Path("option")]
    assert process.configuration("given").origin.files == ["option"] and not process.needs_default_config


def test_values_that_a_parent_workflow_has_changed_are_not_those_of_the_files(workflow):
    process = Invocation(workflow)
    assert not process.has_loaded({})
    workflow.configfiles = ["first", "empty", "missing", "second"]
    for name, text in {"first": "a: {b: 1}", "empty": "", "second": "a: {c: 2}"}.items():
        Path(name).write_text(text, encoding="utf-8")
    workflow.config_settings.overwrite_config = {"d": 3}
    assert process.has_loaded({"a": {"b": 1, "c": 2}, "d": 3})
    assert not process.has_loaded({"a": {"b": 1, "c": 2}, "d": 4})


def test_dry_run_takes_the_settings_of_slurm_from_its_command_line(workflow):
    workflow.resource_settings.nodes = 5
    type_options("--slurm-qos", "long")
    assert Invocation(workflow).slurm_settings["qos"] == "long"
    workflow.executor_plugin = plugin("slurm")
    workflow.executor_settings = SimpleNamespace(qos="short")
    assert Invocation(workflow).slurm_settings == {"qos": "short"}


@pytest.mark.parametrize(
    ("options", "is_forced"),
    [
        ({"forceall": True}, True),
        ({"forcerun": ["plan"]}, True),
        ({"forcerun": ["restore", "c"]}, False),
        ({"forcerun": ["./b"]}, True),
        ({"targets": ["b"]}, False),
        ({"targets": ["b"], "forcetargets": True}, True),
    ],
)
def test_job_is_forced_by_its_rule_or_any_of_its_outputs(workflow, options, is_forced):
    vars(workflow.dag_settings).update(options)
    process = Invocation(workflow)
    assert process.forces(["plan"], [Path("a"), Path("b")]) == is_forced
