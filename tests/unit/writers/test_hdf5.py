"""An HDF5 file has the attributes that other programs read, and no time that would make copies differ."""

import json

import h5py
import numpy as np
import pytest

from emdiffuse.stores.facts import DisplayHints
from emdiffuse.writers import bands, hdf5
from emdiffuse.writers.output_image import OutputImage

VALUES = np.random.default_rng(0).integers(1, 60000, (7, 9, 11), np.uint16)


def test_attributes_state_axes_and_rounded_geometry(tmp_path):
    display = DisplayHints(frames=True, window=(1, 2))
    image = OutputImage(VALUES[:2], (None, 8, 57.0000001), (1.23456, 2, 3), display=display, history="made")
    hdf5.write_hdf5(tmp_path / "a.h5", image, tmp_path)
    with h5py.File(tmp_path / "a.h5") as file:
        data = file["raw"]
        attributes = {key: np.asarray(value).tolist() for key, value in data.attrs.items()}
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


@pytest.mark.parametrize("band_voxels", [VALUES.size, 50])
def test_voxels_come_back_from_a_file_without_a_time(tmp_path, monkeypatch, band_voxels):
    monkeypatch.setattr(bands, "BAND_VOXELS", band_voxels)
    hdf5.write_hdf5(tmp_path / "a.h5", OutputImage(VALUES, block=(1, 1, 1)), tmp_path)
    with h5py.File(tmp_path / "a.h5") as file:
        assert h5py.h5o.get_info(file["raw"].id).ctime == 0
        np.testing.assert_array_equal(file["raw"][:], VALUES)
