"""Faulty files are refused at once, with the actual reason in plain words."""

import contextlib
import errno
import http.server
import logging
import os
import re
import subprocess
import sys
import zipfile

import h5py
import mrcfile
import numpy as np
import programs
import pytest
import tifffile
import zarr
from microscope_files import n5, nrrd
from serving import Files, Quiet, served, served_folder

from emdiffuse.acquisition.acquire import acquire
from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers import open_source, reasons, web
from emdiffuse.runtime.errors import DataError, printable

VOLUME = np.random.default_rng(0).integers(1, 255, (4, 16, 16)).astype(np.uint8)
PNG, GZIP, UNKNOWN = b"\x89PNG", b"\x1f\x8b", b"\xfe\xfe"


def error_of(location):
    with pytest.raises(DataError) as caught:
        source = open_source(str(location))
        source.read(0, source.shape[0])
    text = str(caught.value)
    assert text.startswith(str(location)) and "\n" not in text and "may be truncated" not in text
    return text


@pytest.mark.each_value_once
@pytest.mark.parametrize("ending", ["tif", "mrc", "h5", "dm4", "czi", "nrrd", "npy", "am", "dat", "png"])
@pytest.mark.parametrize(
    ("content", "named"),
    [
        (b"", "empty"),
        (b"%PDF-1.4 and so on", "PDF"),
        (b"hello, this is a note\n" * 9, "text file"),
        (b"<!DOCTYPE html><html>404</html>" * 9, "web page"),
        (b"version https://git-lfs.github.com/spec/v1\noid sha256:00\n", "Git LFS"),
        (b"II\x97\x01\x20\x02\x22\x41" + bytes(900), "TIA"),
    ],
)
def test_error_names_type_of_non_image_file(tmp_path, ending, content, named):
    if ending == "czi":
        programs.require("pylibCZIrw")
    location = tmp_path / f"a.{ending}"
    location.write_bytes(content)
    assert named in error_of(location).removeprefix(str(location))


@pytest.mark.parametrize(
    "ending", ["tif", "mrc", "h5", "dm3", "dm4", "czi", "nrrd", "npy", "am", "dat", "png", "ser", "nii"]
)
def test_random_bytes_give_one_line_error(tmp_path, ending):
    if ending == "czi":
        programs.require("pylibCZIrw")
    location = tmp_path / f"a.{ending}"
    location.write_bytes(np.random.default_rng(3).integers(128, 255, 5000).astype(np.uint8).tobytes())
    assert "NoneType" not in error_of(location)


@pytest.mark.parametrize(
    ("content", "ending", "remedy"),
    [
        (b"\x93NUMPY" + bytes(900), "tif", ".npy"),
        (b"\x1f\x8b" + bytes(900), "tif", "unpack"),
        (b"\x89HDF\r\n\x1a\n" + bytes(900), "mat", ".h5"),
        (bytes(344) + b"n+1\0" + bytes(900), "tif", ".nii"),
        (bytes(344) + b"n+1\0" + bytes(900), "nii.gz", "rename it to 'a.nii'"),
        (b"\x93NUMPY" + bytes(900), "npy.bz2", "rename it to 'a.npy'"),
        (b"\x80" * 2000, "mrc.gz", "rename it to 'a.mrc'"),
        (bytes(128) + b"DICM" + bytes(900), "img", "DICOM"),
        (b"\x89PNG" + bytes(900), "png", "damaged"),
        (b"\x80" * 900, "xyz", "`raw`"),
    ],
)
def test_suggested_remedy_works(tmp_path, content, ending, remedy):
    (tmp_path / f"a.{ending}").write_bytes(content)
    assert remedy in error_of(tmp_path / f"a.{ending}").removeprefix(str(tmp_path))


def test_unsupported_archives_and_dtypes_are_refused(tmp_path):
    with zipfile.ZipFile(tmp_path / "a.zip", "w") as archive:
        archive.writestr("a.tif", b"II*\0")
    assert "ZIP archive" in error_of(tmp_path / "a.zip")
    with h5py.File(tmp_path / "a.h5", "w") as file:
        file["ctf"] = VOLUME.astype(np.complex64)
    assert "/ctf (4 x 16 x 16 complex64)" in error_of(tmp_path / "a.h5")
    location = n5(tmp_path, VOLUME, compression={"type": "lzo"})
    assert "lzo" in error_of(location)


