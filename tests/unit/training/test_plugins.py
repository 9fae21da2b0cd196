"""Networks and losses of plug-ins: registration, training, restoration and mistakes."""

import json
import sys

import pytest
import torch
from helpers import ROOT
from learning import model_settings, open_patches, save_tiny_model, tiny_model

import emdiffuse
from emdiffuse.config import Model, Sampler, Tiling
from emdiffuse.config.registry import LOSSES, NETWORKS, PLUGINS_VARIABLE, import_plugins
from emdiffuse.config.settings import parse
from emdiffuse.core.batch import Batch
from emdiffuse.models.inference import RestorationModel
from emdiffuse.models.networks.plugin import PluginNetwork, plugin_spec
from emdiffuse.restoration.plans.tile_size import fit_tiling
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.training.provenance import training_provenance
from emdiffuse.training.state import new_state
from emdiffuse.training.train import train

EXAMPLE = ROOT / "examples/residual_cnn.py"
NORMALISED = """
from torch import nn

class Net(nn.Sequential):
    stride, halo = 5, 70

    def __init__(self, in_channels):
        super().__init__(nn.BatchNorm2d(in_channels), nn.Conv2d(in_channels, 1, 1))
"""
REGISTERED = f"{NORMALISED}\nimport emdiffuse\nemdiffuse.register_network('mine')(Net)\n"


def forget_plugins():
    for registry in (NETWORKS, LOSSES):
        registry._registered.clear()
    for name in [name for name in sys.modules if name.startswith("emdiffuse_plugin_")]:
        del sys.modules[name]


@pytest.fixture(autouse=True)
def no_plugins(monkeypatch):
    monkeypatch.delenv(PLUGINS_VARIABLE, raising=False)
    yield
    forget_plugins()


def settings(network, *plugins, **training):
    values = model_settings().model_dump()
    values["training"] |= training
    return parse(Model, values | {"network": network, "plugins": [str(file) for file in plugins]})


def plugin_file(folder, text, name="plugin.py"):
    (folder / name).write_text(text, encoding="utf-8")
    return folder / name


@pytest.mark.slow
def test_plugin_fills_gaps_and_its_model_names_no_code(store, tmp_path, monkeypatch):
    network = {"architecture": "residual-cnn", "options": {"width": 8}}
    model = settings(network, EXAMPLE, loss="charbonnier", steps=40, validate_every=40, learning_rate=3e-3)
    train(store, model, "m", tmp_path, "cpu")
    last = json.loads((tmp_path / "best/metrics.json").read_text())["history"][-1]
    assert last["validation_psnr"] > last["plain_psnr"]
    assert str(EXAMPLE.parent) not in (tmp_path / "best/model.json").read_text()
    forget_plugins()
    with pytest.raises(ConfigError, match=f"'residual-cnn'.*{PLUGINS_VARIABLE}"):
        RestorationModel.load(tmp_path / "best")
    monkeypatch.setenv(PLUGINS_VARIABLE, str(EXAMPLE))
    loaded = RestorationModel.load(tmp_path / "best")
    batch = Batch.of_gaps(torch.rand(2, 4, 15, 17), torch.tensor([1 / 3, 2 / 3]), 3.0)
    assert loaded.restore(batch, Sampler(), None)[0].shape == (2, 2, 15, 17)
    with pytest.raises(ConfigError, match="plug-in"):
        loaded.description.resolve(Sampler(samples=2))


def test_plugin_cannot_start_from_another_architecture(tiny_gaps, tmp_path):
    start = save_tiny_model(tmp_path / "start", "vemdiffuse-i")
    model = settings({"architecture": "residual-cnn"}, EXAMPLE, init_from=str(start))
    with pytest.raises(ConfigError, match=r"init_from: 'start'.*architecture"):
        new_state(model, open_patches(tiny_gaps, residual_scale=0.3), torch.device("cpu"))


