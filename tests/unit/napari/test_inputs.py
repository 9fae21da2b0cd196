"""The geometry and the source of a layer reach its restoration."""

import dask.array
import numpy as np
import pytest
import simulated
import tifffile
from napari.components import ViewerModel

from emdiffuse.napari import inputs
from emdiffuse.napari.reader import read

SLICES = simulated.tissue()[:9:3, :32, :40]


@pytest.fixture
def viewer():
    return ViewerModel()


@pytest.fixture
def opened(viewer, tmp_path):
    """The layer of a calibrated stack, with its voxels in memory."""
    metadata = {"axes": "ZYX", "spacing": 0.03, "unit": "um"}
    tifffile.imwrite(tmp_path / "a.tif", SLICES, imagej=True, resolution=(100, 100), metadata=metadata)
    [(_, keys, _)] = read(str(tmp_path / "a.tif"))
    return viewer.add_image(SLICES.copy(), **keys | {"multiscale": False})


def test_units_of_length_are_converted_and_others_give_only_the_anisotropy(viewer):
    measured = viewer.add_image(SLICES, scale=(0.04, 10, 10), translate=(1, 2, 3), units=("um", "nm", "nm"))
    assert np.ravel(inputs.geometry_in_nanometers(measured)) == pytest.approx([40, 10, 10, 1000, 2, 3])
    assert inputs.restore_layer(measured, model="linear").shape == (9, 32, 40)

    relative = viewer.add_image(SLICES, scale=(6, 2, 2))
    assert inputs.geometry_in_nanometers(relative) is None and inputs.layer_anisotropy(relative) == 3
    restored = inputs.restore_layer(relative, model="linear")
    assert (restored.shape, restored.voxel_size) == ((7, 32, 40), None)
    assert inputs.layer_anisotropy(viewer.add_image(SLICES[0], scale=(6, 2))) == 1


def test_entered_voxel_size_moves_the_labels_with_their_tissue(viewer):
    layer = viewer.add_image(SLICES, scale=(1, 1, 2), translate=(0, 4, 4))
    labels = viewer.add_labels(np.zeros((1, 4, 4), int), scale=(1, 1, 2), translate=(1, 6, 10))
    other = viewer.add_image(SLICES, scale=(1, 1, 2))
    inputs.set_voxel_size(viewer, layer, pixel_size=5, spacing=30)
    assert inputs.geometry_in_nanometers(layer) == ([30, 5, 10], [0, 20, 20])
    assert layer.world_to_data(labels.data_to_world((0, 0, 0))) == pytest.approx((1, 2, 3))
    assert other.scale.tolist() == [1, 1, 2]

    inputs.set_voxel_size(viewer, layer, pixel_size=10, spacing=None)
    assert inputs.geometry_in_nanometers(layer) == ([30, 10, 20], [0, 20, 20])


def test_layer_is_restored_from_its_file_until_it_is_edited_or_moved(opened):
    def is_from_file():
        return "a.tif" in repr(inputs.restore_layer(opened, model="linear"))

    assert is_from_file()
    opened.scale = opened.scale * (2, 1, 1)
    assert is_from_file() and len(inputs.restore_layer(opened, model="linear")) == 13
    opened.translate = (0, 50, 0)
    assert not is_from_file()
    opened.translate = (0, 0, 0)
    opened.data[-1, -1, -1] += 1
    assert not is_from_file()


def test_plain_layer_gets_the_voxel_size_of_its_file_unless_it_has_one(viewer, opened):
    plain, scaled = (viewer.add_image(SLICES, metadata=opened.metadata, scale=(z, 1, 1)) for z in (1, 2))
    moved = viewer.add_image(SLICES, metadata=opened.metadata, translate=(0, 0, 5))
    for layer in (plain, scaled, moved):
        inputs.adopt_file_voxel_size(viewer, layer)
    assert inputs.geometry_in_nanometers(plain)[0] == pytest.approx([30, 10, 10])
    assert (scaled.scale.tolist(), moved.scale.tolist()) == ([2, 1, 1], [1, 1, 1])


def test_lazy_layer_is_restored_from_its_file_unless_it_shows_other_voxels(viewer, opened):
    for voxels, is_from_file in ((SLICES, True), (SLICES[:, ::-1], False), (SLICES[:2], False)):
        opened.data = dask.array.from_array(voxels)
        assert ("a.tif" in repr(inputs.restore_layer(opened, model="linear"))) == is_from_file
