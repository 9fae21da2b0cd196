"""Structures move in straight lines from one slice to the next."""

import numpy as np
import pytest
from scipy import ndimage

from emdiffuse.imaging.slice_flow import FlowInterpolator, slice_flow

TISSUE = ndimage.gaussian_filter(np.random.default_rng(0).standard_normal((70, 90), np.float32), 2.5)


def view(y, x):
    return TISSUE[10 - y : 58 - y, 10 - x : 74 - x]


@pytest.mark.parametrize(("gain", "offset"), [(1, 0), (5000, 30000)])
def test_flow_is_x_and_y_at_any_range_of_intensities(gain, offset):
    flow = slice_flow(gain * view(0, 0) + offset, gain * view(2, -3) + offset)
    np.testing.assert_allclose(np.median(flow, (0, 1)), (-3, 2), atol=0.1)


def test_flow_is_zero_in_narrow_or_blank_slices():
    first, second = view(0, 0)[:, :24], view(0, 1)[:, :24]
    assert slice_flow(first[:16], second[:16]).any()
    np.testing.assert_array_equal(slice_flow(first[:15], second[:15]), np.zeros((15, 24, 2)))
    assert not slice_flow(0 * first, 0 * first).any()


def test_intermediate_slice_is_moved_and_blended_by_its_position():
    first, second = view(0, 0), view(4, -4) + 0.04
    slices = FlowInterpolator(first, second)
    np.testing.assert_allclose(slices.at(0.25)[8:-8, 8:-8], view(1, -1)[8:-8, 8:-8] + 0.01, atol=0.02)
    assert slices.at(0) is first and slices.at(1) is second


@pytest.mark.parametrize("change", [-0.2, 0.2])
def test_flow_is_found_if_the_second_slice_is_darker_or_brighter(change):
    flow = slice_flow(view(0, 0), view(2, -3) + change)
    np.testing.assert_allclose(np.median(flow, (0, 1)), (-3, 2), atol=0.1)
