"""A dataset whose raw files are lost keeps what it has, and the other datasets go on."""

from pathlib import Path

import direct_project
import pytest
from direct_project import ACQUIRED, RESTORED, file_of, measured_slices, save, settings
from helpers import snapshot
from small_project import Project

UNTIL = ("--cores", "1", "--until", "pyramid")
ON_CLUSTER = ("--dry-run", "--executor", "slurm", "--jobs", "4", "--default-resources", "mem_mb=1000")


@pytest.fixture
def project(tmp_path, monkeypatch, commands):
    monkeypatch.chdir(tmp_path)
    save(*range(8))
    direct_project.run()
    return Project.existing(tmp_path, settings(), commands)


def test_only_forcing_its_store_converts_what_is_left_of_a_dataset(project):
    before = snapshot(ACQUIRED)
    file_of(0).unlink()
    assert "acquire a" not in project.pending("--forceall")

    save(20)  # which does not continue the stack
    done = project.run(*UNTIL, check=False)
    assert done.returncode and "its new files are left out" in done.stderr
    file_of(20).unlink()

    project.config["datasets"]["a"]["invert"] = True
    done = project.run(*UNTIL, check=False)
    assert done.returncode and "undo the change" in done.stderr
    assert snapshot(ACQUIRED) == before and len(measured_slices()) == 8

    project.run("--forcerun", str(ACQUIRED / "zarr.json"), *UNTIL)
    assert len(measured_slices()) == 7


def test_forced_run_spares_a_cleaned_and_archived_dataset_and_restores_the_other(project):
    direct_project.clean()
    Path("stack").rename("other")
    before = snapshot(RESTORED)
    planned = project.run("--forceall", *ON_CLUSTER, check=False)
    assert planned.returncode and "Short jobs are grouped" not in planned.stdout

    project.config["datasets"]["b"] = project.config["datasets"]["a"] | {"source": "other"}
    project.config["restorations"].append({"dataset": "b", "model": "m"})
    done = project.run("--forceall", *UNTIL, check=False)
    assert done.returncode and "error: datasets.a: its raw data are missing" in done.stderr
    assert snapshot(RESTORED) == before
    assert project.pending() == {"report"}
