"""An HDF5 file has the attributes that other programs read, and chunks that waste no room."""

import errno
import json
from dataclasses import replace
from unittest.mock import Mock

import h5py
import numpy as np
import pytest

from emdiffuse.stores.facts import DisplayHints
from emdiffuse.writers import bands, hdf5
from emdiffuse.writers.output_image import OutputImage

VALUES = np.random.default_rng(0).integers(1, 60000, (7, 9, 11), np.uint16)
IMAGE = OutputImage(VALUES, block=(1, 1, 1))


@pytest.fixture(autouse=True)
def _small_chunks(monkeypatch):
    monkeypatch.setattr(hdf5, "CHUNK_SHAPE", (5, 4, 3))


def test_attributes_state_axes_and_rounded_geometry(tmp_path):
    display = DisplayHints(frames=True, window=(1, 2))
    image = OutputImage(VALUES[:2], (None, 8, 57.0000001), (1.23456, 2, 3), display=display, history="made")
    hdf5.write_hdf5(tmp_path / "a.h5", image, tmp_path)
    with h5py.File(tmp_path / "a.h5") as file:
        data = file["raw"]
        attributes = {key: np.asarray(value).tolist() for key, value in data.attrs.items()}
        assert (data.chunks, data.compression, data.compression_opts, data.shuffle) == (
            (2, 4, 3),
            "gzip",
            1,
            True,
        )
    axes = json.loads(attributes.pop("axistags"))["axes"]
    assert axes[0] == {"key": "t", "typeFlags": 8, "resolution": 0, "description": ""}
    assert attributes == {
        "DIMENSION_LABELS": ["t", "y", "x"],
        "description": "made",
        "display_range": [1, 2],
        "element_size_um": [0.057, 0.008, 0.057],
        "offset": [1.235, 2, 3],
        "resolution": [57, 8, 57],
    }


@pytest.mark.parametrize(("band_bytes", "width"), [(3 * 4 * 11 * 2, 11), (10**6, 9)])
def test_bands_fill_evenly_deep_chunks(tmp_path, monkeypatch, band_bytes, width):
    monkeypatch.setattr(bands, "BAND_VOXELS", 500 if width == 9 else 1)
    monkeypatch.setattr(bands, "MAX_BAND_BYTES", band_bytes)
    hdf5.write_hdf5(tmp_path / "a.h5", replace(IMAGE, voxels=VALUES[..., :width]), tmp_path)
    with h5py.File(tmp_path / "a.h5") as file:
        data = file["raw"]
        assert (data.chunks, data.compression) == ((4, 4, 3), None)
        assert data.id.get_create_plist().get_fill_time() == h5py.h5d.FILL_TIME_NEVER
        assert h5py.h5o.get_info(data.id).ctime == 0, "a time would make equal outputs differ"
        np.testing.assert_array_equal(data[:], VALUES[..., :width])


def test_failing_disk_does_not_condemn_a_partial_file(tmp_path, monkeypatch):
    monkeypatch.setattr(hdf5, "open_hdf5", Mock(side_effect=OSError(errno.EIO, "I/O error")))
    with pytest.raises(OSError, match="I/O error"):
        hdf5._is_resumable(tmp_path / "a.h5")
