"""LPIPS against torchmetrics, with a backbone of random weights; and the errors without one."""

from __future__ import annotations

import importlib.util
import json
import re
import shutil
import socket
from functools import cache
from http.client import IncompleteRead
from pathlib import Path
from urllib.error import URLError

import numpy as np
import pytest
import torch
from evaluating import Case, tissue
from torchvision.models import AlexNet_Weights, alexnet
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import Config, validate
from emdiffuse.evaluation import blocks
from emdiffuse.evaluation.metrics import perceptual
from emdiffuse.evaluation.metrics.perceptual import Lpips
from emdiffuse.evaluation.report.methods import REFERENCES, cited_references
from emdiffuse.runtime.errors import ConfigError


@pytest.fixture(scope="module")
def backbone(tmp_path_factory):
    """AlexNet with random weights, in a user's file."""
    torch.manual_seed(0)
    path = tmp_path_factory.mktemp("weights") / "alexnet.pth"
    with torch.device("meta"):
        network = alexnet()
    for layer in network.features.to_empty(device="cpu"):
        if isinstance(layer, torch.nn.Conv2d):
            layer.reset_parameters()
    weights = {
        name: torch.zeros(1).expand(values.shape) if values.is_meta else values
        for name, values in network.state_dict().items()
    }
    torch.save(weights, path)  # LPIPS does not use the classifier, and zeros of one number take no room
    return path


@pytest.fixture(scope="module")
def lpips(backbone):
    return Lpips(backbone)


@pytest.fixture(scope="module")
def reference(backbone):
    """Torchmetrics's network, with the same backbone."""
    from torchmetrics.functional.image.lpips import _NoTrainLpips

    network = _NoTrainLpips(net="alex", pnet_rand=True)
    weights = torch.load(backbone)
    stages = (getattr(network.net, f"slice{number}") for number in range(1, 6))
    for stage in stages:
        stage.load_state_dict({name: weights[f"features.{name}"] for name in stage.state_dict()})
    return network


def distance(lpips, image, truth, low=0.0, data_range=255.0):
    return lpips.distance(image, truth, low, data_range)


@pytest.mark.parametrize("shape", [(31, 31), (64, 48), (200, 130)])
def test_lpips_agrees_with_torchmetrics(lpips, reference, shape):
    image, truth = (np.random.default_rng(seed).integers(0, 256, shape, np.uint8) for seed in (0, 1))
    pictures = [torch.tensor(plane / 127.5 - 1).float().expand(1, 3, *shape) for plane in (image, truth)]
    expected = float(reference(*pictures))
    assert expected > 1e-3
    assert distance(lpips, image, truth) == pytest.approx(expected, rel=1e-4)
    assert distance(lpips, truth, image) == pytest.approx(expected, rel=1e-4), "both ways"
    assert distance(lpips, image, image) == 0


def test_lpips_is_relative_to_the_data_range(lpips):
    image, truth = (tissue((40, 50), seed) for seed in (0, 1))
    stretched = [plane * np.float32(12) + 300 for plane in (image, truth)]
    expected = pytest.approx(distance(lpips, image, truth), rel=1e-4)
    assert distance(lpips, *stretched, low=300, data_range=255 * 12) == expected


def test_lpips_is_undefined_for_small_planes(lpips):
    assert np.isnan(distance(lpips, *np.zeros((2, 30, 90), np.uint8)))


