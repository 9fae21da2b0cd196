"""The layers, panels and messages that a Neuroglancer viewer is given; no server is started."""

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from neuroglancer.viewer_base import ViewerBase

import emdiffuse
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.viewing import browser

VOXELS = np.random.default_rng(0).integers(20, 230, (4, 18, 24), np.uint8)


@pytest.fixture
def viewer():
    return ViewerBase()


@pytest.fixture(scope="module")
def restored():
    return emdiffuse.restore(VOXELS, "linear", voxel_size=(30, 10, 10), place=(60, 40, 50))


def layers_of(viewer):
    return {layer["name"]: layer for layer in viewer.state.to_json()["layers"]}


def sources(layer):
    return layer["source"] if isinstance(layer["source"], list) else [layer["source"]]


def corners(layer):
    return [np.array(source["transform"]["matrix"])[:, -1].tolist() for source in sources(layer)]


def contrast(layer):
    return list(layer["shaderControls"]["normalized"]["range"])


def panels(viewer):
    return [[(panel.layers[0], panel.layout.type) for panel in row] for row in viewer.state.layout]


def test_restoration_is_centred_on_a_new_slice_beside_its_scan(viewer, restored):
    browser.show_restored(viewer, restored)
    state, layers = viewer.state, layers_of(viewer)
    assert state.dimensions.to_json() == {axis: [pytest.approx(1e-8), "m"] for axis in "xyz"}
    assert panels(viewer) == [[("raw", plane), ("restored", plane)] for plane in ("xy", "xz")]

    # In voxels of 10 nm, the volume begins at (x, y, z) = (5, 4, 6), and has 24 x 18 x 10 of them.
    assert state.position.tolist() == [5 + 12, 4 + 9, 6 + 5]
    # Neuroglancer takes the corner of a voxel, in the order (z, y, x); a raw voxel is three times as deep.
    assert corners(layers["restored"])[-1] == [6 - 0.5, 4 - 0.5, 5 - 0.5]
    assert corners(layers["raw"]) == [[6 / 3 - 0.5, 4 - 0.5, 5 - 0.5]]


def test_denoised_image_is_shown_beside_what_was_removed(viewer):
    browser.show_restored(viewer, emdiffuse.restore(VOXELS[0], "emdiffuse-n"))
    layers = layers_of(viewer)
    assert panels(viewer) == [[(name, "xy") for name in ("raw", "restored", "removed")]]
    assert contrast(layers["raw"]) == contrast(layers["restored"])
    low, high = contrast(layers["removed"])
    assert low == -high < 0


def test_store_has_side_views_and_a_plain_file_has_none(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", VOXELS, photometric="minisblack")
    write_volume(tmp_path / "b.ome.zarr", VOXELS, (30, 10, 10))
    plain, stored = ViewerBase(), ViewerBase()
    assert browser.show(plain, tmp_path / "a.tif", Enhancement(None, factor=3)) is None
    browser.show(stored, tmp_path / "b.ome.zarr")
    assert (plain.state.layout.type, stored.state.layout.type) == ("xy", "4panel")
    assert plain.state.dimensions.to_json() == {"x": [1, ""], "y": [1, ""], "z": [3, ""]}
    assert stored.state.dimensions.units == ("m",) * 3
    assert contrast(layers_of(stored)["b"]) == [20, 230] and len(contrast(layers_of(plain)["a"])) == 2


def test_scan_beneath_the_restoration_lacks_its_outer_slices_but_keeps_its_place(viewer, restored):
    browser.show_restored(viewer, restored)
    layers = layers_of(viewer)
    (raw_corner,), (inner_corner, *_) = corners(layers["raw"]), corners(layers["restored"])
    assert np.subtract(inner_corner, raw_corner).tolist() == [1, 0, 0]
    (inner,) = (volume for volume in viewer.volume_manager.volumes.values() if volume.shape == (2, 18, 24))
    np.testing.assert_array_equal(inner.part([0, 0, 0], [2, 18, 24], (1, 1, 1)), VOXELS[1:-1])


def test_each_message_is_shown_once_beside_the_others(viewer):
    for text in ("noisy", "tilted", "noisy"):
        browser.show_message(viewer, text)
    assert sorted(viewer.config_state.state.status_messages.values()) == ["noisy", "tilted"]


def test_result_hides_its_raw_layer_and_a_live_view_names_its_command(viewer, tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", VOXELS, photometric="minisblack")
    browser.show(viewer, tmp_path / "a.tif", Enhancement(model_ref("linear"), factor=3)).save(
        tmp_path / "b.tif"
    )
    assert "emdiffuse enhance" in viewer.config_state.state.status_messages["command"]
    saved = ViewerBase()
    browser.show(saved, tmp_path / "b.tif")
    assert [(layer.name, layer.visible) for layer in saved.state.layers] == [("b", True), ("raw", False)]
