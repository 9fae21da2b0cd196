"""Arithmetic on boxes, on examples that are worked out by hand."""

import pytest
from numpy import s_

from emdiffuse.core import boxes

FIRST, SECOND = s_[2:9, 10:14], s_[5:12, 3:13]


def test_shape_intersection_and_bounding_box():
    assert boxes.shape_of(FIRST) == (7, 4)
    assert boxes.intersect(FIRST, SECOND) == s_[5:9, 10:13]
    assert boxes.bounding_box([FIRST, SECOND]) == s_[2:12, 3:14]
    assert boxes.relative_to(s_[5:9, 11:13], FIRST) == s_[3:7, 1:3]


@pytest.mark.parametrize(
    ("other", "expected"), [(s_[8:20, 0:11], True), (s_[9:20, 0:11], False), (s_[3:4, 0:5], False)]
)
def test_boxes_that_only_touch_do_not_overlap(other, expected):
    assert boxes.overlaps(FIRST, other) == expected


def test_cells_that_overlap_a_box_are_clipped_to_the_array():
    cells = list(boxes.overlapping_cells(s_[5:9, 6:12], cell=(4, 6), shape=(10, 30)))
    assert cells == [((1, 1), s_[4:8, 6:12]), ((2, 1), s_[8:10, 6:12])]


def test_margins_end_at_the_edges_of_the_array():
    assert boxes.expand(FIRST, 3, (20, 15)) == s_[0:12, 7:15]
    assert boxes.expand_axes(FIRST, (1, 4), (20, 30)) == s_[1:10, 6:18]


def test_open_and_overlong_slices_get_explicit_bounds():
    assert boxes.explicit_box(s_[:, -3:99], (5, 8)) == s_[0:5:1, 5:8:1]


def test_downscaled_box_covers_the_original():
    assert boxes.downscale_box(s_[5:9, 8:16], 4) == s_[1:3, 2:4]


@pytest.mark.parametrize(
    ("centre", "size", "expected"),
    [(20, 6, s_[17:23]), (11, 6, s_[10:16]), (29, 6, s_[24:30]), (20, 50, s_[10:30])],
)
def test_range_around_a_centre_moves_to_stay_within_its_limits(centre, size, expected):
    assert boxes.slice_around(centre, size, s_[10:30]) == expected


def test_central_box_is_no_larger_than_the_array():
    assert boxes.central_box((3, 11, 20), 4) == s_[0:3, 3:7, 8:12]
    assert boxes.central_slice(10, 4, offset=5) == s_[8:12]


def test_multiples_stay_and_other_values_are_rounded_up():
    assert [boxes.round_up_to_multiple(value, 4) for value in (0, 1, 8, 9)] == [0, 4, 8, 12]
