"""Wide stacks are written in bands: each block is read once, and an interrupted export resumes."""

import errno
import os
import threading
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import exhaustive
import h5py
import mrcfile
import numpy as np
import pytest
import tifffile
import xxhash
from hypothesis import given, settings
from hypothesis import strategies as st

import emdiffuse
from emdiffuse.readers.formats.tiff_transform import PixelTransform
from emdiffuse.runtime.errors import DataError, EmdiffuseError
from emdiffuse.runtime.files import manifest
from emdiffuse.runtime.files.manifest import Manifest
from emdiffuse.writers import bands, write
from emdiffuse.writers.export import export_volume
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.tiff_facts import TiffMetadata

VALUES = np.random.default_rng(0).integers(1, 250, (40, 150, 24), np.uint8)
IMAGE = OutputImage(VALUES, (8.0, 8.0, 8.0))
BANDS = 6
FILES = ["a.tif", "a.mrc", "a.h5"]


def read(path):
    if path.suffix == ".h5":
        with h5py.File(path) as file:
            return file["raw"][:]
    return mrcfile.read(path)[:, ::-1] if path.suffix == ".mrc" else tifffile.imread(path)


@pytest.fixture(autouse=True)
def small_bands(monkeypatch):
    monkeypatch.setattr(bands, "BAND_VOXELS", 1000)


def on_flush_of_a_band(monkeypatch, folder, action):
    """Stand in for the disk, and act whenever an unfinished output in a folder is flushed to it."""

    def fsync(descriptor):
        outputs = folder.glob(".*/*/store/output.*")
        if any(os.path.samestat(os.fstat(descriptor), output.stat()) for output in outputs):
            action()

    monkeypatch.setattr(os, "fsync", fsync)


@pytest.fixture
def written(monkeypatch, tmp_path):
    """Return the list of the bands that reach the disk; if it begins with an error, the fourth raises it."""
    log = []

    def flush_or_stop():
        if len(log) == 4 and isinstance(error := log[0], BaseException):
            log.clear()
            raise error
        log.append("band")

    on_flush_of_a_band(monkeypatch, tmp_path, flush_or_stop)
    monkeypatch.setenv("OMP_NUM_THREADS", "1")
    monkeypatch.setattr("emdiffuse.runtime.journal.GRACE_SECONDS", 0)
    return log


@settings(max_examples=20, derandomize=True, deadline=None)
@given(*[st.tuples(*[st.integers(1, 30)] * 3)] * 2)
def test_bands_cover_each_voxel_once_and_divide_no_block(shape, block):
    counts = np.zeros(shape, np.uint8)
    for band in bands.band_boxes(OutputImage(counts, block=block)):
        counts[band] += 1
        assert not any(side.start % size for side, size in zip(band, block, strict=True))
    assert (counts == 1).all()


@pytest.mark.parametrize("orientation", range(1, 9))
@pytest.mark.parametrize("name", ["a.tif", "slices"])
@pytest.mark.each_value_once
def test_turned_and_inverted_tiff_has_the_voxels(tmp_path, name, orientation):
    stored = TiffMetadata(tiff_transform=PixelTransform(inverted=True, orientation=orientation))
    write(tmp_path / name, replace(IMAGE, voxels=VALUES[:3], tiff_metadata=stored))
    np.testing.assert_array_equal(emdiffuse.open(tmp_path / name, odd_slices="keep")[:], VALUES[:3])


@pytest.mark.parametrize(
    ("name", "meanwhile"),
    [
        *((name, "nothing") for name in FILES),
        ("a.tif", "source"),
        ("a.ome.tif", "option"),
        ("a.h5", "purge"),
    ],
)
def test_interrupted_export_resumes_unless_something_has_changed(tmp_path, written, name, meanwhile):
    source, out = tmp_path / "a.ome.zarr", tmp_path / name
    write(source, IMAGE)
    written.append(KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt):
        export_volume(source, out, labels=False)
    assert not out.exists()
    expected = 255 - VALUES if meanwhile == "source" else VALUES
    if meanwhile == "source":
        write(source, replace(IMAGE, voxels=expected))
    elif meanwhile == "purge":
        next(tmp_path.glob(".*/*/store/output.*")).unlink()
    options = {"bits": 8, "span": (0, 510)} if meanwhile == "option" else {}
    export_volume(source, out, labels=False, **options)
    assert len(written) == (BANDS - 3 if meanwhile == "nothing" else BANDS)
    np.testing.assert_allclose(read(out), VALUES / 2 if options else expected, atol=0.5)
    assert name != "a.mrc" or mrcfile.validate(out)  # which compares the statistics in the header
    assert Manifest(out).first_changed_file() is None and {*tmp_path.iterdir()} == {source, out}


