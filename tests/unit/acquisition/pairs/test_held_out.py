"""A model is not scored on its training data, however the datasets name them."""

import shutil

import numpy as np
import pytest
import tifffile

from emdiffuse.acquisition.pairs.held_out import require_held_out
from emdiffuse.config import validate
from emdiffuse.runtime.errors import ConfigError

SIZE = {"voxel_size": {"z": 4, "y": 4, "x": 4}}


@pytest.fixture(autouse=True)
def _pairs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rng = np.random.default_rng(0)
    for role in ("noisy", "clean"):
        (tmp_path / "pairs" / role).mkdir(parents=True)
        for name in "123":
            image = np.zeros((32, 32), np.uint8)
            image[0] = rng.integers(0, 255, 32)  # so the files have the same size and the same middle
            tifffile.imwrite(f"pairs/{role}/{name}.tif", image)
    shutil.copytree("pairs", "copies")


def check(training, test, model="first"):
    models = {"first": {"task": "emdiffuse-n", "datasets": ["training"]}}
    models["tuned"] = {"task": "emdiffuse-n", "datasets": ["other"], "training": {"init_from": "first"}}
    datasets = {"training": training, "test": test, "other": {"folder": "pairs", "only": ["1"]}}
    values = {name: {"pairs": pairs, **SIZE} for name, pairs in datasets.items()}
    restorations = [{"dataset": "test", "model": model}]
    require_held_out(validate({"datasets": values, "models": models, "restorations": restorations}))


@pytest.mark.parametrize(("folder", "model"), [("./pairs/", "first"), ("copies", "tuned")])
def test_pairs_are_refused_unless_they_are_held_out(folder, model):
    check({"folder": "pairs", "without": ["3"]}, {"folder": folder, "only": ["3"]}, model)
    for training in ({}, {"without": ["2"]}, {"only": ["[13]"]}):
        with pytest.raises(ConfigError, match=r"3\.tif.*'test'"):
            check({"folder": "pairs", **training}, {"folder": folder, "only": ["3"]}, model)


def test_volume_is_recognised_under_another_spelling():
    datasets = {"a": {"source": "pairs/clean", **SIZE}, "b": {"source": "copies/../pairs/clean/", **SIZE}}
    values = {
        "datasets": datasets | {"thin": {"keep_every": {"dataset": "b", "factor": 2}}},
        "models": {"m": {"task": "vemdiffuse-i", "datasets": ["a"], "factor": 2}},
        "restorations": [{"dataset": "thin", "model": "m"}],
    }
    with pytest.raises(ConfigError, match=r"trained.*'b'"):
        validate(values)


def test_image_that_is_degraded_for_a_test_must_not_be_a_training_target():
    datasets = {
        "training": {"pairs": {"folder": "pairs"}, **SIZE},
        "clean": {"source": "copies/clean/2.tif", "images": True, **SIZE},
        "test": {"degrade": {"dataset": "clean", "noise": {"gaussian": 0.1}}, "images": True},
        "unscored": {"source": "copies/noisy/1.tif", "images": True, **SIZE},
    }
    models = {"m": {"task": "emdiffuse-n", "datasets": ["training"]}}
    restorations = [{"dataset": name, "model": "m"} for name in ("unscored", "test")]
    with pytest.raises(ConfigError, match=r"restorations\.1: .*2\.tif"):
        require_held_out(validate({"datasets": datasets, "models": models, "restorations": restorations}))
