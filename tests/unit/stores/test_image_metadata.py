"""The metadata of an image state its axes, its position and its display, and are checked on opening."""

import json
import shutil

import numpy as np
import pytest
from helpers import write_volume

from emdiffuse.runtime.errors import LostPartsError, StoreError
from emdiffuse.stores.array import create_array
from emdiffuse.stores.facts import DisplayHints, RestoredMetadata, VolumeMetadata
from emdiffuse.stores.metadata import read_metadata
from emdiffuse.stores.placement import GridStep, Placement, VoxelGrid
from emdiffuse.stores.volume import (
    convert_to_time_axis,
    multiscale,
    omero_metadata,
    open_volume,
    write_group,
    write_image_metadata,
)


@pytest.fixture
def image(tmp_path):
    create_array(tmp_path / "0", (2, 3, 4), np.uint8, chunk=(2, 3, 4))
    return tmp_path


def opened(path, size=(30, 0.5, 0.25), level="0", origin=(1, 2, 3), **changes):
    metadata = multiscale("a", size, [level], [(1, 1, 1)], origin) | changes
    ome = {"ome": {"multiscales": [metadata]}}
    (path / "zarr.json").write_text(json.dumps({"node_type": "group", "attributes": ome}))
    return open_volume(path)


def test_foreign_image_is_its_own_raw_data_at_the_sum_of_its_translations(image):
    volume = opened(image, coordinateTransformations=[{"type": "translation", "translation": [10, 20, 30]}])
    grid = VoxelGrid(shape=(2, 3, 4), voxel_size=(30, 0.5, 0.25), origin=(11, 22, 33))
    assert volume.placement == Placement(raw=grid) and volume.valid == np.s_[0:3, 0:4]
    assert volume.restoration == RestoredMetadata() and volume.is_tissue(np.s_[0:1, 0:1, 0:1])
    assert opened(image, origin=(1, np.inf, 3)).translation == (0, 0, 0)
    for name in ("made", "intensity"):
        with pytest.raises(StoreError):
            getattr(volume, name)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"size": (1, 0, 1)}, r"invalid voxel size \(1, 0, 1\)"),
        ({"size": (1, 1, np.inf)}, "invalid voxel size"),
        ({"level": "../0"}, "outside the store"),
        ({"level": "/0"}, "outside the store"),
        ({"level": "1"}, "no finished Zarr array"),
        ({"axes": [{"name": name} for name in "xyz"]}, "but are x, y, z"),
    ],
)
def test_image_with_unusable_metadata_is_refused(image, changes, message):
    with pytest.raises(StoreError, match=message):
        opened(image, **changes)


def test_own_image_keeps_its_origin_and_names_a_lost_level(image):
    write_image_metadata(image, "a", (4, 2, 2), RestoredMetadata(model="m"), origin=(1, 2, 3))
    volume = open_volume(image)
    assert (volume.translation, volume.restoration.model) == ((1, 2, 3), "m")
    shutil.rmtree(image / "0")
    with pytest.raises(LostPartsError, match=rf"^{image / '0'}/zarr\.json: this part"):
        open_volume(image)


def test_only_groups_with_a_provenance_have_a_backup(tmp_path):
    write_group(tmp_path / "plain", {"emdiffuse": {}})
    write_volume(tmp_path / "made", np.zeros((1, 2, 2), np.uint8), (1, 1, 1))
    assert list(tmp_path.glob("*/.zarr.json.kept")) == [tmp_path / "made/.zarr.json.kept"]
    assert read_metadata(tmp_path / "plain", "group")["zarr_format"] == 3


@pytest.mark.parametrize("attributes", [[], {"ome": {}, "emdiffuse": 1}])
def test_attributes_must_be_mappings(tmp_path, attributes):
    (tmp_path / "zarr.json").write_text(json.dumps({"node_type": "group", "attributes": attributes}))
    with pytest.raises(StoreError, match="not mappings"):
        read_metadata(tmp_path, "group")


@pytest.mark.parametrize(("interval", "unit", "step"), [(None, {}, 1), (0.2, {"unit": "second"}, 0.2)])
def test_frames_get_a_time_axis_that_starts_at_zero(interval, unit, step):
    image = multiscale("a", (40, 10, 5), ["1"], [(1, 2, 4)], (7, 8, 9))
    convert_to_time_axis(image, interval)
    assert image["axes"][0] == {"name": "t", "type": "time", **unit}
    assert image["datasets"][0]["coordinateTransformations"] == [
        {"type": "scale", "scale": [step, 20, 20]},
        {"type": "translation", "translation": [0, 13, 16.5]},
    ]


@pytest.mark.parametrize(
    ("dtype", "channel", "label", "limits"),
    [("int8", "SE", "SE", (-128, 127)), ("float32", None, "0", (3, 9))],
)
def test_display_window_lies_within_the_limits_of_the_type(dtype, channel, label, limits):
    assert omero_metadata(DisplayHints(), np.dtype(dtype)) == {}
    omero = omero_metadata(DisplayHints(window=(3, 9), channel=channel), np.dtype(dtype))["omero"]
    window = {"min": limits[0], "max": limits[1], "start": 3, "end": 9}
    assert omero["channels"] == [{"label": label, "color": "FFFFFF", "active": True, "window": window}]


def test_slices_count_as_aligned_after_any_alignment():
    crop = GridStep(shape=(2, 2, 2))
    placement = Placement(raw=VoxelGrid(shape=(3, 3, 3)), steps=[crop])
    cases = [{"placement": placement}, {"placement": placement.then(crop.but(alignment="a"))}]
    cases.append({"slices_moved": {"count": 1}})
    assert [VolumeMetadata(**case).slices_aligned for case in cases] == [False, True, True]


def test_message_names_the_file_of_its_slice():
    assert VolumeMetadata(slice_files=("a", "b", "c")).with_file_names("slice 1 is") == "slice 1 (b) is"
