"""A file that another library has written is whole, and cut short as soon as it lacks its last byte."""

import struct

import h5py
import mrcfile
import numcodecs
import numpy as np
import pytest
import tifffile

from emdiffuse.runtime.files.truncation import is_shard_truncated, is_truncated

VALUES = np.random.default_rng(0).integers(1, 120, (3, 5, 7), np.uint8)
ABSENT = (2**64 - 1, 2**64 - 1)


def require_every_byte(file, lengths=()):
    content = file.read_bytes()
    assert not is_truncated(file)
    for length in (len(content) - 1, *lengths, 1, 0):
        file.write_bytes(content[:length])
        assert is_truncated(file), length


@pytest.mark.parametrize("dtype", ["i1", "i2", "f4", "u2", "f2"])
@pytest.mark.parametrize("extended_bytes", [0, 300])
def test_mrc_needs_its_headers_and_all_voxels(tmp_path, dtype, extended_bytes):
    with mrcfile.new(tmp_path / "a.mrc", VALUES.astype(dtype)) as file:
        file.set_extended_header(np.zeros(extended_bytes, "V1"))
    require_every_byte(tmp_path / "a.mrc", lengths=[1024, 1023, 50])


def test_mrc_of_an_unknown_mode_needs_only_its_header(tmp_path):
    (tmp_path / "a.mrc").write_bytes(struct.pack("<4i", 7, 5, 3, 101).ljust(1024, b"\0"))
    require_every_byte(tmp_path / "a.mrc")


@pytest.mark.parametrize("bytes_per_voxel", [1, 2])
def test_precomputed_chunk_needs_the_voxels_that_its_name_states(tmp_path, bytes_per_voxel):
    chunk = tmp_path / "64-71_32-37_8-11"
    chunk.write_bytes(VALUES.tobytes() * bytes_per_voxel)
    require_every_byte(chunk, lengths=[7 * 5, 7 * 3, 5 * 3])


def test_zarr_2_chunk_needs_the_length_that_blosc_states(tmp_path):
    chunk = tmp_path / "12"
    content = numcodecs.Blosc().encode(np.resize(VALUES, 5000))
    chunk.write_bytes(content)
    assert not is_truncated(chunk)
    for length in (len(content) - 1, 16, 0):
        chunk.write_bytes(content[:length])
        assert is_truncated(chunk), length


@pytest.mark.parametrize("bigtiff", [False, True])
def test_tiff_needs_the_strips_of_its_last_page(tmp_path, bigtiff):
    with tifffile.TiffWriter(tmp_path / "a.tif", bigtiff=bigtiff) as tif:
        for image in VALUES:
            tif.write(image, rowsperstrip=2, metadata=None)
    with tifffile.TiffFile(tmp_path / "a.tif") as tif:
        starts_of_pages = [page.offset for page in tif.pages]
    require_every_byte(tmp_path / "a.tif", lengths=starts_of_pages)


@pytest.mark.parametrize("slices", [1, 3])
def test_imagej_stack_with_one_page_needs_all_its_images(tmp_path, slices):
    tifffile.imwrite(
        tmp_path / "a.tif", VALUES[:slices], imagej=True, truncate=True, metadata={"axes": "ZYX"}
    )
    require_every_byte(tmp_path / "a.tif")


def test_imagej_picture_that_states_no_number_of_images_has_one(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", VALUES[0], description="ImageJ=1.54f\nunit=nm", metadata=None)
    require_every_byte(tmp_path / "a.tif")


def test_hdf5_is_cut_short_only_if_its_library_says_so(tmp_path):
    path = tmp_path / "a.h5"
    with h5py.File(path, "w") as file:
        file["raw"] = VALUES
    assert not is_truncated(path)
    path.write_bytes(path.read_bytes()[:-1])
    assert is_truncated(path)
    path.write_bytes(b"not HDF5")
    assert not is_truncated(path)


def test_file_of_another_format_is_whole_unless_it_is_empty(tmp_path):
    (tmp_path / "a.csv").write_bytes(b"1")
    assert not is_truncated(tmp_path / "a.csv")
    (tmp_path / "a.csv").write_bytes(b"")
    assert is_truncated(tmp_path / "a.csv")


@pytest.mark.parametrize(
    ("data_bytes", "entries", "is_whole"),
    [
        (10, [(0, 4), (4, 6)], True),
        (10, [ABSENT, (0, 10)], True),
        (0, [ABSENT, ABSENT], True),
        (10, [(0, 4), (4, 7)], False),
        (10, [(4, 7), (0, 4)], False),
        (10, [(0, 4), (4, 0)], False),
        (15, [ABSENT], False),
    ],
)
def test_shard_needs_an_index_of_chunks_that_lie_before_it(tmp_path, data_bytes, entries, is_whole):
    index = np.array(entries, "<u8").tobytes()
    (tmp_path / "0").write_bytes(bytes(data_bytes) + index + b"CRC!")
    assert is_shard_truncated(tmp_path / "0", chunks=2) != is_whole
