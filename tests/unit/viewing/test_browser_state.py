"""The layers, panels and messages that a Neuroglancer viewer is given; no server is started."""

from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from neuroglancer.viewer_base import ViewerBase

import emdiffuse
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import DataError
from emdiffuse.viewing import browser
from emdiffuse.viewing.levels import PyramidVolume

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


def test_restoration_is_centred_on_a_new_slice_beside_its_scan(viewer, restored, monkeypatch):
    monkeypatch.setattr(browser, "PANEL_AREA_SHAPE", (100, 1000))
    browser.show_restored(viewer, restored)
    state, layers = viewer.state, layers_of(viewer)
    assert state.position.tolist() == [5 + 12, 4 + 9, 6 + 5]
    assert state.dimensions.to_json() == {axis: [pytest.approx(1e-8), "m"] for axis in "xyz"}
    assert state.cross_section_scale == pytest.approx(2 * 18 / 100)
    assert (state.show_axis_lines, state.show_default_annotations) == (False, False)
    assert panels(viewer) == [[("raw", plane), ("restored", plane)] for plane in ("xy", "xz")]
    assert corners(layers["raw"]) == [[1.5, 3.5, 4.5]]
    assert corners(layers["restored"]) == [[2.5, 3.5, 4.5], [5.5, 3.5, 4.5], [5.5, 3.5, 4.5]]
    assert [(layer["opacity"], layer.get("visible", True)) for layer in layers.values()] == [(1, True)] * 2


def test_denoised_image_is_shown_with_its_noise_and_its_uncertainty(viewer, monkeypatch):
    monkeypatch.setattr(browser, "is_denoising", lambda plan: True)
    monkeypatch.setattr(browser, "restored_voxel_size", lambda plan, scan: (1, 1, 1))
    monkeypatch.setattr(browser, "restored_origin", lambda plan, scan: (0, 0, 0))
    monkeypatch.setattr(browser, "UncorrectedSource", Mock())
    monkeypatch.setattr(browser, "PANEL_AREA_SHAPE", (100, 200))

    class Source:
        def __init__(self, *arguments, images):
            assert images
            self.source, self.header = None, Mock(array=VOXELS)

        def measured_around(self, first, last):
            intensity = Mock(low=20, high=220, span=200)
            return Mock(voxel_size=(1, 1, 1), translation=(0, 0, 0), intensity=intensity)

    monkeypatch.setattr(browser, "SourceVolume", Source)
    plan = Mock(shape=VOXELS.shape, images=True, quantities=["restored", "uncertainty"])
    plan.grid.z = Mock(gaps=4, factor=1, restored=lambda gap: range(gap, gap + 1))
    volume = Mock(plan=plan, source=Source(images=True))
    browser.show_restored(viewer, Mock(volume=volume, ndim=3, voxel_size=None, command="emdiffuse enhance a"))
    ranges = {"raw": [20, 220], "restored": [20, 220], "removed": [-50, 50], "uncertainty": [0, 25]}
    assert {name: contrast(layer) for name, layer in layers_of(viewer).items()} == ranges
    assert panels(viewer) == [[(name, "xy") for name in ranges]]
    assert viewer.state.cross_section_scale == pytest.approx(4 * 24 / 200)

    next(iter(viewer.volume_manager.volumes.values())).on_error("a chunk is missing")
    messages = {"command": "To write what you see: emdiffuse enhance a", "reading": "a chunk is missing"}
    assert dict(viewer.config_state.state.status_messages) == messages


def test_scan_beneath_a_result_lacks_its_outer_slices():
    (inner,) = browser._inner_slices(PyramidVolume([VOXELS[:3]], (30, 10, 10), position=(6, 4, 5)))
    assert (inner.shape, inner.position) == ((1, 18, 24), (36, 4, 5))
    np.testing.assert_array_equal(inner.levels[0][0:1, 2:5, 3:7], VOXELS[1:2, 2:5, 3:7])
    assert browser._inner_slices(PyramidVolume([VOXELS[:2]], (30, 10, 10))) == []


@pytest.mark.parametrize(("output", "messages"), [("restored", {"restoring": "busy"}), ("removed", {})])
def test_live_view_follows_the_viewer_and_reloads_it(viewer, monkeypatch, output, messages):
    monkeypatch.setattr(browser, "reload_buffers", Mock())
    live = Mock(shape=(2, 3, 4), dtype=np.uint8, output=output, status=lambda: "busy")
    buffers = browser._live_levels(viewer, live, (10, 5, 2), ["nm"] * 3, (10, 10, 10))
    with viewer.txn() as state:
        state.position = [30, 20, 10]
    assert live.centre() == [9, 18, 25]
    live.on_change()
    browser.reload_buffers.assert_called_once_with(buffers)
    assert len(buffers) == 2 and dict(viewer.config_state.state.status_messages) == messages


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


def test_hidden_layer_stays_hidden(viewer, monkeypatch):
    layer = {
        "data": [VOXELS],
        "scale": (1, 1, 1),
        "units": "ppp",
        "translate": None,
        "contrast_limits": (0, 1),
    }
    layers = [layer | {"name": "a", "visible": True}, layer | {"name": "raw", "visible": False}]
    monkeypatch.setattr(browser, "layers_with_raw", lambda source, settings: layers)
    browser.show(viewer, "a.tif")
    assert [layer.visible for layer in viewer.state.layers] == [True, False]


def test_zoom_fits_the_larger_side_but_never_shrinks_voxels():
    assert browser._fit_zoom((70, 35, 68), rows=2, columns=3) == pytest.approx(0.2)
    assert browser._fit_zoom((35, 136), rows=2, columns=3) == pytest.approx(0.3)
    assert browser._fit_zoom((5000, 100), rows=1, columns=1) == 1


def test_scale_bar_rises_above_the_messages(viewer):
    offsets = []
    for text in ("short", "a" * 320, "short"):
        browser.show_message(viewer, text)
        offsets.append(viewer.config_state.state.scale_bar_options.bottom_pixel_offset)
    assert offsets == [3 * 22, 4 * 22, 4 * 22]


@pytest.mark.parametrize(("host", "name", "port"), [("localhost", "localhost", 0), ("::1", "[::1]", 65535)])
def test_server_gets_no_credentials_and_ends_with_its_views(monkeypatch, host, name, port):
    library = Mock(**{"Viewer.return_value.token": "secret"})
    monkeypatch.setattr(browser, "neuroglancer", library)
    monkeypatch.setattr(browser, "close_all_views", library.close_all_views)
    monkeypatch.setattr(browser, "web", SimpleNamespace(global_server=Mock(port=9000)))
    with browser.browser(host, port) as (_, address):
        assert address == f"http://{name}:9000/v/secret/"
    assert library.method_calls == [
        ("set_server_bind_address", (host, port), {}),
        ("Viewer", (), {"allow_credentials": False}),
        ("close_all_views", (), {}),
        ("stop", (), {}),
    ]
    with pytest.raises(DataError, match="no port 65536"), browser.browser(host, 65536):
        pass


def test_waiting_ends_with_ctrl_c(monkeypatch):
    monkeypatch.setattr(browser, "time", Mock(**{"sleep.side_effect": [None, KeyboardInterrupt]}))
    with pytest.raises(KeyboardInterrupt):
        browser.wait()


def test_zoom_makes_room_for_a_deep_side_view(viewer):
    browser.show_restored(viewer, emdiffuse.restore(VOXELS, "linear", factor=10))
    assert viewer.state.cross_section_scale == pytest.approx(2 * 31 / 700)
