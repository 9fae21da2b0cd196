"""LPIPS against the values of torchmetrics, with a backbone of random weights; and the errors without one."""

import importlib.util
import json
import re
import shutil
import socket
import sys
from fractions import Fraction
from http.client import IncompleteRead
from unittest.mock import Mock
from urllib.error import URLError

import numpy as np
import pytest
import torch
from evaluating import Case, score_planes, tissue
from torchvision.models import alexnet
from typer.testing import CliRunner

from emdiffuse.cli import app
from emdiffuse.config import Config, validate
from emdiffuse.config.paths import TORCHVISION_WEIGHTS
from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.evaluation import blocks
from emdiffuse.evaluation.metrics import MEASURES, perceptual
from emdiffuse.evaluation.metrics.perceptual import Lpips, PerceptualDistance, lpips_note
from emdiffuse.evaluation.report.methods import REFERENCES, cited_references
from emdiffuse.runtime.errors import ConfigError, ModelError
from emdiffuse.runtime.progress import logger


@pytest.fixture(scope="module", autouse=True)
def _offline():
    """Fail, rather than reach the internet, if a test unexpectedly downloads weights."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(torch.hub, "download_url_to_file", lambda url, *_, **__: pytest.fail(f"fetched {url}"))
        yield


@pytest.fixture(scope="module")
def backbone(tmp_path_factory):
    """AlexNet with random weights, in a user's file."""
    random = np.random.default_rng(0)
    path = tmp_path_factory.mktemp("weights") / "alexnet.pth"
    with torch.device("meta"):
        weights = {
            name: torch.zeros(1, device="cpu").expand(v.shape) for name, v in alexnet().state_dict().items()
        }
    for name, values in weights.items():
        if name.startswith("features"):
            weights[name] = torch.from_numpy(random.normal(0, 0.03, values.shape)).float()
    torch.save(weights, path)  # LPIPS does not use the classifier, and zeros of one number take no room
    return path


@pytest.fixture(scope="module")
def lpips(backbone):
    return Lpips(backbone)


@pytest.fixture
def hub(tmp_path):
    """An empty cache of PyTorch, and no network loaded yet, as in a new process."""
    for function in vars(perceptual).values():
        getattr(function, "cache_clear", lambda: None)()
    previous = torch.hub.get_dir()
    torch.hub.set_dir(tmp_path / "hub")
    yield tmp_path / "hub"
    torch.hub.set_dir(previous)


def distance(lpips, image, truth, low=0.0, data_range=255.0):
    return lpips.distance(image, truth, low, data_range)


@pytest.mark.parametrize(("shape", "expected"), [((31, 31), 0.0878262), ((64, 48), 0.0953607)])
def test_lpips_agrees_with_torchmetrics(lpips, shape, expected):
    """The values are those of torchmetrics 1.9 with this backbone, under PyTorch 2.14, where it still ran."""
    image, truth = (np.random.default_rng(seed).integers(0, 256, shape, np.uint8) for seed in (0, 1))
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


def test_lpips_clips_intensities_to_the_range(lpips):
    image, truth = (3.0 * tissue((40, 50), seed) - 250 for seed in (0, 1))
    assert distance(lpips, image, truth) == distance(lpips, image.clip(0, 255), truth.clip(0, 255))


