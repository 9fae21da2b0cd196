"""Viewing: the right voxels at every zoom, restored on demand, and served only to those with the URL."""

import io
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
import zlib
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import numpy as np
import pytest
import tifffile
from helpers import write_volume
from project_stages import run
from serving import Files, served
from typer.testing import CliRunner

import emdiffuse
from emdiffuse.cli import app
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.readers.ome_images import find_images
from emdiffuse.runtime.errors import DataError, StoreError
from emdiffuse.runtime.progress import WorkCancelled
from emdiffuse.viewing import view, view_in_napari
from emdiffuse.viewing.browser import browser, show, show_restored
from emdiffuse.viewing.layers import napari_layers, source_layers
from emdiffuse.viewing.levels import LiveVolume, PyramidVolume
from emdiffuse.viewing.live import LiveView
from emdiffuse.writers import VolumeFormat, write
from emdiffuse.writers.output_image import OutputImage


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    folder = tmp_path_factory.mktemp("stores")
    values = np.random.default_rng(0).integers(0, 256, (40, 70, 90), np.uint8)
    write_volume(folder / "cell.ome.zarr", values, (40, 8, 8))
    return folder / "cell.ome.zarr", values


def test_region_is_read_from_the_matching_level():
    rng = np.random.default_rng(0)
    fine = rng.integers(0, 200, (7, 61, 50)).astype(np.uint8)
    coarse = np.full((7, 30, 25), 250, np.uint8)  # told apart by its value; a row is left out
    levels = PyramidVolume([fine, coarse], (40, 8, 8))
    np.testing.assert_array_equal(levels.part([2, 5, 6], [3, 9, 20], (1, 1, 1)), fine[2:3, 5:9, 6:20])
    assert (levels.part([0, 0, 0], [7, 31, 25], (1, 2, 2)) == 250).all()
    assert levels.part([0, 0, 0], [2, 16, 13], (4, 4, 4)).shape == (2, 16, 13)
    with pytest.raises(ValueError, match="part"):
        levels.get_encoded_subvolume("npz", np.array([0, 0, 0]), np.array([8, 1, 1]), "1,1,1")


@pytest.mark.parametrize("name", ["bool", "float16", "float64", "int64", ">u2", "uint64"])
def test_neuroglancer_gets_types_that_it_decodes(name):
    values = np.random.default_rng(0).integers(0, 2 if name == "bool" else 200, (3, 40, 50)).astype(name)
    levels = PyramidVolume([values], (40, 8, 8))
    part = levels.part([1, 0, 0], [2, 40, 50], (1, 1, 1))
    assert part.dtype.name == levels.info()["dataType"] in ("uint8", "uint16", "uint64", "float32")
    np.testing.assert_array_equal(part[0], values[1])
    low, high = levels.contrast()
    assert values.min() <= low < high <= values.max()


def test_missing_chunk_raises_instead_of_showing_black(store, tmp_path):
    shutil.copytree(store[0], tmp_path / "cell.ome.zarr")
    shutil.rmtree(tmp_path / "cell.ome.zarr/0/c")
    (layer,), messages = source_layers(tmp_path / "cell.ome.zarr"), []
    levels = PyramidVolume(layer["data"], (40, 8, 8), on_error=messages.append)
    with pytest.raises(DataError, match=r"cell\.ome\.zarr/0.*chunk"):
        levels.get_encoded_subvolume("npz", np.array([0, 0, 0]), np.array([1, 9, 9]), "1,1,1")
    assert "cell.ome.zarr/0" in messages[0]
    with pytest.raises(DataError, match=r"cell\.ome\.zarr/0.*chunk"):
        layer["data"][0].dask[0].compute()


@pytest.mark.slow
def test_every_readable_source_can_be_viewed_and_exported(store, tmp_path):
    """A URL, an archive, and an array alone; with their coarser levels."""
    values = np.tile(store[1][:8], (1, 4, 4))
    write(tmp_path / "cell.ome.zarr", OutputImage(values, (40, 8, 8)), VolumeFormat.ome_zarr_old)
    archive = shutil.make_archive(str(tmp_path / "packed.ome.zarr"), "zip", tmp_path / "cell.ome.zarr")
    with served(partial(Files, directory=str(tmp_path))) as address:
        sources = {f"{address}/cell.ome.zarr": 4, archive: 4, str(tmp_path / "cell.ome.zarr/0"): 1}
        for number, (source, levels) in enumerate(sources.items()):
            (layer,) = source_layers(source)
            assert (len(layer["data"]), layer["scale"]) == (levels, (40, 8, 8))
            np.testing.assert_array_equal(layer["data"][0][7], values[7])
            result = CliRunner().invoke(app, ["export", source, str(tmp_path / f"{number}.tif")])
            assert result.exit_code == 0, result.output
            np.testing.assert_array_equal(tifffile.imread(tmp_path / f"{number}.tif"), values)


