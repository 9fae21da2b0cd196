"""The arrays, axes and missing chunks of HDF5 files, including Imaris, BigDataViewer and EMD."""

import json

import h5py
import numpy as np
import pytest

from emdiffuse.readers.contents import Axis, Location
from emdiffuse.readers.formats import emd, hdf5
from emdiffuse.readers.reasons import ReadFailure

VALUES = np.arange(2 * 3 * 4, dtype=np.uint8).reshape(2, 3, 4)
VELOX = "Data/Image/abc"


@pytest.fixture
def file(monkeypatch, tmp_path):
    """A file in memory, which stands in for any that is opened."""
    with h5py.File(tmp_path / "a.h5", "w", driver="core", backing_store=False) as file:
        monkeypatch.setattr(hdf5, "open_hdf5", lambda path: file)
        yield file


def images(file, inside=""):
    return hdf5.images(Location("a.h5", file.filename, "hdf5", inside))


def velox(file, metadata, values=VALUES):
    file[f"{VELOX}/Data"] = values
    file[f"{VELOX}/Metadata"] = np.frombuffer(json.dumps(metadata).encode() + b"\0", np.uint8)[:, None]
    return file[f"{VELOX}/Data"]


def test_planes_and_labels_beside_a_volume_are_auxiliary(file):
    file.update({"a": VALUES, "b": VALUES[0], "labels/c": VALUES, "row": [1, 2], "waves": VALUES * 1j})
    file["a"].attrs["placement"] = "{}"
    listed = [(image.name, image.summary, image.auxiliary, image.placement) for image in images(file)]
    assert listed == [
        ("a", "2 x 3 x 4 uint8", False, None),
        ("b", "3 x 4 uint8", True, None),
        ("labels/c", "2 x 3 x 4 uint8", True, None),
    ]
    file.attrs["program"] = "emdiffuse"
    assert [(image.address, image.placement) for image in images(file, "a")] == [
        (f"{file.filename}:/a", "{}")
    ]
    assert not images(file, "b")[0].auxiliary


@pytest.mark.parametrize(
    ("arrays", "reason"),
    [
        ({"Version": [1], "Data/Spectrum/a": VALUES}, "only spectra or tables"),
        ({f"{VELOX}/Data": VALUES * 1j, "Data/Image/b/Data": [1]}, "only Fourier transforms"),
        ({"a": VALUES * 1j, "b": h5py.Empty("u1")}, r"real numbers, but /a \(2 x 3 x 4 complex128\); export"),
    ],
)
def test_file_without_an_image_is_explained(file, arrays, reason):
    file.update(arrays)
    with pytest.raises(ReadFailure, match=reason):
        images(file)


@pytest.mark.parametrize("group", ["DataSetInfo", "DataSet", "t00000", "s00", "Version", "Data/Spectrum"])
def test_single_group_does_not_make_a_dialect(file, group):
    file.create_group(group)
    file["a"] = VALUES
    assert [image.name for image in images(file)] == ["a"]


@pytest.mark.parametrize(
    ("attributes", "geometry"),
    [
        ({"resolution": [30, 4, 5], "offset": [1, 2, 3]}, [(30, "nm", 1), (4, "nm", 2), (5, "nm", 3)]),
        ({"resolution": [9, 30, 4, 5], "units": "A"}, [(30, "A", 0), (4, "A", 0), (5, "A", 0)]),
        ({"element_size_um": 2, "resolution": 7, "units": "A", "offset": [500] * 3}, [(2, "um", 0.5)] * 3),
        (
            {"element_size_um": "none", "resolution": 7, "resolution_unit": "A", "offset": 5},
            [(7, "A", 0)] * 3,
        ),
        ({"resolution": "high"}, [(None, None, 0)] * 3),
    ],
)
def test_attributes_state_size_and_position(file, attributes, geometry):
    node = file.create_dataset("a", data=VALUES[None])
    node.attrs.update(attributes)
    assert [axis[1:4] for axis in images(file)[0].levels[0]().axes[1:]] == geometry


def test_size_applies_to_the_axes_that_are_not_named_as_channels(file):
    node = file.create_dataset("a", data=VALUES)
    node.attrs["resolution"] = [4, 5]
    node.dims[0].label, node.dims[2].label = "y", "x"
    assert [axis[:2] for axis in images(file)[0].levels[0]().axes] == [("y", 4), (None, None), ("x", 5)]


def test_chunks_that_were_never_written_are_missing(file):
    nodes = [file.create_dataset(name, (2, 6), "u1", chunks=(2, 2)) for name in "ab"]
    nodes[0][...], nodes[1][:, 2:4] = 1, 1
    stacked = hdf5.StackedDatasets(nodes, (2,))
    assert (stacked.chunks, stacked.fill) == ((1, 2, 2), False)
    assert list(stacked.absent(np.s_[0:2, 0:2, 0:6])) == [np.s_[1:2, 0:2, 0:2], np.s_[1:2, 0:2, 4:6]]
    contiguous = hdf5.Hdf5Array(file.create_dataset("c", (2, 6), "u1"))
    assert list(contiguous.absent(np.s_[0:1, 0:6])) == [np.s_[0:2, 0:6]]
    file["c"][0] = 1
    assert list(contiguous.absent(np.s_[0:1, 0:6])) == []
    contiguous.close()
    assert not file


