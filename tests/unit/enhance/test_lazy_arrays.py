"""Lazy arrays index like NumPy's, have chunks that suit their source, and describe and save themselves."""

import io
import pickle
from dataclasses import replace

import numpy as np
import pytest
from matplotlib.figure import Figure
from numpy.testing import assert_array_equal
from PIL import Image

import emdiffuse
from emdiffuse.config import Tiling
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance.arrays import DASK_CHUNK_BYTES, LazyArray, dask_chunk_shape
from emdiffuse.runtime.errors import ConfigError
from emdiffuse.version import __version__

VALUES = np.random.default_rng(0).integers(0, 255, (5, 18, 20), np.uint8)


class Recording(LazyArray):
    """An array that records which boxes are read."""

    def __init__(self, values):
        self.values = np.array(values, ndmin=3)
        self.shape = values.shape
        self.dtype = values.dtype
        self.boxes = []

    def _read(self, box):
        self.boxes.append(box)
        return self.values[box]


@pytest.mark.parametrize(
    ("values", "key", "boxes"),
    [
        (VALUES, np.s_[1:4, 2, 3:9:4], [np.s_[1:4, 2:3, 3:8]]),
        (VALUES, np.s_[3::-2, ..., 7:2:-3], [np.s_[1:2, 0:18, 4:8], np.s_[3:4, 0:18, 4:8]]),
        (VALUES, np.s_[None, -1, 2:9:3], [np.s_[4:5, 2:9, 0:20]]),
        (VALUES, np.s_[[0, 3]], [np.s_[0:5, 0:18, 0:20]]),
        (VALUES, np.s_[2:2], []),
        (VALUES[0], np.s_[..., 4], [np.s_[0:1, 0:18, 4:5]]),
    ],
)
def test_indexing_reads_only_what_is_needed(values, key, boxes):
    array = Recording(values)
    assert_array_equal(array[key], values[key], strict=True)
    assert (array.boxes, len(array)) == (boxes, len(values))


