"""Paths, open files, kills and second processes on Windows."""

import _winapi
import os
import shutil
import subprocess
import sys
import threading
import uuid
from pathlib import Path

import numpy as np
import pytest
import tifffile
import torch
from exchange import run

import emdiffuse
from emdiffuse.acquisition.samples import fast_scan
from emdiffuse.enhance import one_file
from emdiffuse.runtime import system
from emdiffuse.runtime.files import moving
from emdiffuse.runtime.files.locks import lock
from emdiffuse.runtime.progress import logger


@pytest.fixture(autouse=True)
def _stored_work(monkeypatch):
    """Give the small test image a work folder, as a large one has."""
    monkeypatch.setattr(one_file, "MAX_PIXELS_IN_MEMORY", 0)


@pytest.fixture
def calls():
    """A list that grows with each call of a layer of a network."""
    layers = []
    with torch.nn.modules.module.register_module_forward_pre_hook(lambda *_: layers.append(None)):
        yield layers


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(moving, "RETRY_DELAY_SECONDS", (0.01,))


def test_sources_may_have_drive_letters_and_backslashes(folder):
    volume = tifffile.imread("thick.tif")
    Path("slices").mkdir()
    for z, plane in enumerate(volume):
        tifffile.imwrite(f"slices/s{z}.tif", plane)
    assert run("export thick.tif a.h5") == run("export thick.tif a.ome.zarr") == 0
    shutil.make_archive("a", "zip", ".", "a.ome.zarr")
    inner = ("a.h5:/raw", r"a.h5:\raw", r"a.h5\raw", "a.ome.zarr\\", r"a.ome.zarr\0", r"a.zip\a.ome.zarr")
    for name in (*inner, "slices\\", r"slices\*.tif", r"slices\s{z}.tif"):
        for source in (f"{folder}\\{name}", f".\\{name}"):
            np.testing.assert_array_equal(emdiffuse.open(source), volume, source)
    np.testing.assert_array_equal(emdiffuse.open((folder / "thick.tif").as_uri()), volume)
    assert run(r"export slices\*.tif stack.tif") == 0, "a pattern is one stack"


@pytest.mark.skipif(
    "EMDIFFUSE_SHARE" not in os.environ, reason="set it to a folder such as \\\\server\\share"
)
def test_enhance_reads_and_writes_on_a_share(folder):
    share = Path(os.environ["EMDIFFUSE_SHARE"], f"emdiffuse-{uuid.uuid4().hex}")
    # This comes first, because importing PyTorch keeps the frames of its callers, and so their open files.
    expected = np.squeeze(emdiffuse.restore("scan.tif"))
    shutil.copytree(folder, share)
    try:
        assert run("enhance", share / "scan.tif", share / "clean.ome.zarr") == 0
        restored = emdiffuse.open(share / "clean.ome.zarr")
        np.testing.assert_array_equal(np.squeeze(restored), expected)
        assert emdiffuse.open(share / "sca?.tif").shape[-1] == 64
    finally:
        shutil.rmtree(share)


def test_long_paths_work_or_are_refused_before_the_work(folder, capsys, calls, monkeypatch):
    monkeypatch.setattr(system, "_has_path_limit", lambda: True)
    deep, too_deep = (folder / ("d" * (length - len(str(folder)) - 1)) for length in (138, 200))
    assert run("enhance scan.tif", too_deep / "clean.tif") == 1
    assert "enable long paths" in capsys.readouterr().err and not calls
    for name in ("n" * 110 + ".tif", "n" * 60 + ".ome.zarr"):
        assert run("enhance scan.tif", deep / name) == 0
    assert len(list(deep.iterdir())) == 2