def test_pixels_in_other_files_are_refused(file, tmp_path):
    file["a"] = VALUES
    for name, source in (("inner", "."), ("outer", "other.h5")):
        layout = h5py.VirtualLayout(VALUES.shape, VALUES.dtype)
        layout[...] = h5py.VirtualSource(source, "a", VALUES.shape)
        file.create_virtual_dataset(name, layout)
    file.create_dataset("bare", (2, 3), "u1", external=[(str(tmp_path / "other.raw"), 0, 6)])
    assert list(hdf5.Hdf5Array(file["inner"]).absent(np.s_[0:2, 0:3, 0:4])) == []
    for name in ("outer", "bare"):
        with pytest.raises(ReadFailure, match=r"another file \(.*other\."):
            hdf5.Hdf5Array(file[name])


def test_imaris_levels_span_the_stated_extent(file):
    extent = {
        "ExtMin0": 1,
        "ExtMax0": 9,
        "ExtMin1": 2,
        "ExtMax1": 11,
        "ExtMin2": -4,
        "ExtMax2": 6,
        "Unit": "nm",
    }
    file.create_group("DataSetInfo/Image").attrs.update({key: str(value) for key, value in extent.items()})
    for level, width in enumerate((4, 2)):
        group = file.create_group(f"DataSet/ResolutionLevel {level}/TimePoint 0/Channel 0")
        group["Data"], group.attrs["ImageSizeX"] = VALUES, np.array([str(width)], "S1")
    level = images(file)[0].levels[1]()
    assert level.axes[2:] == [
        Axis("z", 5, "nm", -1.5),
        Axis("y", 3, "nm", 3.5),
        Axis("x", 2, "nm", 2, factor=2),
    ]
    assert level.window == {"z": (0, 2), "y": (0, 3), "x": (0, 2)}


def test_bigdataviewer_takes_names_and_sizes_from_its_xml(file, tmp_path):
    sizes = "<voxelSize><unit>nm</unit><size>4 5 30</size></voxelSize>"
    setups = f"<ViewSetup><id>10</id><name>left</name>{sizes}</ViewSetup><ViewSetup/>"
    (tmp_path / "a.xml").write_text(f"<a>{setups}</a>")
    for setup in ("s00", "s10"):
        file.update({f"{setup}/resolutions": [[2, 4, 1]], f"t00000/{setup}/0/cells": VALUES})
    first, second = images(file)
    assert (first.name, second.name, second.summary) == ("s00", "left", "2 x 3 x 4 uint8")
    assert first.levels[0]().axes[1] == Axis("z", None, "")
    level = second.levels[0]()
    assert level.axes[1:] == [Axis("z", 30, "nm"), Axis("y", 5, "nm", factor=4), Axis("x", 4, "nm", factor=2)]
    assert level.array.dtype == np.uint8


@pytest.mark.parametrize(("offset", "top", "left"), [({}, 0, 0), ({"x": 7, "y": 8}, 8, 7)])
def test_velox_image_has_rows_columns_and_frames(file, offset, top, left):
    result = {"PixelSize": {"height": 5, "width": 4}, "Offset": offset}
    node = velox(file, {"BinaryResult": result, "Scan": {"FrameTime": 2}})
    assert emd.emd_axes(node) == [Axis("y", 5, "m", top), Axis("x", 4, "m", left), Axis("t", 2, "s")]


@pytest.mark.parametrize(
    ("result", "name"), [({}, "BF"), ({"DetectorIndex": 1}, "DF"), ({"Detector": "EDS"}, "EDS")]
)
def test_velox_image_is_named_after_its_detector_unless_it_is_displayed(file, result, name):
    detectors = {"Detector-0": {"DetectorName": "BF"}, "Detector-1": {"DetectorName": "DF"}}
    velox(file, {"BinaryResult": result, "Detectors": detectors})
    file["Displays/ImageDisplay/unnamed"] = [json.dumps({"dataPath": f"/{VELOX}", "data": "absent"})]
    assert [(image.name, image.channels) for image in images(file)] == [(name, [(name, None)])]
    file["series"] = [json.dumps({"dataPath": f"/{VELOX}"})]
    file["Displays/ImageDisplay/named"] = [json.dumps({"data": "series", "id": "Fe", "label": ""})]
    assert images(file)[0].name == "Fe"


@pytest.mark.parametrize(("first", "names"), [(1, ["x", "y", "z"]), (0, [None] * 3)])
def test_berkeley_axes_without_names_begin_with_x_only_in_the_older_dialect(file, first, names):
    file.attrs["emd_group_type"] = 1
    file.update({"data": VALUES, f"dim{first}": [3, 5], f"dim{first + 1}": [4], f"dim{first + 2}": ["a"]})
    file[f"dim{first}"].attrs["units"] = "[n_m]"
    axes = emd.emd_axes(file["data"])
    assert [axis.name for axis in axes] == names
    assert [axis[1:4] for axis in axes] == [(2, "nm", 3), (None, "", 4), (None, "", 0)]
    file[f"dim{first}"].attrs["name"] = "z"
    assert [axis.name for axis in emd.emd_axes(file["data"])] == ["z", None, None]
