"""webknossos datasets: every way to open a layer gives the same voxels, as the dataset describes them."""

import json
import struct

import numpy as np
import pytest
from microscope_files import n5, wkw
from serving import served_folder
from zarr import create_array, create_group

from emdiffuse.config.reading import Reading
from emdiffuse.readers import open_source
from emdiffuse.readers.contents import Location
from emdiffuse.readers.formats import webknossos
from emdiffuse.runtime.errors import DataError

VOLUME = np.random.default_rng(0).integers(1, 255, (6, 12, 20)).astype(np.uint8)
CORNER = (2, 4, 8)


def dataset(folder, kind):
    """Write a dataset whose layer begins at CORNER of an array with other voxels around it."""
    padded = np.pad(VOLUME, [(n, 4) for n in CORNER], constant_values=7)
    order = {"c": 0, "x": 1, "y": 2, "z": 3}
    if kind == "wkw":
        location = wkw(folder, padded).rename(folder / "dataset.zarr")
    else:
        location = folder / "dataset.zarr"
        stored = padded.T[None]
        if kind == "n5":
            n5(location, stored.T, "color/1")  # whose axes are listed from the fastest
        else:
            version = 3 if kind == "zarr3" else 2
            create_group(location, zarr_format=version)
            create_array(location / "color/1", data=np.ascontiguousarray(stored), zarr_format=version)
    box = dict(zip(("depth", "height", "width"), VOLUME.shape, strict=True))
    layer = {
        "name": "color", "category": "color", "dataFormat": kind, "numChannels": 1,
        "boundingBox": {"topLeft": CORNER[::-1], **box},
        "mags": [{"mag": [1, 1, 1], "path": "./color/1", "axisOrder": order}],
    }  # fmt: skip
    properties = {"scale": {"factor": [8, 8, 40], "unit": "nanometer"}, "dataLayers": [layer]}
    (location / "datasource-properties.json").write_text(json.dumps(properties))
    return location


@pytest.mark.parametrize("kind", ["zarr", "zarr3", "n5", "wkw"])
@pytest.mark.parametrize("part", ["", "color", "color/1"])
def test_layer_is_the_same_by_every_path(tmp_path, kind, part):
    source = open_source(str(dataset(tmp_path, kind) / part))
    np.testing.assert_array_equal(source.read(0, source.shape[0]), VOLUME)
    assert source.voxel_size == (40, 8, 8)
    assert source.translation == pytest.approx(np.add(CORNER, 0.5) * (40, 8, 8)), "the centre of that voxel"


def test_remote_layer_equals_the_local_one(tmp_path):
    dataset(tmp_path, "zarr3")
    with served_folder(tmp_path) as url:
        for part in ("", "/color", "/color/1"):
            source = open_source(f"{url}/dataset.zarr{part}")
            np.testing.assert_array_equal(source.read(0, source.shape[0]), VOLUME)


def test_additional_axes_are_chosen(tmp_path):
    location = dataset(tmp_path, "zarr3")
    file = location / "datasource-properties.json"
    properties = json.loads(file.read_text())
    layer = properties["dataLayers"][0]
    layer["additionalAxes"] = [{"name": "t", "bounds": [0, 2], "index": 1}]
    layer["mags"][0] |= {"axisOrder": {"c": 0, "x": 4, "y": 3, "z": 2}, "path": "./moving/1"}
    file.write_text(json.dumps(properties))
    padded = np.pad(VOLUME, [(n, 4) for n in CORNER])
    create_array(location / "moving/1", data=np.stack([padded, padded + 1])[None])
    source = open_source(str(location), reading=Reading(timepoint=1))
    np.testing.assert_array_equal(source.read(0, source.shape[0]), VOLUME + 1)


def change_layer(location, **fields):
    file = location / "datasource-properties.json"
    properties = json.loads(file.read_text())
    properties["dataLayers"][0] |= fields
    file.write_text(json.dumps(properties))
    return location


def test_unreadable_description_in_between_is_skipped(tmp_path):
    location = wkw(tmp_path, VOLUME[:2, :2, :2])
    (location / "color/datasource-properties.json").write_text("{")
    path = str(location / "color/1")
    assert [image.name for image in webknossos.layers_at(Location(path, path, "zarr"))] == ["color"]


