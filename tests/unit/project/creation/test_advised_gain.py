"""However a model is trained, the command in its card gives the gain that the card states, on new data."""

import json
import re
from types import SimpleNamespace

import numpy as np
import pytest
import tifffile
import torch
from helpers import write_pairs as write_pair_store
from learning import train_briefly
from scipy.ndimage import gaussian_filter
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.acquisition.degradation import degrade_slice
from emdiffuse.cli.app import app
from emdiffuse.config import Model
from emdiffuse.config.datasets import Degrade
from emdiffuse.config.defaults import fine_tuning_defaults
from emdiffuse.core.networks.native import NativeNetwork
from emdiffuse.decision.record import Verdict
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.importing import have_same_weights
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import UNCERTAINTY_PREFIX
from emdiffuse.patches.cut import cut_patches
from emdiffuse.project.creation.adaptation import adapt
from emdiffuse.stores.provenance import read_provenance
from emdiffuse.training.choice import Improvement
from emdiffuse.training.train import train

pytestmark = pytest.mark.slow
FACTOR = 3
HURRIED = {"learning_rate": 0.01, "warmup": 1, "ema": 0.5, "uncertainty_share": 0}


@pytest.fixture(autouse=True)
def _brief(monkeypatch):
    """Take few and large steps, and leave out the comparison with the shipped model."""
    torch.set_num_threads(1)
    train_briefly(monkeypatch, steps=20)
    monkeypatch.setattr("emdiffuse.patches.held_out.MAX_VOLUME_REGIONS", 3)
    monkeypatch.setattr("emdiffuse.enhance.check.LEFT_OUT_WINDOW_COUNT", 3)
    monkeypatch.setattr("emdiffuse.training.result._ModelComparison.gain", lambda *_: Improvement(0, 0))

    def hurried(task):
        recipe = fine_tuning_defaults(task)
        return recipe | {"training": recipe["training"] | HURRIED}

    monkeypatch.setattr("emdiffuse.training.recipes.fine_tuning_defaults", hurried)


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


def write_noisy_stack(path, clean):
    save(path, np.random.default_rng(0).normal(clean, 20), 10)


def adapt_to_pairs(folder, tissue, task):
    truth = write_pairs(folder, tissue, 1 + (task == "emdiffuse-r"))
    adapt(folder / "data", folder / "best", Enhancement(folder / "start"), minutes=1)
    return truth, np.s_[:]


def adapt_to_clean_images(folder, tissue, task):
    """The new scan is degraded as the training images are, since the card claims nothing for real ones."""
    new, *fields = tissue[::30]
    for number, clean in enumerate(fields):
        save(folder / f"data/{number}.tif", clean)
    adapt(folder / "data", folder / "best", Enhancement(folder / "start"), minutes=1)
    step = next(step for _, step in read_provenance(folder / "best").chain() if step.stage == "degrade")
    keys = {key: value for key, value in step.settings.items() if key in Degrade.model_fields}
    scaling = SimpleNamespace(low=np.percentile(new, 0.5), high=np.percentile(new, 99.5))
    save(folder / "new.tif", degrade_slice(new, Degrade(**keys | {"dataset": "new"}), scaling, number=0))
    return new, np.s_[:]


def adapt_to_volume(folder, tissue, task):
    truth = write_volumes(folder, tissue, task)
    adapt(folder / "data", folder / "best", Enhancement(folder / "start"), minutes=1)
    generated = [z for z in range(len(truth)) if z % (2 * FACTOR)]
    return truth, generated if task == "vemdiffuse-i" else np.s_[FACTOR :: 2 * FACTOR]


