"""Resources and parameters of the rules, whatever the working directory."""

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import tifffile
import yaml
from helpers import ROOT
from small_project import Project, snakemake

from emdiffuse.config.shipped import SHIPPED_FOLDER
from emdiffuse.project.rules import AUXILIARY_RULES, RULES
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.runtime.slurm.commands import require_slurm

LATER = ("restore", "stitch", "pyramid")


def fake(folder: Path, name: str, lines: str) -> dict[str, str]:
    """An environment with a command replaced by a shell script."""
    folder.mkdir()
    (folder / name).write_text(f"#!/bin/sh\n{lines}\n")
    (folder / name).chmod(0o755)
    scripts = Path(sys.executable).parent  # as if activated: the workflow adds the folder if it is missing
    return {**os.environ, "PATH": os.pathsep.join([str(folder), str(scripts), os.environ["PATH"]])}


def with_fakes(folder: Path, commands: dict[str, str]) -> dict[str, str]:
    """The environment of forked commands, with the scripts of a folder taking precedence."""
    return {**commands, "PATH": f"{folder}{os.pathsep}{commands['PATH']}"}


@pytest.mark.parametrize("rule", LATER)
def test_memory_follows_the_plan_and_doubles_on_retry(project, tmp_path, rule):
    planned = json.loads((project.output / "plan.json").read_text())["memory_mb"]
    options = ("--forcerun", rule, "--until", rule, "--retries", "1", "--jobs", "1", "--printshellcmds")
    fake(tmp_path / "bin", "emdiffuse", "exit 1")
    project.commands = with_fakes(tmp_path / "bin", project.commands)
    done = project.run(*options, check=False)
    jobs = re.findall(rf"^(?:local)?rule {rule}:\n((?: {{4}}.*\n)*)", done.stdout + done.stderr, re.MULTILINE)
    asked = [int(re.search(r"mem_mb=(\d+)", job)[1]) for job in jobs]
    assert done.returncode != 0 and set(asked) == {planned[rule], 2 * planned[rule]}


def test_every_rule_is_listed_and_declares_its_resources():
    text = "".join(path.read_text() for path in sorted((ROOT / "workflow/rules").glob("*.smk")))
    rules = re.findall(r"^rule (\w+):\n((?:(?: .*)?\n)+)", text, re.MULTILINE)
    rules = [(name, body) for name, body in rules if name not in AUXILIARY_RULES]
    assert {name for name, _ in rules} == set(RULES)
    for name, body in rules:
        assert re.search(rf'(?m)^    threads: (\d+|.*(threads_of|renamed)\("{name}")', body), name
        assert "emdiffuse --log {log:q} --job {output:q} --threads {threads} " in body, name
        assert f'**requests("{name}"' in body and "IN_CLUSTER_JOB" in body, name


def test_every_rule_says_what_it_does_and_where_its_output_goes():
    text = "".join(path.read_text() for path in sorted((ROOT / "workflow/rules").glob("*.smk")))
    docstrings = dict(re.findall(r'^rule (\w+):\n    """(.*?)"""', text, re.M | re.S))
    for name in RULES:
        _purpose, _method, stated = docstrings[name].split("\n\n")
        assert re.match(r"(?s) +Output: .*(results|experiments)/", stated), name


def test_rule_graph_of_a_finished_project_shows_the_pipeline(project):
    command = project.command("--rulegraph")
    graph = subprocess.check_output(command, cwd=project.folder, env=project.environment(), text=True)
    stages = {
        "acquire",
        "keep_every",
        "register",
        "patches",
        "train",
        "plan",
        *LATER,
        "baselines",
        "evaluate",
    }
    assert set(re.findall(r'label = "(\w+)"', graph)) == {*stages, "report", "all"}


@pytest.mark.parametrize("name", ["report.csv", "report.json", "evaluation/-5deg/gap v1.2.csv"])
def test_deleted_table_is_made_again(project, name):
    (project.folder / "results" / name).unlink()
    assert {job.split()[0] for job in project.pending()} == {"report", *(["evaluate"] if "/" in name else [])}


def test_small_project_takes_five_submissions_and_names_gpus_beyond_its_batch(tmp_path, specimen, commands):
    project = Project(tmp_path / "run", specimen, commands)
    done = project.run("--dry-run", profile="slurm")
    assert "run as 5 cluster jobs" in done.stdout + done.stderr
    gpus = ("--dry-run", "--set-resources", "train:launcher=submitit")
    done = project.run(*gpus, "train:gres=gpu:a100:4", profile="slurm")
    assert re.search(r"rule train:(\n .*)*mem_mb=32000", done.stdout + done.stderr)
    for count in (3, 5):
        done = project.run(*gpus, f"train:gpu={count}", profile="slurm")
        is_named = re.search(f"batch of 4 .* {count} processes", done.stdout + done.stderr)
        assert bool(is_named) == (count > 4)


def test_option_that_replaces_a_section_of_the_profile_keeps_the_gpus_and_the_launcher(
    tmp_path, specimen, commands
):
    project = Project(tmp_path / "run", specimen, commands)
    profile = yaml.safe_load((ROOT / "profiles/slurm/profile.yaml").read_text())
    profile["default-resources"] |= {"slurm_partition": "cpu", "slurm_account": "'2024-1'"}
    profile["set-resources"]["train"] |= {"slurm_partition": "gpu", "gpu": 2, "runtime": "50 * attempt"}
    profile["set-resources"]["restore"] |= {"slurm_partition": "gpu", "slurm_extra": "'--mail-type=END'"}
    (tmp_path / "site").mkdir()
    (tmp_path / "site/profile.yaml").write_text(yaml.safe_dump(profile))

    def requests(*options):
        done = project.run("--dry-run", *options, profile=tmp_path / "site")
        lines = re.findall(r"rule (\w+):\n(?: .*\n)*? +resources: (.*)", done.stdout + done.stderr)
        items = {(rule, item) for rule, line in lines for item in line.split(", ") if rule != "all"}
        return {(rule, item) for rule, item in items if not re.match("disk|mem=|mem_mib", item)}

    before = requests()
    assert {("train", "launcher=submitit"), ("train", "gpu=2"), ("plan", "slurm_account=2024-1")} <= before
    after = requests("--set-resources", "restore:mem_mb=32000")
    assert {("train", "launcher=submitit"), ("train", "gpu=1"), ("restore", "gpu=1")} <= after
    assert [rule for rule, item in after if item == "mem_mb=32000"] == ["restore"]


