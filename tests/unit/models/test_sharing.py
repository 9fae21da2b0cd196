"""Shared models: a package runs in another program, a graph equals its network, a card is correct."""

import json

import numpy as np
import pytest
import simulated
import torch
from exhaustive import marked

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.models import sharing
from emdiffuse.models.card import write_card
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.processes import Batch
from emdiffuse.models.specs import NativeSpec, UnetSpec
from emdiffuse.runtime.errors import ConfigError

NATIVE = {"architecture": "native", "channels": 8, "multipliers": [1, 2], "residual_scale": 0.3}
SPECS = {"vemdiffuse-i": NATIVE, "emdiffuse-n": {**NATIVE, "conditions": 1}}
SPECS["emdiffuse-r"] = SPECS["emdiffuse-n"]


@pytest.fixture(params=SPECS)
def model(request, tmp_path):
    return make_model(tmp_path / "model", request.param)


def make_model(folder, task, factors=(4, 6)):
    torch.manual_seed(0)
    network = build_network(NativeSpec(**SPECS[task]))
    for parameter in network.parameters():  # a fresh network answers 0
        parameter.data += 0.05 * torch.randn_like(parameter)
    description = {
        "name": "small",
        "task": task,
        "factors": list(factors) if task == "vemdiffuse-i" else [1],
        "network": SPECS[task],
        "objective": {"prediction": "flow"},
        "sampler": {"name": "dpm++", "steps": 8},
        "sources": [{"path": "raw/a.tif", "sha256": "0123456789abcdef" * 4}],
    }
    save_model(folder, network, ModelDescription.model_validate(description))
    return folder


def options(model):
    return {"factor": 4} if "vemdiffuse" in json.loads((model / "model.json").read_text())["task"] else {}


def test_exported_mean_equals_the_restoration(model):
    mean = sharing.load_posterior_mean(model, **options(model))
    condition = sharing.example_input(mean, side=32)
    large = condition
    if mean.scale > 1:
        large = torch.from_numpy(enlarge(condition.numpy(), mean.scale))
    gaps = mean.factor > 1
    batch = Batch.of_gaps(large, torch.arange(1, 4) / 4, 4.0) if gaps else Batch.of_images(large)
    opened = RestorationModel.load(model)
    sampler = opened.description.sampler

    expected, _ = opened.restore(
        batch, Sampler(name=sampler.name, steps=1), lambda sample, step: torch.zeros(())
    )
    with torch.no_grad():
        torch.testing.assert_close(mean(condition), expected, rtol=1e-5, atol=1e-5)
    assert (expected - large[:, :1]).abs().max() > 0.01


@pytest.mark.slow
@pytest.mark.parametrize("model", marked(SPECS, 2), indirect=True)
def test_bioimageio_package_validates_and_reproduces_its_test_output(model, tmp_path):
    from bioimageio.core import test_model as run_package
    from bioimageio.spec import load_description as open_package

    out = tmp_path / "package.zip"
    sharing.export_bioimageio(model, out, **options(model), license_id="CC-BY-4.0")
    assert open_package(out).validation_summary.status in ("passed", "valid-format")
    summary = run_package(out)
    assert summary.status == "passed", summary.format()
    assert [path.name for path in tmp_path.iterdir() if path.name != "model"] == ["package.zip"]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "factor"), [("emdiffuse-n", None), ("vemdiffuse", 4)])
def test_package_gives_the_same_grey_values_in_tiles(name, factor, tmp_path):
    from bioimageio.core import load_description, predict

    sharing.export_bioimageio(model_folder(name), tmp_path / "package.zip", factor)
    package = load_description(tmp_path / "package.zip", perform_io_checks=False)
    tissue = 20_000 + 100 * simulated.tissue()[:13, :160, :176].astype(np.float32)
    if factor:
        images, truth = tissue[::4], tissue[5:8]
    else:
        images, truth = np.random.default_rng(0).normal(tissue[:1], 1500).astype(np.float32), tissue[:1]
    whole, tiled = (
        predict(model=package, inputs={"input": images[None]}, blocksize_parameter=steps)
        .members["output"]
        .data
        for steps in (None, 3)
    )
    assert abs(tiled - whole).max() < 0.01 * np.ptp(tissue)
    assert np.mean((tiled.values[0] - truth) ** 2) < np.mean((images[1 if factor else 0] - truth) ** 2) / 2