@pytest.mark.parametrize("name", FILES)
def test_export_that_is_stopped_after_its_checksum_writes_no_band_again(tmp_path, written, monkeypatch, name):
    def stop_before_the_output_appears(path, target, rename=Path.replace):
        if target == out:
            raise KeyboardInterrupt
        return rename(path, target)

    source, out = tmp_path / "a.ome.zarr", tmp_path / name
    write(source, IMAGE)
    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
        patched.setattr(Path, "replace", stop_before_the_output_appears)
        export_volume(source, out, labels=False)
    export_volume(source, out, labels=False)
    assert len(written) == BANDS and Manifest(out).first_changed_file() is None
    np.testing.assert_array_equal(read(out), VALUES)


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize(
    ("error", "kept"),
    [(OSError(errno.EIO, "I/O error"), 3), (OSError(errno.EDQUOT, "no quota"), 3), (DataError("NaN"), 0)],
)
@pytest.mark.each_value_once
def test_bands_are_kept_after_an_error_of_the_disk_but_not_of_the_data(tmp_path, written, name, error, kept):
    source, out = tmp_path / "a.ome.zarr", tmp_path / name
    write(source, IMAGE)
    written.append(error)
    with pytest.raises((OSError, EmdiffuseError)):
        export_volume(source, out, labels=False)
    assert any(tmp_path.glob(".*")) == bool(kept)
    export_volume(source, out, labels=False)
    assert len(written) == BANDS - kept
    np.testing.assert_array_equal(read(out), VALUES)


@pytest.mark.parametrize("name", FILES)
@pytest.mark.parametrize(
    "stop", [OSError(errno.EIO, "I/O error"), KeyboardInterrupt()], ids=["error", "kill"]
)
@pytest.mark.each_value_once
def test_recorded_band_is_written_again_if_the_disk_has_lost_some_of_it(tmp_path, written, name, stop):
    source, out = tmp_path / "a.ome.zarr", tmp_path / name
    write(source, IMAGE)
    written.append(stop)
    with pytest.raises((OSError, EmdiffuseError, KeyboardInterrupt)):
        export_volume(source, out, labels=False)
    (begun,) = tmp_path.glob(".*/*/store/output.*")
    lost = VALUES[1, 70, :8].astype(np.uint16 if name == "a.mrc" else np.uint8).tobytes()
    begun.write_bytes(begun.read_bytes().replace(lost, bytes(len(lost))))
    export_volume(source, out, labels=False)
    assert len(written) == BANDS - 3 + 1
    np.testing.assert_array_equal(read(out), VALUES)


def test_bands_are_kept_if_the_source_cannot_be_read_for_a_while(tmp_path, written, monkeypatch):
    def block_after_two():
        written.append("band")
        if len(written) == 2:
            shards.rename(tmp_path / "aside")
            shards.symlink_to(shards)  # the system cannot open a link to itself

    source, out = tmp_path / "a.ome.zarr", tmp_path / "a.tif"
    write(source, IMAGE)
    (shards,) = source.glob("**/0/c")
    on_flush_of_a_band(monkeypatch, tmp_path, block_after_two)
    with pytest.raises(DataError):
        export_volume(source, out, labels=False)
    shards.unlink()
    (tmp_path / "aside").rename(shards)
    export_volume(source, out, labels=False)
    assert len(written) == BANDS
    np.testing.assert_array_equal(read(out), VALUES)


