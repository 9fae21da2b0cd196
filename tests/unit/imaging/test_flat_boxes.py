"""Boxes and frames of equal pixels, and how they become the mask of a slice's annotations."""

import numpy as np
import pytest
from numpy.testing import assert_array_equal

from emdiffuse.imaging import annotations
from emdiffuse.imaging.annotations import box_inside_frame, find_annotations

Y, X = np.indices((80, 100))
TISSUE = np.uint8(100 + 100 * ((Y + X) % 2))
"""An image with a range of 100 and without runs."""


def mask_of(*boxes):
    mask = np.zeros(TISSUE.shape, bool)
    for box in boxes:
        mask[box] = True
    return mask


def boxes_in(flat, depth=1):
    return [box for box, _ in annotations._find_flat_boxes(flat, depth)]


@pytest.fixture
def without_text(monkeypatch):
    monkeypatch.setattr(annotations, "find_lettering", lambda plane, covered: [])


def test_slice_is_searched_if_it_is_finite_and_of_a_suitable_size(monkeypatch):
    monkeypatch.setattr(annotations, "MAX_SEARCHED_PIXELS", 32 * 40)
    shapes = [(32, 40), (31, 40), (32, 41)]
    assert [annotations._is_searchable(np.zeros(shape)) for shape in shapes] == [True, False, False]
    assert not annotations._is_searchable(np.where(np.eye(32), np.nan, 1))


@pytest.mark.parametrize(("length", "step", "is_flat"), [(16, 3, True), (15, 3, False), (16, 3.1, False)])
@pytest.mark.parametrize("start", [0, 9, 24, 25])
def test_run_is_nearly_flat_within_three_percent_of_the_range(start, length, step, is_flat):
    plane = np.float32(TISSUE[:20, :40])
    plane[-1, start : start + length] = step * (np.arange(40)[start : start + length] % 2)
    expected = (plane < 50) & (is_flat and start + length <= 40)
    assert_array_equal(annotations._nearly_flat(plane, span=100), expected)
    assert_array_equal(annotations._nearly_flat(plane.T.copy(), span=100), expected.T)


def test_exact_box_is_marked_to_the_pixel(without_text):
    box = mask_of(np.s_[20:30, 15:55])
    assert_array_equal(find_annotations(np.where(box, 0, TISSUE)), box)


@pytest.mark.parametrize(("ripple", "is_found"), [(7, True), (8, False)])
@pytest.mark.parametrize("has_exact_box", [False, True])
def test_box_with_the_ripple_of_a_jpeg_is_found(without_text, ripple, is_found, has_exact_box):
    plane = np.where(mask_of(np.s_[20:30, 15:55]), ripple * (TISSUE == 100), TISSUE + 55)
    plane[20, 15:31] = plane[50:53, 15 : 15 + 40 * has_exact_box] = 0
    found = find_annotations(plane)
    if has_exact_box:
        assert found[50:53, 15:55].all()
    assert (found is not None and found[25, 30]) == is_found


@pytest.mark.parametrize(("blurred", "margin"), [(39, 0), (40, 0), (41, 2)])
def test_compression_shows_in_a_tenth_more_nearly_flat_pixels(without_text, blurred, margin):
    plane = np.where(mask_of(np.s_[20:30, 15:55]), 0, TISSUE)
    plane[60, :blurred] = 150 + X[0, :blurred] % 2
    expected = mask_of(np.s_[20 - margin : 30 + margin, 15 - margin : 55 + margin])
    assert_array_equal(find_annotations(plane), expected)


@pytest.mark.parametrize(("rows", "is_annotated"), [(72, True), (73, False)])
def test_mostly_blank_canvas_is_not_annotated(without_text, rows, is_annotated):
    found = find_annotations(np.where(rows > Y, 0, TISSUE))
    assert_array_equal(found, rows > Y if is_annotated else None)


@pytest.mark.parametrize(("rows", "is_annotated"), [(70, True), (71, False)])
def test_frame_may_cover_nine_tenths_of_the_image(without_text, rows, is_annotated):
    frame = (rows > Y) | (X < 20)
    assert_array_equal(find_annotations(np.where(frame, 0, TISSUE)), frame if is_annotated else None)


@pytest.mark.parametrize(("width", "is_box"), [(32, True), (31, False)])
def test_box_is_at_least_two_runs_long(width, is_box):
    box = np.s_[20:30, 15 : 15 + width]
    assert boxes_in(mask_of(box)) == [box] * is_box
    assert annotations._has_straight_sides(mask_of(box), box, depth=1) == is_box


@pytest.mark.parametrize(("gap", "count"), [(16, 1), (17, 2)])
def test_text_of_up_to_sixteen_pixels_does_not_divide_a_box(monkeypatch, gap, count):
    monkeypatch.setattr(annotations, "_has_straight_sides", lambda *_: True)
    assert len(boxes_in(mask_of(np.s_[20:30, :40], np.s_[20:30, 40 + gap :]))) == count


