"""Configurations whose costs are estimated, for the files of `tests/unit/project/estimation/conftest.py`."""

import json
from pathlib import Path

from emdiffuse.config import Config

THICK = {"source": "a.tif", "voxel_size": {"z": 30, "y": 10, "x": 10}}
CUBIC = {"source": "iso.tif", "voxel_size": {"z": 10, "y": 10, "x": 10}}
SHIPPED = {"task": "vemdiffuse-i", "weights": "vemdiffuse"}
DENOISER = {"task": "emdiffuse-n", "weights": "emdiffuse-n"}
TRAINED = {"task": "vemdiffuse-i", "datasets": ["iso"], "factor": 3, "patches": {"size": 32}}


def restoring(dataset=THICK, model=SHIPPED, export=None, **item) -> Config:
    """Return a configuration in which the model `m` restores the dataset `a`; `n` is a denoiser."""
    datasets = {"a": dataset} | ({"iso": CUBIC} if "datasets" in model else {})
    models = {"m": model} | ({"n": DENOISER} if "denoiser" in item else {})
    restorations = [{"dataset": "a", "model": "m", **item}]
    values = {"datasets": datasets, "models": models, "restorations": restorations, "export": export}
    return Config.model_validate(values)


def training(**keys) -> Config:
    """Return a configuration that only trains, for 100 steps of 4 patches."""
    model = TRAINED | {"training": {"steps": 100, "batch": 4, "init_from": None, **keys}}
    return Config.model_validate({"datasets": {"iso": CUBIC}, "models": {"m": model}})


def large_stack(shape=(2000, 8192, 8192), **keys) -> dict:
    """Write a Zarr array that has a shape but no chunks, and return its dataset."""
    array = {"zarr_format": 2, "shape": shape, "chunks": [64, 512, 512], "dtype": "|u1", "order": "C"}
    Path("large.zarr").mkdir(exist_ok=True)
    text = json.dumps(array | {"compressor": None, "filters": None, "fill_value": 0})
    Path("large.zarr/.zarray").write_text(text, encoding="utf-8")
    return THICK | {"source": "large.zarr", "missing_chunks": "fill", **keys}
