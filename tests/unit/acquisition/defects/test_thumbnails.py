"""An area of some slices is read at a reduced size, in pieces of bounded size."""

import numpy as np
import pytest

from emdiffuse.acquisition.defects import thumbnails
from emdiffuse.acquisition.defects.thumbnails import BinnedArea
from emdiffuse.readers.arrays import ArraySource


@pytest.mark.parametrize(
    ("box", "binning", "shape"),
    [
        (np.s_[5:133, 9:521], 1, (128, 512)),
        (np.s_[5:134, 9:521], 2, (64, 256)),
        (np.s_[0:2, 0:900_000], 2, (1, 450_000)),
    ],
)
def test_thumbnail_has_at_most_the_area_of_256_by_256_pixels_and_at_least_one_row(box, binning, shape):
    area = BinnedArea.of(box)
    assert (area.binning, area.shape) == (binning, shape)


@pytest.mark.parametrize(
    ("block", "pieces"),
    [
        ((2, 1, 1), [(z, y, x) for z in (1, 2) for y in (6, 2) for x in (6, 6)]),
        ((9, 9, 7), [(z, 8, x) for z in (2, 1) for x in (8, 4)]),
    ],
)
def test_area_is_read_in_pieces_that_follow_the_chunks(monkeypatch, block, pieces):
    monkeypatch.setattr(thumbnails, "READ_SIDE", 5)
    monkeypatch.setattr(thumbnails, "READ_DEPTH", 3)
    values = np.random.default_rng(0).random((5, 12, 16), np.float32)
    source, shapes = ArraySource(values), []
    source.block = block

    def read(z0, z1, y, x):
        shapes.append(values[z0:z1, y, x].shape)
        return values[z0:z1, y, x]

    source.read = read
    area = BinnedArea(np.s_[1:10, 3:15], 2)
    expected = values[:, 1:9, 3:15].reshape(5, 4, 2, 6, 2).mean((2, 4))
    np.testing.assert_allclose(area.read(source, range(1, 4)), expected[1:4], atol=1e-6)
    assert shapes == pieces
    np.testing.assert_allclose(area.read_slice(source, 4), expected[4], atol=1e-6)