def test_lpips_of_a_plane_is_the_mean_of_its_tiles_by_area(lpips, backbone, monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BLOCK_SIDE", 33)
    monkeypatch.setattr(blocks, "MAX_BLOCK_DEPTH", 2)
    image, truth = (tissue((5, 31, 65), seed, np.uint16) for seed in (0, 1))
    grid = SliceGrid(3, Fraction(2))
    scores = score_planes([PerceptualDistance], image, truth, grid, low=100, data_range=2800, lpips=backbone)
    expected = np.full(5, np.nan)
    for z in (1, 3):
        halves = [distance(lpips, image[z, :, x], truth[z, :, x], 100, 2800) for x in np.s_[:32, 32:]]
        expected[z] = np.average(halves, weights=[32, 33])
    np.testing.assert_allclose(scores["xy"]["lpips"], expected, rtol=1e-6)
    assert MEASURES["lpips"].better == -1
    assert lpips_note(backbone) is None


def test_lpips_is_measured_only_on_request():
    plane = tissue((1, 31, 31))
    assert score_planes([PerceptualDistance], plane, plane, ImageStack(1)) == {}
    assert lpips_note(None) is None


def test_downloaded_weights_are_checked_and_cached(hub, monkeypatch):
    downloads = []

    def download(url, destination, hash_prefix, progress):
        downloads.append((hash_prefix, progress, socket.getdefaulttimeout()))
        torch.save({}, destination)

    monkeypatch.setattr(torch.hub, "download_url_to_file", download)
    cached = hub / "checkpoints" / "alexnet-owt-7be5be79.pth"
    for _ in range(2):
        with pytest.raises(ModelError, match=re.escape(str(cached))):
            Lpips(TORCHVISION_WEIGHTS)
    assert cached.is_file()
    assert downloads == [("7be5be79", False, perceptual.DOWNLOAD_TIMEOUT_SECONDS)]
    assert socket.getdefaulttimeout() is None


@pytest.mark.parametrize(
    "failure",
    [URLError("no route"), TimeoutError("silence"), IncompleteRead(b""), RuntimeError("invalid hash")],
)
def test_failed_download_leaves_lpips_undefined_and_says_why(hub, monkeypatch, caplog, failure):
    monkeypatch.setattr(torch.hub, "download_url_to_file", Mock(side_effect=failure))
    monkeypatch.setattr(logger, "propagate", True)
    plane = tissue((1, 31, 31))
    with caplog.at_level("WARNING", logger="emdiffuse"):
        scores = score_planes([PerceptualDistance], plane, plane, ImageStack(1), lpips=TORCHVISION_WEIGHTS)
    assert np.isnan(scores["xy"]["lpips"]).all()
    assert str(failure) in caplog.text
    assert "LPIPS is left out" in lpips_note(TORCHVISION_WEIGHTS)
    assert socket.getdefaulttimeout() is None


@pytest.mark.slow
@pytest.mark.parametrize("online", [True, False])
def test_evaluation_reports_lpips_or_its_absence(tmp_path, hub, backbone, lpips, monkeypatch, online):
    def download(url, destination, *_, **__):
        if not online:
            raise URLError("no route")
        shutil.copy(backbone, destination)

    monkeypatch.setattr(torch.hub, "download_url_to_file", download)
    case = Case(tmp_path, tissue((5, 40, 40)))
    case.put("restored", case.linear())
    paths = [str(tmp_path / f"{name}.ome.zarr") for name in ("restored", "thin", "truth")]
    ran = CliRunner().invoke(app, ["evaluate", *paths, str(tmp_path / "a.json"), "--lpips", "torchvision"])
    assert ran.exit_code == 0, ran.output
    evaluation = json.loads((tmp_path / "a.json").read_text())
    scores = evaluation["methods"]["restored"]["xy"]
    expected = np.mean([distance(lpips, case.linear()[z], case.truth[z]) for z in (1, 2, 3)])
    assert scores["lpips"]["mean"] == (pytest.approx(expected, rel=1e-5) if online else None)
    assert scores["lpips"] == evaluation["methods"]["linear"]["xy"]["lpips"]
    assert scores["psnr"]["mean"]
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
    with pytest.raises(ModelError, match=r"other\.pth: .*AlexNet"):
        Lpips(path)
    with pytest.raises(ConfigError, match=r"there is no file .*absent\.pth"):
        Lpips(tmp_path / "absent.pth")


def test_lpips_without_torchvision_names_the_remedy(backbone, monkeypatch):
    monkeypatch.setitem(sys.modules, "torchvision", None)
    with pytest.raises(ConfigError, match="LPIPS needs torchvision"):
        Lpips(backbone)
