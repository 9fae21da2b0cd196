"""Shared models: a package runs in another program, a graph equals its network, a card is correct."""

import io
import json
import subprocess
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType, SimpleNamespace
from zipfile import ZipFile

import imagecodecs
import numpy as np
import pytest
import simulated
import torch
from exhaustive import marked
from helpers import ROOT

from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.core.batch import Batch
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.models import sharing
from emdiffuse.models.card import write_card
from emdiffuse.models.description import ModelDescription, model_provenance
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import NativeSpec, UnetSpec
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError
from emdiffuse.runtime.files.replacing import overwrite_option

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
    condition = sharing.example_input(mean, side=16)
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
def test_package_gives_our_grey_values_whole_and_in_tiles(name, factor, tmp_path):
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
    network = sharing.GreyValueWrapper(sharing.load_posterior_mean(model_folder(name), factor))
    with torch.no_grad():
        ours = network(torch.from_numpy(images[None])).numpy()
    inner = slice(sharing.PACKAGE_HALO, -sharing.PACKAGE_HALO)  # the zoo pads the image in its own way
    assert abs(whole.values - ours)[..., inner, inner].max() < 0.002 * np.ptp(tissue)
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
@pytest.mark.parametrize("name", ["model.pt2", "model.zip"])
def test_export_shows_no_warning_of_a_library_and_names_no_folder(name, tmp_path):
    command = [sys.executable, "-m", "emdiffuse.cli", "export", "emdiffuse-n", name]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert all(name in line for line in (done.stdout + done.stderr).splitlines())
    with ZipFile(tmp_path / name) as archive:
        content = b"".join(map(archive.read, archive.namelist()))
    for folder in (ROOT, sys.prefix, tmp_path):
        assert str(folder).encode() not in content


@pytest.mark.slow
def test_unsupported_export_is_refused_by_name(graphs, tmp_path):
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
    for part in ("`a.tif`", "0123456789abcdef…", "| this model | 27.39 | 0.700 |", "factors from 4 to 6"):
        assert part in card
    assert "| linear interpolation | 25.78 | 0.600 |" in card


@pytest.mark.parametrize(("name", "factor", "scale"), [("vemdiffuse", 4, 1), ("emdiffuse-r", None, 2)])
def test_package_follows_the_grey_values_of_its_input(name, factor, scale):
    mean = sharing.load_posterior_mean(model_folder(name), factor)
    wrapped = sharing.GreyValueWrapper(mean)
    images = sharing.example_input(mean, side=32)
    with torch.no_grad():
        restored, brighter, plain = wrapped(images), wrapped(300 * images + 1000), mean(images)
    assert restored.shape[2:] == (32 * scale, 32 * scale)
    assert (brighter - (300 * restored + 1000)).abs().max() < 0.5
    assert (restored - plain).std() < 0.1 * plain.std()


SMALL = {"channels": 8, "multipliers": (1,), "blocks": 1}


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    """Untrained models, which return their plain estimates."""
    folder = tmp_path_factory.mktemp("exports")
    descriptions = {
        "gaps": ModelDescription(
            task="vemdiffuse-i", network=NativeSpec(**SMALL), factors=(2, 4), name="mine"
        ),
        "one factor": ModelDescription(task="vemdiffuse-i", network=NativeSpec(**SMALL), factors=(3,)),
        "enlarger": ModelDescription(task="emdiffuse-r", network=NativeSpec(conditions=1, **SMALL)),
        "published": ModelDescription(
            task="emdiffuse-n", network=UnetSpec(in_channels=2, base_channels=8, multipliers=(1,), blocks=1)
        ),
    }
    for name, description in descriptions.items():
        save_model(folder / name, build_network(description.network), description)
    return folder


def write_archive(content, file):
    with ZipFile(file, "w") as archive:
        archive.writestr("content", str(content))


@pytest.fixture
def graphs(monkeypatch):
    """Replace the graph of a network by the shape of its input."""

    def graph(network, example):
        content = io.BytesIO()
        write_archive(tuple(example.shape), content)
        return content.getvalue()

    monkeypatch.setattr(sharing, "torch_graph", graph)
    monkeypatch.setattr(sharing, "onnx_graph", graph)


@pytest.mark.parametrize(
    ("model", "factor", "positions", "multiple"),
    [("gaps", 2, [1 / 2], 2), ("one factor", None, [1 / 3, 2 / 3], 2), ("enlarger", None, [1 / 2], 1)],
)
def test_exported_mean_knows_its_slices_and_its_grid(models, model, factor, positions, multiple):
    mean = sharing.load_posterior_mean(models / model, factor)
    assert mean.positions.tolist() == pytest.approx(positions) and mean.multiple == multiple


