"""Blank arrays, and empty ranges of a mask."""

import numpy as np

from emdiffuse.imaging.uniform import any_in_ranges, uniform_value


def test_any_single_voxel_makes_an_array_uneven():
    assert uniform_value(np.full((9, 14), 7, np.uint16)) == 7
    for index in np.ndindex(9, 14):
        values = np.full((9, 14), 7, np.uint16)
        values[index] = 8
        assert uniform_value(values) is None


def test_values_are_compared_bit_for_bit():
    assert np.isnan(uniform_value(np.full(3, np.nan)))
    assert uniform_value(np.array([0.0, -0.0])) is None


def test_broadcast_axes_are_not_read():
    assert uniform_value(np.broadcast_to(np.uint8(5), (10**4, 10**4))) == 5
    assert uniform_value(np.broadcast_to(np.uint8([5, 6]), (10**4, 2))) is None


def test_ranges_may_reach_beyond_the_mask():
    mask = np.array([[1, 0, 0, 0], [0, 0, 1, 0]], bool)
    found = any_in_ranges(mask, np.array([-3, -2, 1, 2, 3]), np.array([-1, 1, 2, 9, 9]), axis=1)
    assert found.tolist() == [[0, 1, 0, 0, 0], [0, 0, 0, 1, 0]]
