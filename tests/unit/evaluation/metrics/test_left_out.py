"""The grids and the block errors of the test that leaves out every second slice."""

from fractions import Fraction

import numpy as np
import pytest
from numpy.testing import assert_allclose

from emdiffuse.core.slice_grid import SliceGrid
from emdiffuse.evaluation.metrics.left_out import error_block_means, leave_out_grids


def test_kept_slices_lie_twice_as_far_apart_but_are_no_thicker():
    kept, full = leave_out_grids(SliceGrid(20, Fraction(4), thickness=Fraction(3, 4)), kept_count=3)
    assert kept == SliceGrid(3, Fraction(8), thickness=Fraction(3, 8))
    assert full == SliceGrid(5, Fraction(4), thickness=Fraction(3, 4))


@pytest.mark.parametrize("thickness", [Fraction(0), Fraction(1, 2), Fraction(1)])
@pytest.mark.parametrize(
    ("factor", "spacing"), [("1/3", 1), ("1", 1), ("12/5", 2), ("13/5", 3), ("6", 6), ("7", 6), ("12", 6)]
)
def test_kept_slices_cover_the_same_output_slices_in_both_grids(factor, spacing, thickness):
    kept, full = leave_out_grids(SliceGrid(20, Fraction(factor), thickness=thickness), kept_count=4)
    assert (kept.slices, full.slices) == (4, 7)
    assert (kept.factor, full.factor) == (2 * spacing, spacing)
    assert kept.length == full.length
    for index in range(4):
        assert kept.start(index) == full.start(2 * index)
        assert kept.slab_depth(index) == full.slab_depth(2 * index) == max(thickness * spacing, 1)


@pytest.mark.parametrize(
    ("shape", "rows", "columns"),
    [
        ((64, 95), np.s_[:32, 32:], np.s_[:32, 32:]),
        ((3, 63, 100), [np.s_[:]], np.s_[:32, 32:64, 64:]),
        ((2, 70, 5), np.s_[:32, 32:], [np.s_[:]]),
    ],
)
def test_last_error_block_takes_the_remainder_and_nan_is_ignored(shape, rows, columns):
    values = np.random.default_rng(0).random(shape)
    values[values < 0.2] = np.nan
    expected = [[np.nanmean(values[..., y, x]) for x in columns] for y in rows]
    assert_allclose(error_block_means(values), expected, strict=True)


@pytest.mark.filterwarnings("error")
def test_error_block_without_values_is_nan():
    values = np.full((32, 64), 3.0)
    values[:, :32] = np.nan
    assert_allclose(error_block_means(values), [[np.nan, 3]])
