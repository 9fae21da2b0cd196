"""Tiny patch stores, which are never written to, and the log of a training."""

import logging

import pytest
import simulated
from helpers import raw_file, write_pairs, write_volume
from learning import tiny_model

import pretraining  # noqa: F401 (it registers the code for `examples`)
from emdiffuse.patches.cut import cut_patches
from emdiffuse.runtime.progress import logger


@pytest.fixture
def log(caplog, monkeypatch):
    monkeypatch.setattr(logger, "propagate", True)
    caplog.set_level(logging.INFO, logger.name)
    return caplog


@pytest.fixture(scope="session")
def tiny_pairs(specimen, tmp_path_factory):
    """Patches of a noisy and a clean image, with pixels of 5 nm."""
    folder = tmp_path_factory.mktemp("tiny pairs")
    clean = specimen[:1, :64, :32]
    pair = (simulated.with_noise(clean, 20)[0], clean[0])
    cut_patches([write_pairs(folder / "a", [pair], sources=[raw_file("x")])], tiny_model(), folder / "p.zarr")
    return folder / "p.zarr"


@pytest.fixture(scope="session")
def tiny_gaps(specimen, tmp_path_factory):
    """Patches of gaps with a factor of 3, and pixels of 10 nm."""
    folder = tmp_path_factory.mktemp("tiny gaps")
    volume = write_volume(folder / "a", specimen[:40, :24, :16], (10, 10, 10))
    cut_patches([volume], tiny_model("vemdiffuse-i"), folder / "p.zarr")
    return folder / "p.zarr"
