"""Models on disk are complete or absent, and read strictly; no code in a published checkpoint is executed."""

import hashlib
import json
import os
import re
import shutil

import pytest
import torch
from learning import save_tiny_model
from restoring import settings
from safetensors.torch import load_file, save_file

from benchmarks.support.plain_unet import PlainUNet, random_weights
from emdiffuse.config.shipped import SHIPPED_TASKS, model_folder
from emdiffuse.core.flow import NativeProcess
from emdiffuse.core.networks.unet import UNet
from emdiffuse.models.description import ModelDescription, read_description
from emdiffuse.models.importing import import_model
from emdiffuse.models.networks.build import build_network, load_network
from emdiffuse.models.networks.weights import SCHEDULE_BUFFERS, import_published, save_model
from emdiffuse.models.specs import UnetSpec
from emdiffuse.restoration.planning.planner import make_plan
from emdiffuse.restoration.plans.plan import read_plan
from emdiffuse.restoration.running.worker import restore
from emdiffuse.runtime.errors import EmdiffuseError, ModelError

SPEC = UnetSpec(in_channels=2, base_channels=8, multipliers=(1, 2), blocks=1, head_channels=8)
DENOISER = ModelDescription(task="emdiffuse-n", network=SPEC)


HOSTILE = [("in_channels", True), ("in_channels", 2.5), ("blocks", "1"), ("blocks", 10**6), ("blocks", 0)]
HOSTILE += [("multipliers", [10**6]), ("multipliers", []), ("multipliers", [1] * 99), ("multipliers", None)]
HOSTILE += [("dropout", float("nan")), ("dropout", float("inf")), ("base_channels", 1e6), ("slice_index", 0)]
"""Values of a U-Net that are refused before building it."""


def edit(**changes):
    """Return a function that changes keys of a description's network."""
    return lambda path: rewrite(path, **changes)


@pytest.fixture(scope="module")
def saved(tmp_path_factory):
    torch.manual_seed(0)
    directory = tmp_path_factory.mktemp("saved") / "best"
    save_model(directory, build_network(SPEC), DENOISER)
    return directory


@pytest.fixture
def model(saved, tmp_path):
    return shutil.copytree(saved, tmp_path / "best")


def blank_weights(*arguments, **keywords):
    """Return weights of the published network that are all zero, and take no space in a checkpoint."""
    with torch.device("meta"):
        state = UNet(*arguments, **keywords).state_dict()
    return {name: torch.zeros(()).expand(tensor.shape) for name, tensor in state.items()}


def test_saved_model_round_trips(model):
    torch.manual_seed(0)
    network, loaded = build_network(SPEC), load_network(model)
    assert not loaded.training
    state = loaded.state_dict()
    assert all(torch.equal(state[name], tensor) for name, tensor in network.state_dict().items())
    assert read_description(model).format == "emdiffuse-model"
    assert sorted(path.name for path in model.iterdir()) == ["model.json", "model.safetensors"]


def test_failed_write_leaves_the_old_model(model, monkeypatch):
    before = {path.name: path.read_bytes() for path in model.iterdir()}

    def full(*_, **__):
        raise OSError("disk full")

    monkeypatch.setattr("emdiffuse.models.networks.weights.save_file", full)
    with pytest.raises(OSError, match="disk full"):
        save_model(model, build_network(SPEC), DENOISER)
    assert {path.name: path.read_bytes() for path in model.iterdir()} == before


