"""RAFT: its weights, its flow, and its training."""

import numpy as np
import pytest
import tifffile
import torch
from safetensors.torch import load_file, save_file
from torchvision.models.optical_flow import raft_large, raft_small

from emdiffuse.imaging.warping import normalise_contrast
from emdiffuse.registration.pairs.raft import OpticalFlow, load_raft
from emdiffuse.registration.provenance import SHIPPED_WEIGHTS
from emdiffuse.runtime.errors import ConfigError, DataError
from emdiffuse.training.raft_training import (
    RaftSettings,
    read_sources,
    train_raft,
)


@pytest.mark.parametrize("build", [raft_small, raft_large])
def test_torchvision_weights_are_read(build, tmp_path):
    weights = build(weights=None).state_dict()
    save_file(weights, tmp_path / "a.safetensors")
    torch.testing.assert_close(load_raft(str(tmp_path / "a.safetensors")).state_dict(), weights)


def test_shipped_weights_are_small_and_half_precision():
    weights = load_file(SHIPPED_WEIGHTS)
    assert SHIPPED_WEIGHTS.stat().st_size < 2_100_000
    assert {value.dtype for value in weights.values()} == {torch.float16}
    assert SHIPPED_WEIGHTS.with_suffix(".md").read_text().startswith("# raft_small_em")


def test_non_raft_weights_are_refused(tmp_path, monkeypatch):
    with pytest.raises(DataError, match=r"nowhere\.pth"):
        OpticalFlow(str(tmp_path / "nowhere.pth"))
    (tmp_path / "torn.safetensors").write_bytes(b"torn")
    (tmp_path / "torn.pth").write_bytes(b"torn")
    for name in ("torn.safetensors", "torn.pth"):
        with pytest.raises(DataError, match=f"{name}: .*read"):
            OpticalFlow(str(tmp_path / name))
    torch.save({"a": torch.zeros(1)}, tmp_path / "other.pth")
    with pytest.raises(DataError, match=r"other\.pth: .*RAFT"):
        OpticalFlow(str(tmp_path / "other.pth"))
    torch.save({"run": print}, tmp_path / "code.pth")  # would need code: weights_only refuses it
    with pytest.raises(DataError, match=r"code\.pth: .*read"):
        OpticalFlow(str(tmp_path / "code.pth"))

    def offline(*_, **__):
        raise OSError("no route")

    monkeypatch.setattr("torch.hub.download_url_to_file", offline)
    monkeypatch.setenv("TORCH_HOME", str(tmp_path / "hub"))
    with pytest.raises(DataError, match=r"'torchvision'.*no route.*'shipped'"):
        OpticalFlow("torchvision")


def test_shipped_network_finds_a_shift(specimen):
    image = specimen[0].astype(np.float32)
    flow = OpticalFlow()(image[8:168, 8:168], image[5:165, 12:172])  # moving lies 3 lower, 4 further left
    assert flow.shape == (2, 160, 160)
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


def test_normalisation_removes_brightness_and_contrast():
    image = np.random.default_rng(0).normal(0, 1, (32, 32)).astype(np.float32)
    np.testing.assert_allclose(normalise_contrast(image), normalise_contrast(3 * image + 90), atol=1e-4)


@pytest.mark.parametrize(
    "error", [RuntimeError("operator torchvision::nms does not exist"), ModuleNotFoundError("no torchvision")]
)
def test_missing_or_incompatible_torchvision_is_reported_with_a_remedy(monkeypatch, error):
    def fails(name):
        raise error

    monkeypatch.setattr("emdiffuse.runtime.extras.importlib.import_module", fails)
    monkeypatch.setattr(torch, "__version__", "2.13.0+cpu")
    with pytest.raises(ConfigError, match=r"'torchvision==0\.28\.\*' --index-url https://\S+/cpu$"):
        OpticalFlow()
