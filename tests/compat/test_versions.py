"""Versions of formats: newer ones are refused as such, and files from before version 1 are read."""

import json
import tarfile
from pathlib import Path

import numpy as np
import pytest
import tifffile
import torch
from helpers import write_volume
from learning import model_settings
from stored_releases import BEFORE_VERSION_1, archive_of

from emdiffuse.cli import app
from emdiffuse.config import Restoration, validate
from emdiffuse.config.migrations import MIGRATIONS, VERSION_KEY, migrate, with_format_version
from emdiffuse.evaluation.report.files import read_evaluation
from emdiffuse.project.running.earlier_runs import require_continuable
from emdiffuse.runtime.errors import ConfigError, StoreError
from emdiffuse.stores.pairs import open_pairs
from emdiffuse.stores.volume import open_volume
from emdiffuse.training.train import train


@pytest.mark.parametrize("kind", MIGRATIONS)
def test_format_version_is_written_and_newer_versions_are_refused(kind):
    written = with_format_version(kind, {"a": 1})
    assert migrate(kind, written, "file") == {"a": 1}
    assert migrate(kind, {"a": 1}, "file")["a"] == 1, "files from before the version was stated"
    with pytest.raises(StoreError, match=r"file:.*newer"):
        migrate(kind, {**written, VERSION_KEY: written[VERSION_KEY] + 1}, "file")


def test_store_and_a_configuration_of_a_newer_version_are_refused(tmp_path):
    store = write_volume(tmp_path / "a.ome.zarr", np.zeros((2, 16, 16), np.uint8), (10.0, 10.0, 10.0))
    metadata = json.loads((store / "zarr.json").read_text())
    metadata["attributes"]["emdiffuse"][VERSION_KEY] += 1
    (store / "zarr.json").write_text(json.dumps(metadata))
    with pytest.raises(StoreError, match="newer emdiffuse"):
        open_volume(store)
    with pytest.raises(ConfigError, match="newer emdiffuse"):
        validate({VERSION_KEY: 99})


def test_incomplete_checkpoint_is_refused(store, tmp_path):
    work = (store, model_settings(steps=1, batch=2, validate_every=1), "m", tmp_path, "cpu")
    train(*work)
    saved = torch.load(tmp_path / "run/state.pt", weights_only=True)
    for lost in ("stale", "optimizer"):
        torch.save({key: value for key, value in saved.items() if key != lost}, tmp_path / "run/state.pt")
        with pytest.raises(StoreError, match=rf"state\.pt.*{lost}"):
            train(*work)


def test_files_older_than_version_1_are_read(tmp_path, monkeypatch):
    with tarfile.open(archive_of(BEFORE_VERSION_1, tmp_path)) as packed:
        packed.extractall(tmp_path)
    monkeypatch.chdir(tmp_path)
    assert open_volume(Path("results/registered/noisy.ome.zarr")).made.stage == "register"
    assert open_pairs(Path("results/registered/pairs.ome.zarr")).scale == 1
    restored = open_volume(Path("results/restored/noisy/denoise/restored.ome.zarr/restored"))
    assert restored.restoration.sampler.samples == 2
    assert read_evaluation(Path("results"), Restoration(dataset="noisy", model="denoise"))["best"]
    enhance = ["enhance", "raw/noisy.tif", "now.tif", "--model", "experiments/denoise/best", "--steps", "4"]
    app(enhance, standalone_mode=False)
    apart = np.abs(tifffile.imread("now.tif").astype(int) - tifffile.imread("old2.tif"))
    assert apart.mean() < 1, "the same image, except for dense tissue, which is now kept"
    with pytest.raises(ConfigError, match="early version"):
        require_continuable()
