"""The images that the attributes of OME-Zarr groups describe."""

import json

import numpy as np
import pytest
from serving import served_folder
from zarr import create_array

from emdiffuse.readers.contents import Axis, Channel, Location
from emdiffuse.readers.formats import ome, zarr
from emdiffuse.readers.ome_images import StoredImage, declares_image, find_images
from emdiffuse.readers.reasons import ReadFailure
from emdiffuse.runtime.errors import DataError, StoreError

AXES = [{"name": "Y", "type": "space", "unit": "micrometer"}, "x"]
NAN = np.nan


def step(kind, values):
    return {"type": kind, kind: values}


def level(path, *steps):
    return {"path": path, "coordinateTransformations": list(steps)}


def multiscale(**fields):
    levels = [
        level("0", step("scale", [2, 3]), step("translation", [10, 20])),
        level("1", step("scale", [8, 1]), step("translation", [13, 19])),
    ]
    return {"axes": AXES, "datasets": levels} | fields


def write(folder, attributes):
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "zarr.json").write_text(json.dumps({"node_type": "group", "attributes": attributes}))


def test_transformations_of_the_image_follow_those_of_its_levels():
    outer = {"type": "sequence", "transformations": [step("scale", [2, 0]), step("translation", [1, 5])]}
    window = {"start": 3, "end": 9}
    attributes = {
        "multiscales": [multiscale(name="a", coordinateTransformations=[outer]), {"datasets": []}, "text"],
        "omero": {"channels": [{"label": 488, "window": window}, {"window": {"start": 3}}]},
        "emdiffuse": {"placement": "{}"},
    }
    axes = [[Axis("Y", 4, "micrometer", 21, "space", factor), Axis("x", 0, None, 5)] for factor in (1, 4)]
    channels = [Channel("488", (3, 9)), Channel()]
    assert ome.parse_multiscales(attributes) == [ome.OmeImage("a", ["0", "1"], axes, channels, False, "{}")]


@pytest.mark.parametrize(("version", "letters"), [("0.2", "tczyx"), ("0.3", "")])
def test_early_versions_have_five_fixed_axes(version, letters):
    image = multiscale(axes=None, version=version, metadata={"placement": "{}"})
    (parsed,) = ome.parse_multiscales({"ome": {"multiscales": [image]}, "image-label": {}})
    assert (parsed.axes[0], parsed.labels, parsed.placement) == (list(map(Axis, letters)), True, "{}")


@pytest.mark.parametrize(("output", "name"), [("b", "v"), ({"name": "b"}, "v"), ("other", "u")])
def test_axes_are_those_of_the_coordinate_system_of_a_level(output, name):
    systems = [{"name": "a", "axes": ["u"]}, {"name": "b", "axes": ["v"]}]
    first = level("0", step("scale", [2]) | {"output": output})
    image = {
        "coordinateSystems": systems,
        "datasets": [first],
        "coordinateTransformations": [step("scale", [7])],
    }
    assert ome.parse_multiscales({"multiscales": [image]})[0].axes == [[Axis(name, 2)]]


@pytest.mark.parametrize(
    ("transformation", "steps", "starts"),
    [
        ({"type": "identity"}, [1, 1], [0, 0]),
        (step("affine", [[2, 0, 5], [0, 0.5, 6]]), [2, 0.5], [5, 6]),
        (step("affine", [[2, 1, 5], [0, 3, 6]]), [NAN] * 2, [NAN] * 2),
        (step("affine", [[2, 0, 5], [0, -3, 6]]), [NAN] * 2, [NAN] * 2),
        (step("scale", [1, 2, 3]), [NAN] * 2, [NAN] * 2),
        (step("translation", [1, 2, 3]), [1, 1], [NAN] * 2),
        (step("translation", "file"), [1, 1], [NAN] * 2),
    ],
)
def test_only_scales_and_shifts_along_the_axes_are_understood(transformation, steps, starts):
    (image,) = ome.parse_multiscales({"multiscales": [multiscale(datasets=[level("0", transformation)])]})
    np.testing.assert_equal(
        [(axis.step, axis.start) for axis in image.axes[0]], list(zip(steps, starts, strict=True))
    )


