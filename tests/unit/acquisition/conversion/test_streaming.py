"""Pixels are read in the blocks that their source decodes, and each only once."""

import numpy as np
import pytest

from emdiffuse.acquisition.conversion import streaming
from emdiffuse.runtime.journal import NO_JOURNAL
from emdiffuse.stores.array import create_array

VALUES = np.random.default_rng(0).permutation(5 * 7 * 9).reshape(5, 7, 9).astype(np.uint16) + 300


@pytest.mark.parametrize(
    ("block", "memory"),
    [((1, 1, 1), 10**6), ((2, 3, 5), 100), ((9, 99, 1), 10**6)],
    ids=["by shards", "through a scratch file", "in memory"],
)
def test_every_voxel_is_read_once_and_the_data_bar_is_not_measured(tmp_path, monkeypatch, block, memory):
    monkeypatch.setattr(streaming, "MAX_SLAB_BYTES", memory)
    values = VALUES.copy()
    values[:, 5:] = np.where(values[:, 5:] % 2, 0, 999)
    reads = np.zeros(values.shape, int)

    def read(box):
        reads[box] += 1
        return values[box]

    array = create_array(tmp_path / "0", values.shape, values.dtype, chunk=(3, 4, 4))
    found = streaming.copy_into_array(array, read, np.s_[0:5, 0:9], "a", NO_JOURNAL, 1, block)
    np.testing.assert_array_equal(array[:, :, :], values)
    assert (reads == 1).all() and found.ends == (values[:, :5].min(), values[:, :5].max())