@pytest.mark.slow
def test_evaluation_includes_lpips_on_request(tmp_path, backbone, lpips, monkeypatch):
    case = Case(tmp_path, tissue((9, 40, 70)))
    case.put("restored", case.linear())
    paths = [str(tmp_path / f"{name}.ome.zarr") for name in ("restored", "thin", "truth")]
    ran = CliRunner().invoke(app, ["evaluate", *paths, str(tmp_path / "a.json"), "--lpips", str(backbone)])
    assert ran.exit_code == 0, ran.output
    methods = json.loads((tmp_path / "a.json").read_text())["methods"]
    whole = [distance(lpips, case.linear()[z], case.truth[z]) for z in range(9) if z % 4]
    assert methods["linear"]["xy"]["lpips"]["mean"] == pytest.approx(np.mean(whole), rel=1e-5)
    assert methods["restored"]["xy"]["lpips"] == methods["linear"]["xy"]["lpips"]
    assert "lpips" not in methods["linear"]["xz"]
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 35)  # of two tiles side by side
    CliRunner().invoke(app, ["evaluate", *paths, str(tmp_path / "b.json"), "--lpips", str(backbone)])
    result = json.loads((tmp_path / "b.json").read_text())["methods"]["linear"]["xy"]["lpips"]["mean"]
    halves = [
        distance(lpips, case.linear()[z, y, x], case.truth[z, y, x])
        for z in range(9) if z % 4
        for y in (slice(0, 20), slice(20, 40)) for x in (slice(0, 35), slice(35, 70))
    ]  # fmt: skip
    assert all(np.isnan(halves)) and result is None, "tiles of 20 rows are too small for the backbone"
    case.run()
    assert "lpips" not in json.loads((tmp_path / "out.json").read_text())["methods"]["linear"]["xy"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "failure", [None, URLError("no route"), TimeoutError(), IncompleteRead(b""), RuntimeError("invalid hash")]
)
def test_torchvision_fetches_the_weights_or_only_lpips_is_left_out(tmp_path, backbone, monkeypatch, failure):
    timeouts = []

    def download(weights, **options):
        timeouts.append(socket.getdefaulttimeout())
        if failure:
            raise failure
        (tmp_path / "hub/checkpoints").mkdir(parents=True, exist_ok=True)
        shutil.copy(backbone, tmp_path / "hub/checkpoints" / Path(weights.url).name)
        return torch.load(backbone)

    monkeypatch.setattr(torch.hub, "get_dir", lambda: str(tmp_path / "hub"))
    monkeypatch.setattr(AlexNet_Weights, "get_state_dict", download)
    monkeypatch.setattr(torch.hub, "set_dir", lambda folder: None)
    monkeypatch.setattr(perceptual, "_load_lpips", cache(perceptual._load_lpips.__wrapped__))
    case = Case(tmp_path, tissue((5, 40, 40)))
    case.put("restored", case.linear())
    paths = [str(tmp_path / f"{name}.ome.zarr") for name in ("restored", "thin", "truth")]
    ran = CliRunner().invoke(app, ["evaluate", *paths, str(tmp_path / "a.json"), "--lpips", "torchvision"])
    assert ran.exit_code == 0, ran.output
    evaluation = json.loads((tmp_path / "a.json").read_text())
    scores = evaluation["methods"]["restored"]["xy"]
    online = failure is None
    assert scores["psnr"]["mean"] and bool(scores["lpips"]["mean"]) == online
    assert timeouts[0] == perceptual.DOWNLOAD_TIMEOUT_SECONDS and socket.getdefaulttimeout() is None
    assert any("LPIPS is left out" in note for note in evaluation["notes"]) != online
    cited = cited_references(Config.model_validate(SMALL), [evaluation])
    assert (REFERENCES["lpips"] in cited) == online


SMALL = {
    "datasets": {"a": {"source": "a.tif", "images": True, "voxel_size": {"z": 1, "y": 1, "x": 1}}},
    "models": {"m": {"task": "emdiffuse-n", "weights": "m.pth"}},
    "restorations": [{"dataset": "a", "model": "m"}],
}


def test_missing_lpips_weights_are_reported_early(tmp_path, monkeypatch, backbone):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "a.tif").touch()
    (tmp_path / "m.pth").touch()
    with pytest.raises(ConfigError) as error:
        validate({**SMALL, "lpips": "nowhere.pth"})
    message = str(error.value)
    assert re.search(r"lpips: .*nowhere\.pth.*/alexnet-owt-7be5be79\.pth", message)
    assert validate({**SMALL, "lpips": str(backbone)})
    find_spec = importlib.util.find_spec
    monkeypatch.setattr(
        "emdiffuse.config.paths.find_spec",
        lambda name: None if name == "torchmetrics" else find_spec(name),
    )
    with pytest.raises(ConfigError, match=r"torchmetrics.*\[lpips\]"):
        validate({**SMALL, "lpips": str(backbone)})


def test_wrong_lpips_weights_are_refused(tmp_path):
    path = tmp_path / "other.pth"
    torch.save({"features.0.weight": torch.zeros(3)}, path)
    with pytest.raises(ConfigError, match=r"other\.pth"):
        Lpips(path)
    path.write_bytes(b"torn")
    with pytest.raises(ConfigError, match=r"other\.pth"):
        Lpips(path)
