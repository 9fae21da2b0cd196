"""What passes between a napari layer and its restoration: voxel size, position, appearance and redrawing."""

from types import SimpleNamespace
from unittest.mock import ANY, Mock

import numpy as np
import pytest
import tifffile
from napari.layers import Image

from emdiffuse.napari import inputs, layers, samples
from emdiffuse.napari.reader import read
from emdiffuse.runtime.errors import DataError
from emdiffuse.viewing.layers import SOURCE_METADATA_KEY

VOXELS = np.arange(3 * 8 * 10, dtype=np.uint8).reshape(3, 8, 10)
NANOMETERS = ("nm",) * 3


def new_viewer():
    """Return a viewer whose `add_image` gives a layer with the arguments as attributes."""
    viewer = Mock(layers=[])

    def add_image(data, **options):
        corners = np.array([[2, 0, 10], [2, 8, 30]])
        viewer.layers.append(SimpleNamespace(data=data, corner_pixels=corners, refresh=Mock(), **options))
        return viewer.layers[-1]

    viewer.add_image = add_image
    return viewer


@pytest.fixture
def restoration(monkeypatch):
    """A restoration from voxels of (30, 10, 10) nm to (10, 5, 5) nm, which begins 2.5 nm earlier in y."""
    monkeypatch.setattr(layers, "ensure_main_thread", lambda function: function)
    monkeypatch.setattr(layers, "restored_voxel_size", lambda plan, source: (10, 5, 5))
    monkeypatch.setattr(layers, "restored_origin", lambda plan, source: (60, 17.5, 40))
    monkeypatch.setattr(layers, "is_denoising", lambda plan: plan.denoises)
    monkeypatch.setattr(layers, "LiveView", lambda volume, output: Mock(output=output, dtype=np.dtype("f4")))
    restored = Mock(shape=(7, 16, 20))
    restored.volume.plan = Mock(images=False, denoises=False, outputs=["restored"])
    restored.volume.source.header = Mock(voxel_size=(30, 10, 10), translation=(60, 20, 40))
    return restored


@pytest.mark.parametrize(("images", "spacing"), [(False, 6), (True, 8)])
def test_restored_layer_lies_on_its_source(restoration, images, spacing):
    restoration.volume.plan.images = images
    source = Image(VOXELS, name="scan", scale=(8, 2, 2), translate=(1, 2, 3), colormap="gray_r", gamma=2)
    layer = layers.add_restored(new_viewer(), source, restoration)
    assert source.scale.tolist() == [spacing, 2, 2]
    assert layer.scale == pytest.approx([spacing / 3, 1, 1])
    assert layer.translate == pytest.approx([1, 1.5, 3])
    assert (layer.name, layer.colormap.name, layer.gamma, layer.rgb) == ("scan restored", "gray_r", 2, False)
    assert layer.metadata == {"emdiffuse": restoration.volume.plan.facts.as_json()}
    assert layers.live_array(layer) is layer.data and layers.live_array(source) is None
    assert layers.live_array(SimpleNamespace(data=layer.data)) is layer.data, "a layer without levels"


def test_other_outputs_are_hidden_and_coarse_levels_come_from_the_source(restoration):
    restoration.volume.plan.configure_mock(denoises=True, outputs=["restored", "uncertainty"])
    pyramid = [VOXELS, VOXELS[:, :2, :5], VOXELS[:, :1, :2]]
    source = Image(pyramid, name="a", scale=(3, 1, 1), contrast_limits=(20, 220), gamma=2)
    layers.add_restored(viewer := new_viewer(), source, restoration)
    looks = [
        (layer.name, layer.contrast_limits, layer.gamma, getattr(layer, "visible", True))
        for layer in viewer.layers
    ]
    assert looks == [
        ("a removed", (-50, 50), 1, False),
        ("a uncertainty", (0, 50), 2, False),
        ("a restored", (20, 220), 2, True),
    ]
    removed, _, restored = viewer.layers
    assert layers.live_array(removed).live.output == "removed"
    np.testing.assert_equal(restored.data[1:], pyramid[1:])
    np.testing.assert_equal(removed.data[1:], [0 * level for level in pyramid[1:]])


def test_live_layer_is_redrawn_and_computes_only_what_is_in_view(restoration):
    layer = layers.add_restored(new_viewer(), Image(VOXELS, scale=(3, 1, 1)), restoration)
    live = layer.data.live
    assert live.centre().tolist() == [2, 4, 20]
    live.on_change()
    assert [call.kwargs for call in layer.refresh.call_args_list] == [{"extent": False}] * 2

    live.request.return_value = np.ones((1, 3, 4))
    assert layer.data[2:6:1, 5:8, 10:14][1].shape == (3, 4)
    box = np.s_[3:4, 5:8, 10:14]
    assert live.method_calls == [("retain", ([box],), {}), ("request", (box, layers.READ_TIMEOUT), {})]


def test_crop_of_a_live_image_lies_in_its_only_slice(restoration):
    restoration.shape = (16, 20)
    array = layers.LiveArray(restoration, "restored")
    array.live.request.return_value = np.ones((1, 3, 4))
    np.asarray(array[5:8, 10:14])
    array.live.retain.assert_called_once_with([np.s_[0:1, 5:8, 10:14]])


