"""Each task learns, and the option that `adapt` advises gives the gain that it states, on new data."""

import json
import logging
import re
import shlex

import numpy as np
import pytest
import tifffile
import torch
from learning import train_briefly
from scipy.ndimage import gaussian_filter
from typer.testing import CliRunner

from emdiffuse.cli.app import app
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.enhance.adapt import adapt
from emdiffuse.enhance.adapt_settings import proposed_model
from emdiffuse.enhance.choosing import Comparison
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.evaluation.verdict import Gain
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import UNCERTAINTY_PREFIX

pytestmark = pytest.mark.slow
FACTOR = 3


@pytest.fixture(autouse=True)
def _brief(monkeypatch):
    """Take few and large steps, and leave out the comparison with the shipped model."""
    torch.set_num_threads(1)
    train_briefly(monkeypatch, steps=20)
    monkeypatch.setattr("emdiffuse.patches.held_out.MAX_VOLUME_REGIONS", 3)
    monkeypatch.setattr("emdiffuse.enhance.check.LEFT_OUT_WINDOW_COUNT", 3)
    monkeypatch.setattr("emdiffuse.training.result._ModelComparison.deficit", lambda *_: None)

    def hurried(*arguments):
        model = proposed_model(*arguments)
        training = model.training.but(learning_rate=0.01, warmup=1, ema=0.5, uncertainty_share=0)
        return model.but(training=training)

    monkeypatch.setattr("emdiffuse.enhance.adapt.proposed_model", hurried)


def poor_model(folder, task):
    """Write a tiny model whose random output makes its input worse."""
    torch.manual_seed(0)
    fills_gaps = task.startswith("vem")
    spec = {"channels": 8, "multipliers": [1, 2], "blocks": 1, "residual_scale": 0.2}
    spec |= {} if fills_gaps else {"conditions": 1}
    network = NativeNetwork(**spec)
    torch.nn.init.normal_(network.head.exit.weight, std=0.3)
    factors = (2, 2 * FACTOR) if fills_gaps else ()
    description = ModelDescription(task=task, factors=factors, network={"architecture": "native", **spec})
    save_model(folder, network, description)
    return folder


@pytest.fixture
def tissue(specimen):
    return gaussian_filter(specimen.astype(float), (0, 1, 1))


def save(path, values, spacing=None):
    path.parent.mkdir(parents=True, exist_ok=True)
    sizes = {"resolution": (0.1, 0.1), "metadata": {"spacing": spacing, "unit": "nm", "axes": "ZYX"}}
    options = {"imagej": True, **sizes} if spacing else {}
    tifffile.imwrite(path, np.rint(values).clip(0, 255).astype(np.uint8), **options)


def write_pairs(folder, tissue, scale):
    """Write training pairs and a new scan, and return its truth."""
    random = np.random.default_rng(0)

    def scan(image):
        return random.normal(image.reshape(128 // scale, scale, -1, scale).mean((1, 3)), 20 / scale)

    new, *fields = tissue[::20, :128, :128]
    for number, clean in enumerate(fields):
        save(folder / f"data/noisy/{number}.tif", scan(clean))
        save(folder / f"data/clean/{number}.tif", clean)
    save(folder / "new.tif", scan(new))
    return new


def write_volumes(folder, tissue, task):
    """Write a training volume and a new one with the gaps of the stated gain, and return its truth."""
    if task == "vemdiffuse-i":
        save(folder / "data/block.tif", tissue[:, :96, :96], 10)
    else:
        save(folder / "data/block.tif", tissue[:43:FACTOR, :96, :128], 10 * FACTOR)
    new = tissue[:25, 100:164, 88:]
    save(folder / "new.tif", new[:: 2 * FACTOR], 20 * FACTOR)
    return new


def error_with(options, folder, truth, slices):
    out = folder / "restored.tif"
    done = CliRunner().invoke(app, ["enhance", str(folder / "new.tif"), str(out), *options])
    assert done.exit_code == 0, done.output
    return np.mean((tifffile.imread(out)[slices] - truth[slices]) ** 2)


@pytest.mark.parametrize("task", ["emdiffuse-n", "emdiffuse-r", "vemdiffuse-i", "vemdiffuse-a"])
def test_task_learns_and_its_advice_gives_the_stated_gain(task, tissue, tmp_path, caplog):
    start = poor_model(tmp_path / "start", task)
    if task.startswith("vem"):
        truth = write_volumes(tmp_path, tissue, task)
        generated = [z for z in range(len(truth)) if z % (2 * FACTOR)]
        slices = generated if task == "vemdiffuse-i" else np.s_[FACTOR :: 2 * FACTOR]
    else:
        truth = write_pairs(tmp_path, tissue, 1 + (task == "emdiffuse-r"))
        slices = np.s_[:]
    with caplog.at_level(logging.INFO, "emdiffuse"):
        adapt(tmp_path / "data", tmp_path / "mine", Enhancement(start), minutes=1)
    option, model = shlex.split(re.search(r"use it with `(.*)`", caplog.text)[1])
    stated = float(re.findall(r"kept: step \d+, (\S+) ± \S+ dB better", caplog.text)[-1])

    before, after = (error_with([option, str(each)], tmp_path, truth, slices) for each in (start, model))
    gain = 10 * np.log10(before / after)
    assert json.loads((tmp_path / "mine/model.json").read_text())["task"] == task
    assert gain > 0.5 and stated == pytest.approx(gain, rel=1 / 3)


def test_start_is_kept_if_the_model_loses_on_the_volume_to_restore(tissue, tmp_path, monkeypatch):
    write_volumes(tmp_path, tissue, "vemdiffuse-i")
    save(tmp_path / "data/sections.tif", tissue[:25:6, :64, 100:164], 60)
    start = poor_model(tmp_path / "start", "vemdiffuse-i")
    tested = []

    def compare(volume, ours, theirs):
        tested.append((volume.array.shape, ours.model.folder.name, theirs.model.folder))
        return Comparison(Gain("PSNR", "", -0.5, -0.6, -0.4), "on left-out slices")

    monkeypatch.setattr("emdiffuse.enhance.adapt_choice.compare", compare)
    adapt(tmp_path / "data", tmp_path / "mine", Enhancement(start), minutes=1)
    assert tested == [((5, 64, 64), "best", start)]
    assert have_same_weights(tmp_path / "mine", start, UNCERTAINTY_PREFIX)
    assert "no better on sections.tif" in (tmp_path / "mine/README.md").read_text(encoding="utf-8")
