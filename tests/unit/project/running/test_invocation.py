"""What Snakemake was asked to do is read from stand-ins for its settings, its command line and its jobs."""

import sys
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock, call

import pytest
from snakemake_interface_executor_plugins.settings import DeploymentMethod, ExecMode

from emdiffuse.project.running import invocation
from emdiffuse.project.running.cluster.containers import ContainerImage
from emdiffuse.project.running.invocation import DEFAULTS_SECTION, Invocation, PlannedJob, once_per_workflow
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


@pytest.fixture
def parsed(monkeypatch):
    """The options that Snakemake's parser returns for each command line."""
    options = {"": {}}
    monkeypatch.setattr(invocation, "_parse_options", lambda *words: options[" ".join(words)])
    return options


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
        (plugin("lsf", non_local_exec=True), 5, "lsf", {}, "may_submit submits"),
        (DRY_RUN, None, None, {"mem_mb": 1}, "is_dry_run"),
        (DRY_RUN, 5, "local", {}, "is_dry_run may_submit"),
        (DRY_RUN, 5, None, {"mem_mb": 1}, "is_dry_run may_submit submits"),
        (DRY_RUN, 5, "slurm", {}, "is_dry_run may_submit submits is_for_slurm"),
    ],
)
def test_dry_run_is_for_the_executor_that_it_names(workflow, parsed, running, nodes, named, defaults, flags):
    workflow.executor_plugin = running
    workflow.resource_settings.nodes = nodes
    workflow.resource_settings.default_resources = defaults
    parsed[""] = {"executor": named}
    assert true_flags(workflow) == {"is_main", *flags.split()}


def test_configfile_option_replaces_other_files_and_config_option_overrides_all(workflow):
    for name in ("snakefile", "given", "option"):
        Path(name).write_text(f"file: {name}\nseed: 1", encoding="utf-8")
    workflow.configfiles = ["snakefile"]
    workflow.config_settings.config = {"seed": 2}
    process = Invocation(workflow)
    assert process.needs_default_config and next(process.group_numbers) == 1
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


def test_images_are_those_of_the_given_jobs_with_variables_expanded(workflow, monkeypatch):
    monkeypatch.setenv("IMAGES", "/images")
    paths = ["$IMAGES/a.sif", None, "other.sif"]
    jobs = [Mock(jobid=n, container_img_path=path, container_img_url="a") for n, path in enumerate(paths)]
    workflow.dag = SimpleNamespace(needrun_jobs=lambda: jobs)
    process = Invocation(workflow)
    assert process.images([0, 1]) == {ContainerImage("a", Path("/images/a.sif"))}
    assert (process.uses_containers, process.apptainer_options) == (False, "")
    workflow.deployment_settings.deployment_method = {DeploymentMethod.APPTAINER}
    workflow.deployment_settings.apptainer_args = "--nv"
    assert (process.uses_containers, process.apptainer_options) == (True, "--nv")


@pytest.mark.parametrize(("own", "first"), [(None, "profiles/default/config.yaml"), ("own.yaml", "own.yaml")])
def test_profiles_are_listed_from_the_one_that_overrides_the_others(workflow, parsed, own, first):
    for name in ("profiles/default/config.yaml", "own.yaml", "site/config.yaml", "site/a.txt", "lab.yaml"):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).touch()
    workflow.resource_settings.nodes = 5
    parsed[""] = {"workflow_profile": own, "profile": ["site", "lab.yaml"]}
    assert Invocation(workflow).profile_files == [Path(first), Path("lab.yaml"), Path("site/config.yaml")]


def test_dry_run_takes_the_settings_of_slurm_from_its_command_line(workflow, parsed):
    workflow.resource_settings.nodes = 5
    parsed[""] = {"slurm_qos": "long", "slurm_no_account": True, "slurm_logdir": None, "cores": 3}
    assert Invocation(workflow).slurm_settings == {"qos": "long", "no_account": True}
    workflow.executor_plugin = plugin("slurm")
    workflow.executor_settings = SimpleNamespace(qos="short")
    assert Invocation(workflow).slurm_settings == {"qos": "short"}


@pytest.mark.parametrize(
    ("sources", "is_read"),
    [
        ("--profile", False),
        ("--profile --set-threads", True),
        ("--set-threads variable", True),
        ("variable folder", True),
        ("folder --cores", False),
        ("--profile --set-threads job", False),
    ],
)
def test_profiles_are_read_again_only_if_another_source_may_replace_them(
    workflow, monkeypatch, sources, is_read
):
    sys.argv += sources.split()
    if "variable" in sources:
        monkeypatch.setenv("SNAKEMAKE_PROFILE", "site")
    if "folder" in sources:
        Path("profiles/default").mkdir(parents=True)
    if "job" in sources:
        workflow.workflow_settings.exec_mode = ExecMode.REMOTE
    monkeypatch.setattr(invocation, "_parse_options", lambda *_: {"set_threads": {"plan": 3}})
    assert Invocation(workflow).set_threads == ({"plan": "3"} if is_read else {})


