"""The commands, the Python interface and the viewers on Windows."""

import _thread
import io
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
import zlib
from pathlib import Path

import exchange
import numpy as np
import pytest
import tifffile
from exchange import run
from learning import train_briefly

import emdiffuse
from emdiffuse.acquisition.samples import fast_scan, isotropic_volume
from emdiffuse.project.creation import adaptation
from emdiffuse.runtime import system


def hidden_files(folder="."):
    return [path.name for path in Path(folder).glob(".*")]


@pytest.mark.skipif(
    "EMDIFFUSE_EXCHANGE" not in os.environ, reason="needs the results of Linux: make test-windows"
)
def test_results_equal_those_of_linux():
    folder = Path(os.environ["EMDIFFUSE_EXCHANGE"])
    exchange.compute(folder / "windows")
    exchange.compare(folder / "windows", folder / "linux")
    assert not hidden_files(folder / "windows")
    texts = [path.read_bytes() for path in (folder / "windows").rglob("*.json")]
    assert texts and not any(b"\r" in text or b"\\\\" in text for text in texts)


def test_saved_file_equals_the_lazy_result(folder):
    restored = emdiffuse.restore("scan.tif")
    for name in ("µ 画像.tif", "µ 画像.ome.zarr") * 2:  # written, then replaced
        restored.save(name)
        np.testing.assert_array_equal(np.squeeze(emdiffuse.open(name)), np.squeeze(restored))
    assert not hidden_files()


def test_enhance_expands_wildcards_for_a_folder_of_results(folder):
    Path("scan 2.tif").write_bytes(Path("scan.tif").read_bytes())
    assert run("enhance scan*.tif --out cleaned") == 0
    assert sorted(path.name for path in Path("cleaned").iterdir()) == ["scan 2.tif", "scan.tif"]


def test_check_writes_its_verdict(folder):
    tifffile.imwrite("large.tif", fast_scan().values[:128, :128])
    assert run("check large.tif") == 0
    assert list(folder.glob("large*.png")) and not hidden_files()


def test_adapt_writes_a_model_at_the_longest_path_that_it_accepts(folder, capsys, monkeypatch):
    monkeypatch.setattr(system, "_has_path_limit", lambda: True)
    train_briefly(monkeypatch, steps=1)
    tifffile.imwrite("volume.tif", isotropic_volume().values[:25:6, :72, :36])
    command = "adapt volume.tif --model vemdiffuse --voxel-size 60,10,10 --out"
    longest = system.MAX_PATH_LENGTH - adaptation.NESTED_PATH_LENGTH - len("/.modèle.adapting")
    with tempfile.TemporaryDirectory() as name:  # whose path is shorter than that of the test's folder
        deep = Path(name, "d" * (longest - len(name) - 1))
        assert run(command, f"{deep}d/modèle") == 1
        (error,) = capsys.readouterr().err.splitlines()
        assert "enable long paths" in error
        assert run(command, deep / "modèle") == 0
        assert emdiffuse.restore("thick.tif", model=deep / "modèle", voxel_size=(60, 10, 10))[1].std() > 5
        assert not hidden_files(deep)


def test_init_writes_portable_paths_and_names_wsl(folder, capsys):
    assert run("init run --raw thick.tif --voxel-size 60,10,10 --model vemdiffuse --yes") == 0
    config = Path("run/config.yaml").read_bytes()
    assert b"../thick.tif" in config and "WSL" in capsys.readouterr().out


def test_doctor_prints_in_a_legacy_code_page(folder):
    """Also through a pipe, whose code page lacks the characters of the folder's name."""
    stream = io.TextIOWrapper(io.BytesIO(), "cp1252")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        assert run("doctor --folder", folder) == 0
    stream.seek(0)
    text = stream.read()
    assert re.search(r"\d+ cores, [1-9]\d* GiB", text) and "WSL" in text and r"Präparat \u8a66\u6599" in text


def test_view_serves_voxels_until_ctrl_c(folder, monkeypatch):
    printed, served = io.StringIO(), []
    monkeypatch.setattr(sys, "stdout", printed)

    def browse():
        while not (address := re.search(r"(http://\S+)/v/(\w+)/", printed.getvalue())):
            time.sleep(0.05)
        try:
            from neuroglancer import server

            (volume,) = server.global_server.viewers[address[2]].volume_manager.volumes
            url = f"{address[1]}/neuroglancer/npz/{address[2]}.{volume}/1,1,1/1,0,0/2,64,64"
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as response:
                served.append(np.load(io.BytesIO(zlib.decompress(response.read()))))
        finally:
            _thread.interrupt_main()

    threading.Thread(target=browse, daemon=True).start()
    assert run("view thick.tif --voxel-size 60,10,10") == 0
    np.testing.assert_array_equal(served[0][0], tifffile.imread("thick.tif")[1])


def test_napari_plugin_opens_restores_and_saves(folder):
    """In its own process, and with napari's model of a viewer, since Wine offers no OpenGL here."""
    assert run("export thick.tif thick.ome.zarr") == 0
    script = Path(__file__).with_name("napari_widget.py")
    with Path("napari.log").open("wb") as log:  # Wine's desktop would inherit a pipe, and keep it open
        done = subprocess.run([sys.executable, script], stdout=log, stderr=log, timeout=900)
    assert done.returncode == 0, Path("napari.log").read_text(encoding="utf-8", errors="replace")
    np.testing.assert_array_equal(tifffile.imread("saved.tif"), np.squeeze(emdiffuse.restore("scan.tif")))
