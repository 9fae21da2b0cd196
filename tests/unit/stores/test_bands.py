"""A few wide slices are read in bands, because a read holds the chunks of their whole depth."""

import numpy as np
import pytest

from emdiffuse.stores import array as arrays


@pytest.mark.parametrize(("rows", "bands"), [(slice(None), 5), (slice(70, 259), 4), (slice(60, 70), 1)])
def test_bands_of_a_slice_hold_few_chunks_and_add_up_to_it(tmp_path, monkeypatch, rows, bands):
    monkeypatch.setattr(arrays, "MAX_READ_BYTES", 32 * 64 * 100)
    values = np.random.default_rng(0).integers(256, size=(3, 300, 100), dtype=np.uint8)
    array = arrays.create_image_array(tmp_path / "0", values.shape, values.dtype)
    array[:, :, :] = values
    box = (slice(1, 3), rows, slice(5, 90))
    assert len(array._bands(array._store[box])) == bands
    np.testing.assert_array_equal(array[box], values[box])


@pytest.mark.parametrize(
    ("budget", "box", "rows"),
    [
        (192, np.s_[0:3, 1:14, 0:4], [(1, 6), (6, 12), (12, 14)]),
        (191, np.s_[0:3, 5:12, 0:4], [(5, 6), (6, 9), (9, 12)]),
        (1, np.s_[0:3, 0:4, 0:4], [(0, 3), (3, 4)]),
        (192, np.s_[0:3, 1:7, 0:4], [(1, 7)]),
        (192, np.s_[0:4, 1:14, 0:4], [(1, 14)]),
        (192, np.s_[0:3, 1:14, 0:0], [(1, 14)]),
    ],
)
def test_shallow_read_is_cut_at_whole_rows_of_chunks(tmp_path, monkeypatch, budget, box, rows):
    """A row of chunks has 4 x 3 x 4 voxels, or 96 bytes."""
    monkeypatch.setattr(arrays, "MAX_READ_BYTES", budget)
    array = arrays.create_array(tmp_path / "0", (4, 14, 4), np.uint16, chunk=(4, 3, 2))
    bands = array._bands(array._store[box])
    assert [(band.origin[1], band.origin[1] + band.shape[1]) for band in bands] == rows
