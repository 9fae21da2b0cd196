"""The shipped models: complete, small, known by name, and ready to run."""

import shutil
from pathlib import Path

import numpy as np
import pytest
import tifffile
import torch
import yaml
from scipy.ndimage import convolve1d, gaussian_filter
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.config import validate
from emdiffuse.config.shipped import SHIPPED_FOLDER, SHIPPED_TASKS, model_folder
from emdiffuse.models.card import CARD_FILE
from emdiffuse.models.description import read_description, training_sources
from emdiffuse.models.importing import import_model
from emdiffuse.models.inference import load_cached_model
from emdiffuse.models.shipped import verify_shipped
from emdiffuse.runtime.errors import ModelError


@pytest.fixture(autouse=True)
def _one_thread():
    torch.set_num_threads(1)


@pytest.mark.parametrize("name", sorted(SHIPPED_TASKS.keys() - {"linear"}))
def test_shipped_model_is_small_and_documented(name):
    folder = model_folder(name)
    description = read_description(folder)
    assert description.task == SHIPPED_TASKS[name] and description.name == name and training_sources(folder)
    places = [*(file.path for file in training_sources(folder)), str(description.training["init_from"])]
    assert not any(Path(place).is_absolute() for place in places), "it names the machine that trained it"
    assert sum(file.stat().st_size for file in folder.iterdir()) < 12 * 2**20
    network = load_cached_model(folder, "cpu").network
    assert all(parameter.dtype == torch.float32 for parameter in network.parameters())
    card = (folder / CARD_FILE).read_text()
    for heading in ("Training data", "Results", "Limits", "Licences"):
        assert heading in card, f"the card of {name} has no '{heading}'"
    front = yaml.safe_load(card.split("---")[1])
    assert front["license"] == "mit" and front["training_data"]
    for data in front["training_data"]:
        assert all(data[key] for key in ("name", "source", "license")), data


def test_model_argument_distinguishes_names_from_paths():
    assert model_folder("vemdiffuse") == SHIPPED_FOLDER / "vemdiffuse"
    assert str(model_folder("./vemdiffuse")) == "vemdiffuse"
    assert str(model_folder("experiments/a/best")) == "experiments/a/best"


@pytest.mark.slow
def test_modified_model_files_are_detected(tmp_path):
    assert verify_shipped() == len(list(SHIPPED_FOLDER.glob("*/*")))
    shutil.copytree(SHIPPED_FOLDER, tmp_path / "weights")
    with (tmp_path / "weights" / "vemdiffuse" / "model.safetensors").open("r+b") as file:
        file.seek(-1, 2)
        last = file.read(1)
        file.seek(-1, 2)
        file.write(bytes([last[0] ^ 1]))
    with pytest.raises(ModelError, match=r"model\.safetensors.*differs"):
        verify_shipped(tmp_path / "weights")
    (tmp_path / "weights" / "emdiffuse-n" / CARD_FILE).unlink()
    with pytest.raises(ModelError, match=r"README\.md.*No such file"):
        verify_shipped(tmp_path / "weights")


@pytest.mark.parametrize("fault", ["missing", "of another model"])
def test_version_never_runs_other_weights(fault, tmp_path, monkeypatch):
    shutil.copytree(SHIPPED_FOLDER, tmp_path, dirs_exist_ok=True)
    monkeypatch.setattr("emdiffuse.config.shipped.SHIPPED_FOLDER", tmp_path)
    (tmp_path / "emdiffuse-r/model.safetensors").unlink()
    if fault != "missing":
        shutil.copy(tmp_path / "emdiffuse-n/model.safetensors", tmp_path / "emdiffuse-r")
    message = r"emdiffuse-r.model\.safetensors.*install emdiffuse again"
    with pytest.raises(ModelError, match=message):
        emdiffuse.restore(np.eye(32), "emdiffuse-r", labels=False)
    with pytest.raises(ModelError, match=message):
        import_model("emdiffuse-r", "emdiffuse-r", tmp_path / "best")


def test_models_command_lists_and_verifies():
    listed = CliRunner().invoke(app, ["models"])
    assert listed.exit_code == 0
    lines = [line for line in listed.output.splitlines() if line[:1].strip()]
    assert [line.split()[0] for line in lines] == list(SHIPPED_TASKS)
    assert listed.output.count("licence mit, training data under ") == len(lines) - 1  # but for linear
    assert "are intact" in CliRunner().invoke(app, ["models", "verify"]).output


@pytest.mark.parametrize(
    ("tissue", "model", "scale", "sigma"),
    [
        pytest.param("specimen", "emdiffuse-n", 1, 5, marks=pytest.mark.exhaustive),
        ("specimen", "emdiffuse-n", 1, 20),
        ("real_medulla", "emdiffuse-r", 2, 8),
    ],
)
def test_map_of_an_image_holds_its_error_and_changes_no_voxel(request, tissue, model, scale, sigma):
    clean = request.getfixturevalue(tissue)[0, :96, :96].astype(np.float32)
    binned = clean.reshape(96 // scale, scale, -1, scale).mean((1, 3))
    scan = np.random.default_rng(0).normal(binned, sigma).astype(np.float32)
    restored = emdiffuse.restore(scan, model, uncertainty=True)
    np.testing.assert_array_equal(restored, emdiffuse.restore(scan, model))
    assert (
        0.75 < np.mean(abs(np.asarray(restored) - clean) <= 1.645 * np.asarray(restored.uncertainty)) < 0.97
    )


@pytest.mark.each_value_once
@pytest.mark.parametrize("across", [0, 0.25])
@pytest.mark.parametrize("along", [0, 0.1, 0.2, 0.35])
def test_correlated_detector_noise_is_removed(real_medulla, along, across):
    """Noise that is correlated only along the scan lines must not be mistaken for texture."""
    tissue = gaussian_filter(real_medulla[40, :96, :96].astype(np.float32), 1)
    noise = np.random.default_rng(0).standard_normal(tissue.shape)
    noise = convolve1d(convolve1d(noise, [along, 1, along], 1), [across, 1, across], 0)
    noisy = np.clip(np.rint(tissue + 10 * noise / noise.std()), 0, 255).astype(np.uint8)
    errors = [float((image - tissue).std()) for image in (noisy, np.asarray(emdiffuse.restore(noisy)))]
    assert errors[1] < 0.55 * errors[0]


def test_configuration_accepts_shipped_model_names(tmp_path):
    values = {
        "datasets": {"a": {"source": str(tmp_path / "a.tif"), "voxel_size": {"z": 60, "y": 10, "x": 10}}},
        "models": {
            "given": {"task": "vemdiffuse-i", "weights": "vemdiffuse@4"},
            "tuned": {
                "task": "vemdiffuse-a",
                "datasets": ["a"],
                "factor": 6,
                "training": {"init_from": "vemdiffuse"},
            },
        },
        "restorations": [{"dataset": "a", "model": "given"}],
    }
    tifffile.imwrite(tmp_path / "a.tif", np.zeros((4, 64, 64), np.uint8), photometric="minisblack")
    config = validate(yaml.safe_load(yaml.safe_dump(values)), "my.yaml")
    assert config.models["given"].weights == "vemdiffuse@4"
