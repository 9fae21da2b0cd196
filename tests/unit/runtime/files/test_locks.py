"""Locks if the file system supports them, else a warning; and nothing is left after termination."""

import errno
import fcntl
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from pathlib import Path

import h5py
import numpy as np
import psutil
import pytest
import tifffile

from emdiffuse.runtime.errors import InUseError
from emdiffuse.runtime.files import atomic, locks, moving
from emdiffuse.runtime.files.atomic import atomic_file, scratch_folder
from emdiffuse.runtime.files.manifest import write_manifest
from emdiffuse.writers import write
from emdiffuse.writers.output_image import OutputImage


@pytest.mark.parametrize("number", locks.LOCKS_UNSUPPORTED)
def test_unsupported_locks_give_a_warning(tmp_path, monkeypatch, caplog, number):
    def no_locks(held, operation):
        raise OSError(number, "No locks available")

    monkeypatch.setattr(fcntl, "flock", no_locks)
    monkeypatch.setattr(locks, "_warned_purposes", set())
    for text in ("one", "two"):
        with atomic.atomic_folder(tmp_path / "a") as work:
            (work / "0").mkdir()
            (work / "0/.zarray").write_text("{}")
            (work / "0/0").write_text(text)
            write_manifest(work, ["0"])
    assert (tmp_path / "a/0/0").read_text() == "two"
    assert caplog.text.count("No locks available") == 1


REFUSING_FLOCK = "#include <errno.h>\nint flock(int file, int operation) { errno = ERROR; return -1; }"
HDF5_LIFE = """
import h5py, numpy as np
import emdiffuse
from emdiffuse.writers import bands
from emdiffuse.writers.export import export_volume
from pathlib import Path

given = emdiffuse.open("given.h5")  # stays open while the export opens it again
export_volume("given.h5", Path("a.h5"))
with h5py.File("a.h5", "r+", locking=False) as file:
    file["labels"] = np.ones(given.shape, np.uint8)
bands.BAND_VOXELS = 100  # uncompressed, and resumable
export_volume("given.h5", Path("a.h5"))
"""


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("cc") or sys.platform != "linux", reason="needs Linux and cc")
def test_hdf5_is_read_written_and_replaced_where_locks_are_refused(tmp_path):
    flags = ["-shared", "-fPIC", f"-DERROR={errno.ENOLCK}", "-o", tmp_path / "locks.so", "-xc", "-"]
    subprocess.run(["cc", *flags], input=REFUSING_FLOCK, text=True, check=True)
    values = np.random.default_rng(0).integers(0, 255, (4, 16, 16), np.uint8)
    with h5py.File(tmp_path / "given.h5", "w") as file:
        file["raw"] = values
    environment = os.environ | {"LD_PRELOAD": str(tmp_path / "locks.so")}
    subprocess.run([sys.executable, "-c", HDF5_LIFE], cwd=tmp_path, env=environment, check=True)
    with h5py.File(tmp_path / "a.h5") as file:
        assert file["raw"].compression is None and file["labels"][:].all()
        np.testing.assert_array_equal(file["raw"], values)


def test_other_lock_errors_are_raised(tmp_path, monkeypatch):
    def broken(held, operation):
        raise OSError(errno.EIO, "Input/output error")

    monkeypatch.setattr(fcntl, "flock", broken)
    with pytest.raises(OSError, match="Input/output"), (tmp_path / "a").open("w") as held:
        locks.lock(held, "testing")


@pytest.mark.parametrize("error", [SystemExit, KeyboardInterrupt])
def test_sigterm_during_folder_removal_leaves_nothing(tmp_path, monkeypatch, error):
    unlink, requests = os.unlink, iter([error()])

    def interrupted(*arguments, **keywords):
        unlink(*arguments, **keywords)
        if request := next(requests, None):
            raise request

    with pytest.raises(error), atomic.scratch_folder(tmp_path / "a") as work:
        for number in range(3):
            (work / str(number)).write_text("")
        monkeypatch.setattr(os, "unlink", interrupted)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("output", "creation"), [(scratch_folder, "mkdir"), (atomic_file, "open")])