def train_in_project(folder, tissue, task):
    truth = write_pairs(folder, tissue, scale=1)
    files = zip(*(sorted(folder.glob(f"data/{role}/*")) for role in ("noisy", "clean")), strict=True)
    store = write_pair_store(folder / "pairs.zarr", [tuple(map(tifffile.imread, pair)) for pair in files])
    training = {"init_from": str(folder / "start"), "steps": 20, "batch": 4, "mean_share": 1, **HURRIED}
    network = {"channels": 8, "multipliers": [1, 2], "blocks": 1}
    model = Model(task=task, datasets=["a"], patches={"size": 48}, network=network, training=training)
    cut_patches([store], model, folder / "patches.zarr")
    train(folder / "patches.zarr", model, "mine", folder, "cpu")
    return truth, np.s_[:]


def card_of(model):
    return (model / "README.md").read_text(encoding="utf-8")


def gain_of_advice(folder, truth, slices):
    """Run the command in the card with the trained and the starting model, and return the gain in dB."""
    _, *command = re.search(r"emdiffuse enhance .*", card_of(folder / "best"))[0].split()
    errors = []
    for model in ("start", "best"):
        values = {"INPUT.tif": folder / "new.tif", "OUTPUT.tif": folder / f"{model}.tif"}
        values |= {"FOLDER": folder / model, "N": 2 * FACTOR}
        done = CliRunner().invoke(app, [str(values.get(word, word)) for word in command])
        assert done.exit_code == 0, done.output
        errors.append(np.mean((tifffile.imread(values["OUTPUT.tif"])[slices] - truth[slices]) ** 2))
    return 10 * np.log10(errors[0] / errors[1])


@pytest.mark.parametrize(
    ("way", "task", "reference"),
    [
        (adapt_to_pairs, "emdiffuse-n", "measured"),
        (adapt_to_pairs, "emdiffuse-r", "measured"),
        (adapt_to_clean_images, "emdiffuse-r", "degraded"),
        (adapt_to_volume, "vemdiffuse-i", "measured"),
        (adapt_to_volume, "vemdiffuse-a", "measured"),
        (train_in_project, "emdiffuse-n", "measured"),
    ],
)
def test_command_in_the_card_gives_the_stated_gain(way, task, reference, tissue, tmp_path):
    poor_model(tmp_path / "start", task)
    truth, slices = way(tmp_path, tissue, task)
    card = card_of(tmp_path / "best")
    stated, statement = re.search(r"kept: step \d+, (\S+) (.*dB better.*)", card).groups()
    assert json.loads((tmp_path / "best/model.json").read_text())["task"] == task
    assert "estimate" not in statement and ("degraded" in statement) == (reference == "degraded")
    gain = gain_of_advice(tmp_path, truth, slices)
    assert gain > 0.5 and float(stated) == pytest.approx(gain, rel=1 / 3)

    if way is train_in_project:  # on a stack, the card states no figure, but the neighbours help
        write_noisy_stack(tmp_path / "new.tif", truth := tissue[40:48, :96, :96])
        assert "only for single images" in card and gain_of_advice(tmp_path, truth, slices) > 0
        alone = np.asarray(emdiffuse.restore(tmp_path / "new.tif", tmp_path / "best", neighbours=False))
        assert np.std(tifffile.imread(tmp_path / "best.tif") - truth) < 0.9 * np.std(alone - truth)


def test_start_is_kept_if_the_model_loses_on_the_volume_to_restore(tissue, tmp_path, monkeypatch):
    write_volumes(tmp_path, tissue, "vemdiffuse-i")
    save(tmp_path / "data/sections.tif", tissue[:25:6, :64, 100:164], 60)
    start = poor_model(tmp_path / "start", "vemdiffuse-i")
    tested = []

    def judge(volume, model, ours, theirs):
        tested.append((volume.array.shape, ours.model.folder.name, theirs.model.folder))
        return Verdict(False, "it did worse")

    monkeypatch.setattr("emdiffuse.project.creation.adaptation.judge", judge)
    adapt(tmp_path / "data", tmp_path / "mine", Enhancement(start), minutes=1)
    assert tested == [((5, 64, 64), "best", start)]
    assert have_same_weights(tmp_path / "mine", start, UNCERTAINTY_PREFIX)
    assert "sections.tif refuses the trained model: it did worse" in card_of(tmp_path / "mine")
