"""A dataset whose raw files are lost keeps what it has, and the other datasets go on."""

import json
import os
import shutil
from pathlib import Path

import direct_project
import numpy as np
import pytest
import tifffile
from direct_project import ACQUIRED, REGISTERED, RESTORED, file_of, measured_slices, save, scan, settings
from helpers import snapshot
from restoring import flip
from small_project import Project

from emdiffuse.cli import stages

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
    os.utime(file_of(20), (0, 0))
    done = project.run(*UNTIL, check=False)
    assert done.returncode and "its new files are left out" in done.stderr
    file_of(20).unlink()

    project.config["datasets"]["a"]["invert"] = True
    done = project.run(*UNTIL, check=False)
    assert done.returncode and "undo the change" in done.stderr
    assert snapshot(ACQUIRED) == before and len(measured_slices()) == 8

    project.run("--forcerun", str(ACQUIRED / "zarr.json"), *UNTIL)
    assert len(measured_slices()) == 7


def test_new_pairs_after_a_loss_end_the_run_with_an_error(project):
    def save_pair(z):
        Path(f"pairs/{z}").mkdir(parents=True)
        noisy = np.random.default_rng(z).normal(scan(z), 20).clip(0, 255).astype(np.uint8)
        tifffile.imwrite(f"pairs/{z}/noisy.tif", noisy)
        tifffile.imwrite(f"pairs/{z}/clean.tif", scan(z))

    for z in (0, 20, 40):
        save_pair(z)
    pairs = {"pairs": {"folder": "pairs"}, "voxel_size": {"z": 10, "y": 10, "x": 10}}
    project.config["datasets"]["p"] = pairs
    stages.acquire("p", ACQUIRED.with_name("p.ome.zarr"), json.dumps(pairs))
    shutil.rmtree("pairs/0")
    save_pair(30)
    done = project.run("--dry-run", check=False)
    assert done.returncode and "its new files are left out" in done.stderr


def test_forced_run_spares_a_cleaned_and_archived_dataset_and_restores_the_other(project):
    direct_project.clean()
    Path("stack").rename("other")
    before = snapshot(RESTORED)
    planned = project.run("--forceall", *ON_CLUSTER, check=False)
    assert planned.returncode and "its raw data are missing" in planned.stderr

    project.config["datasets"]["b"] = project.config["datasets"]["a"] | {"source": "other"}
    project.config["restorations"].append({"dataset": "b", "model": "m"})
    done = project.run("--forceall", *UNTIL, check=False)
    assert done.returncode and "error: datasets.a: its raw data are missing" in done.stderr
    assert snapshot(RESTORED) == before
    assert project.pending() == {"report"}


def test_giving_up_the_files_of_one_dataset_spares_the_result_of_another(project):
    shutil.copytree("stack", "other")
    project.config["datasets"]["b"] = project.config["datasets"]["a"] | {"source": "other"}
    project.config["restorations"].append({"dataset": "b", "model": "m"})
    project.run(*UNTIL)
    file_of(0).unlink()
    Path("other/00.tif").unlink()
    (ACQUIRED / "0/c/0/0/0").unlink()  # which may be a hard link
    flip(REGISTERED / "0/c/0/0/0")
    before = snapshot(RESTORED)
    done = project.run("--forcerun", "results/acquired/b.ome.zarr/zarr.json", "restore", *UNTIL, check=False)
    assert done.returncode and "cannot be made again" in done.stderr
    assert snapshot(RESTORED) == before