@pytest.fixture
def restore(monkeypatch):
    monkeypatch.setattr(inputs, "Restored", Mock())
    return inputs.Restored.of


def file_layer(folder, calibrated, **geometry):
    stated = {
        "imagej": True,
        "resolution": (100, 100),
        "metadata": {"axes": "ZYX", "spacing": 0.03, "unit": "um"},
    }
    tifffile.imwrite(folder / "a.tif", VOXELS, photometric="minisblack", **stated if calibrated else {})
    return Image(VOXELS.copy(), metadata={SOURCE_METADATA_KEY: (str(folder / "a.tif"), None)}, **geometry)


@pytest.mark.parametrize(
    ("geometry", "expected"),
    [
        ({"scale": (3, 2, 4)}, {"place": None, "factor": 1.5}),
        ({"scale": (2, 2, 2)}, {"place": None, "factor": None}),
        (
            {"scale": (1, 30, 4, 5), "translate": (9, 1, 2, 3), "units": ("nm",) * 4},
            {"place": [1, 2, 3], "voxel_size": (30, 4, 5), "override": True},
        ),
    ],
)
def test_array_is_restored_with_the_geometry_of_its_layer(restore, geometry, expected):
    layer = Image(np.zeros((2,) * len(geometry["scale"])), **geometry)
    inputs.restore_layer(layer, model="linear")
    restore.assert_called_once_with(ANY, model="linear", **expected)


@pytest.mark.parametrize(
    ("calibrated", "size", "expected"),
    [
        (True, (30, 10, 10), {}),
        (True, (40, 10, 10), {"voxel_size": (40, 10, 10), "override": True}),
        (False, (40, 10, 10), {"voxel_size": (40, 10, 10), "override": False}),
    ],
)
def test_layer_overrides_only_a_voxel_size_that_its_file_states(
    tmp_path, restore, calibrated, size, expected
):
    inputs.restore_layer(file_layer(tmp_path, calibrated, scale=size, units=NANOMETERS), seed=3)
    assert isinstance(restore.call_args.args[0], inputs.Scan)
    assert restore.call_args.kwargs == expected | {"seed": 3}


def test_lazy_layer_is_compared_with_its_file_from_the_centre_on(tmp_path):
    layer = file_layer(tmp_path, calibrated=False)
    scan = inputs._open_layer_file(layer)
    lazy = Mock(shape=VOXELS.shape, __getitem__=Mock(side_effect=VOXELS.__getitem__))
    layer = Mock(data=[lazy], multiscale=True, units=["pixel"], translate=(0, 0, 0))
    assert inputs._matches_file(layer, scan)
    lazy.__getitem__.assert_called_once_with(np.s_[1:2, 4:260, 5:261])
    lazy.__getitem__.side_effect = DataError("it is gone")
    assert not inputs._matches_file(layer, scan)


def test_layer_with_nan_equals_its_file():
    values = np.array([[1, np.nan]])
    scan = Mock(shape=(1, 2), ndim=2, dtype=float, voxel_size=(1, 1), __getitem__=lambda _, key: values[key])
    scan.source.translation_at.return_value = (0, 0, 0)
    assert inputs._matches_file(Mock(data=values, multiscale=False, units=["px"], translate=(0, 0)), scan)


@pytest.mark.parametrize(
    ("calibrated", "geometry"), [(False, {}), (True, {"translate": (0, 1, 0)}), (True, {"units": NANOMETERS})]
)
def test_voxel_size_is_not_adopted_if_it_is_unknown_or_the_layer_is_placed(tmp_path, calibrated, geometry):
    inputs.adopt_file_voxel_size(viewer := new_viewer(), file_layer(tmp_path, calibrated, **geometry))
    assert not viewer.reset_view.called


def test_view_is_reset_only_if_the_voxel_size_changes():
    layer = Image(VOXELS, scale=(30, 4, 8), translate=(6, 2, 4))
    viewer = new_viewer()
    for pixel_size in (None, 2, 2):
        inputs.set_voxel_size(viewer, layer, pixel_size, spacing=None)
    assert inputs.geometry_in_nanometers(layer) == ([30, 2, 4], [6, 1, 2])
    assert viewer.reset_view.call_count == 1


@pytest.mark.parametrize("shapes", [[(4, 5)], [(4, 5), (5, 4)], [(2, 4, 5), (2, 4, 5)]])
def test_only_several_equal_images_are_stacked(tmp_path, shapes):
    paths = [str(tmp_path / f"{number}.npy") for number in range(len(shapes))]
    for path, shape in zip(paths, shapes, strict=True):
        np.save(path, np.ones(shape, np.uint8))
    assert [levels[0].shape for levels, _, _ in read(paths)] == shapes


def test_sample_volume_has_every_sixth_slice(monkeypatch):
    monkeypatch.setattr(samples, "isotropic_volume", lambda: Mock(values=list(range(13))))
    geometry = {"name": "simulated volume", "scale": (60, 10, 10), "units": NANOMETERS}
    assert samples.volume() == [([0, 6, 12], geometry, "image")]
