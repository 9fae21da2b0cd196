"""The commands for projects, on a small real one."""

import json
from pathlib import Path

import direct_project
import pytest
import tifffile
import yaml
from project_stages import run

from emdiffuse.config import read_config
from emdiffuse.runtime.errors import ConfigError, StoreError


@pytest.fixture(autouse=True)
def _in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(("option", "profile"), [("", "local"), ("--account x", "slurm")])
def test_init_writes_its_options_as_keys_and_says_how_to_run(option, profile, specimen):
    specimen[:6, :40, :48].tofile("a.raw")
    options = "--instrument fib-sem --voxel-size 40,10,10 --thickness 0.5 --crop z=1:6 --repair stripes"
    options += " --raw-layout 6,40,48,uint8 --model linear --denoiser emdiffuse-n@10"
    said = run(*f"init run --yes --raw a.raw {options} {option}".split())
    config = read_config("run/config.yaml")
    dataset, (restoration,) = config.datasets["a"], config.restorations
    assert (dataset.instrument, dataset.whole_voxel_size) == ("fib-sem", (40, 10, 10))
    assert (dataset.slice_thickness, dataset.crop.z, dataset.repair) == (0.5, (1, 6), ("stripes",))
    assert dataset.raw.shape == (6, 40, 48)
    assert config.models[restoration.model].weights == "linear"
    assert config.models[restoration.denoiser].weights == "emdiffuse-n@10"
    assert f"snakemake --profile profiles/{profile}\n" in said


def test_init_plans_the_training_that_is_asked_for(specimen):
    tifffile.imwrite("a.tif", specimen[:44, :64, :64])
    options = "--voxel-size 10 --task vemdiffuse-i --factor 3 --minutes 7"
    run(*f"init run --yes --raw a.tif {options}".split())
    (model,) = (model for model in read_config("run/config.yaml").models.values() if model.datasets)
    assert (model.task, model.factors, model.training.minutes) == ("vemdiffuse-i", (3,), 7)


@pytest.mark.parametrize("line", ["run --raw a --raw b c", "file.tif --raw a c", "in/b --raw in/a c"])
def test_expanded_pattern_is_refused_if_its_files_are_ambiguous(line):
    Path("file.tif").touch()
    with pytest.raises(ConfigError, match=r"^c: it is unclear where this path belongs"):
        run("init", *line.split())


@pytest.fixture
def finished():
    direct_project.save(*range(4))
    Path("config.yaml").write_text(yaml.safe_dump(direct_project.settings()), encoding="utf-8")
    direct_project.run()


def test_watching_a_finished_run_ends_after_one_update(finished):
    (update,) = run("progress", "--watch", "--json").splitlines()
    assert not json.loads(update)["running"] and json.loads(update)["stages"]
    assert "\x1b" not in run("progress", "--watch")  # only a terminal is cleared


def test_clean_deletes_only_with_consent_and_keeps_the_result(finished):
    run("clean", "--dry-run", "--yes")
    assert "add --yes" in run("clean") and direct_project.ACQUIRED.exists()
    run("clean", "--yes")
    assert not (direct_project.ACQUIRED / "0/c").exists() and direct_project.measured_slices().any()


def test_clean_refuses_a_folder_without_results():
    with pytest.raises(StoreError, match="there is no such folder"):
        run("clean", "nowhere")
