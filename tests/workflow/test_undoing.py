"""A change that fails in any stage loses nothing, and nothing is due once it is undone."""

import os
import shutil
from pathlib import Path

import pytest
from helpers import made_once
from small_project import RESTORED, Project, copy_project

from emdiffuse.stores.volume import open_volume

STORE = Path(RESTORED).parent
SINGLE_JOBS = ("--resources", "group_minutes=0")

KILLING_COMMAND = """#!/bin/bash
[[ "$7" == {stage} ]] || exec {program} "$@"
{program} "${{@:7}}"
kill -KILL $$
"""
"""Stands for `emdiffuse`. One stage writes all its files, and is killed before it leaves a receipt."""


@pytest.fixture(scope="session")
def exported(finished, tmp_path_factory) -> Project:
    config = finished.config | {"export": "tiff"}

    def fill(folder):
        project = copy_project(finished, folder / "project")
        project.config = config
        project.run()
        (project.folder / STORE / "notes.txt").write_text("mine", encoding="utf-8")

    return Project.existing(
        made_once(tmp_path_factory, "exported", fill) / "project", config, finished.commands
    )


def files_of(project):
    """Return the content of the results and the models, without what only records how they were run."""
    files = [*project.folder.glob("results/**/*"), *project.folder.glob("experiments/*/best/*")]
    records = ("benchmarks", "excerpts", "slices", "/.", "-of-")
    names = (str(file.relative_to(project.folder)) for file in files if file.is_file())
    kept = (name for name in names if not any(record in name for record in records))
    return {name: (project.folder / name).read_bytes() for name in kept}


def change(project):
    for name in ("mon volume", "test"):
        project.config["datasets"][name]["invert"] = True


def run_until_killed(project, stage, folder):
    commands = project.commands
    program = shutil.which("emdiffuse", path=commands["PATH"])
    (folder / "emdiffuse").write_text(KILLING_COMMAND.format(stage=stage, program=program), encoding="utf-8")
    (folder / "emdiffuse").chmod(0o755)
    project.commands = commands | {"PATH": f"{folder}{os.pathsep}{commands['PATH']}"}
    assert project.run(*SINGLE_JOBS, "--retries", "0", check=False).returncode
    project.commands = commands


@pytest.mark.parametrize(
    "stage",
    [
        "stitch",
        "report",
        *(
            pytest.param(stage, marks=pytest.mark.exhaustive)
            for stage in ("acquire", "register", "patches", "train", "plan", "pyramid", "export-result")
        ),
    ],
)
def test_undoing_a_change_that_was_killed_brings_every_file_back(exported, stage, tmp_path):
    project = copy_project(exported, tmp_path / "project")
    before = files_of(project)
    voxels = open_volume(project.folder / STORE).array[:, :, :]
    change(project)
    run_until_killed(project, stage, tmp_path)
    assert before.keys() <= files_of(project).keys()
    is_replaced = stage in ("pyramid", "export-result", "report")
    assert (open_volume(project.folder / STORE).array[:, :, :] != voxels).any() == is_replaced

    project.config = exported.config
    assert project.pending() == set()
    assert "Nothing to be done" in project.run().stderr
    after = files_of(project)
    assert [name for name in before | after if before.get(name) != after.get(name)] == []
    assert not [*project.folder.glob("results/.earlier"), *project.output.glob(".*.next")]


def test_change_that_was_killed_is_completed_by_the_next_run(exported, tmp_path):
    project = copy_project(exported, tmp_path / "project")
    voxels = open_volume(project.folder / STORE).array[:, :, :]
    project.config["datasets"]["test"]["invert"] = True
    run_until_killed(project, "stitch", tmp_path)
    assert not any(job.startswith(("plan", "restore")) for job in project.pending())
    project.run()
    assert (open_volume(project.folder / STORE).array[:, :, :] != voxels).any()
    assert (project.folder / STORE / "notes.txt").exists()
    assert not [*project.folder.glob("results/.earlier"), *project.output.glob(".*.next")]