@pytest.mark.parametrize(
    ("appendage", "expected"),
    [
        (np.s_[16:20, 20:24], [np.s_[20:32, 15:55]]),
        (np.s_[22:24, 55:60], [np.s_[20:32, 15:55]]),
        (np.s_[32:33, 15:35], []),
        (np.s_[32:38, 15:19], [np.s_[20:32, 15:55]]),
        (np.s_[32:39, 15:19], []),
    ],
)
def test_small_flat_parts_that_adjoin_a_box_are_trimmed_off(appendage, expected):
    assert boxes_in(mask_of(np.s_[20:32, 15:55], appendage)) == expected


@pytest.mark.parametrize(
    ("stray", "is_straight"),
    [(18, False), (31, False), (19, True), (30, True), (17, True), (32, True)],
)
def test_second_line_outside_each_side_must_not_be_flat(stray, is_straight):
    box = np.s_[20:30, 15:55]
    flat = mask_of(box, np.s_[stray, 15:55])
    assert annotations._has_straight_sides(flat, box, depth=1) == is_straight
    assert annotations._has_straight_sides(flat.T, box[::-1], depth=1) == is_straight


@pytest.mark.parametrize(("top", "is_straight"), [(2, False), (1, True)])
def test_side_at_the_edge_of_the_image_is_not_judged(top, is_straight):
    box = np.s_[top:79, 15:55]
    assert annotations._has_straight_sides(mask_of(box, np.s_[0], np.s_[79]), box, depth=1) == is_straight


@pytest.mark.parametrize(
    ("height", "hole", "depth", "is_straight"),
    [
        (20, np.s_[20, 30:34], 1, True),
        (20, np.s_[20, 30:35], 1, False),
        (20, np.s_[39, 30:35], 1, False),
        (20, np.s_[20:27, 30:35], 8, True),
        (20, np.s_[33:40, 30:35], 8, True),
        (20, np.s_[32:40, 30:35], 8, False),
        (8, np.s_[:0], 8, True),
        (7, np.s_[:0], 8, False),
    ],
)
def test_one_of_the_outermost_lines_must_be_flat(height, hole, depth, is_straight):
    box = np.s_[20 : 20 + height, 15:55]
    assert annotations._has_straight_sides(mask_of(box) & ~mask_of(hole), box, depth) == is_straight


@pytest.mark.parametrize(("stray", "is_frame"), [(69, True), (71, False)])
def test_frame_consists_of_whole_lines_up_to_a_hundredth_of_the_pixels(stray, is_frame):
    frame = (Y < 5) | (X >= 93)
    mask = (frame | mask_of(np.s_[40, :stray])) & ~mask_of(np.s_[4, :10])
    found = annotations._find_frame(mask, np.s_[0:80, 0:100], (80, 100))
    assert_array_equal(found, frame if is_frame else None)


@pytest.mark.parametrize(
    ("top", "bottom", "is_frame"), [(0, 80, True), (5, 85, True), (1, 81, False), (4, 84, False)]
)
def test_frame_touches_the_edge_along_both_axes(top, bottom, is_frame):
    found = annotations._find_frame((Y < 5) | (X >= 93), np.s_[top:bottom, 0:100], (85, 100))
    assert (found is not None) == is_frame


@pytest.mark.parametrize(("next_line", "start"), [(13.1, 4), (12.9, 0)])
def test_line_beside_a_frame_differs_from_it_by_more_than_compression_would(next_line, start):
    plane = np.float32(100 + 10 * ((Y + 2 * X) % 3 == 0))
    plane[:4], plane[4] = 10, next_line
    assert box_inside_frame(plane) == np.s_[start:80, 0:100]


def test_frame_may_leave_a_tenth_of_the_slice():
    assert box_inside_frame(np.where(Y < 72, 0, TISSUE)) == np.s_[72:80, 0:100]


def test_box_is_trimmed_on_its_left_too():
    assert boxes_in(mask_of(np.s_[20:32, 15:55], np.s_[22:24, 10:15])) == [np.s_[20:32, 15:55]]


def test_flatness_is_judged_by_the_range_of_the_tissue_without_the_fill(without_text):
    box = mask_of(np.s_[20:30, 15:55])
    assert_array_equal(find_annotations(np.where(box, 0, 30000 + np.uint16(TISSUE))), box)


@pytest.mark.parametrize(("length", "is_found"), [(16, True), (15, False)])
def test_blurred_boxes_are_searched_for_if_a_thousandth_of_the_pixels_is_flat(without_text, length, is_found):
    plane = np.tile(TISSUE, (2, 1))
    plane[20:30, 15:55] //= 100
    plane[20, 15 : 15 + length] = 0
    assert (find_annotations(plane) is not None) == is_found


def test_plain_tissue_has_no_annotations_and_a_blank_slice_no_frame(without_text):
    assert find_annotations(TISSUE) is None
    assert box_inside_frame(0 * TISSUE) == np.s_[0:80, 0:100]
