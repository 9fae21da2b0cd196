"""Blank chunks are found from their compressed sizes, and blank slices by decoding the others."""

import numpy as np
import pytest

from emdiffuse.stores import occupancy
from emdiffuse.stores.array import create_array

BY_CHUNK = [(0, 2, [[0, 1]]), (2, 4, []), (4, 6, [[1, 2]])]
BY_SLICE = [(0, 1, []), (1, 2, [[0, 1]]), (2, 3, []), (3, 4, []), (4, 5, [[1, 2]])]


def written(path, shard=(4, 64, 64)):
    values = np.full((5, 64, 96), 7, np.uint16)
    values[1, :32, 32:64] = values[4, 32:, 64:] = np.random.default_rng(0).integers(1000, size=(32, 32))
    array = create_array(path, values.shape, values.dtype, chunk=(2, 32, 32), shard=shard)
    array[:, :, :] = values
    return array


def occupied(array, decode):
    masks = occupancy.occupied_chunks(array, decode)
    return [(zs.start, zs.stop, np.argwhere(mask).tolist()) for zs, mask in masks]


@pytest.mark.parametrize(
    ("decode", "limit", "expected"),
    [(False, 10**6, BY_CHUNK), (True, 1000, BY_CHUNK), (True, 10**6, BY_SLICE)],
)
def test_slices_are_judged_separately_if_few_voxels_need_decoding(
    tmp_path, monkeypatch, decode, limit, expected
):
    monkeypatch.setattr(occupancy, "MAX_DECODED_VOXELS", limit)
    assert occupied(written(tmp_path / "a"), decode) == expected


def test_chunks_without_an_index_count_as_occupied(tmp_path):
    array = written(tmp_path / "a")
    array.chunk_path((1, 0, 0)).unlink()
    assert occupied(array, False)[2] == (4, 6, [[0, 0], [0, 1], [1, 0], [1, 1], [1, 2]])
    assert [len(chunks) for *_, chunks in occupied(written(tmp_path / "b", None), False)] == [6] * 3
