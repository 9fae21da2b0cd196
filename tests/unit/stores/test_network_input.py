"""Networks see scaled intensities, in which outliers and padding are replaced by the tissue nearby."""

import numpy as np
import pytest

from emdiffuse.stores import intensity
from emdiffuse.stores.intensity import Intensity, network_input, particle_mask, to_published_range

UNIT = Intensity(low=-1, high=1).at()
pytestmark = pytest.mark.filterwarnings("error")


def tissue(*shape):
    return np.random.default_rng(0).uniform(-1, 1, shape)


def test_inverted_range_maps_its_low_end_to_one():
    scaling = Intensity(low=10, high=50, invert=True).at()
    assert intensity.to_network_units([10, 20, 50], scaling) == pytest.approx([1, 0.5, -1])
    assert intensity.from_network_units([1, 0.5, -1], scaling).tolist() == [10, 20, 50]


def test_tiny_differences_of_large_floats_are_kept():
    scaling = Intensity(low=1e9, high=1e9 + 4).at()
    assert intensity.to_network_units(1e9 + np.array([0, 1, 4]), scaling).tolist() == [-1, -0.5, 1]


def test_firm_threshold_ramps_from_the_tolerance_to_twice_that():
    differences = np.array([-20, -6, -2, 4, 5, 8])
    assert intensity.firm_threshold(differences, 4).tolist() == [-20, -3, 0, 0, 1.25, 8]


@pytest.mark.parametrize("invert", [False, True])
@pytest.mark.parametrize(("dtype", "shift"), [(np.uint8, 0), (np.int8, -128)])
def test_published_range_maps_the_ends_of_eight_bits_to_one(dtype, shift, invert):
    scaling = Intensity(low=20 + shift, high=120 + shift, invert=invert).at()
    gain, offset = to_published_range(scaling, np.dtype(dtype))
    seen = gain * intensity.to_network_units([shift, 255 + shift], scaling) + offset
    assert seen == pytest.approx([1, -1] if invert else [-1, 1], abs=1e-5)
    assert to_published_range(scaling, np.dtype(np.uint16)) == pytest.approx([0.4, 0])


def test_particles_are_extreme_spots_of_at_least_two_pixels_with_their_fringe():
    plane = tissue(9, 10)
    assert not particle_mask(plane, UNIT).any()
    plane[1:3, 1:3] = -5.1
    plane[3:5, 2] = 1e300
    plane[6:8, 1:3] = 5
    plane[7, 8] = np.inf
    assert np.argwhere(particle_mask(plane, UNIT)).tolist() == [[1, 1], [1, 2], [2, 1], [2, 2], [3, 2]]


@pytest.mark.parametrize("outlier", [5.1, -5.1, np.nan, 1e300])
def test_outlier_takes_the_median_of_its_neighbours_within_two_pixels(outlier):
    values = tissue(2, 8, 9)
    values[0, 0, :2] = 5, -5
    expected = values.copy()
    for y, x, window in ((4, 5, np.s_[2:7, 3:8]), (0, 1, np.s_[:3, :4])):
        expected[1, y, x] = np.nan
        expected[1, y, x] = np.nanmedian(expected[1][window])
        values[1, y, x] = outlier
    np.testing.assert_allclose(network_input(values, UNIT), expected, atol=1e-6)


@pytest.mark.parametrize(
    ("hidden", "filled", "rest"), [(9, 8, 5), (-9, 8, -5), (np.inf, 8, 5), (np.nan, 2, 0)]
)
def test_wide_spot_is_filled_from_its_edge_and_clipped_beyond(hidden, filled, rest):
    values = np.full((1, 2, 12), float(hidden))
    values[..., 0] = 0.5
    assert network_input(values, UNIT)[0].tolist() == [[0.5] * (1 + filled) + [rest] * (11 - filled)] * 2


@pytest.mark.parametrize(
    ("fill", "row"), [(1.25, [0.5] * 2 + [0] * 14), (1, [1] * 16), (-9, [0.5] * 2 + [0] * 14)]
)
def test_fill_outside_the_range_is_mid_grey_beyond_its_edge(fill, row):
    values = np.stack([tissue(1, 17), [[0.5] + [fill] * 16]])
    seen = network_input(values, UNIT)
    assert seen[1].tolist() == [[0.5, *row]]
    np.testing.assert_allclose(seen[0], values[0], atol=1e-6)


def test_each_pass_builds_on_the_pixels_that_earlier_passes_filled():
    seen = network_input([[[0, 0.8, 9, 9, 9, 9]]], UNIT)
    assert seen.ravel() == pytest.approx([0, 0.8, 0.4, 0.8, 0.6, 0.8], abs=1e-6)
