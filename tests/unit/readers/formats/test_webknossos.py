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
from emdiffuse.readers.contents import Axis, FileImage, Level, Location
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
    layer["mags"][0] |= {"axisOrder": {"c": 0, "x": 2, "y": 3, "z": 4}, "path": "./moving/1"}
    file.write_text(json.dumps(properties))
    padded = np.pad(VOLUME, [(n, 4) for n in CORNER])
    create_array(location / "moving/1", data=np.ascontiguousarray(np.stack([padded.T, padded.T + 1])[None]))
    source = open_source(str(location), reading=Reading(timepoint=1))
    np.testing.assert_array_equal(source.read(0, source.shape[0]), VOLUME + 1)


def change_layer(location, **fields):
    file = location / "datasource-properties.json"
    properties = json.loads(file.read_text())
    properties["dataLayers"][0] |= fields
    file.write_text(json.dumps(properties))
    return location


@pytest.mark.parametrize(
    ("dataset", "mag", "path"),
    [
        ("s3://a/b", {"mag": 2}, "s3://a/b/color/2"),
        ("s3://a/b", {"mag": "4-4-1"}, "s3://a/b/color/4-4-1"),
        ("s3://a/b", {}, "s3://a/b/color/1"),
        ("s3://a/b", {"path": "../c/1"}, "s3://a/c/1"),
        ("absent", {"resolution": [2, 2, 2]}, "absent/color/2-2-2"),
        ("absent", {"path": "gs://d/e/"}, "gs://d/e"),
    ],
)
def test_magnification_has_a_path_or_is_named_by_its_factors(dataset, mag, path):
    assert webknossos._magnification_path(dataset, {"name": "color"}, mag) == path


@pytest.mark.parametrize(
    ("path", "folders"), [("/a/b/c/d", ["/a/b/c", "/a/b"]), ("/a/b", ["/a"]), ("s3://a/b", ["s3://a"])]
)
def test_dataset_is_sought_in_two_folders_above(path, folders):
    assert list(webknossos._folders_above(path)) == folders


def test_folder_selects_a_layer_or_one_of_its_magnifications(monkeypatch):
    monkeypatch.setattr(webknossos, "_open_level", lambda dataset, properties, layer, mag: mag["mag"])
    layer = {"name": "cells", "category": "segmentation", "mags": [{"mag": 4}, {"mag": 1}, {"mag": 2}]}
    properties = {"dataLayers": [{"name": "color"}, layer]}
    for path, mags in (("cells", [1, 2, 4]), ("cells/2", [2])):
        image = webknossos._layer_at(f"s3://a/{path}", "s3://a", properties)
        assert ([level() for level in image.levels], image.labels, image.metadata) == (mags, True, properties)
    assert webknossos._layer_at("s3://a/other", "s3://a", properties) is None


def test_unreadable_description_in_between_is_skipped(tmp_path):
    location = wkw(tmp_path, VOLUME[:2, :2, :2])
    (location / "color/datasource-properties.json").write_text("{")
    path = str(location / "color/1")
    assert [image.name for image in webknossos.layers_at(Location(path, path, "zarr"))] == ["color"]


def test_magnification_has_rounded_bounds_and_larger_voxels():
    box = {"topLeft": [5, 8, 3], "width": 6, "height": 4, "depth": 2}
    assert webknossos._layer_bounds(box, [2, 4, 1]) == {"x": (2, 6), "y": (2, 3), "z": (3, 5)}
    axes = webknossos._with_voxel_size([Axis("c"), Axis("y"), Axis("x")], [4, 6, 30], [2, 3, 1])
    assert axes == [Axis("c"), Axis("y", 6, "nanometer", 3, factor=3), Axis("x", 4, "nanometer", 2, factor=2)]


@pytest.mark.parametrize(("left", "shape"), [(-2, (5, 3, 2)), (2, (5, 3, 3)), (5, (5, 5, 5))])
def test_box_is_clipped_to_the_array_and_ignored_if_empty(tmp_path, left, shape):
    create_array(tmp_path / "color/1", shape=(5, 5, 5), dtype="u1")
    layer = {"name": "color", "dataFormat": "zarr3", "mags": [{"mag": 1}]}
    layer["boundingBox"] = {"topLeft": [left, 0, 0], "width": 4, "height": 3, "depth": 9}
    (tmp_path / "datasource-properties.json").write_text(json.dumps({"dataLayers": [layer]}))
    assert open_source(tmp_path, reading=Reading(missing_chunks="fill")).shape == shape


def test_precomputed_layer_states_its_own_geometry(monkeypatch):
    level = Level(VOLUME, [])
    monkeypatch.setattr(webknossos.precomputed, "images", lambda location: [FileImage([lambda: level])])
    assert (
        webknossos._open_level("a", {}, {"name": "b", "dataFormat": "neuroglancerPrecomputed"}, {}) is level
    )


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
