"""HDF5, N5 and Zarr arrays have the size and position that their attributes state."""

import h5py
import numpy as np
import pytest
import zarr
from microscope_files import n5

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source

VALUES = np.arange(3 * 4 * 5, dtype=np.uint8).reshape(3, 4, 5)
SIZE = (40, 5, 4)
START = (400, 1200, 2400)


def saved(folder, container, attributes, values=VALUES):
    if container == "n5":
        return n5(folder, values, "a.n5/raw", **attributes)
    if container == "hdf5":
        with h5py.File(folder / "a.h5", "w") as file:
            file.create_dataset("raw", data=values).attrs.update(attributes)
        return f"{folder}/a.h5:/raw"
    group = zarr.open_group(folder / "a.zarr", mode="w", zarr_format=int(container[-1]))
    group.create_array("raw", data=values, attributes=attributes)
    return folder / "a.zarr/raw"


@pytest.fixture(params=["hdf5", "n5", "zarr2", "zarr3"])
def container(request):
    return request.param


def test_gunpowder_lists_the_axes_as_the_format_does(tmp_path, container):
    order = -1 if container == "n5" else 1
    source = open_source(saved(tmp_path, container, {"resolution": SIZE[::order], "offset": START[::order]}))
    assert (source.voxel_size, source.start) == (SIZE, START)


def test_offset_alone_is_a_position(tmp_path, container):
    source = open_source(saved(tmp_path, container, {"offset": START[:: -1 if container == "n5" else 1]}))
    assert (source.voxel_size, source.start) == (None, START)


@pytest.mark.parametrize(
    "names",
    [
        {"axis_names": ["c0^", "d0", "d1", "d2"], "units": [""] * 3},
        {"axis_names": ["c", "z", "y", "x"], "units": ["nm"] * 3, "types": ["channel", *["space"] * 3]},
    ],
)
def test_funlib_leaves_out_the_channels(tmp_path, container, names):
    attributes = {"voxel_size": SIZE, "offset": START, **names}
    path = saved(tmp_path, container, attributes, np.stack([0 * VALUES, VALUES]))
    source = open_source(path, reading=Reading(channel=1))
    np.testing.assert_array_equal(source.read(0, 3), VALUES)
    assert (source.voxel_size, source.start) == (SIZE, START)


def test_names_and_units_of_the_axes_are_followed(tmp_path, container):
    attributes = {
        "voxel_size": [4, 5, 0.04],
        "offset": [2400, 1200, 0.4],
        "axis_names": ["x", "y", "z"],
        "units": ["nm", "nm", "µm"],
    }
    source = open_source(saved(tmp_path, container, attributes, VALUES.T))
    np.testing.assert_array_equal(source.read(0, 3), VALUES)
    assert (source.voxel_size, source.start) == (SIZE, START)


@pytest.mark.parametrize(
    ("attributes", "side"),
    [
        ({"voxel_size": [0.2] * 3, "unit": "um"}, 200),
        ({"voxel_size": [0.2] * 3, "voxel_size_unit": "um"}, 200),
        ({"resolution": [8e-9] * 3, "unit": "m"}, 8),
        ({"resolution": [8] * 3, "unit": "counts"}, 8),
    ],
)
def test_stated_unit_of_length_is_followed(tmp_path, container, attributes, side):
    assert open_source(saved(tmp_path, container, attributes)).voxel_size == pytest.approx([side] * 3)


@pytest.mark.parametrize(
    "attributes",
    [
        {"resolution": [1024, 768]},
        {"voxel_size": [0.04, 0.008, 0.008], "offset": [1, 2, 3]},
        {"resolution": "high", "offset": 100},
    ],
    ids=["pixels of a camera", "another unit", "intensities"],
)
def test_numbers_that_mean_something_else_are_ignored(tmp_path, container, attributes):
    source = open_source(saved(tmp_path, container, attributes))
    assert (source.voxel_size, source.start) == (None, (0, 0, 0))