@pytest.mark.parametrize(
    ("file", "damage", "named"),
    [
        ("model.json", lambda path: path.unlink(), "No such file"),
        ("model.json", lambda path: os.truncate(path, 30), "truncated"),
        ("model.json", lambda path: path.write_bytes(b"\xff\xfe\x00"), "truncated"),
        ("model.json", lambda path: path.write_text("[1]"), "describe"),
        (
            "model.json",
            lambda path: path.write_text('{"format": "emdiffuse-model", "version": 9}'),
            "version 9",
        ),
        (
            "model.json",
            lambda path: path.write_text('{"format": "emdiffuse-model", "version": 1}'),
            "task: ",
        ),
        ("model.json", lambda path: path.write_text("[" * 100_000), "truncated"),
        ("model.json", lambda path: rewrite(path, architecture="resnet"), "network: .*'native'.*'unet'"),
        ("model.json", lambda path: rewrite(path, flavour="odd"), "network.flavour: "),
        *[("model.json", edit(**{key: value}), f"network.{key}") for key, value in HOSTILE],
        ("model.json", lambda path: rewrite(path, blocks=2), "missing.*input_blocks"),
        ("model.safetensors", lambda path: path.unlink(), "No such file"),
        ("model.safetensors", lambda path: os.truncate(path, 1000), "complete"),
        ("model.safetensors", lambda path: path.write_bytes(b"not safe"), "complete"),
    ],
)
def test_damaged_model_error_names_the_file(model, file, damage, named):
    damage(model / file)
    with pytest.raises(ModelError, match=named) as error:
        load_network(model)
    assert str(model) in str(error.value)
    assert isinstance(error.value, EmdiffuseError)


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("conditions", 10**6),
        ("factors", [6, 4]),
        ("factors", [2, 1e9]),
        ("residual_scale", float("nan")),
        ("residual_scale", 0),
        ("channels", 12),
    ],
)
def test_native_weights_are_checked_strictly(small_model, tmp_path, key, value):
    shutil.copytree(small_model, tmp_path, dirs_exist_ok=True)
    rewrite(tmp_path / "model.json", **{key: value})
    with pytest.raises(ModelError, match=f"model.json: network.*{key}"):
        read_description(tmp_path)


def test_mismatched_weights_are_refused_before_allocation(model):
    rewrite(model / "model.json", base_channels=2048, multipliers=[64] * 2)  # 10^12 weights
    with pytest.raises(ModelError, match=r"model\.safetensors.*shape"):
        load_network(model)


def rewrite(path, **changes):
    description = json.loads(path.read_text())
    description["network"].update(changes)
    path.write_text(json.dumps(description))


@pytest.mark.slow
@pytest.mark.parametrize("prefix", ["", "denoise_fn."])
def test_published_checkpoint_is_imported_and_reproduced(tmp_path, prefix):
    published = random_weights({name: list(w.shape) for name, w in blank_weights(2).items()}, seed=3)
    state = {prefix + name: tensor for name, tensor in published.items()}
    if prefix:
        state |= {name: torch.zeros(2000) for name in SCHEDULE_BUFFERS}
    torch.save(state, tmp_path / "20_Network_ema.pth")
    network, description = import_published(tmp_path / "20_Network_ema.pth", "emdiffuse-n")
    save_model(tmp_path / "best", network, description)

    loaded = load_network(tmp_path / "best")
    x, gamma = torch.randn(1, 2, 16, 16), torch.rand(1)
    with torch.no_grad():
        expected = PlainUNet(published)(x, gamma)
        assert (loaded(x, gamma) - expected).norm() < 1e-5 * expected.norm()
    description = read_description(tmp_path / "best")
    assert description.task == "emdiffuse-n" and not description.native
    assert description.network == UnetSpec(in_channels=2)
    assert description.objective.prediction == "epsilon"
    assert (description.sampler.name, description.sampler.steps) == ("ddim", 8)
    (source,) = description.sources
    assert source.path == "20_Network_ema.pth"
    assert source.sha256 == hashlib.sha256((tmp_path / source.path).read_bytes()).hexdigest()


@pytest.mark.slow
def test_volume_checkpoint_becomes_a_model_that_takes_a_slice_index(tmp_path):
    torch.save(blank_weights(3, slice_index=True), tmp_path / "vem.pth")
    import_model(tmp_path / "vem.pth", "vemdiffuse-a", tmp_path / "best")
    assert read_description(tmp_path / "best").network == UnetSpec(in_channels=3, slice_index=True)
    inputs = torch.zeros(1, 3, 8, 8), torch.zeros(1), torch.zeros(1, dtype=torch.long)
    assert load_network(tmp_path / "best")(*inputs).shape == (1, 1, 8, 8)
    assert "vem.pth" in (tmp_path / "best/README.md").read_text()


class Trap:
    def __reduce__(self):
        return os.mkdir, ("executed",)


