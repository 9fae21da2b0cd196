"""A tissue mask is kept in coarse cells, and is loaded only for the mask that it was made from."""

import numpy as np
import pytest

from emdiffuse.runtime.errors import StoreError
from emdiffuse.stores.provenance import stage_provenance
from emdiffuse.stores.tissue import TissueMask

MADE = stage_provenance("raw", "mask", {})
MASK = TissueMask(np.array([[[1, 1, 0], [0, 1, 0]], [[0, 0, 0], [0, 1, 1]]], bool), (1, 2, 3), MADE)


def test_box_lies_within_the_tissue_only_if_all_its_cells_do():
    boxes = [np.s_[0:1, 0:2, 1:6], np.s_[0:1, 0:2, 1:7], np.s_[1:5, 2:9, 3:99]]
    assert [MASK.contains(box) for box in boxes] == [True, False, True]


def test_profile_counts_the_cells_at_each_voxel():
    profiles = [MASK.profile(axis).tolist() for axis in range(3)]
    assert profiles == [[3, 2], [2, 2, 3, 3], [1, 1, 1, 3, 3, 3, 1, 1, 1]]


def test_saved_cells_belong_to_one_mask(tmp_path):
    MASK.save(tmp_path / "a.npz")
    loaded = TissueMask.load(tmp_path / "a.npz", MADE)
    assert (loaded.cells.tolist(), loaded.cell) == (MASK.cells.tolist(), MASK.cell)
    with pytest.raises(StoreError, match="made from another mask"):
        TissueMask.load(tmp_path / "a.npz", stage_provenance("raw", "mask", {"sha256": "other"}))
