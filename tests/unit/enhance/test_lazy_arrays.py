"""Lazy arrays index like NumPy's, have chunks that suit their source, and describe and save themselves."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest
import tifffile
from numpy.testing import assert_array_equal

import emdiffuse
from emdiffuse.config import Tiling
from emdiffuse.config.shipped import model_ref
from emdiffuse.enhance import arrays, lazy
from emdiffuse.enhance.arrays import LazyArray, dask_chunk_shape
from emdiffuse.enhance.lazy import Restored
from emdiffuse.enhance.settings import Enhancement
from emdiffuse.runtime.errors import DataError
from emdiffuse.version import __version__

VALUES = np.random.default_rng(0).integers(0, 255, (5, 18, 20), np.uint8)


@pytest.fixture
def stub(monkeypatch):
    """Return a function that replaces a name in the module by a mock."""

    def install(name, result=None, **options):
        mock = Mock(return_value=result, **options)
        monkeypatch.setattr(lazy, name, mock)
        return mock

    return install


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
    ("shape", "block", "itemsize", "chunk"),
    [
        ((9, 100, 100), (1, 2, 2), 1, (1, 8, 8)),
        ((9, 100, 100), (1, 2, 2), 2, (1, 8, 4)),
        ((9, 100, 100), (1, 3, 4), 1, (1, 6, 8)),
        ((9, 3, 5), (1, 1, 9), 1, (4, 3, 5)),
        ((2, 3, 5), (1, 1, 1), 1, (2, 3, 5)),
        ((2, 2, 3, 5), (1, 1, 1, 1), 1, (1, 2, 3, 5)),
        ((4, 1024, 1024), (1, 1, 1), 2, (1, 16, 8)),
        ((2**20, 1024, 1024), (1, 1, 1), 1, (1, 32, 16)),
        ((2**20, 1024, 1024), (1, 1, 9), 1, (1, 16, 18)),
    ],
)
def test_chunks_grow_within_slices_first_and_further_in_huge_arrays(
    shape, block, itemsize, chunk, monkeypatch
):
    monkeypatch.setattr(arrays, "DASK_CHUNK_BYTES", 64)
    assert dask_chunk_shape(shape, block, itemsize) == chunk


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
    emdiffuse.open(VALUES, align=True, repair=False, thickness=None, axes="zyx")
    assert [text.split()[0] for text in caplog.messages] == ["`align`"]


@pytest.mark.parametrize(("ndim", "lengths"), [(3, ((24, 6), (40,), (40, 40, 5))), (2, ((40,), (40, 40, 5)))])
def test_chunks_of_a_restoration_begin_at_every_fourth_gap_and_tile(ndim, lengths):
    y, x = (
        Mock(starts=range(count), support=lambda first, end: (10 * first * (end - first), 99))
        for count in (5, 9)
    )
    restored = Restored.__new__(Restored)
    restored.shape = (30, 40, 85)[-ndim:]
    grid = Mock(z=Mock(gaps=5, first=lambda gap: 6 * gap), y=y, x=x)
    restored.volume = Mock(plan=Mock(shape=(30, 40, 85), grid=grid))
    assert restored._dask_chunks() == lengths and restored.chunks == (24, 40, 40)[-ndim:]


@pytest.mark.parametrize(
    ("values", "voxel_size", "saved_size", "origin"),
    [
        (VALUES, (6, 5, 4), (6, 5, 4), (1, 2, 3)),
        (VALUES[0], (5, 4), (None, 5, 4), (1, 2, 3)),
        (VALUES, None, (None, None, None), (0, 0, 0)),
    ],
)
def test_uncertainty_is_saved_with_its_geometry_and_history(
    values, voxel_size, saved_size, origin, stub, tmp_path
):
    written = stub("write")
    stub("history_of_result", "history")
    stub("restored_origin", (1, 2, 3))
    spread = Recording(values)
    vars(spread).update(output="uncertainty", voxel_size=voxel_size, _data=Mock(), volume=Mock())
    Restored.save(spread, tmp_path / "a.tif")
    path, image = written.call_args.args
    spread._data.require_output.assert_called_once_with(path)
    assert_array_equal(image.voxels[...], np.array(values, ndmin=3), strict=True)
    assert (image.voxel_size, image.origin, image.name, image.history) == (
        saved_size,
        origin,
        "uncertainty",
        "history",
    )
    assert image.placement is spread.volume.plan.facts.placement


def test_saved_restoration_reuses_its_tiles_and_is_not_called_an_uncertainty(stub, tmp_path):
    enhanced = stub("enhance")
    restored = emdiffuse.restore(VALUES, "linear", factor=2)
    restored.save(tmp_path / "a.tif")
    assert enhanced.call_args.kwargs == {"computed": restored.volume}
    assert "restored by linear" in repr(restored) and "uncertainty" not in repr(restored)
    assert restored.voxel_size is None


def test_computation_gets_the_settings_and_is_shared_only_for_a_file(stub, tmp_path):
    tifffile.imwrite(file := tmp_path / "a.tif", VALUES, imagej=True, metadata={"axes": "ZYX"})
    computed = stub("RestoredVolume", side_effect=lambda *_, **__: Mock(plan=Mock(shape=(9, 18, 20))))
    volumes = stub("SourceVolume")
    settings = Enhancement(model_ref("linear"), voxel_size=(8, 4, 4), thickness=0.5, precision="bfloat16")
    first, second, *of_arrays = (Restored(given, settings) for given in (file, file, VALUES, VALUES))
    assert first.volume is second.volume and of_arrays[0].volume is not of_arrays[1].volume
    assert computed.call_args.kwargs == {"precision": "bfloat16", "tissue_mask": None}
    assert volumes.call_args.kwargs == {"thickness": 0.5, "positions": ()}


def test_viewer_gets_small_tiles_only_for_slices_larger_than_a_screen(monkeypatch):
    restored = emdiffuse.restore(VALUES, "linear", factor=2)
    monkeypatch.setattr(lazy, "SCREEN_PIXELS", 18 * 20)
    assert restored.for_viewing() is restored
    monkeypatch.setattr(lazy, "SCREEN_PIXELS", 18 * 20 - 1)
    viewed = restored.for_viewing()
    assert viewed.settings == replace(restored.settings, tiling=Tiling())
    assert viewed.decision.request.tiling == Tiling() and viewed.for_viewing() is viewed


@pytest.mark.parametrize(
    ("dtype", "history", "expected"),
    [
        ("u2", "export-of:", None),
        ("f4", "", None),
        ("u4", "export-of:", "labels"),
        ("i4", "", "segmentation"),
    ],
)
def test_only_wide_integers_may_be_opened_as_labels(dtype, history, expected, stub):
    opened = stub("open_input_source", image := Mock(stored=np.dtype(dtype)))
    stub("Manifest", Mock(history=history))
    stub("open_labels", "labels")
    stub("open_segmentation", "segmentation")
    assert lazy._open_image_or_labels("a.tif", Enhancement(None)) == (expected or image)
    assert lazy._open_image_or_labels(VALUES, Enhancement(None)) is image
    assert [each.kwargs for each in opened.call_args_list] == [{"images": True}] * 2


def test_refused_image_opens_only_if_it_declares_labels(stub):
    stub("open_input_source", side_effect=DataError("no image"))
    stub("open_labels", labels := Mock(declared_labels=True))
    assert lazy._open_image_or_labels(Path("a.tif"), Enhancement(None)) is labels
    labels.declared_labels = False
    with pytest.raises(DataError, match="no image"):
        lazy._open_image_or_labels(Path("a.tif"), Enhancement(None))


def test_result_is_checked_as_it_is_or_with_its_own_model_and_new_settings(monkeypatch):
    monkeypatch.setattr("emdiffuse.enhance.check.check", lambda restored, second_scan: restored)
    restored = emdiffuse.restore(VALUES, "linear", factor=2)
    assert emdiffuse.check(restored) is restored
    assert emdiffuse.check(restored, thickness=1).settings == replace(restored.settings, thickness=1)
    assert emdiffuse.check(restored, "emdiffuse-n").settings.model == model_ref("emdiffuse-n")


def test_only_the_version_is_looked_up_on_demand():
    assert emdiffuse.__version__ == __version__ and not hasattr(emdiffuse, "unknown")


@pytest.mark.parametrize(("values", "voxel_size"), [(VALUES, (24, 4, 4)), (VALUES[0], (4, 4))])
def test_restoration_has_a_voxel_size_for_its_axes_and_starts_with_a_quick_hint(
    values, voxel_size, monkeypatch
):
    monkeypatch.setattr(Restored, "log_hint", hinted := Mock())
    assert emdiffuse.restore(values, voxel_size=voxel_size).voxel_size == voxel_size
    hinted.assert_called_once_with(quick=True)