def test_images_of_a_store_are_listed_with_the_restored_one_first(tmp_path):
    store, image = tmp_path / "a.ome.zarr", {"multiscales": [multiscale()]}
    facts = {"emdiffuse": {"intensity": {"low": 3, "high": 9}}}
    write(store, facts | {"multiscales": [multiscale(datasets=[level("restored/0")])]})
    for group in ("b/uncertainty", "restored"):
        write(store / group, image)
    write(store / "labels", image | {"image-label": {}})
    restored, uncertainty = find_images(store)
    geometry = ("0", "1"), (2000, 3), (10000, 20), ("nanometer", "pixel"), ((1, 1), (4, 1))
    assert restored == StoredImage("restored", "restored", *geometry, (3, 9), facts | image, ("y", "x"))
    assert (uncertainty.name, uncertainty.contrast) == ("b/uncertainty", None)
    assert (declares_image(store), declares_image(store / "b")) == (True, False)
    write(store, image)
    assert [image.name for image in find_images(store)] == ["restored", "a", "b/uncertainty"]


def test_store_without_an_image_or_its_axes_is_refused(tmp_path):
    with pytest.raises(StoreError, match="no OME-Zarr image"):
        find_images(tmp_path)
    write(tmp_path, {"multiscales": [multiscale(axes=None, datasets=[level("0")])]})
    with pytest.raises(DataError, match="the axes have no names"):
        find_images(tmp_path)


@pytest.mark.parametrize(("series", "name"), [({"series": ["7"]}, "7"), ({}, "0")])
def test_remote_group_is_read_only_if_it_names_its_images(tmp_path, series, name):
    groups = {"": {"bioformats2raw.layout": 3}, "OME": series, "b": {}, name: {"multiscales": [multiscale()]}}
    for path, attributes in groups.items():
        write(tmp_path / "a.zarr" / path, {"ome": attributes})
    with served_folder(tmp_path) as address:
        url = f"{address}/a.zarr"
        assert [image.address for image in zarr.images(Location(url, url, "zarr"))] == [f"{url}/{name}"]
        with pytest.raises(ReadFailure, match="name the array in it"):
            zarr.images(Location(url, url, "zarr", "b"))


@pytest.mark.parametrize(
    ("name", "facts", "auxiliary"),
    [("restored", {"emdiffuse": {}}, True), ("raw", {"emdiffuse": {}}, False), ("restored", {}, False)],
)
def test_other_images_of_a_restoration_are_auxiliary(tmp_path, name, facts, auxiliary):
    write(tmp_path, facts | {"multiscales": [multiscale(name=name), multiscale(name="other")]})
    images = zarr.images(Location("a.zarr", str(tmp_path), "zarr"))
    assert [(image.name, image.auxiliary) for image in images] == [(name, False), ("other", auxiliary)]


def test_level_that_is_opened_alone_has_the_metadata_of_its_image(tmp_path):
    attributes = {"multiscales": [multiscale()], "image-label": {}, "omero": {"channels": [{"label": "SE"}]}}
    attributes["emdiffuse"] = {"placement": "{}"}
    write(tmp_path, attributes)
    for name in ("1", "other"):
        create_array(tmp_path / name, shape=(4, 6), dtype="u1")
    (part,), (other,) = (zarr.images(Location("a", str(tmp_path / name), "zarr")) for name in ("1", "other"))
    (whole,) = zarr.images(Location("a", str(tmp_path), "zarr"))
    for image in (part, whole):
        assert (image.channels, image.labels, image.placement) == ([Channel("SE")], True, "{}")
    assert (other.channels, other.labels) == ((), False)
