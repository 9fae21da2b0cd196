"""Where real slices lie among the output slices, on examples that are worked out by hand."""

from fractions import Fraction

import pytest

from emdiffuse.core.slice_grid import ImageStack, SliceGrid

UNEVEN = {"slices": 4, "factor": Fraction(4), "offsets": (0, 2, 8, 12)}
"""Distances of 2, 6 and 4 output slices."""


def test_thin_uneven_slices_lie_at_their_offsets():
    grid = SliceGrid(**UNEVEN)
    assert [z for z in range(grid.length) if grid.real(z) is not None] == [0, 2, 8, 12]
    assert [grid.generated(gap) for gap in range(3)] == [range(1, 2), range(3, 8), range(9, 12)]
    assert [grid.nearest(z) for z in (0, 2, 4, 6, 9, 11)] == [0, 1, 1, 2, 2, 3]
    assert [grid.preceding_slice(z) for z in (0, 1, 2, 7, 8, 12)] == [0, 0, 1, 1, 2, 3]
    assert grid.beside(5) == (1, 2) and grid.position(1, 4) == Fraction(1, 3)
    assert [grid.slab_depth(real) for real in range(4)] == [1] * 4


def test_thick_uneven_slices_reach_to_the_next_one():
    grid = SliceGrid(**UNEVEN, thickness=Fraction(1))
    assert [grid.slab_depth(real) for real in range(4)] == [2, 6, 4, 4] and grid.length == 16
    assert [grid.centre(real) for real in range(4)] == [0.5, 4.5, 9.5, 13.5]
    assert [grid.gap_of(z) for z in (0, 4, 5, 9, 10, 15)] == [0, 0, 1, 1, 2, 2]
    assert [grid.nearest(z) for z in (0, 2, 3, 6, 8, 11, 12, 15)] == [0, 0, 1, 1, 2, 2, 3, 3]


def test_slice_is_never_thinner_than_an_output_slice():
    grid = SliceGrid(**UNEVEN, thickness=Fraction(1, 3))
    assert [grid.slab_depth(real) for real in range(3)] == [1, 2, Fraction(4, 3)]
    assert [grid.relative_thickness(gap) for gap in (0, 1)] == [Fraction(3, 5), Fraction(5, 17)]


@pytest.mark.parametrize(
    ("restores_real", "expected"), [(False, [(1, 3), (4, 6), (7, 9)]), (True, [(0, 3), (3, 6), (6, 10)])]
)
def test_tiles_hold_the_real_slices_only_if_these_are_restored(restores_real, expected):
    grid = SliceGrid(4, Fraction(3), restores_real=restores_real)
    assert [grid.restored(gap) for gap in range(3)] == [range(*ends) for ends in expected]


def test_outermost_slices_are_repeated_around_the_outermost_gaps():
    grid = SliceGrid(5, Fraction(3), missing=(2,))
    assert [grid.around(gap) for gap in range(3)] == [[0, 0, 1, 3], [0, 1, 3, 4], [1, 3, 4, 4]]


def test_offsets_are_read_as_simple_fractions():
    grid = SliceGrid(3, Fraction(3), offsets=(0, 7 / 3, 6.001))
    assert [grid.start(real) for real in range(3)] == [0, Fraction(7, 3), Fraction(6001, 1000)]


def test_nearest_slice_follows_the_centres_and_stays_in_the_stack():
    grid = SliceGrid(3, Fraction(6), thickness=Fraction(1))  # centres at 2.5, 8.5 and 14.5
    assert [grid.nearest(z) for z in (-9, 0, 5, 6, 11, 12, 30)] == [0, 0, 0, 1, 1, 2, 2]


@pytest.mark.parametrize(
    ("missing", "bounding"),
    [((0, 1, 3, 6), [0, 1, 2, 4, 5, 6]), ((1, 5), [0, 2, 3, 4, 6]), (tuple(range(7)), list(range(7)))],
)
def test_missing_slices_bound_gaps_only_at_the_ends_of_the_stack(missing, bounding):
    assert list(SliceGrid(7, Fraction(2), missing).bounding_slices) == bounding


def test_last_slice_at_a_fractional_position_adds_no_output_slice():
    grid = SliceGrid(4, Fraction(5, 2), restores_real=True)  # real slices at 0, 2.5, 5 and 7.5
    assert [grid.first(gap) for gap in range(4)] == [0, 3, 5, 8]
    assert [grid.gap_of(z) for z in range(grid.length)] == [0, 0, 0, 1, 1, 2, 2, 2]
    first, weights = grid.integration_weights(3)
    assert (first, weights.tolist()) == (7, [1])


def test_each_image_of_a_stack_is_its_own_gap():
    stack = ImageStack(5)
    assert (stack.gaps, stack.length, stack.bounding_slices) == (5, 5, range(5))
    assert (stack.first(3), stack.centre(3), stack.gap_of(3), stack.beside(3)) == (3, 3, 3, (3,))
    assert (stack.generated(3), stack.real(3)) == (range(3, 4), None)
    assert (stack.width(3), stack.relative_thickness(3), stack.positions(3).tolist()) == (1, 0, [0.5])
