"""Pixels are read in the blocks that their source decodes, and written shard by shard."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import numpy as np
import pytest

from emdiffuse.acquisition.conversion import streaming
from emdiffuse.runtime.journal import NO_JOURNAL

VALUES = np.random.default_rng(0).permutation(5 * 7 * 9).reshape(5, 7, 9).astype(np.uint16) + 300


class MemoryArray:
    """An array with tiny shards that records the boxes that are written."""

    shape, dtype, chunk = VALUES.shape, VALUES.dtype, (3, 2, 4)

    def __init__(self, path):
        self.path = path
        self.values = np.zeros_like(VALUES)
        self.written = []

    def __setitem__(self, box, values):
        self.values[box] = values
        self.written.append(box)


@pytest.fixture
def array(tmp_path, monkeypatch):
    monkeypatch.setattr(streaming, "measure_slices", lambda *_: (["slices"], ["digests"]))
    return MemoryArray(tmp_path)


@pytest.mark.parametrize(
    ("block", "largest", "count"),
    [((1, 1, 1), (3, 2, 4), 24), ((2, 3, 5), (2, 4, 8), 12), ((9, 99, 1), (3, 7, 4), 6)],
)
def test_every_block_is_read_once_and_the_data_bar_is_not_measured(array, block, largest, count):
    values = VALUES.copy()
    values[:, 3:] = np.where(values[:, 3:] % 2, 0, 999)
    shapes = []

    def read(box):
        shapes.append(values[box].shape)
        return values[box]

    found = streaming.copy_into_array(array, read, np.s_[:3, :9], "a", NO_JOURNAL, 1, block)
    np.testing.assert_array_equal(array.values, values)
    assert (max(shapes), len(shapes), len(array.written)) == (largest, count, 24)
    assert (found.ends, found.digests) == ((values[:, :3].min(), values[:, :3].max()), ["digests"])


@pytest.mark.parametrize(("memory", "decoders", "scratch"), [(100, 1, True), (377, 1, True), (378, 2, False)])
def test_memory_limits_the_decoders_and_the_size_of_a_slab(array, monkeypatch, memory, decoders, scratch):
    monkeypatch.setattr(streaming, "MAX_SLAB_BYTES", memory)
    monkeypatch.setattr(streaming, "MAX_DECODING_BYTES", 2 * memory if memory == 378 else memory)
    pools, folders, create = [], [], streaming.tempfile.TemporaryFile
    monkeypatch.setattr(streaming, "ThreadPoolExecutor", lambda n: pools.append(n) or ThreadPoolExecutor(n))
    monkeypatch.setattr(
        streaming.tempfile, "TemporaryFile", lambda dir: folders.append(dir) or create(dir=dir)
    )
    streaming._copy_slab(array, np.s_[0:3, 0:7, 0:9], VALUES.__getitem__, array.__setitem__, (2, 7, 9), 2)
    np.testing.assert_array_equal(array.values[:3], VALUES[:3])
    assert pools == [decoders, 2] and folders == [array.path] * scratch


@pytest.mark.parametrize(("block", "threads"), [((1, 1, 1), 3), ((1, 7, 9), 1)])
def test_slab_is_copied_again_if_one_of_its_shards_is_incomplete(array, block, threads):
    options = {}
    journal = SimpleNamespace(map=lambda *_, **keys: options.update(keys) or [(0, 1)])
    streaming.copy_into_array(array, None, None, "a", journal, 3, block)
    array.is_complete = lambda shard: shard != np.s_[0:3, 0:2, 0:4]
    assert [options["is_intact"](number, None) for number in (0, 1)] == [False, True]
    assert options["threads"] == threads
