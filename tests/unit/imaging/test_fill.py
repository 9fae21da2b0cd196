"""Runs of equal pixels are found wherever they lie, and padding is trimmed."""

import numpy as np
import pytest

from emdiffuse.imaging.fill import crop_padding, fill_mask, inner_rectangle, open_canvas_mask


def distinct(height, width):
    return 1 + np.arange(height * width).reshape(height, width)


@pytest.mark.parametrize("shape", [(1, 16), (3, 27), (21, 27)])
@pytest.mark.parametrize("length", [15, 16, 17])
def test_run_of_sixteen_pixels_is_fill_at_any_position(shape, length):
    for row in {0, shape[0] - 1}:
        for start in range(shape[1] - length + 1):
            plane = distinct(*shape)
            plane[row, start : start + length] = 0
            expected = (plane == 0) & (length >= 16)
            np.testing.assert_array_equal(fill_mask(plane), expected)
            np.testing.assert_array_equal(fill_mask(plane.T), expected.T)


def test_one_other_pixel_interrupts_a_run():
    assert not fill_mask(np.eye(16)).any()
    assert fill_mask(np.zeros((20, 0))).shape == (20, 0)


def test_lines_that_are_half_fill_are_cropped():
    image = distinct(34, 40)
    image[23, :20] = image[25, :19] = image[:17, 30] = image[:16, 35] = 0
    np.testing.assert_array_equal(crop_padding(image), np.delete(np.delete(image, 23, 0), 30, 1))


@pytest.mark.parametrize(
    ("box", "options", "expected"),
    [
        (np.s_[:, :], {}, ((0, 23), (0, 31))),
        (np.s_[:, :], {"step": 4}, ((0, 20), (0, 28))),
        (np.s_[1:, :], {}, ((1, 23), (0, 31))),
        (np.s_[:22, :], {}, ((0, 22), (0, 31))),
        (np.s_[:, 1:], {}, ((0, 23), (1, 31))),
        (np.s_[:, :30], {}, ((0, 23), (0, 30))),
        (np.s_[3:18, 5:26], {}, ((3, 18), (5, 26))),
        (np.s_[3:18, 5:26], {"step": 4}, ((4, 16), (8, 24))),
        (np.s_[:0, :0], {}, ((23, 23), (0, 31))),
    ],
)
def test_rectangle_is_trimmed_to_the_mask_in_whole_steps(box, options, expected):
    valid = np.zeros((23, 31), bool)
    valid[box] = True
    assert inner_rectangle(valid, **options) == expected


@pytest.mark.parametrize(("tolerance", "top"), [(0.25, 0), (0.24, 1)])
def test_edge_may_lie_outside_the_mask_up_to_the_tolerance(tolerance, top):
    valid = np.ones((5, 8), bool)
    valid[0, 3:5] = False
    assert inner_rectangle(valid, tolerance) == ((top, 5), (0, 8))


def test_mask_narrower_than_a_step_has_an_empty_rectangle():
    assert inner_rectangle(np.ones((9, 3), bool), step=4) == ((0, 8), (0, 0))


def test_open_canvas_begins_48_pixels_from_any_other_value():
    plane = np.full((110, 130), 7)
    assert open_canvas_mask(plane).all()
    plane[52, 70] = 9
    y, x = np.abs(np.mgrid[-52:58, -70:60])
    np.testing.assert_array_equal(open_canvas_mask(plane), (np.maximum(y, x) > 48) | (np.minimum(y, x) == 48))