@pytest.mark.parametrize(
    ("model", "factor", "side", "message"),
    [
        ("gaps", None, 8, "choose the one to export"),
        ("gaps", 1, 8, "not 1"),
        ("gaps", 5, 8, "not 5"),
        ("gaps", 4, 0, "--side: 0 "),
        ("gaps", 4, 7, "--side: 7 is not a multiple of 2"),
        ("gaps", 4, 8194, "--side: 8194 "),
        ("enlarger", 2, 8, "restores images"),
        ("published", None, 8, "only native models"),
    ],
)
def test_impossible_graph_is_refused(models, graphs, tmp_path, model, factor, side, message):
    with pytest.raises(ConfigError, match=message):
        sharing.export_torch(models / model, tmp_path / "out.pt2", factor, side)


def test_graph_replaces_only_that_of_the_same_model_unless_overwriting_is_allowed(models, graphs, tmp_path):
    out = tmp_path / "out.pt2"
    steps = [("enlarger", 1, False, 1), ("enlarger", 3, False, 1), ("one factor", 4, True, 1)]
    for model, side, overwrite, files in [*steps, ("enlarger", 5, False, 2)]:
        with overwrite_option(overwrite):
            sharing.export_torch(models / model, out, side=side)
        assert len(list(tmp_path.iterdir())) == files
    with ZipFile(out) as archive:
        assert archive.read("content") == b"(1, 1, 5, 5)"
        assert archive.comment.decode().endswith(model_provenance(models / "enlarger").hash)


@pytest.mark.parametrize(
    "export", [sharing.export_torch, pytest.param(sharing.export_bioimageio, marks=pytest.mark.slow)]
)
def test_foreign_file_is_not_replaced(models, graphs, tmp_path, export):
    (tmp_path / "out").write_text("My notes")
    with pytest.raises(EmdiffuseError, match="not written by emdiffuse"):
        export(models / "enlarger", tmp_path / "out")


@pytest.fixture
def zoo(monkeypatch):
    """Stand in for bioimageio.spec, which takes a second to load; return the packages that it saves.

    Each of its classes just keeps its keywords.
    """
    packages = []

    class Keywords(ModuleType):
        def __getattr__(self, name):
            if name.startswith("__"):
                raise AttributeError(name)
            return SimpleNamespace

    def save(package, output_path):
        folder = package.documentation.source.parent
        packages.append(package)
        with ZipFile(output_path, "w") as archive:
            for file in folder.iterdir():
                archive.write(file, file.name)

    spec = Keywords("spec")
    spec.__spec__ = ModuleSpec("spec", None)
    spec.save_bioimageio_package, spec.v0_5 = save, spec
    for name in ("bioimageio.spec", "bioimageio.spec.common", "bioimageio.spec.model"):
        monkeypatch.setitem(sys.modules, name, spec)
    return packages


@pytest.mark.parametrize(("model", "factor", "scale"), [("gaps", 3, 1), ("enlarger", None, 2)])
def test_package_describes_its_graph_and_its_test_images(models, graphs, zoo, tmp_path, model, factor, scale):
    sharing.export_bioimageio(models / model, tmp_path / "out.zip", factor, license_id="CC0-1.0")
    (package,) = zoo
    (given,), (returned,) = package.inputs, package.outputs
    with ZipFile(tmp_path / "out.zip") as archive:
        assert archive.comment.decode().endswith(model_provenance(models / model).hash)
        files = {name: io.BytesIO(archive.read(name)) for name in archive.namelist()}
    assert package.license == "CC0-1.0" and b"## Limits" in files["README.md"].read()

    images, restored = (np.load(files[tensor.test_tensor.source.name]) for tensor in (given, returned))
    assert package.weights.onnx.source.name in files
    assert 0 <= images.min() < images.max() <= 1
    for tensor, values in ((given, images), (returned, restored)):
        assert len(tensor.axes[1].channel_names) == values.shape[1]
        assert [axis.id for axis in tensor.axes[2:]] == ["y", "x"]

    # The zoo requires that the smallest tile keeps some pixels within its halo, and a cover of 2:1.
    size, output = given.axes[2].size, returned.axes[2]
    assert size.min == images.shape[2] and size.min % size.step == 0 and output.scale == 1 / scale
    assert size.min * scale / 4 < output.halo < size.min * scale / 2
    height, width, _ = imagecodecs.imread(files[package.covers[0].source.name].read()).shape
    assert width == 2 * height
    assert [path.name for path in tmp_path.iterdir()] == ["out.zip"]
