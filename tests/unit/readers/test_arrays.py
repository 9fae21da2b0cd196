"""Arrays in memory, and lazy ones, as sources."""

import sys
from types import SimpleNamespace

import numpy as np
import pytest
import zarr

import emdiffuse
from emdiffuse.config.reading import Reading
from emdiffuse.readers import arrays, open_array
from emdiffuse.readers.contents import Axis
from emdiffuse.runtime.errors import DataError

VALUES = np.arange(5 * 6 * 7, dtype=np.uint16).reshape(5, 6, 7)


class Coordinate(list):
    attrs = SimpleNamespace(get={"units": "um"}.get)


class Labelled:
    """What is needed of an xarray."""

    def __init__(self, data, dims, name=None, chunks=None, **coords):
        self.data, self.dims, self.name, self.chunks, self.coords = data, tuple(dims), name, chunks, coords
        self.shape, self.dtype = data.shape, data.dtype

    def __getitem__(self, index):
        return self.data[index]

    def copy(self, deep=False):
        return Labelled(self.data.copy() if deep else self.data, self.dims)


class Lazy:
    """What is needed of a dask array; its blocks are the boxes that `computed` looks up."""

    shape, dtype, dask = VALUES.shape, VALUES.dtype, None
    chunks = ((2, 3), (4, 2), (7,))

    def __init__(self):
        self.blocks = {
            (i, j, 0): (z, y) for i, z in enumerate(np.s_[0:2, 2:5]) for j, y in enumerate(np.s_[0:4, 4:6])
        }


@pytest.fixture
def computed(monkeypatch):
    boxes = []

    def compute(*blocks):
        boxes.extend(blocks)
        return [VALUES[box] for box in blocks]

    monkeypatch.setitem(sys.modules, "dask", SimpleNamespace(compute=compute))
    return boxes


def test_only_needed_blocks_are_computed_and_each_once(computed):
    blocks = arrays.DaskBlocks(Lazy())
    np.testing.assert_array_equal(blocks[np.s_[2:5, 1:4, 3]], VALUES[2:5, 1:4, 3])
    assert (blocks.chunks, computed) == ((3, 4, 7), [np.s_[2:5, 0:4]])
    np.testing.assert_array_equal(blocks[np.s_[1:4, 3:6, 2:5]], VALUES[1:4, 3:6, 2:5])
    assert len(computed) == 4


def test_names_and_coordinates_give_the_geometry():
    coordinates = {"t": Coordinate([0.5, 0.75, 1, 1.25, 1.5]), "x": Coordinate([2, 3, 4, 5, 6, 7])}
    source = arrays.ArraySource(Labelled(VALUES, "txy", "cells", **coordinates))
    assert (source.name, source.shape, source.voxel_size) == ("cells", (5, 7, 6), (250, None, 1000))
    assert (source.start, source.stored_axes, source.frames, source.flat) == (
        (500, 0, 2000),
        "zxy",
        True,
        False,
    )
    np.testing.assert_array_equal(source.read(1, 3), VALUES[1:3].swapaxes(1, 2))


def test_last_axis_of_three_or_four_must_be_named():
    for colours in (3, 4):
        with pytest.raises(DataError, match="colours of an image"):
            arrays.ArraySource(VALUES[..., :colours])
    source = arrays.ArraySource(VALUES[..., :3], reading=Reading(axes="yxc", channel=2))
    assert (source.shape, source.channel_count, source.flat, source.labels) == ((1, 5, 6), 3, True, False)
    assert arrays.ArraySource(Labelled(VALUES[..., :3], "zyx")).name == "the array"
    assert arrays.ArraySource(VALUES.astype(np.int32), labels=True).dtype == np.int32
    assert [arrays.ArraySource(part).shape for part in (VALUES[..., :5], VALUES[0, :, :3])] == [
        (5, 6, 5),
        (1, 6, 3),
    ]


@pytest.mark.parametrize(
    "names",
    [{"domain": SimpleNamespace(labels="xy")}, {"dims": [SimpleNamespace(label=name) for name in "xy"]}],
)
def test_axes_are_named_as_in_tensorstore_and_h5py(names):
    assert arrays.array_axes(SimpleNamespace(shape=(2, 3), data=None, **names)) == [Axis("x"), Axis("y")]


@pytest.mark.parametrize("voxel", [(0, 0, 0), (2, 3, 4), (4, 5, 6)])
def test_every_voxel_enters_the_fingerprint(voxel):
    changed = VALUES.copy()
    changed[voxel] += 1
    first, same, other = (arrays.ArraySource(values).metadata for values in (VALUES, VALUES.copy(), changed))
    assert first == same != other


def test_only_memory_that_may_change_is_copied(tmp_path):
    frozen = arrays.snapshot(VALUES)
    view = VALUES[1:]
    view.flags.writeable = False
    assert not frozen.flags.writeable
    for mutable in (VALUES, view):
        assert not np.shares_memory(arrays.snapshot(mutable), VALUES)
    assert not np.shares_memory(arrays.snapshot(Labelled(VALUES, "zyx")).data, VALUES)
    mapped = np.memmap(tmp_path / "a", mode="w+", shape=(2, 3))
    for safe in (frozen, mapped, Labelled(VALUES, "zyx", chunks=(1, 6, 7))):
        assert arrays.snapshot(safe) is safe


def test_other_objects_are_converted_or_refused():
    picture = SimpleNamespace(
        __array_interface__=VALUES.__array_interface__, shape=VALUES.shape, dtype="uint16"
    )
    np.testing.assert_array_equal(arrays.snapshot(picture), VALUES, strict=True)
    with pytest.raises(DataError, match="a list is neither a path nor an array"):
        arrays.snapshot([1, 2])


@pytest.mark.parametrize(
    ("depth", "choice", "flat"), [(1, {}, False), (2, {}, False), (2, {"axes": "cyx", "channel": 1}, True)]
)
def test_zarr_array_on_disk_is_opened_by_its_path(tmp_path, depth, choice, flat):
    array = zarr.create_array(tmp_path / "a.zarr", name="raw", data=VALUES[:depth])
    source = open_array(array, Reading(**choice))
    assert (source.files, source.flat) == ([tmp_path / "a.zarr/raw"], flat)


def test_zarr_array_in_memory_keeps_its_names_and_takes_the_options():
    array = zarr.create_array({}, data=VALUES, dimension_names=list("xcy"))
    source = open_array(array, Reading(channel=2, crop={"x": (1, 3)}))
    np.testing.assert_array_equal(source.plane(0), VALUES[1:3, 2].T)


@pytest.mark.parametrize(
    ("positions", "side"),
    [([7, 9, 11], 2000), ([7, 9, 12], None), ([7, 7, 7], None), ([9, 8, 7], None), ("abc", None)],
)
def test_coordinates_give_a_size_only_if_they_rise_evenly(positions, side):
    labelled = Labelled(VALUES[:3], "zyx", z=Coordinate(positions), x=Coordinate(range(7)))
    assert arrays.ArraySource(labelled).voxel_size == (side, None, 1000)


def test_lazy_result_can_be_the_input_of_another_restoration(specimen):
    first = emdiffuse.restore(specimen[:6:2, :32, :32], "linear", factor=2)
    chained, from_voxels = (emdiffuse.restore(data, "linear", factor=2) for data in (first, first[:]))
    np.testing.assert_array_equal(chained, from_voxels)
