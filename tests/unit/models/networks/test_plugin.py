"""What the network of a plug-in receives, and what becomes of its output."""

from unittest.mock import Mock

import pytest
import torch

from emdiffuse.core.batch import Batch
from emdiffuse.models.description import ModelDescription
from emdiffuse.models.networks import plugin
from emdiffuse.models.networks.build import build_network, load_network
from emdiffuse.models.networks.weights import save_model
from emdiffuse.stores.provenance import raw_file_provenance, stage_provenance


class Scaler(torch.nn.Module):
    """A plug-in that multiplies its first channel, and keeps its last input."""

    stride, halo = 4, 9

    def __init__(self, in_channels, gain=2.0):
        super().__init__()
        self.gain = torch.nn.Parameter(torch.tensor(gain))
        self.register_buffer("count", torch.tensor(in_channels))

    def forward(self, images):
        self.images = images
        return self.gain * images[:, :1]


@pytest.fixture(autouse=True)
def source_file(monkeypatch, tmp_path):
    file = tmp_path / "plugin.py"
    file.write_text("first")
    monkeypatch.setattr(plugin, "NETWORKS", Mock(load=lambda name: Scaler, tracked_file=lambda name: file))
    return file


def test_image_is_padded_to_the_stride_with_its_edges_and_cropped_again():
    network = build_network(plugin.plugin_spec("mine", volumetric=False, options={"gain": 3.0}))
    image = torch.arange(15.0).view(1, 1, 3, 5)
    assert network(*Batch.of_images(image)).equal(3 * image)
    assert network.body.images.equal(image[:, :, [0, 1, 2, 2]][..., [0, 1, 2, 3, 4, 4, 4, 4]])
    assert network.body.count == 1


def test_each_present_slice_is_an_image_with_seven_channels():
    network = build_network(plugin.plugin_spec("mine", volumetric=True, options={}))
    condition = torch.tensor([[9.0, 1, 5, 8], [7, 2, 6, 0]])[..., None, None].expand(2, 4, 4, 8)
    positions = torch.tensor([[0.25, 0.75], [0.5, torch.nan]])
    restored = network(condition, positions, torch.tensor([4.0, 2]), torch.zeros(2))
    assert network.body.images[..., 0, 0].tolist() == [
        [2, 9, 1, 5, 8, 0.25, 0.25],
        [4, 9, 1, 5, 8, 0.75, 0.25],
        [4, 7, 2, 6, 0, 0.5, 0.5],
    ]
    assert restored[..., 0, 0].tolist() == [[4, 8], [8, 2]] and network.body.count == 7


@pytest.mark.parametrize(
    ("recorded", "text", "warnings"), [(True, "first", 0), (True, "edited", 1), (False, "edited", 0)]
)
def test_loaded_model_has_its_weights_and_warns_if_its_plugin_was_edited(
    source_file, recorded, text, warnings, tmp_path, caplog
):
    spec = plugin.plugin_spec("mine", volumetric=False, options={})
    origin = raw_file_provenance(source_file) if recorded else stage_provenance("patches", "", {})
    description = ModelDescription(
        task="emdiffuse-n", network=spec, made=stage_provenance("t", "", {}, origin)
    )
    network = build_network(spec)
    torch.nn.init.constant_(network.body.gain, 5)
    save_model(tmp_path / "model", network, description)
    source_file.write_text(text)
    assert load_network(tmp_path / "model").body.gain == 5
    assert [record.about_model for record in caplog.records] == [True] * warnings