@pytest.mark.parametrize(("left", "shape"), [(-2, (5, 3, 2)), (2, (5, 3, 3)), (5, (5, 5, 5))])
def test_box_is_clipped_to_the_array_and_ignored_if_empty(tmp_path, left, shape):
    create_array(tmp_path / "color/1", shape=(5, 5, 5), dtype="u1")
    layer = {"name": "color", "dataFormat": "zarr3", "mags": [{"mag": 1}]}
    layer["boundingBox"] = {"topLeft": [left, 0, 0], "width": 4, "height": 3, "depth": 9}
    (tmp_path / "datasource-properties.json").write_text(json.dumps({"dataLayers": [layer]}))
    assert open_source(tmp_path, reading=Reading(missing_chunks="fill")).shape == shape


@pytest.mark.parametrize(
    ("fields", "reason"),
    [({"dataFormat": "TIFF"}, "stored as tiff, which"), ({"boundingBox": None}, "no bounding box")],
)
def test_layer_that_cannot_be_read_is_named(tmp_path, fields, reason):
    with pytest.raises(DataError, match=f"layer 'color' .*{reason}"):
        open_source(change_layer(wkw(tmp_path, VOLUME[:2, :2, :2]), **fields))


def test_header_states_sides_type_and_channels(tmp_path):
    file = tmp_path / "header.wkw"
    file.write_bytes(struct.pack("<3s5BQ", b"WKW", 1, 0x35, 3, 10, 24, 99))
    assert webknossos.read_header(file) == (32, 256, 3, np.dtype("<i8"), 3, 99)
    for magic, version, compression, kind in (
        (b"WKX", 1, 1, 1),
        (b"WKW", 2, 1, 1),
        (b"WKW", 1, 4, 1),
        (b"WKW", 1, 1, 0),
    ):
        file.write_bytes(struct.pack("<3s5BQ", magic, version, 0x35, compression, kind, 24, 99))
        with pytest.raises(DataError, match="unknown kind"):
            webknossos.read_header(file)


def test_cube_that_was_never_written_is_missing_and_a_short_one_refused(tmp_path):
    values = VOLUME[:4, :4, :16].astype(np.uint16)
    folder = wkw(tmp_path, values, packing=1) / "color/1"
    (folder / "z0/y0/x0.wkw").unlink()
    array, region = webknossos.WkwArray(str(folder), values.shape), np.s_[0, 1:4, 0:4, 2:16]
    assert (array.block, list(array.absent(region))) == ((1, 4, 4, 4), [np.s_[0:1, 0:4, 0:4, 0:8]])
    np.testing.assert_array_equal(array[region], (values * (np.arange(16) >= 8))[1:, :, 2:])
    cube = folder / "z0/y0/x1.wkw"
    cube.write_bytes(cube.read_bytes()[: 16 + 2 * 128 - 1])
    with pytest.raises(DataError, match=r"x1\.wkw: .*truncated"):
        array[region]


@pytest.mark.parametrize(
    ("mag", "folder"),
    [
        ({"mag": 2}, "color/2"),
        ({"resolution": [2, 2, 2]}, "color/2-2-2"),
        ({"mag": "2-2-2", "path": "./c/1"}, "c/1"),
    ],
)
def test_magnification_is_found_by_its_path_or_its_factors_and_has_larger_voxels(tmp_path, mag, folder):
    values = np.arange(6**3, dtype=np.uint8).reshape(6, 6, 6)
    create_array(tmp_path / folder, data=values)
    layer = {"name": "color", "dataFormat": "zarr3", "mags": [mag, {"mag": 1}]}
    layer["boundingBox"] = {"topLeft": [5, 2, 0], "width": 6, "height": 4, "depth": 12}
    properties = {"scale": [4, 6, 30], "dataLayers": [layer]}
    (tmp_path / "datasource-properties.json").write_text(json.dumps(properties))
    for source in (open_source(tmp_path, reading=Reading(level=1)), open_source(tmp_path / folder)):
        assert source.voxel_size == (2 * 30, 2 * 6, 2 * 4)
        # The box is halved, and rounded outwards.
        np.testing.assert_array_equal(source.read(0, 6), values[2:6, 1:3].T)
