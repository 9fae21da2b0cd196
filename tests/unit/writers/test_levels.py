"""Formats with several levels get the right voxels and the right geometry in each."""

import json
from dataclasses import replace

import numpy as np
import pytest
import zarr

from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.facts import DisplayHints
from emdiffuse.writers import precomputed
from emdiffuse.writers.levels import write_levels
from emdiffuse.writers.output_image import OutputImage
from emdiffuse.writers.zarr import write_old_zarr, write_zarr

RAMP = np.broadcast_to(np.arange(132, dtype=np.float32), (2, 2, 132))
IMAGE = OutputImage(RAMP, (8, 8, 8))
BLANK = OutputImage(np.zeros((1, 2, 3), np.uint16), (None, 8, 4))


def levels_of(image, offset=(0, 0, 0)):
    def create(number, source, scale):
        levels.append(np.zeros(source.shape, source.dtype))
        return levels[number]

    levels = []
    return write_levels(image, create, "out", offset), levels


@pytest.mark.parametrize(
    ("fields", "depth_factor"),
    [
        ({}, 2),
        ({"voxel_size": (None,) * 3}, 2),
        ({"volume": False}, 1),
        ({"display": DisplayHints(frames=True)}, 1),
    ],
)
def test_only_slices_of_a_volume_are_averaged(fields, depth_factor):
    scales, levels = levels_of(replace(IMAGE, **fields))
    assert scales == [(1, 1, 1), (depth_factor, 2, 2), (depth_factor, 2, 4)]
    np.testing.assert_array_equal(levels[2][0, 0], np.arange(33) * 4 + 1.5)


def test_labels_are_subsampled_on_the_global_grid():
    _, levels = levels_of(replace(IMAGE, has_object_ids=True), (0, 0, 3))
    assert [level[0, 0, :3].tolist() for level in levels] == [[0, 1, 2], [0, 1, 3], [0, 1, 5]]


@pytest.mark.parametrize(("offset", "first"), [((5, 0, 6), [0, 7, 9]), ((0, 0, 2), [0, 0.5, 0.5])])
def test_existing_levels_are_copied_only_if_they_lie_on_the_grid(offset, first):
    coarser = [np.full((2, 2, 66), 7), np.full((2, 2, 22), 9)]
    _, levels = levels_of(replace(IMAGE, coarser_levels=coarser, scales=[(1, 1, 2), (1, 1, 6)]), offset)
    assert [level[0, 0, 0] for level in levels] == first


@pytest.mark.parametrize(
    ("dtype", "has_ids", "kind"),
    [("u2", True, "segmentation"), ("u2", False, "image"), ("u1", True, "image")],
)
def test_precomputed_describes_itself_and_stores_blank_chunks(tmp_path, dtype, has_ids, kind):
    image = replace(
        BLANK, voxels=BLANK.voxels.astype(dtype), origin=(2, 20, -2), has_object_ids=has_ids, history="a"
    )
    precomputed.write_precomputed(tmp_path, image, tmp_path)
    info = json.loads((tmp_path / "info").read_text())
    (scale,) = info["scales"]
    assert (info["type"], info["description"], "placement" in info) == (kind, "a", False)
    assert (scale["size"], info["num_channels"]) == ([3, 2, 1], 1)
    assert (scale["resolution"], scale["voxel_offset"]) == ([4, 8, 4], [-1, 2, 0])
    assert len(list((tmp_path / scale["key"]).iterdir())) == 1
    with pytest.raises(DataError, match="needs the voxel size"):
        precomputed.write_precomputed(tmp_path, replace(image, voxel_size=(4, None, 4)), tmp_path)


@pytest.mark.parametrize("write", [write_zarr, write_old_zarr])
@pytest.mark.parametrize(
    ("size", "scale", "unit"), [((None, 8, 4), [4, 8, 4], "nanometer"), ((None,) * 3, [1] * 3, None)]
)
def test_zarr_states_a_unit_only_for_a_known_size(tmp_path, write, size, scale, unit):
    write(tmp_path, replace(BLANK, voxel_size=size, history="made"), tmp_path)
    attributes = zarr.open_group(tmp_path, mode="r").attrs
    (image,) = attributes.get("ome", attributes)["multiscales"]
    assert [axis.get("unit") for axis in image["axes"]] == [unit] * 3
    assert image["datasets"][0]["coordinateTransformations"][0]["scale"] == scale
    assert image["metadata"]["description"] == "made"
    array = zarr.open_array(tmp_path / "0", mode="r")
    assert write is write_zarr or (array.chunks, array.fill_value, array.nchunks_initialized) == (
        (1, 2, 3),
        0,
        1,
    )


def test_frames_are_a_time_axis_of_group_and_array(tmp_path):
    write_zarr(tmp_path, replace(BLANK, display=DisplayHints(frames=True, interval=2)), tmp_path)
    group = zarr.open_group(tmp_path, mode="r")
    assert group.attrs["ome"]["multiscales"][0]["axes"][0]["type"] == "time"
    assert group["0"].metadata.dimension_names == ("t", "y", "x")