def test_run_without_slurm_stops_and_names_the_local_profile(monkeypatch):
    monkeypatch.setenv("PATH", "")
    with pytest.raises(ConfigError, match=r"sbatch.*profiles/local"):
        require_slurm()


@pytest.mark.parametrize(
    ("training", "minutes"), [({}, 30), ({"steps": 20000}, 1440), ({"minutes": 7.5, "extra_steps": 9}, 35)]
)
def test_training_requests_the_time_that_it_may_take(tmp_path, specimen, commands, training, minutes):
    project = Project(tmp_path / "run", specimen, commands)
    for model in project.config["models"].values():
        model.get("training", {}).update(training)
    done = project.run("--dry-run", profile="slurm")
    assert re.search(rf"rule train:(\n .*)*runtime={minutes}\b", done.stdout + done.stderr)


def test_workflow_runs_in_any_folder(tmp_path, samples):
    """Like the workflow's test case, and without the package installed beside Snakemake."""
    (tmp_path / "config").symlink_to(ROOT / ".test/config")
    (tmp_path / "samples").symlink_to(samples)
    command = [sys.executable, "-m", "snakemake", "--snakefile", ROOT / "workflow/Snakefile", "--dry-run"]
    environment = {key: value for key, value in os.environ.items() if key != "PYTHONPATH"}
    done = subprocess.run(
        [*command, "--directory", tmp_path], cwd="/", env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0 and "rule evaluate:" in done.stdout + done.stderr, done.stderr


def test_profiles_do_not_override_planned_memory():
    for path in sorted((ROOT / "profiles").glob("*/profile.yaml")):
        asked = yaml.safe_load(path.read_text()).get("set-resources", {})
        assert not any("mem_mb" in asked.get(rule, {}) for rule in LATER), path


def test_names_with_braces_spaces_lines_and_accents_run_through_snakemake(tmp_path, specimen, commands):
    """Snakemake takes braces for wildcards, in the paths of inputs and in parameters."""
    folder = tmp_path / "run {x} é"
    (folder / "raw {1}<db>\n2").mkdir(parents=True)
    for i in range(3):
        tifffile.imwrite(folder / f"raw {{1}}<db>\n2/-5deg {{z}} {i}.tif", specimen[6 * i, :40, :40])
    shutil.copytree(SHIPPED_FOLDER / "vemdiffuse", folder / "denoise v1.2 {m}")
    size = {"z": 60, "y": 10, "x": 10}
    config = {
        "datasets": {"-5deg modèle.v1": {"source": "raw {1}<db>\n2", "voxel_size": size}},
        "models": {"denoise v1.2 é": {"task": "vemdiffuse-i", "weights": "denoise v1.2 {m}"}},
        "restorations": [{"dataset": "-5deg modèle.v1", "model": "denoise v1.2 é"}],
        "title": "{a} title",
    }
    (folder / "config.yaml").write_text(yaml.safe_dump(config, allow_unicode=True))
    command = ["snakemake", "--snakefile", ROOT / "workflow/Snakefile", "--cores", "1"]
    done = snakemake([*command, "--configfile", "config.yaml", "--until", "plan"], cwd=folder, env=commands)
    assert done.returncode == 0, done.stderr
    assert (folder / "results/restored/-5deg modèle.v1/denoise v1.2 é/plan.json").is_file()


def test_several_jobs_convert_and_align_a_volume_on_request(tmp_path, specimen, commands):
    tifffile.imwrite(tmp_path / "stack.tif", np.concatenate([specimen[:40, :48, :48]] * 2))  # two shards
    (tmp_path / "moves.json").write_text(json.dumps({"slices": [{"shift": [z % 3, 0]} for z in range(80)]}))
    alignment = {"method": "shift", "transforms": "moves.json", "tolerance": 9}
    size = {"z": 20, "y": 10, "x": 10}
    config = {"datasets": {"a": {"source": "stack.tif", "voxel_size": size, "alignment": alignment}}}
    config["models"] = {"m": {"task": "vemdiffuse-i", "weights": "vemdiffuse"}}
    (tmp_path / "config.yaml").write_text(yaml.safe_dump(config))
    store, written = "results/registered/a.ome.zarr/zarr.json", []
    command = [
        "snakemake",
        "--snakefile",
        ROOT / "workflow/Snakefile",
        "--configfile",
        "config.yaml",
        "--cores",
        "2",
    ]
    for jobs in (1, 2):
        shutil.rmtree(tmp_path / "results", ignore_errors=True)
        options = ["--set-scatter", f"align={jobs}", f"convert={jobs}", "--", store]
        snakemake([*command, *options], cwd=tmp_path, env=commands).check_returncode()
        chunks = sorted((tmp_path / "results/registered/a.ome.zarr/0/c").rglob("0"))
        written.append([path.read_bytes() for path in chunks if path.is_file()])
        for rule in ("convert", "align"):
            assert len(list((tmp_path / "results/benchmarks").glob(f"{rule}/*"))) == (jobs if jobs > 1 else 0)
    assert written[0] == written[1]