def test_option_overrides_only_those_values_of_the_profiles_that_it_names(workflow, parsed):
    sys.argv += ["--profile", "--set-resources"]
    kept = {"mem_mb": SimpleNamespace(raw=5), "disk_mb": SimpleNamespace(raw=None)}
    parsed["--profile --set-resources"] = {
        "profile": ["site", "lab"],
        "workflow_profile": "own",
        "default_resources": kept,
    }
    parsed[f"--profile=site --profile=lab --snakefile={Path.cwd()}/Snakefile --workflow-profile=own"] = {
        "default_resources": {"mem_mb": 1, "disk_mb": 2, "qos": "own"},
        "resources": {"gpu": 1, "time_limit": 60},
        "set_resources": {"train": {"gpu": 2, "runtime": "attempt * threads"}},
    }
    for name, more in (("site", {"constraint": "'amd'", "runtime": 9}), ("lab", {})):
        defaults = {"slurm_account": name, "qos": name, **more}
        parsed[f"--profile={name} --workflow-profile=none"] = {"default_resources": defaults}
    settings = workflow.resource_settings
    settings.default_resources = {"mem_mb": 5}
    settings.resources = {"time_limit": 30}
    settings.overwrite_resources = {"train": {"gpu": 4}, "plan": {"qos": "short"}}

    process = Invocation(workflow)
    defaults = {"mem_mb": "5", "disk_mb": "2", "qos": "own", "slurm_account": "lab", "constraint": "amd"}
    assert process.default_resources == defaults and "mem_mb" not in process.declared(DEFAULTS_SECTION)
    assert process.resources("plan") == defaults | {"qos": "short"}
    assert process.set_resources == {
        "train": {"gpu": "4", "runtime": "attempt * threads"},
        "plan": {"qos": "short"},
    }
    assert process.limits == {"gpu": "1", "time_limit": "30"}
    workflow.register_resource = Mock()
    process.restore_profile_limits()
    assert workflow.register_resource.mock_calls == [call("gpu", 1)]
    declared = process.declared("train")
    assert declared["gpu"] == 2 and declared["runtime"]({}, Mock(), 2, async_run=None, threads=3) == 6


@pytest.mark.parametrize(
    ("typed", "words"),
    [("--profile", "train:qos=gpu"), ("--set-resources", "plan:qos=long train:gpu=4 train:qos=gpu")],
)
def test_suggested_option_repeats_what_the_user_has_typed(workflow, typed, words):
    sys.argv.append(typed)
    workflow.resource_settings.overwrite_resources = {
        "plan": {"qos": "long"},
        "train": {"gpu": 4, "qos": "a"},
    }
    assert Invocation(workflow).set_resources_option({"train": {"qos": "gpu"}}) == f"--set-resources {words}"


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
    job = PlannedJob("plan", {}, ["a", "b"], [], [], True, dict)
    process = Invocation(workflow)
    assert process.forces(job) == is_forced and not process.forces(job._replace(runs=False))
    workflow.dag_settings = None
    assert not process.forces_file("b")


def test_any_rule_may_make_a_file(workflow):
    workflow.rules = [SimpleNamespace(is_producer=name.__eq__) for name in "ab"]
    assert [Invocation(workflow).has_rule_for(Path(name)) for name in "bc"] == [True, False]


def test_jobs_are_those_that_run_and_all_that_they_need(workflow):
    jobs = []
    for number in range(4):
        job = Mock(jobid=number, output=[Path(f"{number}.out")], log=[f"{number}.log"], resources=10 * number)
        job.name = f"rule{number}"
        job.get_target_spec.return_value = [SimpleNamespace(wildcards_dict={"dataset": "a"})]
        jobs.append(job)
    needs = [[jobs[2], jobs[1]], [jobs[2]], [], []]
    workflow.dag = SimpleNamespace(
        needrun_jobs=lambda: jobs[:2],
        job_dependencies=lambda job: needs[job.jobid],
        finished=lambda job: job.jobid == 1,
    )
    process = Invocation(workflow)
    assert [(number, *job[:-1], job.resources()) for number, job in process.jobs().items()] == [
        (0, "rule0", {"dataset": "a"}, ["0.out"], ["0.log"], [2, 1], True, 0),
        (1, "rule1", {"dataset": "a"}, ["1.out"], ["1.log"], [2], True, 10),
        (2, "rule2", {"dataset": "a"}, ["2.out"], ["2.log"], [], False, 20),
    ]
    assert process.unfinished() == [0]


def test_equal_workflows_and_other_arguments_get_instances_of_their_own():
    create = once_per_workflow(lambda workflow, folder: object())
    first, second = {}, {}
    assert create(first, "a") is create(first, "a")
    assert len({create(first, "a"), create(first, "b"), create(second, "a")}) == 3
