"""A training job gets what Snakemake's plugin for SLURM would give it, or the dry run names the rest."""

import dataclasses
import os
import re
from pathlib import Path

import pytest
import snakemake_executor_plugin_slurm as plugin
import snakemake_executor_plugin_slurm_jobstep as jobstep

from emdiffuse.project.running.cluster import sbatch
from emdiffuse.runtime.errors import ConfigError, LaunchError
from emdiffuse.runtime.slurm.jobs import parse_job
from emdiffuse.training import slurm, submission
from emdiffuse.training.launch import TrainingJob

SOURCE = "".join(
    file.read_text(encoding="utf-8")
    for package in (plugin, jobstep)
    for file in Path(package.__file__).parent.glob("*.py")
)
RESOURCES = sorted(set(re.findall(r'resources\.get\(\s*"(\w+)"', SOURCE)) - {"threads"})
NUMBERS = ("cpus_per", "gpu$", "mem_mb", "nodes", "runtime", "tasks")
FOLLOWING = "array_|disable_memory_fudge|status_|init_seconds|.*_log(s|files.*)$|efficiency_.*[dh]$|pass_"
"""Settings that concern only how Snakemake wraps and follows its own jobs."""
SETTINGS = [
    field for field in dataclasses.fields(plugin.ExecutorSettings) if not re.match(FOLLOWING, field.name)
]


@pytest.fixture
def refused(tmp_path, monkeypatch):
    """A function that submits a training to an sbatch that keeps its script and environment, and fails."""
    scripts = {
        "sbatch": f'cp "$1" {tmp_path}/script; export | grep SBATCH > {tmp_path}/environment; exit 1',
        "srun": "",
    }
    for name, text in scripts.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("SLURM_CLUSTERS", "")  # which a submission may set

    def message(resources):
        with pytest.raises(LaunchError, match="sbatch refused") as refusal:
            submission.train_on_slurm(TrainingJob(tmp_path, None, "m", tmp_path), resources)
        return str(refusal.value)

    return message


@pytest.fixture
def submit(refused, tmp_path):
    """A function that returns the options that sbatch gets for some resources and settings."""

    def options(resources, settings):
        given = {"gpu": 1, "mem_mb": 1000, "runtime": 60, "slurm_account": "lab", "_cores": 2}
        given |= {"launcher": "submitit", **resources}
        refused(submission.Resources(**sbatch.training_request(given, settings)))
        return re.findall(r"#SBATCH (.*)", (tmp_path / "script").read_text())

    return options


@pytest.mark.parametrize("name", RESOURCES)
def test_every_resource_of_the_plugin_is_passed_on_or_named(submit, name):
    value = 37 if re.match("|".join(NUMBERS), name) else "--hint=a37" if name == "slurm_extra" else "a37"
    options = [option for option in submit({name: value}, {}) if not option.startswith("--output")]
    assert ("37" in " ".join(options)) != (sbatch.ignored_training_options({name: value}, {}) == [name])


@pytest.mark.parametrize("field", SETTINGS, ids=lambda field: field.name)
def test_every_setting_of_the_plugin_is_passed_on_or_named(submit, field):
    settings = {field.name: True if field.default is False else "a37"}
    options = submit({}, settings)
    assert (
        f"--{field.name}" in options
        or options != submit({}, {})
        or sbatch.ignored_training_options({}, settings)
    )


@pytest.mark.parametrize(
    "resources", [{"gpu": 2, "cpus_per_gpu": 3, "qos": "long"}, {"gres": "gpu:a100:2", "mem_mb_per_cpu": 500}]
)
def test_training_is_submitted_with_the_options_of_its_trial(submit, resources):
    given = {"mem_mb": 1000, "runtime": 60, "launcher": "submitit", "_cores": 2} | resources
    tried = {f"--{name}={value}" for name, value in sbatch.as_request(given, {}).options().items()}
    assert "--ntasks-per-node=2" in tried and tried <= set(submit(given, {}))


def test_job_gets_the_environment_whatever_the_site_exports(submit, tmp_path, monkeypatch):
    monkeypatch.setenv("SBATCH_EXPORT", "NONE")
    assert "--export=ALL" in submit({}, {})
    assert "SBATCH_EXPORT" not in (tmp_path / "environment").read_text()


def test_gpus_in_gres_get_one_task_each(submit):
    options = submit({"gres": "gpu:a100:2", "gpu": 0}, {})
    assert {"--gres=gpu:a100:2", "--ntasks-per-node=2"} <= set(options) and "--gpus" not in str(options)


@pytest.mark.parametrize(("minutes", "seconds"), [(1, 10), (1440, 120)])
def test_time_limit_signal_comes_early_enough_but_not_immediately(submit, minutes, seconds):
    assert f"--signal=USR2@{seconds}" in submit({"runtime": minutes}, {})


def test_extra_option_may_have_its_value_in_the_next_word():
    assert slurm.sbatch_options("--mail-type END --exclusive") == {"mail-type": "END", "exclusive": True}


def test_job_that_failed_in_its_grace_time_counts_as_preempted():
    line = "JobName=a JobState=FAILED PreemptEligibleTime=2026-01-01T00:00:00 PreemptTime={}"
    assert [parse_job(line.format(at)).preempted for at in ("None", "2026-01-01")] == [False, True]


@pytest.mark.parametrize(("cpus", "threads"), [(3, 3), (0, 1)])
def test_tasks_get_their_cores_one_log_and_no_gpus_from_the_shell(
    refused, tmp_path, monkeypatch, cpus, threads
):
    monkeypatch.setenv("SBATCH_GRES", "gpu:8")
    refused(submission.Resources(cpus=cpus, gpus=1))
    assert "SBATCH_GRES" not in (tmp_path / "environment").read_text()
    script = (tmp_path / "script").read_text()
    srun = next(line for line in script.splitlines() if line.startswith("srun"))
    assert f"export OMP_NUM_THREADS={threads} " in script and "--job-name=emdiffuse-train-m" in script
    assert "--kill-on-bad-exit=1" in srun and ("--cpus-per-task" in srun) == (cpus > 0)
    assert "--error" not in script and "wckey" not in script and "#SBATCH --requeue\n" in script


@pytest.mark.parametrize("text", ["END", "--a=1 END", "--a 1 END", "--a -w", "--"])
def test_extra_word_that_belongs_to_no_option_is_refused(text):
    with pytest.raises(ConfigError, match=f"slurm_extra: '{text.split()[-1]}' is not of the form"):
        slurm.sbatch_options(text)


def test_refusal_of_sbatch_is_quoted_in_one_line(refused, tmp_path):
    (tmp_path / "sbatch").write_text("#!/bin/sh\nprintf 'sbatch: error: no such\\npartition' >&2; exit 1\n")
    assert re.fullmatch("emdiffuse-train-m: .*job: no such partition", refused(submission.Resources()))
