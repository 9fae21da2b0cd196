"""Snakemake runs our jobs when their judge says so, and not because of modification times."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
from snakemake.api import SnakemakeApi
from snakemake.dag import DAG
from snakemake.settings.types import ConfigSettings, DAGSettings, OutputSettings, ResourceSettings

from emdiffuse.project.rules import IncompleteStoreReason
from emdiffuse.project.running import reruns

INPUTS = {
    "convert": "raw",
    "acquire": "convert",
    "register": "acquire",
    "plan": "register",
    "pyramid": "plan",
}
"""A chain of our rules, each of which writes a file with its own name."""
OUR_RULES = "".join(
    f'rule {rule}:\n    input: "{source}"\n    output: "{rule}"\n    shell: "false"\n'
    for rule, source in INPUTS.items()
)
SNAKEFILE = """
from emdiffuse.project.running.reruns import RequiredJob, RerunPolicy

def required_by(rule, wildcards, is_forced):
    return [RequiredJob(other, wildcards, "it is required") for other in config.get(rule + " requires", ())]

def judge(rule, wildcards, outputs):
    return config.get(outputs[0].name)

workflow.policy = RerunPolicy(workflow, judge, required_by)

rule all:
    input: "pyramid", "{target}"

rule own:
    input: "acquire"
    output: "own"
    shell: "false"

module ours:
    snakefile: "ours.smk"
"""
AS_THEY_ARE = "use rule * from ours as our_*"
LOST = IncompleteStoreReason("a shard was deleted")


def changing(rule, change):
    others = f"use rule * from ours exclude {rule} as our_*"
    return f"{others}\nuse rule {rule} from ours as our_{rule} with:\n    {change}"


@pytest.fixture(autouse=True)
def warnings(tmp_path, monkeypatch):
    """Prepare a finished run, and return the warnings of the policy."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    for second, name in enumerate(["raw", *INPUTS, "own"], 1):
        Path(name).touch()
        os.utime(name, (second, second))
    adoption = "workflow.unchanged = workflow.policy.is_unchanged()\nworkflow.policy.adopt(rules)\n"
    Path("ours.smk").write_text(OUR_RULES + adoption, encoding="utf-8")
    said = []
    monkeypatch.setattr(reruns, "logger", SimpleNamespace(warning=said.append))
    monkeypatch.setattr(reruns, "RULES", INPUTS)
    for name in ("reason", "update_needrun"):  # so that they are restored
        monkeypatch.setattr(DAG, name, getattr(DAG, name))
    return said


def dry_run(stale=None, use=AS_THEY_ARE, target="pyramid", **dag_settings):
    """Return the workflow after a dry run; `stale` has the judge's reasons, by rule."""
    Path("Snakefile").write_text(SNAKEFILE.format(target=target) + f"{use}\n", encoding="utf-8")
    with SnakemakeApi(OutputSettings(dryrun=True)) as api:
        settings = ConfigSettings(config=stale or {})
        loaded = api.workflow(ResourceSettings(cores=1), settings, snakefile=Path("Snakefile"))
        loaded.dag(DAGSettings(**dag_settings)).execute_workflow("dryrun")
        return loaded._workflow


def reasons(workflow):
    jobs = (job for job in workflow.dag.needrun_jobs(exclude_finished=False) if job.name != "all")
    return {job.name.removeprefix("our_"): workflow.dag.reason(job) for job in jobs}


def running(*arguments, **keywords):
    return set(reasons(dry_run(*arguments, **keywords)))


def test_required_job_runs_only_with_the_job_that_requires_it():
    requirement = {"pyramid requires": ["plan"]}
    assert not running(requirement)
    assert running(requirement | {"pyramid": "its plan changed"}) == {"plan", "pyramid"}


def test_newer_inputs_rerun_only_the_rules_of_users(warnings):
    Path("acquire").touch()
    workflow = dry_run(target="own")
    assert set(reasons(workflow)) == {"own"}
    assert workflow.policy.rules == {name: (f"our_{name}", "nothing") for name in INPUTS}
    assert [workflow.policy.original_name(name) for name in ("our_plan", "plan")] == ["plan", None]
    assert workflow.unchanged is True and not warnings

    reason = next(workflow.dag.reason(job) for job in workflow.dag.jobs if job.name == "our_plan")
    for trigger in ("params_changed", "input_changed", "code_changed", "software_stack_changed"):
        setattr(reason, trigger, True)
    assert not reason