@pytest.mark.parametrize("harm", ["labels", "garbage"])
def test_hdf5_starts_over_if_it_was_stopped_while_the_library_added_to_it(tmp_path, written, harm):
    source, out = tmp_path / "a.ome.zarr", tmp_path / "a.h5"
    write(source, IMAGE)
    written.append(KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt):
        export_volume(source, out, labels=False)
    (begun,) = tmp_path.glob(".*/*/store/output.h5")
    if harm == "garbage":
        begun.write_bytes(b"garbage")
    else:
        with h5py.File(begun, "r+") as file:
            file["labels"] = [1]
    export_volume(source, out, labels=False)
    with h5py.File(out) as file:
        assert list(file) == ["raw"]
    np.testing.assert_array_equal(read(out), VALUES)


@pytest.mark.parametrize("name", exhaustive.marked(FILES, 2))
def test_two_threads_write_bands_at_the_same_time(tmp_path, monkeypatch, name):
    source, meeting = tmp_path / "a.ome.zarr", threading.Barrier(2, timeout=60)
    write(source, IMAGE)
    monkeypatch.setenv("OMP_NUM_THREADS", "2")
    on_flush_of_a_band(monkeypatch, tmp_path, meeting.wait)
    monkeypatch.setattr(bands, "BAND_VOXELS", 32 * 150 * 24)  # two bands
    export_volume(source, tmp_path / name, labels=False)
    np.testing.assert_array_equal(read(tmp_path / name), VALUES)
    assert Manifest(tmp_path / name).first_changed_file() is None


@settings(max_examples=25 if exhaustive.enabled else 6, derandomize=True, deadline=None)
@given(
    shape=st.tuples(st.integers(1, 70), st.integers(40, 140), st.integers(40, 140)),
    block=st.tuples(*[st.integers(1, 100)] * 3),
    dtype=st.sampled_from(["u1", "<u2", ">i2", "f4"]),
    max_bytes=st.integers(1, 500_000),
)
def test_library_reads_the_chunks_that_were_written_without_it(
    tmp_path_factory, shape, block, dtype, max_bytes
):
    values = np.random.default_rng(0).integers(1, 250, shape).astype(dtype)
    path = tmp_path_factory.mktemp("chunks") / "a.h5"
    with patch.object(bands, "MAX_BAND_BYTES", max_bytes):
        write(path, OutputImage(values, block=block))
    np.testing.assert_array_equal(read(path), values)


def test_edit_of_an_uncompressed_hdf5_file_is_noticed(tmp_path):
    write(tmp_path / "a.h5", IMAGE)
    with h5py.File(tmp_path / "a.h5", "r+") as file:
        assert file["raw"].compression is None
        file["raw"][-1, -1, -1] = 255
    assert Manifest(tmp_path / "a.h5").first_changed_file()


@pytest.mark.parametrize("has_object_ids", [False, True], ids=["uncompressed", "compressed"])
def test_checksum_of_hdf5_is_that_of_the_chunks_as_the_library_reads_them(
    tmp_path, monkeypatch, has_object_ids
):
    """Earlier versions sealed their files with this checksum."""
    monkeypatch.setattr(manifest, "READ_BLOCK_BYTES", 10_000)
    values = np.random.default_rng(0).integers(1, 250, (33, 330, 330), np.uint8)  # an index of several nodes
    write(tmp_path / "a.h5", replace(IMAGE, voxels=values, has_object_ids=has_object_ids))
    checksum = xxhash.xxh3_64()
    with h5py.File(tmp_path / "a.h5") as file:
        data = file["raw"]
        for key in ("element_size_um", "resolution", "offset"):
            checksum.update(bytes(data.attrs[key]))
        for box in data.iter_chunks():
            checksum.update(data.id.read_direct_chunk([side.start for side in box])[1])
        assert checksum.hexdigest() in file.attrs["manifest"]


def test_band_of_a_wide_stack_fits_into_its_share_of_memory(monkeypatch):
    limit = 10 * VALUES[0].nbytes
    monkeypatch.setattr(bands, "BAND_VOXELS", VALUES.size)
    monkeypatch.setattr(bands, "MAX_BAND_BYTES", limit)
    assert max(VALUES[band].nbytes for band in bands.band_boxes(replace(IMAGE, block=(1, 1, 1)))) <= limit