def test_internal_error_keeps_its_traceback():
    with pytest.raises(NameError), reasons.read_errors("a.tif", "TIFF"):
        raise NameError("name 'x' is not defined")


def test_tiff_with_another_extension_is_read(tmp_path):
    tifffile.imwrite(tmp_path / "a.png", VOLUME, photometric="minisblack")
    assert open_source(str(tmp_path / "a.png")).shape == VOLUME.shape


def cut_mrc(path):
    with mrcfile.new(path, VOLUME.astype(np.int16)):
        pass
    path.write_bytes(path.read_bytes()[:-100])


def cut_hdf5(path):
    with h5py.File(path, "w") as file:
        file["raw"] = VOLUME
    path.write_bytes(path.read_bytes()[:-100])


def cut_tiff(path):
    tifffile.imwrite(path, VOLUME, photometric="minisblack")
    path.write_bytes(path.read_bytes()[:-100])


@pytest.mark.parametrize(("name", "write"), [("a.mrc", cut_mrc), ("a.h5", cut_hdf5), ("a.tif", cut_tiff)])
def test_truncation_is_reported_with_its_location(tmp_path, name, write):
    write(tmp_path / name)
    assert "truncated" in error_of(tmp_path / name)


def slices_mrc(path):
    with mrcfile.new(path, VOLUME.astype(np.uint16)):
        pass


def slices_npy(path):
    np.save(path, VOLUME.astype(np.uint16))


def slices_nrrd(path):
    nrrd(path, VOLUME.astype(np.uint16))


@pytest.mark.parametrize(
    ("name", "write"), [("a.mrc", slices_mrc), ("a.npy", slices_npy), ("a.nrrd", slices_nrrd)]
)
def test_complete_slices_of_an_interrupted_recording_can_be_kept(tmp_path, name, write):
    write(tmp_path / name)
    (tmp_path / name).write_bytes((tmp_path / name).read_bytes()[:-700])  # of slices of 512 bytes
    assert "`crop: {z: [0, 2]}`" in error_of(tmp_path / name)
    kept = open_source(str(tmp_path / name), reading=Reading(crop=Crop(z=(1, 2), y=(3, 9))))
    np.testing.assert_array_equal(kept.read(0, 1), VOLUME[1:2, 3:9])
    with pytest.raises(DataError, match=f"{name}: .*truncated"):
        open_source(str(tmp_path / name), reading=Reading(crop=Crop(z=(0, 3))))


def test_file_locked_by_another_program_is_reported(tmp_path):
    with h5py.File(tmp_path / "a.h5", "w") as file:
        file["raw"] = VOLUME
    code = (
        "import h5py, sys, time; f = h5py.File(sys.argv[1], 'a'); f['raw'][0] = 1; print('held', flush=True);"
        " time.sleep(60)"
    )
    holder = subprocess.Popen(
        [sys.executable, "-c", code, str(tmp_path / "a.h5")], stdout=subprocess.PIPE, text=True
    )
    try:
        holder.stdout.readline()
        assert "another program" in error_of(tmp_path / "a.h5")
    finally:
        holder.kill()
        holder.wait()


def test_refused_file_is_closed_at_once(tmp_path):
    """Otherwise HDF5 would keep reading the old contents and prevent writing to the file."""
    for _ in range(2):
        with h5py.File(tmp_path / "a.h5", "w") as file:
            file["a"] = file["b"] = VOLUME
        with contextlib.suppress(DataError):
            open_source(str(tmp_path / "a.h5"))


def test_missing_hdf5_filter_is_reported(tmp_path):
    unknown_filter = {"compression": 399, "allow_unknown_filter": True}  # HDF5 reserves this one for tests
    with h5py.File(tmp_path / "a.h5", "w") as file:
        dataset = file.create_dataset(
            "raw", VOLUME.shape, VOLUME.dtype, chunks=VOLUME.shape, **unknown_filter
        )
        dataset.id.write_direct_chunk((0, 0, 0), b"packed")
    assert "hdf5plugin" in error_of(tmp_path / "a.h5")


