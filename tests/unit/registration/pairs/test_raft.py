"""RAFT: its weights, its flow, and its training."""

from unittest import mock

import numpy as np
import pytest
import tifffile
import torch
from safetensors.torch import load_file, save_file
from torchvision.models.optical_flow import Raft_Small_Weights, raft_large, raft_small

from emdiffuse.imaging.warping import normalise_contrast
from emdiffuse.registration.pairs.raft import OpticalFlow, load_raft
from emdiffuse.registration.provenance import SHIPPED_WEIGHTS
from emdiffuse.runtime.errors import ConfigError, DataError, ModelError
from pretraining.train_raft import (
    RaftSettings,
    read_sources,
    train_raft,
)


@pytest.mark.parametrize("build", [raft_small, raft_large])
def test_torchvision_weights_are_read(build, tmp_path):
    weights = build(weights=None).state_dict()
    save_file(weights, tmp_path / "a.safetensors")
    loaded = load_raft(str(tmp_path / "a.safetensors")).state_dict()
    assert loaded.keys() == weights.keys() and all(loaded[name].equal(weights[name]) for name in weights)


def test_shipped_weights_are_small_and_half_precision():
    weights = load_file(SHIPPED_WEIGHTS)
    assert SHIPPED_WEIGHTS.stat().st_size < 2_100_000
    assert {value.dtype for value in weights.values()} == {torch.float16}
    assert SHIPPED_WEIGHTS.with_suffix(".md").read_text().startswith("# raft_small_em")


def test_non_raft_weights_are_refused(tmp_path, monkeypatch):
    with pytest.raises(DataError, match=r"nowhere\.pth"):
        OpticalFlow(str(tmp_path / "nowhere.pth"))
    (tmp_path / "torn.safetensors").write_bytes(b"torn")
    with pytest.raises(ModelError, match=r"torn\.safetensors: .*read"):
        OpticalFlow(str(tmp_path / "torn.safetensors"))
    torch.save({"a": torch.zeros(1)}, tmp_path / "other.pth")
    with pytest.raises(DataError, match=r"other\.pth: .*RAFT"):
        OpticalFlow(str(tmp_path / "other.pth"))

    def offline(*_, **__):
        raise OSError("no route")

    monkeypatch.setattr("torch.hub.download_url_to_file", offline)
    monkeypatch.setenv("TORCH_HOME", str(tmp_path / "hub"))
    with pytest.raises(DataError, match=r"'torchvision'.*no route.*'shipped'"):
        OpticalFlow("torchvision")


def test_shipped_network_finds_a_shift(specimen):
    image = specimen[0].astype(np.float32)
    flow = OpticalFlow()(image[8:128, 8:133], image[5:125, 12:137])  # moving lies 3 lower, 4 further left
    assert flow.shape == (2, 120, 125)
    y, x = np.median(flow[:, 16:-16, 16:-16], axis=(1, 2))
    assert (y, x) == pytest.approx((3, -4), abs=1)


@pytest.mark.slow
def test_raft_training_resumes_and_writes_loadable_weights(specimen, tmp_path):
    out = tmp_path / "w.safetensors"
    tifffile.imwrite(tmp_path / "a.tif", specimen, photometric="minisblack")
    tifffile.imwrite(tmp_path / "n.tif", specimen[0])
    sources = read_sources([tmp_path / "a.tif"], [(tmp_path / "n.tif", tmp_path / "n.tif")])
    assert [part.images[0].shape for part in sources[0].split()] == [(61, 161, 184), (61, 23, 184)]
    train_raft(sources, out, RaftSettings(minutes=0.01, batch=1, updates=2))
    assert load_raft(str(out)) is not None and not list(out.parent.glob(".*"))
    with pytest.raises(ConfigError, match="--stack"):
        train_raft([], out, RaftSettings())
    tifffile.imwrite(tmp_path / "other.tif", specimen[0, :100])
    with pytest.raises(DataError, match=r"\.tif: .*size"):
        read_sources([], [(tmp_path / "n.tif", tmp_path / "other.tif")])


@pytest.mark.parametrize(
    "error", [RuntimeError("operator torchvision::nms does not exist"), ModuleNotFoundError("no torchvision")]
)
def test_missing_or_incompatible_torchvision_is_reported_with_a_remedy(monkeypatch, error):
    def fails(name):
        raise error

    monkeypatch.setattr("emdiffuse.runtime.extras.importlib.import_module", fails)
    monkeypatch.setattr(torch, "__version__", "2.14.0+cpu")
    with pytest.raises(ConfigError, match=r"torchvision --index-url https://\S+/cpu$"):
        OpticalFlow()


class Subtraction(torch.nn.Module):
    """A network whose last flow is (x, y) = (first image, second image - first image)."""

    def forward(self, first, second, num_flow_updates):
        self.inputs = (first, second, num_flow_updates)
        return [None, None, torch.stack([first[:, 0], (second - first)[:, 2]], 1)]


@pytest.mark.parametrize(("shape", "padded"), [((5, 129), (128, 136)), ((136, 7), (136, 128))])
def test_images_are_padded_for_the_network_and_its_flow_is_cut_and_reordered(monkeypatch, shape, padded):
    monkeypatch.setattr("emdiffuse.registration.pairs.raft.load_raft", lambda weights: Subtraction())
    images = np.random.default_rng(0).normal(90, 9, (2, *shape)).astype(np.float32)
    fixed, moving = map(normalise_contrast, images)
    flow = OpticalFlow()
    np.testing.assert_allclose(flow(*images), [moving - fixed, fixed], atol=1e-6)
    first, second, _ = flow.network.inputs
    assert first.shape == second.shape == (1, 3, *padded) and not flow.network.training
    assert first[0, 1, -1, -1].item() == fixed[-1, -1]


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ({"weight": torch.zeros(2, 3), "gain": torch.zeros(2)}, "2 names or shapes differ, such as bias"),
        ({"weight": torch.zeros(2, 3), "bias": torch.zeros(5)}, "1 names or shapes differ, such as bias"),
    ],
)
def test_refusal_of_weights_says_what_differs(tmp_path, monkeypatch, state, reason):
    monkeypatch.setattr("emdiffuse.registration.pairs.raft.build_raft", lambda large: torch.nn.Linear(3, 2))
    torch.save(state, tmp_path / "a.pth")
    with pytest.raises(DataError, match=rf"a\.pth: .*{reason}"):
        load_raft(str(tmp_path / "a.pth"))


def test_published_weights_are_verified_when_they_are_downloaded(monkeypatch):
    published = load_file(SHIPPED_WEIGHTS)
    download = mock.Mock(return_value=published)
    monkeypatch.setattr(Raft_Small_Weights, "get_state_dict", download)
    name, weight = next(iter(load_raft("torchvision").state_dict().items()))
    assert weight.equal(published[name].float()) and download.call_args.kwargs["check_hash"]
