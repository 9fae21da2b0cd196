"""A restored layer lies on its source, looks like it, and has the voxels of its restoration."""

import numpy as np
import pytest
import simulated
from napari.components import ViewerModel

import emdiffuse
from emdiffuse.napari import layers
from emdiffuse.napari.inputs import restore_layer
from emdiffuse.viewing.live import close_all_views

SLICES = simulated.tissue()[:9:3, :32, :40]
TRANSFORM = {"scale": (2, 2), "rotate": 30, "affine": [[2, 1, 5], [0, 1, 7], [0, 0, 1]]}


@pytest.fixture
def viewer(monkeypatch):
    monkeypatch.setattr(layers, "ensure_main_thread", lambda function: lambda: None)  # nothing is drawn
    monkeypatch.setattr("emdiffuse.viewing.live.REDRAW_SECONDS", 0.01)
    yield ViewerModel()
    close_all_views()


def test_filled_volume_passes_through_the_measured_slices(viewer):
    source = viewer.add_image(SLICES, scale=(6, 2, 2), translate=(1, 2, 3), colormap="gray_r", gamma=2)
    restored = restore_layer(source, model="linear")
    layer = layers.add_restored(viewer, source, restored)
    assert layer.data_to_world((3, 5, 7)) == pytest.approx(source.data_to_world((1, 5, 7)))
    assert (layer.colormap.name, layer.gamma, layer.contrast_limits) == ("gray_r", 2, source.contrast_limits)
    assert layers.live_array(layer).restored is restored and layers.live_array(source) is None
    np.testing.assert_array_equal(layer.data, restored)


def test_enlarged_image_covers_its_source(viewer):
    source = viewer.add_image(SLICES[0], translate=(4, 9), **TRANSFORM)
    layer = layers.add_restored(viewer, source, restore_layer(source, model="emdiffuse-r"))
    assert layer.data_to_world((-0.5, -0.5)) == pytest.approx(source.data_to_world((-0.5, -0.5)))
    assert layer.data_to_world((63.5, 79.5)) == pytest.approx(source.data_to_world((31.5, 39.5)))


def test_denoiser_adds_a_hidden_layer_with_what_it_removed(viewer):
    source = viewer.add_image(SLICES[0], name="a")
    layers.add_restored(viewer, source, restore_layer(source, model="emdiffuse-n"))
    _, removed, restored = viewer.layers
    assert (removed.name, removed.visible, restored.visible) == ("a removed", False, True)
    np.testing.assert_allclose(np.asarray(restored.data) + np.asarray(removed.data), SLICES[0], atol=1)


def test_crop_stays_lazy_until_a_slice_is_chosen(viewer, monkeypatch):
    monkeypatch.setattr(layers, "READ_TIMEOUT", 60)
    restored = restore_layer(viewer.add_image(SLICES, scale=(3, 1, 1)), model="linear")
    array = layers.LiveArray(restored, "restored")
    np.testing.assert_array_equal(array[3, 5:20, ::2], SLICES[1, 5:20, ::2], strict=True)
    crop = array[2:, 5:20, 10:]
    assert crop.shape == (5, 15, 30) and not isinstance(crop, np.ndarray)
    np.testing.assert_array_equal(crop[1], SLICES[1, 5:20, 10:])


def test_spacing_of_the_restoration_stretches_its_source(viewer):
    source = viewer.add_image(SLICES, scale=(2, 2, 2))
    layer = layers.add_restored(viewer, source, emdiffuse.restore(SLICES, "linear", factor=3))
    assert (source.scale.tolist(), layer.scale.tolist()) == ([6, 2, 2], [2, 2, 2])


def test_only_much_coarser_levels_of_the_source_stand_in_for_the_result(viewer):
    pyramid = [SLICES[0, ::step, ::step] for step in (1, 2, 8)]
    source = viewer.add_image(pyramid, multiscale=True)
    layers.add_restored(viewer, source, restore_layer(source, model="emdiffuse-n", uncertainty=True))
    _, removed, uncertainty, restored = viewer.layers
    assert [level.shape for level in restored.data] == [(32, 40), (4, 5)]
    np.testing.assert_array_equal(restored.data[-1], pyramid[-1])
    assert not np.any(removed.data[-1]) and not uncertainty.visible
    assert np.asarray(uncertainty.data[0]).dtype == np.float32