def test_judged_job_runs_with_all_that_follow_and_says_why():
    workflow = dry_run({"register": "tolerance changed"})
    found = reasons(workflow)
    assert set(found) == {"register", "plan", "pyramid"}
    assert str(found["register"]) == "tolerance changed"
    assert list(found["register"].get_names()) == ["changed settings or data"]
    assert list(found["plan"].get_names()) == ["input files updated by another job"]
    assert "updated by another job: register" in str(found["plan"])
    for reason in found.values():
        reason.finished = False
        assert reason
        reason.mark_finished()
        assert not reason


def test_store_that_has_lost_files_triggers_only_the_rules_of_users():
    workflow = dry_run({"acquire": LOST}, target="own")
    assert set(reasons(workflow)) == {"acquire", "own"}
    store = next(job for job in workflow.dag.jobs if job.name == "our_acquire")
    assert {job.name for job in workflow.dag.depending[store]} == {"our_register", "own"}


def test_part_of_a_store_triggers_the_job_that_finishes_it():
    assert running({"convert": LOST}) == {"convert", "acquire"}


def test_deleted_store_is_made_again_without_its_readers():
    Path("register").unlink()
    assert running(target="register") == {"register"}


@pytest.mark.parametrize("is_deleted", [False, True])
def test_store_counts_as_changed_if_it_follows_a_result_that_is_made_again(monkeypatch, is_deleted):
    monkeypatch.setattr(reruns, "REPEATABLE_RULES", ["register"])
    if is_deleted:
        Path("acquire").unlink()
    assert running({"register": LOST}) == ({*INPUTS} - {"convert"} if is_deleted else {"register"})


def test_changed_input_reaches_the_results_through_the_stores():
    assert running({"acquire": "raw files changed"}) == {"acquire", "register", "plan", "pyramid"}


@pytest.mark.parametrize("forced", ["our_acquire", "acquire"], ids=["rule", "file"])
def test_forced_store_triggers_all_later_jobs(forced):
    assert running(forcerun={forced}) == {"acquire", "register", "plan", "pyramid"}


@pytest.mark.parametrize(
    ("change", "changes"),
    [("threads: 1", "execution"), ("params: a=1", "result"), ('input: "register"', "result")],
)
def test_judge_decides_on_a_changed_rule_unless_its_result_changes(change, changes):
    workflow = dry_run({"plan": "sampler changed"}, changing("plan", change))
    assert set(reasons(workflow)) == ({"plan", "pyramid"} if changes == "execution" else set())
    assert workflow.policy.rules == {
        name: (f"our_{name}", changes if name == "plan" else "nothing") for name in INPUTS
    }
    assert workflow.unchanged is False


def test_changed_rule_keeps_the_triggers_of_snakemake():
    Path("acquire").touch()
    assert running(use=changing("register", "threads: 1")) == {"register", "plan", "pyramid"}


def test_changed_rule_runs_after_a_store_that_is_made_again():
    found = running({"acquire": LOST}, changing("register", "threads: 1"))
    assert found == {"acquire", "register", "plan", "pyramid"}


@pytest.mark.parametrize("changed", ["Reason", "DAG.reason"])
def test_unknown_snakemake_decides_itself_after_one_warning(changed, warnings, monkeypatch):
    if changed == "Reason":
        monkeypatch.setattr(reruns, "TRIGGERS", (*reruns.TRIGGERS, "removed"))
    else:
        monkeypatch.setattr(DAG, "reason", lambda dag, other, reason=DAG.reason: reason(dag, other))
    Path("plan").touch()
    workflow = dry_run({"register": "tolerance changed"}, "use rule * from ours")
    assert set(reasons(workflow)) == {"pyramid"}
    assert len(warnings) == 1 and "does not know this version of Snakemake" in warnings[0]
    assert workflow.policy.rules["plan"] == ("plan", "result")
    assert workflow.policy.original_name("plan") == "plan" and not workflow.policy.is_unchanged()
