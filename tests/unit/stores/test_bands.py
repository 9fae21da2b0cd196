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