@pytest.mark.parametrize(
    ("error", "named"),
    [
        (PermissionError(13, "Permission denied"), "permissions"),
        (FileNotFoundError(2, "No such file"), "not exist"),
        (OSError(5, "Input/output error"), "Input/output error"),
        (OSError(116, "Stale file handle"), "Stale file handle"),
        (OSError("unable to lock file, errno = 11"), "another program"),
        (EOFError("Compressed file ended"), "truncated"),
        (KeyError(8), "format"),
        (ValueError("word " * 200), r"\((word )+…\)"),
    ],
)
def test_read_errors_state_their_cause(tmp_path, error, named):
    (tmp_path / "a.tif").write_bytes(b"\xff\xfe\x80" * 300)
    with (
        pytest.raises(DataError, match=rf"a\.tif: .*{named}"),
        reasons.read_errors(f"{tmp_path}/a.tif", "TIFF"),
    ):
        raise error


@pytest.mark.parametrize("number", [28, 122])
def test_full_disk_is_not_blamed_on_the_input(number):
    with pytest.raises(OSError, match="full"), reasons.read_errors("a.tif", "TIFF"):
        raise OSError(number, "full")


class Answering(http.server.BaseHTTPRequestHandler):
    """A server that forbids, fails or never answers, depending on the path."""

    server: Quiet

    def do_GET(self):
        if "silent" in self.path:
            self.server.ended.wait()
        self.send_response(403 if "forbidden" in self.path else 404)
        self.end_headers()

    do_HEAD = do_GET

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    with served(Answering) as address:
        yield address


@pytest.mark.parametrize("ending", [".zarr", ".n5", ""])
def test_http_errors_are_distinguished(server, ending, monkeypatch):
    assert "permissions" in error_of(f"{server}/forbidden{ending}")
    assert "forbidden" not in error_of(f"{server}/nowhere{ending}")
    monkeypatch.setattr(web, "TIMEOUT_SECONDS", 0.1)
    assert "no response" in error_of(f"{server}/silent{ending}")


READ = """
import sys
from emdiffuse.readers import open_source
open_source(sys.argv[1]).read(0, 4)
"""


@pytest.mark.slow
def test_server_stalling_during_a_read_is_reported(tmp_path):
    """In a separate process, as the timeout of a stalled transfer is read only once."""
    zarr.create_array(tmp_path / "a.zarr", data=VOLUME, chunks=VOLUME.shape)

    class Stalling(Files):
        silent = "/c/"

    with served_folder(tmp_path, Stalling) as address:
        ended = subprocess.run(
            [sys.executable, "-c", READ, f"{address}/a.zarr"],
            env={**os.environ, "TENSORSTORE_CURL_LOW_SPEED_TIME_SECONDS": "1"},
            capture_output=True,
            text=True,
            timeout=50,
        )
    assert "no response" in ended.stderr


GONE = """
import socket, sys
from http.server import HTTPServer, SimpleHTTPRequestHandler
from threading import Thread
from emdiffuse.readers import open_source

server = HTTPServer(("127.0.0.1", 0), SimpleHTTPRequestHandler)
Thread(target=server.serve_forever).start()
source = open_source(f"http://127.0.0.1:{server.server_port}/a.zarr")
server.shutdown()
server.server_close()
with socket.create_server(("127.0.0.1", server.server_port), backlog=0):
    waiting = [socket.socket() for _ in range(4)]  # they fill the queue of connections
    for one in waiting:
        one.setblocking(False)
        one.connect_ex(("127.0.0.1", server.server_port))
    source.read(0, 4)
"""