def test_signal_right_after_creation_leaves_nothing(output, creation, tmp_path, monkeypatch):
    create = getattr(os, creation)

    def interrupted(*arguments):
        create(*arguments)
        monkeypatch.undo()
        raise SystemExit

    monkeypatch.setattr(os, creation, interrupted)
    with pytest.raises(SystemExit), output(tmp_path / "out"):
        pass
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_sigterm_ends_a_conversion_without_a_store(tmp_path):
    raw = tmp_path / "raw"
    raw.mkdir()
    plane = np.random.default_rng(0).integers(0, 255, (512, 512)).astype(np.uint8)
    for z in range(300):
        tifffile.imwrite(raw / f"{z}.tif", np.roll(plane, z), compression="zlib")
    out = tmp_path / "out"
    out.mkdir()
    settings = {"source": str(raw), "voxel_size": {"z": 50, "y": 8, "x": 8}}
    command = [sys.executable, "-m", "emdiffuse.cli", "acquire", "a", str(out / "a.ome.zarr")]
    process = subprocess.Popen(
        [*command, "--settings", json.dumps(settings)], stderr=subprocess.PIPE, text=True
    )
    for _ in range(600):
        if any(out.iterdir()) or process.poll() is not None:
            break
        time.sleep(0.05)
    assert process.poll() is None, process.stderr.read()
    process.send_signal(signal.SIGTERM)
    _, stderr = process.communicate(timeout=60)
    assert process.returncode == 128 + signal.SIGTERM and "Traceback" not in stderr
    assert [path.name for path in out.iterdir()] in ([], [".a.ome.zarr.acquiring"])  # what a retry resumes


def test_lock_file_admits_one_holder_at_a_time(tmp_path):
    holders, counts = [], []

    def hold(_):
        with locks.lock_file(tmp_path / "lock", "testing", wait=True):
            holders.append(None)
            time.sleep(0.001)
            counts.append(len(holders))
            holders.pop()

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(hold, range(40)))
    assert counts == [1] * 40 and list(tmp_path.iterdir()) == []


def test_store_survives_a_kill_between_two_renamings(tmp_path):
    image = OutputImage(np.zeros((2, 8, 8), np.uint8), (8, 8, 8))
    write(tmp_path / "a.zarr", image)
    (tmp_path / "a.zarr/notes.txt").write_text("mine", encoding="utf-8")
    (tmp_path / "a.zarr").rename(tmp_path / ".a.zarr.previous")
    write(tmp_path / "a.zarr", image)
    assert (tmp_path / "a.zarr/notes.txt").exists() and len(list(tmp_path.iterdir())) == 1


@pytest.mark.parametrize("refusals", [2, 100])
def test_move_outlasts_a_virus_scanner_but_not_a_viewer(tmp_path, monkeypatch, refusals):
    replace, denied = os.replace, iter(range(refusals))

    def held(source, target):
        if target.name == "a.ome.tif" and next(denied, None) is not None:
            raise PermissionError(errno.EACCES, "Permission denied")
        replace(source, target)

    monkeypatch.setattr(os, "replace", held)
    monkeypatch.setattr(moving, "RETRY_DELAY_SECONDS", (0, 0, 0))
    with pytest.raises(InUseError, match=r"a\.ome\.tif") if refusals == 100 else nullcontext():
        write(tmp_path / "a.ome.tif", OutputImage(np.zeros((2, 8, 8), np.uint8)), keep=True)
    assert [path.name for path in tmp_path.iterdir()] == ["a-2.ome.tif" if refusals == 100 else "a.ome.tif"]


def test_lock_file_is_removed_where_open_files_cannot_be(tmp_path, monkeypatch):
    def unlink_if_closed(path, missing_ok=False):  # as Windows does
        if any(file.path == str(path) for file in psutil.Process().open_files()):
            raise PermissionError
        os.remove(path)  # noqa: PTH107

    monkeypatch.setattr(Path, "unlink", unlink_if_closed)
    with locks.lock_file(tmp_path / "lock", "testing"):
        assert (tmp_path / "lock").exists()
    assert not (tmp_path / "lock").exists()
