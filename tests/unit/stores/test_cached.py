"""Views of an array cache its cells, or notice its replacement."""

import os

import numpy as np
import pytest

from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.runtime.errors import ReplacedError
from emdiffuse.stores.array import create_array
from emdiffuse.stores.cached import CachedArray, GuardedArray

VALUES = np.arange(2 * 5 * 7, dtype=np.uint16).reshape(2, 5, 7)


def test_box_within_one_cell_is_a_read_only_view():
    array = CachedArray(VALUES, (2, 2, 3))
    for box, is_view in ((np.s_[1:, 2:4, 4:6], True), (np.s_[1:, 1:4, 4:6], False)):
        assert array[box].tolist() == VALUES[box].tolist()
        assert array[box].flags.writeable != is_view


def test_guarded_array_refuses_reads_after_new_metadata(tmp_path):
    array = create_array(tmp_path / "a", VALUES.shape, VALUES.dtype, chunk=VALUES.shape)
    array[:, :, :] = VALUES
    guarded = GuardedArray(array)
    assert guarded[:, :, :].tolist() == VALUES.tolist()
    os.utime(tmp_path / "a/zarr.json", (1, 1))
    with pytest.raises(ReplacedError):
        guarded[:, :, :]


@pytest.mark.parametrize(("cache_bytes", "min_cells", "reads"), [(1000, 1, 2), (100, 1, 4), (100, 2, 2)])
def test_cache_keeps_the_cells_that_fit_into_its_memory(monkeypatch, cache_bytes, min_cells, reads):
    """A slice has 70 bytes, and both slices are asked for twice."""
    monkeypatch.setattr("emdiffuse.stores.cached.CACHE_BYTES", cache_bytes)
    boxes = []
    source = LazyVoxels(VALUES.shape, VALUES.dtype, lambda box: boxes.append(box) or VALUES[box])
    cached = CachedArray(source, (1, 512, 512), min_cells)
    for z in (0, 1, 0, 1):
        np.testing.assert_array_equal(cached[z : z + 1, 1:4, :], VALUES[z : z + 1, 1:4])
    assert len(boxes) == reads