@pytest.mark.slow
def test_plugin_keeps_its_batch_norm_and_warns_when_edited(store, specimen, tmp_path, monkeypatch, caplog):
    model = settings({"architecture": "mine"}, plugin_file(tmp_path, REGISTERED), steps=2)
    train(store, model, "m", tmp_path, "cpu")
    assert RestorationModel.load(tmp_path / "best").network.body[0].num_batches_tracked > 0
    for name, text in (("renamed.py", REGISTERED), ("plugin.py", f"{REGISTERED}# edited\n")):
        forget_plugins()
        monkeypatch.setenv(PLUGINS_VARIABLE, str(plugin_file(tmp_path, text, name)))
        RestorationModel.load(tmp_path / "best")
        assert ("this plug-in has changed" in caplog.text) == (text != REGISTERED)
    caplog.clear()
    emdiffuse.check(specimen[:5, :64, :64], tmp_path / "best", factor=4)
    assert "this plug-in has changed" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("architecture", ["native", "unet", "unet3d"])
def test_plugin_loss_trains_built_in_networks(store, tmp_path, architecture):
    text = "import emdiffuse\nemdiffuse.register_loss('seven')(lambda output, _: 7 + 0 * output.sum())"
    network = {"architecture": architecture, "channels": 16, "multipliers": [1, 2], "blocks": 1}
    train(store, settings(network, plugin_file(tmp_path, text), loss="seven", steps=1), "m", tmp_path, "cpu")
    assert json.loads((tmp_path / "best/metrics.json").read_text())["history"][-1]["loss"] == 7


def test_entry_point_is_found_and_its_source_is_hashed(tmp_path, monkeypatch):
    module = plugin_file(tmp_path, NORMALISED, "installed_network.py")
    (metadata := tmp_path / "mine-1.dist-info").mkdir()
    plugin_file(metadata, "Name: mine\nVersion: 1\n", "METADATA")
    plugin_file(metadata, "[emdiffuse.networks]\nmine = installed_network:Net\n", "entry_points.txt")
    monkeypatch.syspath_prepend(tmp_path)
    model, patches = settings({"architecture": "mine"}), stage_provenance("patches", "", {})
    before = training_provenance(model, "m", patches)
    assert "installed_network" not in sys.modules
    module.write_text(f"{NORMALISED}# edited\n")
    assert training_provenance(model, "m", patches).hash != before.hash
    tiling = fit_tiling(Tiling(), (1000, 1000), plugin_spec("mine", False, {}))
    assert (tiling.halo, tiling.tile) == (70, 336)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("import nn", "import nothing", r"plugin\.py, line 2: ImportError"),
        ("class Net", "clas Net", r"plugin\.py: SyntaxError.*line 4"),
        ("'mine'", "'native'", "register_network"),
        ("'mine'", "'residual-cnn'", "two .*'residual-cnn'"),
        ("'mine'", "'other'", "no network 'mine'"),
        ("stride, halo", "a, b", "`stride`"),
        ("self, in_channels", "self, in_channels, width", "constructor"),
        ("1, 1))", "2, 1))", r"\(1, 2, 10, 10\).*\(1, 1, 10, 10\)"),
    ],
)
def test_plugin_mistakes_get_one_sentence(tmp_path, old, new, message):
    def use():
        import_plugins([EXAMPLE, plugin_file(tmp_path, REGISTERED.replace(old, new))])
        PluginNetwork(plugin_spec("mine", False, {}))(*Batch.of_images(torch.rand(1, 1, 8, 8)))

    with pytest.raises(ConfigError, match=message):
        use()


@pytest.mark.parametrize(
    ("network", "plugins", "loss", "message"),
    [
        ({"architecture": "natve"}, [], "mse", "'natve'.*native, unet"),
        ({}, [], "l3", "loss 'l3'"),
        ({"options": {"width": 8}}, [], "mse", "`network.options`"),
        ({"architecture": "mine", "channels": 64}, ["a.py"], "mse", "`network.channels`"),
        ({"architecture": "mine"}, ["a.py"], "even", "`training.loss: even`"),
    ],
)
def test_configuration_refuses_what_an_architecture_lacks(network, plugins, loss, message):
    with pytest.raises(ConfigError, match=message):
        settings(network, *plugins, loss=loss)


def test_training_takes_its_loss_from_the_file_of_a_plugin(tiny_pairs, tmp_path):
    text = "import emdiffuse\nemdiffuse.register_loss('eight')(lambda output, _: 8 + 0 * output.sum())"
    model = tiny_model(plugins=[str(plugin_file(tmp_path, text))], training={"loss": "eight"})
    state = new_state(model, open_patches(tiny_pairs, residual_scale=0.3), torch.device("cpu"))
    assert state.loss(torch.zeros(1, 1, 2, 2), torch.ones(1, 1, 2, 2)) == 8
