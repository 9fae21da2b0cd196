"""Runs that are copied, archived and pointed elsewhere: stored provenance decides what is current."""

import json
import re
import shutil
import subprocess

import numpy as np
import pytest
import tifffile
import yaml
from small_project import Project

import emdiffuse
from emdiffuse.project.creation.initialise import InitOptions, initialise
from emdiffuse.project.creation.proposal import GivenModel


def cropped(project):
    project.config["datasets"]["test"]["crop"] = {"z": [0, 25]}


def exported_again(project):
    raw = project.editable("test.tif")
    tifffile.imwrite(raw, 255 - tifffile.imread(raw))


def checked_otherwise(project):
    project.config["datasets"]["test"]["alignment"] = {"tolerance": 2.0}


def patched_otherwise(project):
    project.config["models"]["gap v1.2"]["patches"]["overlap"] = 0.25


def trained_otherwise(project):
    project.config["models"]["gap v1.2"]["training"]["steps"] = 21


def sampled_otherwise(project):
    project.config["restorations"][0]["sampler"]["seed"] = 1


CHANGES = {
    cropped: "acquire test",
    exported_again: "acquire test",
    checked_otherwise: "register test",
    patched_otherwise: "patches gap v1.2",
    trained_otherwise: "train gap v1.2",
    sampled_otherwise: "plan -5deg gap v1.2",
}


def test_copy_without_hidden_files_is_up_to_date(project):
    shutil.rmtree(project.folder / ".snakemake")
    assert project.pending() == set()
    for change, job in CHANGES.items():
        before = yaml.safe_dump(project.config)
        change(project)
        assert job in project.pending(), change.__name__
        project.config = yaml.safe_load(before)


def test_raw_data_may_be_moved_away_once_converted(project):
    for raw in project.folder.glob("*.tif"):
        raw.unlink()
    assert project.pending() == set()
    sampled_otherwise(project)
    jobs = project.pending()
    assert "plan -5deg gap v1.2" in jobs and not any(job.startswith("acquire") for job in jobs)
    cropped(project)
    done = project.run("--dry-run", check=False)
    assert done.returncode and "datasets.test:" in done.stderr and "conversion" in done.stderr


@pytest.fixture
def initialised(tmp_path, specimen):
    """A folder of `init`, with its data beside it."""
    tifffile.imwrite(tmp_path / "scan.tif", specimen[:6, :96, :96])
    wishes = InitOptions(
        (str(tmp_path / "scan.tif"),), ((60, 10, 10),), model=GivenModel("vemdiffuse", "vemdiffuse-i")
    )
    initialise(tmp_path / "run", wishes)
    return tmp_path / "run"


def dry(folder, commands, *options):
    command = ["snakemake", "--profile", "profiles/local", "--cores", "1", "--dry-run", "--printshellcmds"]
    done = subprocess.run([*command, *options], cwd=folder, env=commands, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_given_configuration_replaces_the_default_one(initialised, commands):
    values = yaml.safe_load((initialised / "config.yaml").read_text())
    assert values["datasets"]["scan"]["source"] == "../scan.tif"
    (dataset,) = values["datasets"].values()
    text = yaml.safe_dump({**values, "datasets": {"DATE": dataset}}).replace("DATE", "2026-03-14")
    (initialised / "other.yaml").write_text(text.replace("dataset: scan", "dataset: 2026-03-14"))
    names = set(re.findall(r"dataset=([^,\n]+)", dry(initialised, commands, "--configfile", "other.yaml")))
    assert names == {"2026-03-14"}


def test_init_project_for_noisy_thick_slices_is_checked_and_survives_a_copy(tmp_path, specimen, commands):
    """The sampler of such a plan depends on the data."""
    thick = specimen[:16, :64, :64].reshape(4, 4, 64, 64).mean(1)
    noisy = np.clip(np.random.default_rng(0).normal(thick, 25), 0, 255).astype(np.uint8)
    tifffile.imwrite(tmp_path / "scan.tif", noisy, photometric="minisblack")
    initialise(tmp_path, InitOptions((str(tmp_path / "scan.tif"),), ((40, 10, 10),), thickness=(1,)))
    project = Project.existing(tmp_path, yaml.safe_load((tmp_path / "config.yaml").read_text()), commands)
    project.run()
    page, numbers = (tmp_path / f"results/report.{suffix}" for suffix in ("html", "json"))
    assert "were left out and then" in page.read_text() and "was denoised" in page.read_text()
    (check,) = json.loads(numbers.read_text())["checks"]
    assert check["kind"] == "left-out slices" and check["over_shipped"] is None
    assert "vemdiffuse" in check["conclusion"] and check["conclusion"] in page.read_text()
    shutil.rmtree(tmp_path / ".snakemake")
    project.config["check"] = False
    assert project.pending() == {"report"}
    project.run()
    assert "checks" not in json.loads(numbers.read_text())


@pytest.mark.parametrize("key", ["float32", "instrument"])
def test_project_converts_as_enhance_does(key, tmp_path, specimen, commands):
    """Few counts become floats, and an instrument has the slices aligned."""
    values, options = specimen[:8:2, :96, :96].copy(), ["--voxel-size", "20,10,10"]
    if key == "float32":
        values = np.random.default_rng(0).poisson(values[0] / 80).astype(np.uint8)
    else:
        values[2] = np.roll(values[2], 6, axis=1)
        options += ["--instrument", "sbf-sem"]
    tifffile.imwrite(tmp_path / "scan.tif", values, photometric="minisblack")
    for words in (["enhance", "scan.tif", "out.tif"], ["init", ".", "--raw", "scan.tif", "--yes"]):
        subprocess.run(["emdiffuse", *words, *options], cwd=tmp_path, env=commands, check=True)
    config = yaml.safe_load((tmp_path / "config.yaml").read_text()) | {"check": False}
    project = Project.existing(tmp_path, config, commands)
    project.run()
    (store,) = tmp_path.glob("results/restored/*/*/restored.ome.zarr")
    restored = np.asarray(emdiffuse.open(store)).squeeze()
    np.testing.assert_array_equal(restored, tifffile.imread(tmp_path / "out.tif"), strict=True)
    assert not project.pending()


def test_every_path_of_a_module_lies_below_its_prefix(initialised, commands):
    snakefile = (initialised / "Snakefile").read_text()
    (initialised / "Snakefile").write_text(
        snakefile.replace("    config:", '    prefix:\n        "em"\n    config:')
    )
    output = dry(initialised, commands)
    paths = re.findall(r"([^\s=]*\b(?:results|experiments|logs)/?)", output.replace(".snakemake/log/", ""))
    assert len(paths) > 20 and all(path.startswith(("em/", "'em/")) for path in paths), paths


def test_dry_run_names_the_setting_that_changed(project):
    sampled_otherwise(project)
    project.config["datasets"]["mon volume"]["alignment"] = {"tolerance": 2.0}
    assert "\nmon volume: alignment.tolerance changed\n" in project.run("--dry-run").stdout
    del project.config["datasets"]["mon volume"]["alignment"]
    assert "\n-5deg/gap v1.2: sampler.seed changed\n" in project.run("--dry-run").stdout


def test_deleted_intermediate_stores_and_other_workers_rerun_nothing(project):
    results = project.folder / "results"
    for store in (*results.glob("acquired"), *results.glob("patches"), *results.glob("registered/*.zarr")):
        shutil.rmtree(store)
    shutil.rmtree(project.folder / "experiments/gap v1.2/run")
    assert project.pending("--set-scatter", "restore=5", "stitch=3") == set()
    cropped(project)
    assert "acquire test" in project.pending()