@pytest.mark.slow
def test_refused_connection_during_a_read_is_reported(tmp_path):
    zarr.create_array(tmp_path / "a.zarr", data=VOLUME, chunks=VOLUME.shape)
    environment = {**os.environ, "TENSORSTORE_CURL_CONNECT_TIMEOUT_SECONDS": "1"}
    ended = subprocess.run(
        [sys.executable, "-c", GONE],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert "no response" in ended.stderr


def test_unusual_file_name_is_read_and_reported(tmp_path):
    name = "-5deg {b} %s %d\nmodèle v1.2 切片.tif"
    tifffile.imwrite(tmp_path / name, VOLUME, photometric="minisblack")
    acquire(str(tmp_path / name), (50, 8, 8), tmp_path / "out.zarr", "a")
    (tmp_path / name).write_bytes(b"")
    with pytest.raises(DataError, match=re.escape(printable(name))):
        open_source(str(tmp_path / name))


def test_error_names_the_source_as_given(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    zarr.create_array("a.zarr", data=np.ones((2, 3, 4, 5), np.uint8))
    with pytest.raises(DataError, match=r"^a\.zarr: "):
        open_source("a.zarr")
    with pytest.raises(DataError, match=r"^raw: "):
        open_source("raw")


@pytest.mark.parametrize(
    ("name", "content", "format_name", "error", "start"),
    [
        ("a.tif", PNG, "TIFF", PermissionError(), "no permission"),
        ("a.tif", PNG, "TIFF", ValueError("Permission denied"), "no permission"),
        ("a.tif", PNG, "TIFF", BlockingIOError(), "another program"),
        ("a.tif", PNG, "TIFF", ValueError("Unable to lock file"), "another program"),
        ("a.tif", PNG, "TIFF", OSError(errno.EIO, "lost"), "the disk or the network failed (lost)"),
        ("a.tif", UNKNOWN, "TIFF", OSError("bad  tag."), "not a readable TIFF (bad tag)"),
        ("a.tif", UNKNOWN, "TIFF", ValueError("12"), "not a readable TIFF (its content does not follow"),
        ("a.tif", UNKNOWN, "TIFF", KeyError("tag"), "not a readable TIFF (its content does not follow"),
        ("a.tif", UNKNOWN, "TIFF", ValueError("truncated"), "it ends early"),
        ("a.mrc", PNG, "MRC file", EOFError(), "it ends early"),
        ("a.mrc", PNG, "MRC file", ValueError("truncated"), "this is a PNG image, not a readable MRC file"),
        ("a.xyz", UNKNOWN, "TIFF", ValueError("bad"), "its format is unknown"),
        ("a.xyz", UNKNOWN, "picture", ValueError("bad"), "not a readable picture"),
        ("a.png", PNG, "picture", ValueError("bad"), "this is a PNG image, but damaged"),
        ("a.mrc.gz", GZIP, "MRC file", ValueError("bad"), "this is a gzip archive, but damaged"),
        ("a.mrc", GZIP, "MRC file", ValueError("bad"), "this is a gzip archive, which cannot be read"),
        ("a.mrc", b"\x01a", "MRC file", ValueError("bad"), "not a readable MRC file"),
        ("a.DCM", UNKNOWN, "TIFF", ValueError("bad"), "this is a DICOM image"),
    ],
)
def test_cause_is_told_from_the_exception_and_the_content(tmp_path, name, content, format_name, error, start):
    (tmp_path / name).write_bytes(content)
    assert reasons.explain_error(error, format_name, tmp_path / name)[: len(start)] == start


@pytest.mark.parametrize("earlier", [1, 2])
def test_cropping_is_advised_only_if_it_leaves_a_stack(earlier):
    with pytest.raises(DataError) as refusal, reasons.advise_cropping_on_error(earlier):
        raise DataError("damaged")
    assert ("`crop: z=0:2`" in str(refusal.value), str(refusal.value) == "damaged") == (
        earlier == 2,
        earlier == 1,
    )


def test_hidden_warning_is_given_once_it_can_be_seen(caplog, tmp_path):
    for level in (logging.ERROR, logging.WARNING, logging.WARNING):
        caplog.set_level(level, "emdiffuse")
        reasons.warn_once("%s is odd", tmp_path)
    assert caplog.messages == [f"{tmp_path} is odd"]
