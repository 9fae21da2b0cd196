"""The programs that train the shipped models, each run for a step or two."""

import importlib
import logging
import shutil
import sys
from functools import partial
from pathlib import Path

import pytest
import simulated
import tifffile
import torch
import yaml
from helpers import ROOT
from learning import save_tiny_model
from safetensors.torch import load_file

from emdiffuse.config.shipped import SHIPPED_FOLDER, model_folder
from emdiffuse.models.importing import import_model
from emdiffuse.models.networks.build import load_network
from emdiffuse.models.shipped import verify_shipped
from emdiffuse.runtime.errors import ModelError


@pytest.fixture
def load(tmp_path, monkeypatch):
    """A function that imports a program, which then works in an empty folder."""
    monkeypatch.chdir(tmp_path)
    yield lambda name: importlib.import_module(f"pretraining.{name}")
    logging.getLogger("emdiffuse").handlers.clear()


def run(program, *arguments):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "argv", [program.__name__, *map(str, arguments)])
        program.main()


def assert_trained(weights, start):
    assert all(values.isfinite().all() for values in weights.values())
    assert any(not torch.equal(values, start[name]) for name, values in weights.items())


def weights_of(model):
    return load_network(Path(model)).state_dict()


def test_shipping_retires_the_previous_version_and_lists_the_checksums(load, tmp_path, monkeypatch):
    ship = load("ship")
    shipped = shutil.copytree(SHIPPED_FOLDER, tmp_path / "weights")
    monkeypatch.setattr(ship, "SHIPPED_FOLDER", shipped)
    import_model("emdiffuse-r", "emdiffuse-r", tmp_path / "copy")
    successor = save_tiny_model(tmp_path / "successor", "emdiffuse-r")

    run(ship, "emdiffuse-r", successor, "--fault", "blurs")
    monkeypatch.setattr("emdiffuse.config.shipped.SHIPPED_FOLDER", shipped)
    assert weights_of(shipped / "emdiffuse-r").keys() == weights_of(successor).keys()
    assert verify_shipped(shipped) == len(list(shipped.glob("*/*")))
    with pytest.raises(ModelError, match=r"emdiffuse-r@7 was retired, as it blurs.*emdiffuse-r@8"):
        import_model(tmp_path / "copy", "emdiffuse-r", tmp_path / "another")


@pytest.mark.exhaustive
def test_prepared_data_serve_the_recipes(real_data, load, monkeypatch):
    prepare = load("prepare")
    # Registering the pairs and bending large volumes would take ten minutes.
    monkeypatch.setattr(prepare, "OpticalFlow", lambda: None)
    monkeypatch.setattr(prepare, "registered", lambda noisy, clean, flow: (noisy, clean))
    monkeypatch.setattr(prepare, "swept", partial(prepare.swept, side=16))
    monkeypatch.setattr(load("organelles"), "CUBE", 16)
    run(prepare, real_data)
    for recipe in (ROOT / "config/pretrained").glob("*.yaml"):
        for dataset in yaml.safe_load(recipe.read_text())["datasets"].values():
            assert "source" not in dataset or list(Path().glob(dataset["source"])), recipe
            assert "pairs" not in dataset or Path(dataset["pairs"]["folder"]).is_dir(), recipe


@pytest.mark.parametrize("name", ["noise", "refiner", "student_noise", "student.tuning"])
def test_networks_for_stacks_are_trained(name, real_data, load, tmp_path, monkeypatch):
    neighbours = load("neighbours")
    shipped = neighbours.WEIGHTS_FOLDER
    monkeypatch.setattr(neighbours, "WEIGHTS_FOLDER", shutil.copytree(shipped, tmp_path / "weights"))
    monkeypatch.setattr(neighbours, "keep_freed_memory", lambda: None)  # it would affect later tests
    monkeypatch.setattr(neighbours, "SHARD", 1)
    monkeypatch.setattr(neighbours, "CHECKPOINT", 1)
    monkeypatch.setitem(neighbours.RECIPES, name, neighbours.RECIPES[name]._replace(shards=1, steps=1))

    run(neighbours, name, real_data)
    file = name.partition(".")[0] + ".safetensors"
    assert_trained(load_file(tmp_path / "weights" / file), load_file(shipped / file))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("part", "trained"), [("mean", "mean."), ("later_steps", "adapters."), ("variance", "uncertainty.")]
)
def test_small_denoiser_learns_one_part_at_a_time(part, trained, load, tmp_path, monkeypatch):
    distil, examples = load("distil_denoiser"), load("denoiser_examples")
    monkeypatch.setattr(distil, "keep_freed_memory", lambda: None)  # it would affect later tests
    monkeypatch.setattr(distil, "POOL_SIZE", 4)
    clean = simulated.tissue()[30]
    for folder in examples.LIGHT | examples.HEAVY | examples.RECORDED:
        load("prepare").pair(tmp_path / "raw" / folder, "0", simulated.with_noise(clean, 20), clean)

    run(distil, part, "raw", "out", "--minutes", 0.005, "--start", model_folder("emdiffuse-n"))
    start, weights = weights_of(model_folder("emdiffuse-n")), weights_of("out")
    changed = [name for name, values in weights.items() if not values.equal(start[name])]
    assert all(values.isfinite().all() for values in weights.values())
    assert any(name.startswith(trained) for name in changed)
    assert any(name.startswith("mean.") for name in changed) == (part == "mean")


def test_flow_is_trained_on_stacks_and_pairs(load, specimen, monkeypatch):
    program = load("train_raft")
    monkeypatch.setattr(program, "VALIDATION_SAMPLES", 1)
    tifffile.imwrite("a.tif", specimen[:2], photometric="minisblack")
    run(
        program,
        "flow.safetensors",
        "--stack",
        "a.tif",
        "--pair",
        "a.tif",
        "a.tif",
        "--minutes",
        0.001,
        "--batch",
        1,
    )
    assert all(values.isfinite().all() for values in load_file("flow.safetensors").values())
