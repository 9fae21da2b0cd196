"""An area of some slices is read at a reduced size, in pieces of bounded size."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import thumbnails
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.readers.arrays import ArraySource


@pytest.mark.parametrize("box", [np.s_[5:100, 9:200], np.s_[5:2000, 9:3000], np.s_[0:2, 0:900_000]])
def test_only_large_areas_are_binned_and_keep_at_least_one_row(box):
    area = BinnedArea.of(box)
    sides = [side.stop - side.start for side in box]
    assert area.shape == tuple(side // area.binning for side in sides) and min(area.shape) >= 1
    assert (area.binning > 1) == (np.prod(sides) > thumbnails.THUMBNAIL_SIDE**2)


@pytest.mark.parametrize("block", [(2, 1, 1), (9, 9, 7)])
def test_thumbnail_does_not_depend_on_the_pieces_in_which_it_is_read(monkeypatch, block):
    monkeypatch.setattr(thumbnails, "READ_SIDE", 5)
    monkeypatch.setattr(thumbnails, "READ_DEPTH", 3)
    values = np.random.default_rng(0).random((5, 12, 16), np.float32)
    source = ArraySource(values)
    source.block = block
    area = BinnedArea(np.s_[1:10, 3:15], 2)
    expected = values[:, 1:9, 3:15].reshape(5, 4, 2, 6, 2).mean((2, 4))
    np.testing.assert_allclose(area.read(source, range(1, 4)), expected[1:4], atol=1e-6)
    np.testing.assert_allclose(area.read_slice(source, 4), expected[4], atol=1e-6)
