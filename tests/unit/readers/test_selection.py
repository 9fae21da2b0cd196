"""The choice of an image, level and channel, and what the opened stack takes from them."""

import h5py
import numpy as np
import pytest

from emdiffuse.config.reading import Crop, Reading
from emdiffuse.readers import open_source
from emdiffuse.runtime.errors import DataError

VALUES = np.arange(2 * 3 * 4 * 6, dtype=np.uint8).reshape(2, 3, 4, 6)


def test_complete_slices_of_a_truncated_file_can_be_cropped(tmp_path, caplog):
    file = tmp_path / "a.npy"
    np.save(file, VALUES[0])
    file.write_bytes(file.read_bytes()[:-1])
    np.testing.assert_array_equal(open_source(file, reading=Reading(crop="z=0:2")).read(0, 2), VALUES[0, :2])
    assert "truncated after 2 of 3 slices" in caplog.text
    with pytest.raises(DataError, match=r"`crop: {z: \[0, 2\]}`$"):
        open_source(file)
    with pytest.raises(DataError, match=r"the 1 slices? .*`crop: {z: \[1, 2\], x: \[2, 5\]}`$"):
        open_source(file, reading=Reading(crop="z=1:3,x=2:5"))
    with pytest.raises(DataError, match=r"export it again$"):
        open_source(file, reading=Reading(axes="xyz"))


def save(file, **arrays):
    with h5py.File(file, "w") as stored:
        stored.update(arrays)
    return file


def test_plane_beside_a_volume_counts_only_if_it_is_chosen(tmp_path):
    file = save(tmp_path / "a.h5", overview=VALUES[0, 0], raw=VALUES[1])
    np.testing.assert_array_equal(open_source(file).read(0, 3), VALUES[1])
    assert open_source(file, reading=Reading(series="overview")).shape == (1, 4, 6)


def test_several_images_are_listed_but_not_without_end(tmp_path):
    file = save(tmp_path / "a.h5", **dict.fromkeys("bcdefghijklm", VALUES[0]))
    with pytest.raises(DataError, match=r"12 images.*3 x 4 x 6 uint8.* more\).*`series`.*a\.h5:/b$"):
        open_source(file)


def test_level_must_exist(tmp_path):
    with pytest.raises(DataError, match="`level` is 1, but there is only one"):
        open_source(save(tmp_path / "a.h5", raw=VALUES[0]), reading=Reading(level=1))


def test_missing_chunks_are_counted_from_the_corner_of_the_crop(tmp_path):
    with h5py.File(tmp_path / "a.h5", "w") as file:
        file.create_dataset("raw", (4, 6), "u1", chunks=(4, 2))[:, 2:4] = 1
    source = open_source(tmp_path / "a.h5", reading=Reading(crop=Crop(x=(3, 5)), missing_chunks="fill"))
    assert list(source.missing_chunks()) == [np.s_[0:1, 0:4, 1:2]]