@pytest.mark.exhaustive
def test_visible_region_is_interpolated_first_and_then_restored(specimen, monkeypatch):
    monkeypatch.setattr("emdiffuse.viewing.levels.PREVIEW_TIMEOUT", 60)
    restored = emdiffuse.restore(specimen[:25:6, :96, :96], "vemdiffuse", voxel_size=(60, 10, 10))
    live = LiveVolume(LiveView(restored.volume), (10, 10, 10), ("nm",) * 3, (0, 0, 0))
    ask = ([8, 0, 0], [9, 96, 96], (1, 1, 1))
    try:
        first = live.part(*ask)
        box = (slice(8, 9), slice(0, 96), slice(0, 96))
        np.testing.assert_array_equal(first, restored.volume.preview("restored", box))
        while (live.part(*ask) != restored[8:9]).any():  # asked for again, or it is given up
            time.sleep(0.1)
        assert (first != restored[8:9]).any()
    finally:
        live.live.close()


class Endless:
    """A restoration of which no tile is ever done."""

    def __init__(self, shape):
        self.plan = SimpleNamespace(shape=shape, scale=1, grid=SimpleNamespace(z=ImageStack(shape[0])))
        self.source = SimpleNamespace(header=SimpleNamespace(array=np.ones(shape)))
        self.begun, self.given_up = [], []
        self.first_slice = threading.Event()

    def missing(self, box):
        return [box]

    def preview(self, name, box):
        if box[0].start == 0:
            self.first_slice.wait()
        return np.zeros([side.stop - side.start for side in box])

    def read(self, name, box, on_progress):
        self.begun.append(box)
        try:
            while True:
                on_progress(1)
                time.sleep(0.001)
        except WorkCancelled:
            self.given_up.append(box)
            raise


def test_centre_is_restored_first_and_hidden_regions_are_cancelled(monkeypatch):
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    monkeypatch.setattr("emdiffuse.viewing.live.REDRAW_SECONDS", 0.01)
    volume = Endless((9, 700, 700))
    live = LiveView(volume)
    for z in (2, 8):
        seen = (slice(z, z + 1), slice(0, 700), slice(0, 700))
        live.retain([seen])
        assert not live.request(seen, 10).any()
        while len(volume.begun) <= z // 8:
            time.sleep(0.001)
    middle = [slice(256, 512)] * 2
    assert volume.begun == [(slice(2, 3), *middle), (slice(8, 9), *middle)]
    assert volume.given_up == volume.begun[:1]
    assert live.request((slice(8, 9), slice(3, 500), slice(9, 600)), 0).sum() == 0, (
        "pictures stay as one moves"
    )
    assert live.request((slice(0, 1), slice(0, 5), slice(0, 5)), 0).sum() == 25, "measured voxels come first"
    volume.first_slice.set()
    live.close()
    assert volume.given_up == volume.begun


def test_viewer_url_is_local_and_has_a_secret(store):
    with browser("127.0.0.1", 0) as (viewer, address):
        show(viewer, store[0])
        assert viewer.state.dimensions.names == ("x", "y", "z"), "x points to the right"
        assert address.startswith("http://127.0.0.1:") and len(viewer.token) >= 32
        (volume,) = viewer.volume_manager.volumes
        port = address.split("/")[2]
        part = f"http://{port}/neuroglancer/npz/{{}}.{volume}/1,1,1/3,0,0/4,70,90"
        with urllib.request.urlopen(part.format(viewer.token), timeout=60) as answer:
            values = np.load(io.BytesIO(zlib.decompress(answer.read())))
        np.testing.assert_array_equal(values, store[1][3:4])
        for wrong in (part.format("0" * 40), f"http://{port}/v/{'0' * 40}/", f"http://{port}/"):
            with pytest.raises(urllib.error.HTTPError, match="404"):
                urllib.request.urlopen(wrong, timeout=60)
    with pytest.raises(OSError):
        urllib.request.urlopen(address, timeout=5)


@pytest.mark.parametrize("align", [pytest.param(False, marks=pytest.mark.exhaustive), True])
def test_raw_layer_of_a_live_view_has_no_estimates(specimen, tmp_path, align):
    values = specimen[:25:4, :48, :48].copy()
    values[4, 10:30, 10:30] = 1
    tifffile.imwrite(tmp_path / "a.tif", values)
    keys = {"voxel_size": (40, 10, 10), "without": [2], "damage_mask": values == 1, "align": align}
    restored = emdiffuse.restore(tmp_path / "a.tif", "linear", **keys)
    values[2] = 0
    np.testing.assert_array_equal(restored.measured[:], values)
    with browser("127.0.0.1", 0) as (viewer, _):
        show_restored(viewer, restored)
        shown = viewer.volume_manager.volumes.values()
        raw = next(each for each in shown if each.levels[0].shape == values.shape)
        np.testing.assert_array_equal(raw.part([0, 0, 0], values.shape, (1, 1, 1)), values)