@pytest.mark.parametrize(("output", "file"), [("a.tif", "a.tif"), ("a.ome.zarr", "a.ome.zarr/zarr.json")])
def test_open_result_gets_one_sentence_and_the_work_is_kept(folder, capsys, calls, impatient, output, file):
    assert run("export scan.tif", output) == 0
    with Path(file).open("rb"):
        capsys.readouterr()
        assert run("enhance --overwrite scan.tif", output) == 1
        error = capsys.readouterr().err.splitlines()[-1]
        assert error.startswith(f"error: {output}: ") and "open in another program" in error
        assert run("export --overwrite thick.tif", output) == 1
    np.testing.assert_array_equal(np.squeeze(emdiffuse.open(output)), tifffile.imread("scan.tif"))
    assert emdiffuse.open(output.replace("a", "a-2", 1)).shape == (3, 64, 64)
    calls.clear()
    assert run("enhance --overwrite scan.tif", output) == 0
    assert not calls and not list(folder.glob(".*"))


def test_export_waits_for_a_virus_scanner(folder):
    assert run("export scan.tif a.tif") == 0
    scanner = threading.Timer(0.5, Path("a.tif").open("rb").close)  # noqa: SIM115
    scanner.start()
    assert run("export --overwrite thick.tif a.tif") == 0
    assert tifffile.imread("a.tif").shape == (3, 64, 64)


def test_folder_is_removed_once_a_reader_closes_its_deleted_file(folder):
    """TensorStore's threads and virus scanners open files in a way that lets others delete them."""
    assert run("export scan.tif a.ome.zarr") == 0
    share_everything, open_existing = 7, 3
    file = _winapi.CreateFile(
        "a.ome.zarr/zarr.json", _winapi.GENERIC_READ, share_everything, 0, open_existing, 0, 0
    )
    threading.Timer(0.5, _winapi.CloseHandle, [file]).start()
    moving.remove(Path("a.ome.zarr"))
    assert not Path("a.ome.zarr").exists()


def test_second_process_waits_and_resumes_after_a_kill(folder, calls, monkeypatch):
    image = fast_scan().values
    tifffile.imwrite("wide.tif", np.tile(image[..., :32, :128], 12))
    command = "enhance wide.tif clean.tif --tile 128"
    script = Path(__file__).with_name("stalling.py")

    def kill_soon_if_waiting(record):
        if "another process is restoring" in record.getMessage():
            threading.Timer(1, first.kill).start()
        return True

    with subprocess.Popen([sys.executable, script, *command.split()], stdout=subprocess.PIPE) as first:
        try:
            assert first.stdout.readline().strip() == b"stalled" and not Path("clean.tif").exists()
            monkeypatch.setattr(logger, "filters", [kill_soon_if_waiting])
            assert run(command) == 0
            assert first.poll() is not None
        finally:
            first.kill()
    resumed = len(calls)
    assert run(command.replace("clean", "whole")) == 0
    assert 0 < resumed < len(calls) - resumed and not list(folder.glob(".*"))
    np.testing.assert_array_equal(tifffile.imread("clean.tif"), tifffile.imread("whole.tif"))


def test_watch_releases_its_inputs_and_admits_no_second_watch(folder, capsys, calls, impatient):
    Path("in").mkdir()
    shutil.copy("scan.tif", "in/µ.tif")
    Path("in/cut.tif").write_bytes(Path("scan.tif").read_bytes()[:900])
    command = "watch in --out out --once --settle 0 --patience 0"
    assert run(command) == 0
    assert Path("out/µ.tif").exists() and Path("out/failed/cut.tif.txt").exists()
    Path("in/cut.tif").unlink()
    Path("in/µ.tif").unlink()
    tifffile.imwrite("in/µ.tif", tifffile.imread("scan.tif")[:48])
    with Path("out/µ.tif").open("rb"):
        assert run(command) == 1
    calls.clear()
    assert run(command) == 0
    assert tifffile.imread("out/µ.tif").shape == (48, 64) and not calls
    with Path("out/.emdiffuse-watch").open("ab") as other:
        lock(other, "watching")
        assert run(command) == 1
    assert "another watch writes here" in capsys.readouterr().err