@pytest.mark.parametrize(
    ("content", "named"),
    [
        (Trap(), "only weights"),
        ({"weight": Trap()}, "only weights"),
        ({"iter": 3}, "state dict"),
        ([torch.zeros(1)], "state dict"),
    ],
)
def test_checkpoint_loading_executes_no_code(tmp_path, monkeypatch, content, named):
    monkeypatch.chdir(tmp_path)
    torch.save(content, "other.pth")
    with pytest.raises(ModelError, match=named):
        import_published("other.pth", "emdiffuse-n")
    assert not (tmp_path / "executed").exists()


def test_unreadable_checkpoints_and_unknown_tasks_are_refused(tmp_path):
    with pytest.raises(ModelError, match=r"none\.pth.*No such file"):
        import_published(tmp_path / "none.pth", "emdiffuse-n")
    torch.save({"weight": torch.zeros(1000)}, tmp_path / "cut.pth")
    os.truncate(tmp_path / "cut.pth", 2000)
    with pytest.raises(ModelError, match=r"cut\.pth.*truncated"):
        import_published(tmp_path / "cut.pth", "emdiffuse-n")
    (tmp_path / "empty.pth").touch()
    with pytest.raises(ModelError, match=r"empty\.pth.*truncated"):
        import_published(tmp_path / "empty.pth", "emdiffuse-n")
    with pytest.raises(ModelError, match="emdiffuse-x"):
        import_published(tmp_path / "none.pth", "emdiffuse-x")


SPOILT = {
    "one NaN": lambda tensor: tensor.index_fill(0, torch.tensor([0]), float("nan")),
    "infinity": lambda tensor: tensor.index_fill(0, torch.tensor([0]), float("-inf")),
    "half infinity": lambda tensor: (tensor * 1e30).half(),
    "bfloat16 NaN": lambda tensor: (tensor * float("nan")).bfloat16(),
    "integers": lambda tensor: tensor.int(),
}


@pytest.mark.parametrize("way", SPOILT)
def test_non_finite_weights_are_refused_by_every_loader(dataset, tmp_path, way):
    model = save_tiny_model(tmp_path / "m", "vemdiffuse-i")
    weights = load_file(model / "model.safetensors")
    name = next(name for name in weights if name.endswith("weight"))
    save_file({**weights, name: SPOILT[way](weights[name])}, model / "model.safetensors")
    for read in (
        lambda: load_network(model),
        lambda: import_model(model, "vemdiffuse-i", tmp_path / "imported"),
        lambda: make_plan(dataset, model, settings(), tmp_path / "plan.json"),
    ):
        with pytest.raises(ModelError, match=rf"{re.escape(name)} .*(NaN|type)"):
            read()
    assert [path.name for path in tmp_path.iterdir()] == ["m"]


@pytest.mark.parametrize("dtype", [torch.float16, torch.bfloat16])
def test_weights_of_every_supported_precision_are_read(model, dtype):
    weights = load_file(model / "model.safetensors")
    save_file({name: tensor.to(dtype) for name, tensor in weights.items()}, model / "model.safetensors")
    loaded = load_network(model).state_dict()
    for name, tensor in weights.items():
        assert torch.allclose(loaded[name], tensor, rtol=0.01, atol=1e-3), name


def test_non_finite_output_names_the_model(small_model, dataset, tmp_path, monkeypatch):
    make_plan(dataset, small_model, settings(), tmp_path / "plan.json")
    monkeypatch.setattr(
        NativeProcess, "sample", lambda self, n, batch, *_: torch.full(batch.shape, torch.nan)
    )
    with pytest.raises(ModelError, match=f"^{small_model}: .*NaN"):
        restore(read_plan(tmp_path / "plan.json"), 1, 1, "cpu")
    assert not list(tmp_path.rglob("c/*")), "a shard of these would count as done"


@pytest.mark.slow
@pytest.mark.parametrize("name", SHIPPED_TASKS)
def test_import_of_a_shipped_model_has_the_bytes_that_its_network_saves(name, tmp_path):
    """The provenance of a project's results holds the checksum of this file."""
    description = read_description(model_folder(name))
    import_model(name, description.task, tmp_path / "imported")
    save_model(tmp_path / "saved", load_network(model_folder(name)), description)
    imported, saved = ((tmp_path / each / "model.safetensors").read_bytes() for each in ("imported", "saved"))
    assert hashlib.sha256(imported).digest() == hashlib.sha256(saved).digest()