def test_array_can_be_converted_but_neither_shared_nor_written():
    array = Recording(VALUES)
    assert array.__array__(float).dtype == float and array.__array_interface__["version"] == 3
    assert_array_equal(array // 2, VALUES // 2)
    with pytest.raises(ValueError, match="a new array is needed"):
        array.__array__(copy=False)
    with pytest.raises(TypeError, match="change a copy"):
        np.add(VALUES, 1, out=array)


@pytest.mark.parametrize(
    ("shape", "block"),
    [((9, 9000, 9000), (1, 300, 200)), ((900, 500, 300), (4, 64, 64)), ((9, 3, 5), (1, 1, 9))],
)
def test_chunks_are_whole_blocks_and_grow_within_slices_first(shape, block):
    chunk = dask_chunk_shape(shape, block, 1)
    assert all(
        side == length or side % unit == 0 for side, length, unit in zip(chunk, shape, block, strict=True)
    )
    assert chunk[0] == block[0] or chunk[1:] == shape[1:]
    assert chunk == shape or DASK_CHUNK_BYTES / 2 <= np.prod(chunk) <= 2 * DASK_CHUNK_BYTES


@pytest.mark.parametrize(
    ("values", "voxel_size", "description"),
    [
        (VALUES, (24, 4, 4), "5 x 18 x 20 voxels of 24 x 4 x 4 nm"),
        (VALUES[0], (24, 4, 4), "18 x 20 pixels of 4 x 4 nm"),
        (VALUES[:1], None, "1 x 18 x 20 voxels"),
    ],
)
def test_scan_describes_itself(values, voxel_size, description):
    scan = emdiffuse.open(values, voxel_size=voxel_size)
    assert repr(scan).endswith(f": {description}, uint8>") and scan.chunks == values.shape


def test_opening_names_only_the_settings_that_it_ignores(caplog):
    emdiffuse.open(VALUES, align=True, without=[2], repair=False, thickness=None, axes="zyx")
    assert [text.split()[0] for text in caplog.messages] == ["`align`", "`without`"]


def test_result_is_checked_as_it_is_or_with_its_own_model_and_new_settings(monkeypatch):
    monkeypatch.setattr("emdiffuse.enhance.check.check", lambda restored, second_scan: restored)
    restored = emdiffuse.restore(VALUES, "linear", factor=2)
    assert emdiffuse.check(restored) is restored
    assert emdiffuse.check(restored, thickness=1).settings == replace(restored.settings, thickness=1)
    assert emdiffuse.check(restored, "emdiffuse-n").settings.model == model_ref("emdiffuse-n")


def test_only_the_version_is_looked_up_on_demand():
    assert emdiffuse.__version__ == __version__ and not hasattr(emdiffuse, "unknown")


@pytest.mark.parametrize(("values", "voxel_size"), [(VALUES, (24, 4, 4)), (VALUES[0], (4, 4))])
def test_restoration_has_a_voxel_size_for_its_axes_and_a_picture_for_notebooks(values, voxel_size):
    restored = emdiffuse.restore(values, voxel_size=voxel_size)
    assert restored.voxel_size == voxel_size
    assert Image.open(io.BytesIO(restored._repr_png_())).format == "PNG"


def test_uncertainty_is_saved_with_the_geometry_of_its_restoration(small_model, tmp_path):
    keys = {"voxel_size": (24, 4, 4), "samples": 2, "steps": 2}
    spread = emdiffuse.restore(VALUES[:2], small_model, **keys).uncertainty
    spread.save(tmp_path / "a.tif")
    saved = emdiffuse.open(tmp_path / "a.tif")
    assert_array_equal(saved, spread)
    assert saved.voxel_size == pytest.approx((4, 4, 4))


def test_large_slices_are_viewed_in_small_tiles():
    small = emdiffuse.restore(VALUES, "linear", factor=2)
    large = emdiffuse.restore(np.broadcast_to(VALUES[:2, :1, :1], (2, 4096, 4096)), "linear", factor=2)
    assert small.for_viewing() is small and large.for_viewing().settings.tiling == Tiling()


def test_dask_gets_the_same_voxels_in_several_chunks():
    restored = emdiffuse.restore(np.tile(VALUES, (3, 1, 1)), "linear", factor=2)
    assert restored.dask.npartitions > 1
    assert_array_equal(restored.dask.compute(), restored)


def test_methods_and_operators_take_the_options_of_numpy():
    array = Recording(VALUES)
    assert_array_equal(array.max(axis=1, keepdims=True), VALUES.max(axis=1, keepdims=True), strict=True)
    assert_array_equal(np.add(array, array, dtype=np.int32), 2 * VALUES.astype(np.int32), strict=True)


@pytest.mark.parametrize("values", [VALUES, VALUES[0]], ids=["volume", "image"])
def test_scan_and_its_restoration_survive_pickling(values):
    scan = emdiffuse.open(values, voxel_size=(24, 4, 4)[-values.ndim :])
    for array in (scan, emdiffuse.restore(scan, "linear" if values.ndim == 3 else "emdiffuse-r")):
        again = pickle.loads(pickle.dumps(array))
        assert again.voxel_size == array.voxel_size and again.voxel_size is not None
        assert_array_equal(again[...], array[...], strict=True)


def test_picture_for_notebooks_shows_a_new_slice_beside_the_nearest_measured_one(monkeypatch):
    panels = []
    monkeypatch.setattr(Figure, "savefig", lambda figure, *_, **__: panels.extend(figure.axes))
    restored = emdiffuse.restore(VALUES[:3], "linear", factor=3)
    restored._repr_png_()
    scan, result = (panel.images[0] for panel in panels)
    (z,) = (z for z in range(len(restored)) if np.array_equal(result.get_array(), restored[z]))
    assert z % 3 and scan.get_clim() == result.get_clim()
    assert_array_equal(scan.get_array(), VALUES[round(z / 3)])


def test_large_labels_are_opened_without_rounding(tmp_path):
    labels = 2**40 + VALUES[:, :4, :4].astype(np.uint64).repeat(16, 1).repeat(16, 2)
    np.save(tmp_path / "cells.npy", labels)
    assert_array_equal(emdiffuse.open(tmp_path / "cells.npy")[:], labels, strict=True)


def test_large_lazy_stack_is_not_read_whole_for_an_alignment_that_nobody_asked_for():
    import dask.array

    read = []

    def slab(block):
        read.append(block.shape)
        return np.random.default_rng(0).integers(60, 180, block.shape, np.uint8)

    stack = dask.array.zeros((200, 512, 512), chunks=(1, 512, 512)).map_blocks(slab, meta=np.uint8([[[]]]))
    with pytest.raises(ConfigError, match=r"instrument.*align"):
        emdiffuse.restore(stack, "linear", factor=4)
    assert emdiffuse.restore(stack, "linear", factor=4, align=False).shape == (797, 512, 512)
    assert len(read) < 50
