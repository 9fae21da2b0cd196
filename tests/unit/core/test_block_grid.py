"""The blocks and tiles of one small volume, written out."""

from fractions import Fraction

import numpy as np
import pytest
from numpy import s_

from emdiffuse.core.slice_grid import ImageStack, SliceGrid
from emdiffuse.core.tiles import (
    Block,
    BlockGrid,
    TileAxis,
    batch_tiles,
    require_worker,
    tile_support,
    tiles_in_box,
    tiles_of_block,
)

ROWS = TileAxis(100, 64, halo=8, blend=8)
"""Three tiles with the supports 0:44, 36:68 and 60:100."""
COLUMNS = TileAxis(160, 64, halo=10, blend=12)
"""Four tiles with the supports 0:54, 42:86, 74:118 and 106:160."""
GRID = BlockGrid(SliceGrid(6, Fraction(3)), ROWS, COLUMNS, (2, 2, 3))


def test_tiles_are_as_far_apart_as_halo_and_seam_allow():
    assert COLUMNS.starts == (0, 32, 64, 96)
    assert COLUMNS.supports.tolist() == [[0, 54], [42, 86], [74, 118], [106, 160]]
    assert TileAxis(160, 64, halo=11, blend=12).starts == (0, 16, 32, 48, 64, 80, 96)
    assert TileAxis(65, 64, halo=8, blend=8).starts == (0, 16)


@pytest.mark.parametrize(
    ("side", "tiles"), [(s_[0:36], [0]), (s_[0:37], [0, 1]), (s_[43:60], [0, 1]), (s_[44:61], [1, 2])]
)
def test_range_meets_the_tiles_whose_support_it_enters(side, tiles):
    assert list(ROWS.overlapping(side)) == tiles


def test_seam_is_a_raised_cosine():
    rising = np.sin(np.pi / 2 * np.linspace(1 / 16, 15 / 16, 8)) ** 2
    np.testing.assert_allclose(ROWS.window(1), [*rising, *[1] * 16, *rising[::-1]], atol=1e-6)


def test_blocks_are_numbered_with_x_fastest():
    assert (GRID.volume, GRID.counts, len(GRID)) == ((16, 100, 160), (3, 2, 2), 12)
    assert [block.index for block in GRID] == list(np.ndindex(3, 2, 2))
    assert GRID[5] == Block((1, 0, 1), range(2, 4), range(2), range(3, 4), s_[6:12, 0:68, 106:160])
    assert GRID[10] == Block((2, 1, 0), range(4, 5), range(2, 3), range(3), s_[12:15, 60:100, 0:118])
    with pytest.raises(IndexError):
        GRID[-1]


@pytest.mark.parametrize(
    ("slices", "depth"),
    [
        (ImageStack(5), 1),
        (SliceGrid(9, Fraction(9, 4)), 3),
        (SliceGrid(9, Fraction(4), thickness=Fraction(1, 2)), 5),
        (SliceGrid(9, Fraction(3), restores_real=True), 4),
        (SliceGrid(9, Fraction(3), missing=(5,)), 6),
        (SliceGrid(6, Fraction(3), offsets=(0, 2, 4, 6, 13, 15)), 7),
    ],
)
def test_chunk_holds_the_deepest_block_wherever_it_lies(slices, depth):
    assert BlockGrid(slices, ROWS, COLUMNS, (1, 1, 1)).chunk == (depth, 44, 54)


def test_box_meets_the_blocks_and_tiles_that_contribute_to_it():
    box = s_[5:8, 70:72, 100:110]
    assert [block.index for block in GRID.overlapping(box)] == [(0, 1, 0), (0, 1, 1), (1, 1, 0), (1, 1, 1)]
    assert tiles_in_box(GRID, box) == [(1, 2, 2), (2, 2, 2), (1, 2, 3), (2, 2, 3)]
    assert tiles_in_box(GRID, s_[6:7, 70:72, 100:110]) == [], "a real slice needs no tile"


def test_tile_contributes_to_its_generated_slices_within_its_support():
    tiles = tiles_of_block(GRID, GRID[5])
    assert tiles == [(2, 0, 3), (2, 1, 3), (3, 0, 3), (3, 1, 3)]
    assert tile_support(GRID, tiles[1]) == s_[7:9, 36:68, 106:160]
    assert tile_support(GRID, tiles[0]._replace(column=1)) == s_[7:9, 0:44, 42:86]


def test_gaps_without_slices_have_no_tiles():
    grid = BlockGrid(SliceGrid(5, Fraction(5, 4), offsets=(0, 1, 2, 3, 5)), ROWS, ROWS, (2, 3, 3))
    assert [grid.is_empty_block(block) for block in grid] == [True, False]
    assert {tile.gap for tile in tiles_of_block(grid, grid[1])} == {3}


def test_batch_holds_only_tiles_with_equally_many_slices():
    grid = BlockGrid(SliceGrid(3, Fraction(5, 2), offsets=(0, 2, 5)), ROWS, COLUMNS, (2, 3, 1))
    batches = batch_tiles(grid, tiles_of_block(grid, grid[0]), 2)
    assert [[tile.gap for tile in batch] for batch in batches] == [[0, 0], [0], [1, 1], [1]]


def test_workers_are_counted_from_one():
    require_worker(1, 1)
    with pytest.raises(ValueError, match="worker 0 of 3 does not exist"):
        require_worker(0, 3)
