"""The plugin in a real napari, on a virtual screen (Xvfb)."""

import os
import subprocess
import sys
from pathlib import Path

import mrcfile
import numpy as np
import pytest
import tifffile
from helpers import ROOT, write_volume
from npe2 import PluginManifest
from programs import require

from emdiffuse.config.extensions import FORMAT_BY_EXTENSION

NUMBER = 77 + os.getpid() % 1000


@pytest.fixture(scope="module")
def screen(tmp_path_factory):
    """The environment of a virtual screen; napari needs OpenGL, which Qt's offscreen platform lacks."""
    server = subprocess.Popen(
        [require("Xvfb"), f":{NUMBER}", "-screen", "0", "1600x1000x24"],
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    yield {
        "DISPLAY": f":{NUMBER}",
        "QT_QPA_PLATFORM": "xcb",
        "NAPARI_CONFIG": str(tmp_path_factory.mktemp("n") / "s.yaml"),
    }
    server.terminate()
    server.wait()


def test_plugin_manifest_is_valid():
    manifest = PluginManifest.from_file(ROOT / "emdiffuse/napari/napari.yaml")
    manifest.validate_imports()
    assert [widget.display_name for widget in manifest.contributions.widgets] == ["Restore"]
    (reader,) = manifest.contributions.readers
    assert {f"*{ending}" for ending in FORMAT_BY_EXTENSION} <= set(reader.filename_patterns)


def run_session(script, screen, *arguments):
    command = [sys.executable, Path(__file__).with_name(script), *arguments]
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, **screen}, timeout=600)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]


@pytest.mark.slow
def test_napari_restores_ordinary_volumes_as_the_command_does(screen, specimen, tmp_path):
    values = specimen[:25:6, :64, :80]
    mrcfile.write(tmp_path / "stack.mrc", values.astype(np.uint16), voxel_size=(100, 100, 600))
    metadata = {"axes": "ZYX", "spacing": 0.06, "unit": "um"}
    tifffile.imwrite(
        tmp_path / "calibrated.tif", values, imagej=True, resolution=(100, 100), metadata=metadata
    )
    tifffile.imwrite(tmp_path / "plain.tif", values, photometric="minisblack")
    run_session("napari_volumes.py", screen, tmp_path)


@pytest.mark.slow
def test_napari_restores_the_visible_region_and_saves_it(screen, small_model, specimen, tmp_path):
    """Open, restore, compare, save, cancel and make mistakes in a real viewer."""
    write_volume(tmp_path / "thick.ome.zarr", specimen[:25:6, :100, :84], (60, 10, 10))
    tifffile.imwrite(tmp_path / "scan.tif", specimen[:25:6, :100, :84], photometric="minisblack")
    run_session("napari_session.py", screen, tmp_path, small_model)
    saved, uncertainty = (tifffile.imread(tmp_path / f"saved{name}.tif") for name in ("", ".uncertainty"))
    assert saved.shape == uncertainty.shape == (25, 100, 84)
    np.testing.assert_array_equal(saved[::6], specimen[:25:6, :100, :84])
    picture = tifffile.imread(tmp_path / "screenshot.tif")
    assert picture.shape[0] > 500 and picture[..., :3].std() > 20, "something is drawn"
