"""What an export hands to the serialisers and to bioimageio.spec, which are replaced here."""

import sys
from types import SimpleNamespace
from unittest.mock import Mock
from zipfile import ZipFile

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from matplotlib.image import imread
from pydantic import TypeAdapter
from torch.testing import assert_close

from emdiffuse.models import sharing
from emdiffuse.models.description import ModelDescription, model_provenance
from emdiffuse.models.networks.build import build_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.models.specs import NativeSpec, UnetSpec
from emdiffuse.runtime.errors import ConfigError, EmdiffuseError
from emdiffuse.runtime.files.replacing import overwrite_option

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
    monkeypatch.setattr(torch.export, "export", lambda network, inputs: tuple(inputs[0].shape))
    monkeypatch.setattr(torch.export, "save", write_archive)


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


@pytest.mark.parametrize("export", [sharing.export_torch, sharing.export_bioimageio])
def test_foreign_file_is_not_replaced(models, graphs, zoo, tmp_path, export):
    (tmp_path / "out").write_text("My notes")
    with pytest.raises(EmdiffuseError, match="not written by emdiffuse"):
        export(models / "enlarger", tmp_path / "out")


class Records:
    """A substitute for the classes of bioimageio.spec, each of which returns its arguments."""

    def __getattr__(self, name):
        return dict


@pytest.fixture
def zoo(monkeypatch):
    """Return the substitute for bioimageio.spec; it keeps the last package and the content of its files."""

    def save(package, output_path):
        folder = package["documentation"]["source"].parent
        zoo.package, zoo.folder = package, folder
        zoo.files = {path.name: path.read_bytes() for path in folder.iterdir()}
        zoo.arrays = [np.load(folder / f"test_{name}.npy") for name in ("input", "output")]
        write_archive("package", output_path)

    zoo = SimpleNamespace(save_bioimageio_package=save, FileDescr=lambda source: {"source": source})
    zoo.v0_5 = Records()
    for name in ("bioimageio.spec", "bioimageio.spec.common", "bioimageio.spec.model"):
        monkeypatch.setitem(sys.modules, name, zoo)
    monkeypatch.setattr(sharing, "find_spec", lambda name: zoo)
    monkeypatch.setattr(sharing, "_draw_cover", lambda path, *images: path.touch())
    monkeypatch.setattr(torch.jit, "trace", lambda network, example: b"graph")
    monkeypatch.setattr(torch.jit, "save", lambda graph, file: file.write(graph))
    return zoo


@pytest.mark.parametrize(
    ("model", "factor", "name", "inputs", "outputs", "scale"),
    [
        ("enlarger", None, "emdiffuse-r", ["image"], ["restored"], 2),
        (
            "gaps",
            3,
            "mine",
            ["slice -1", "slice +0", "slice +1", "slice +2"],
            ["slice 1 of the gap", "slice 2 of the gap"],
            1,
        ),
    ],
)
def test_package_describes_its_tensors_and_holds_all_its_files(
    models, zoo, tmp_path, model, factor, name, inputs, outputs, scale
):
    sharing.export_bioimageio(models / model, tmp_path / "out.zip", factor, "CC0-1.0")

    def file(name):
        return {"source": zoo.folder / name}

    package = dict(zoo.package)
    input_axes = [{"id": axis, "size": {"min": 112, "step": 16}} for axis in "yx"]
    output_axes = [
        {"id": axis, "size": {"tensor_id": "input", "axis_id": axis}, "scale": 1 / scale, "halo": 48 * scale}
        for axis in "yx"
    ]
    assert "posterior mean" in package.pop("description") and "diffusion" in package.pop("tags")
    assert package == {
        "name": f"emdiffuse {name}",
        "authors": [{"name": "made with emdiffuse"}],
        "cite": [{"text": "Lu et al., Nature Communications 2024", "doi": "10.1038/s41467-024-49125-z"}],
        "license": "CC0-1.0",
        "documentation": file("README.md"),
        "covers": [file("cover.png")],
        "inputs": [
            {
                "id": "input",
                "axes": [{}, {"channel_names": inputs}, *input_axes],
                "test_tensor": file("test_input.npy"),
            }
        ],
        "outputs": [
            {
                "id": "output",
                "description": "In the grey values of the input.",
                "axes": [{}, {"channel_names": outputs}, *output_axes],
                "test_tensor": file("test_output.npy"),
            }
        ],
        "weights": {
            "torchscript": file("weights.pt") | {"pytorch_version": torch.__version__.partition("+")[0]}
        },
    }
    assert zoo.files["weights.pt"] == b"graph" and "cover.png" in zoo.files
    assert f"# {name}\n" in zoo.files["README.md"].decode()
    example, restored = zoo.arrays
    assert restored.shape == (1, len(outputs), 112 * scale, 112 * scale)
    assert 0 <= example.min() < 0.15 and 0.85 < example.max() <= 1
    with ZipFile(tmp_path / "out.zip") as archive:
        assert archive.comment.decode().endswith(model_provenance(models / model).hash)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ({"license": {"id": "x"}}, "--license: 'MIT' is not"),
        ({"covers": {"0": "x"}}, "package: covers.0: Input"),
    ],
)
def test_refusal_of_the_zoo_names_the_field(models, zoo, tmp_path, monkeypatch, content, message):
    validate = TypeAdapter(dict[str, dict[str, int]]).validate_python
    monkeypatch.setattr(sharing, "_describe", lambda *arguments: validate(content))
    with pytest.raises(ConfigError, match=message):
        sharing.export_bioimageio(models / "one factor", tmp_path / "out.zip")


def test_example_is_the_same_smooth_noise_each_time():
    noise = torch.rand(1, 4, 8, 8, generator=torch.Generator().manual_seed(0))
    expected = F.interpolate(2 * noise - 1, scale_factor=2, mode="bilinear")
    assert_close(sharing.example_input(Mock(factor=2), 16), expected)


def test_grey_values_are_scaled_by_their_local_brightness_and_contrast():
    mean = Mock(network=Mock(mean=None), scale=2, return_value=torch.full((1, 1, 50, 60), 0.5))
    images = torch.tensor([8.0, 12]).view(1, 2, 1, 1).expand(1, 2, 25, 30)
    restored = sharing.GreyValueWrapper(mean)(images)
    assert_close(mean.call_args.args[0], (images - 10) / 6)
    assert_close(restored, torch.full_like(restored, 13))


def test_cover_shows_the_first_input_and_output_side_by_side_in_grey(tmp_path):
    condition, restored = torch.tensor([[[[0.2, 0.4]], [[1, 1]]]]), torch.tensor([[[[0.6]], [[0.0]]]])
    sharing._draw_cover(tmp_path / "cover.png", condition, restored)
    row = np.repeat([0.2, 0.4, 0.6, 0.6], 128)
    expected = np.broadcast_to(row[:, None], (256, 512, 3))
    np.testing.assert_allclose(imread(tmp_path / "cover.png")[..., :3], expected, atol=0.01)