@pytest.mark.slow
def test_exported_graph_equals_the_network(model, tmp_path):
    out = tmp_path / "graph.pt2"
    sharing.export_torch(model, out, **options(model), side=48)
    mean = sharing.load_posterior_mean(model, **options(model))
    graph = torch.export.load(out).module()
    condition = torch.rand(sharing.example_input(mean, 48).shape) * 2 - 1
    with torch.no_grad():
        torch.testing.assert_close(graph(condition), mean(condition), rtol=1e-5, atol=1e-5)


@pytest.mark.slow
def test_unsupported_export_is_refused_by_name(tmp_path):
    gap, denoise = (make_model(tmp_path / task, task) for task in ("vemdiffuse-i", "emdiffuse-n"))
    for folder, factor, side, message in [
        (gap, None, 256, r"--factor: .*\[4, 6\].*choose"),
        (gap, 9, 256, r"--factor: .*\[4, 6\].* 9"),
        (gap, 0, 256, r"--factor: .*\[4, 6\].* 0"),
        (gap, 6, 50, "--side: 50 .* 4"),
        (denoise, 6, 256, "--factor: .*images"),
    ]:
        with pytest.raises(ConfigError, match=message):
            sharing.export_torch(folder, tmp_path / "out.pt2", factor, side)
    published = UnetSpec(in_channels=2, base_channels=16, multipliers=(1, 2))
    network = build_network(published)
    save_model(tmp_path / "unet", network, ModelDescription(task="emdiffuse-n", network=published))
    with pytest.raises(ConfigError, match=r"unet: .*native"):
        sharing.export_bioimageio(tmp_path / "unet", tmp_path / "out.zip")
    with pytest.raises(ConfigError, match="--license: 'no such licence'"):
        sharing.export_bioimageio(denoise, tmp_path / "out.zip", license_id="no such licence")
    assert not list(tmp_path.glob("*out*"))


def test_model_card_states_data_scores_and_baseline(tmp_path):
    folder = make_model(tmp_path / "model", "vemdiffuse-i")
    write_card(folder)
    assert "Not measured here" in (folder / "README.md").read_text()
    history = [
        {"step": 1, "validation_psnr": 20.0, "validation_ssim": 0.5, "plain_psnr": 25.0, "plain_ssim": 0.6},
        {"step": 2, "validation_psnr": 27.39, "validation_ssim": 0.7, "plain_psnr": 25.78, "plain_ssim": 0.6},
    ]
    metrics = {"steps": 2, "seconds": 90, "device": "cpu", "history": history}
    (folder / "metrics.json").write_text(json.dumps(metrics))
    write_card(folder)
    card = (folder / "README.md").read_text()
    for part in ("raw/a.tif", "0123456789abcdef…", "| this model | 27.39 | 0.700 |", "factors from 4 to 6"):
        assert part in card
    assert "| linear interpolation | 25.78 | 0.600 |" in card


@pytest.mark.parametrize(
    ("name", "factor", "shape"), [("vemdiffuse", 4, (1, 3, 64, 64)), ("emdiffuse-r", None, (1, 1, 128, 128))]
)
def test_package_follows_the_grey_values_of_its_input(name, factor, shape):
    mean = sharing.load_posterior_mean(model_folder(name), factor)
    wrapped = sharing.GreyValueWrapper(mean)
    images = sharing.example_input(mean, side=64)
    with torch.no_grad():
        restored, brighter = wrapped(images), wrapped(300 * images + 1000)
    assert restored.shape == shape
    assert (brighter - (300 * restored + 1000)).abs().max() < 0.5


def test_local_mean_is_that_of_all_channels_in_a_centred_window():
    images = torch.zeros(1, 2, 99, 99)
    images[0, 0, 49, 49] = 2 * 49**2
    expected = torch.zeros(1, 1, 99, 99)
    expected[..., 25:74, 25:74] = 1
    torch.testing.assert_close(sharing._local_mean(images), expected)