def test_napari_gets_every_level_in_nanometres(store, monkeypatch):
    (layer,) = napari_layers(store[0])
    assert (layer["name"], layer["scale"], layer["contrast_limits"]) == ("cell", (40, 8, 8), (20.0, 230.0))
    np.testing.assert_array_equal(layer["data"][0][:2], store[1][:2])
    monkeypatch.setitem(sys.modules, "napari", None)  # as if it were not installed
    with pytest.raises(DataError, match=r"\[napari\]"):
        view_in_napari(store[0])
    monkeypatch.setattr("emdiffuse.viewing.find_spec", lambda name: None)  # as on Linux on ARM
    with pytest.raises(DataError, match="`--napari`"):
        view(store[0])


def test_folder_without_images_is_refused(tmp_path):
    with pytest.raises(StoreError, match=tmp_path.name):
        find_images(tmp_path)


@pytest.mark.slow
def test_view_prints_the_url_and_exits_cleanly(store):
    command = [sys.executable, "-u", "-m", "emdiffuse.cli", "view", str(store[0])]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    assert process.stdout is not None
    assert "Open this address" in process.stdout.readline()
    with urllib.request.urlopen(process.stdout.readline().strip(), timeout=60) as page:
        assert b"neuroglancer" in page.read().lower()
    process.send_signal(signal.SIGINT)
    _, messages = process.communicate(timeout=120)
    assert (process.returncode, messages) == (0, "")


@pytest.mark.slow
def test_view_reports_and_aligns_displaced_slices(specimen, tmp_path, monkeypatch):
    jumps = np.random.default_rng(0).integers(-12, 12, (11, 2)).tolist()
    values = np.stack([np.roll(one, jump, (0, 1)) for one, jump in zip(specimen[::6], jumps, strict=True)])
    tifffile.imwrite(tmp_path / "a.tif", values, photometric="minisblack")

    def interrupted():
        raise KeyboardInterrupt

    monkeypatch.setattr("emdiffuse.viewing.browser.wait", interrupted)
    options = ["view", str(tmp_path / "a.tif"), "--model", "vemdiffuse", "--factor", "6"]
    assert "are not aligned" in CliRunner().invoke(app, [*options, "--no-align"]).output
    assert "11 of 11 slices were moved" in CliRunner().invoke(app, options).output


def test_busy_port_gives_one_line_error():
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        with (
            pytest.raises(DataError, match=f"127.0.0.1:{port}"),
            browser("127.0.0.1", port),
        ):
            pass


def test_viewer_listens_only_on_loopback(monkeypatch):
    monkeypatch.setattr("neuroglancer.set_server_bind_address", lambda *given: pytest.fail("it was bound"))
    for port in (-1, 70000):
        with pytest.raises(DataError, match=f"--port.*{port}"), browser("localhost", port):
            pass
    for host in ("", "many", "0x10", "1,2,3,4", "\udcff"):
        with (
            pytest.raises(DataError, match="--host"),
            browser(host, 0),
        ):
            pass


def test_view_prints_its_address_and_the_command_that_writes_what_it_shows(tmp_path, monkeypatch):
    def interrupted():
        raise KeyboardInterrupt

    monkeypatch.setattr("emdiffuse.viewing.browser.wait", interrupted)
    monkeypatch.chdir(tmp_path)
    tifffile.imwrite("a.tif", np.arange(240, dtype=np.uint8).reshape(3, 8, 10), photometric="minisblack")
    printed = run("view", "a.tif", "--model", "linear", "--factor", 3, "--strength", 0)
    assert "http://127.0.0.1:" in printed and "thin slices are assumed" in printed
    assert "emdiffuse enhance a.tif --model linear --factor 3 --strength 0\n" in printed


def test_napari_shows_the_scan_and_hands_its_restoration_to_the_plugin(tmp_path, monkeypatch):
    napari, widget = Mock(), Mock()
    napari.Viewer().window.add_plugin_dock_widget.return_value = None, widget
    monkeypatch.setitem(sys.modules, "napari", napari)
    values = np.arange(240, dtype=np.uint8).reshape(3, 8, 10)
    tifffile.imwrite(tmp_path / "a.tif", values, photometric="minisblack")
    run("view", tmp_path / "a.tif", "--napari", "--model", "linear", "--factor", 3)

    scan = napari.Viewer().add_image.call_args.kwargs
    np.testing.assert_array_equal(scan["data"][0], values)
    _, restored = widget.show_restored.call_args.args
    assert scan["scale"] == (3, 1, 1) and restored.shape == (7, 8, 10) and napari.run.called
