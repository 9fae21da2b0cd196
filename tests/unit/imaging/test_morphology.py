"""Operations on masks agree with SciPy and with small drawings."""

import numpy as np
import pytest
from numpy.testing import assert_array_equal
from scipy import ndimage

from emdiffuse.imaging import morphology

RANDOM = np.random.default_rng(0).random((20, 31))


@pytest.mark.parametrize(("margin", "side"), [(0, 1), (1, 3), (3, 7)])
def test_dilation_grows_by_the_margin(margin, side):
    assert_array_equal(morphology.dilate(RANDOM < 0.01, margin), ndimage.maximum_filter(RANDOM < 0.01, side))


def test_closing_fills_gaps_of_twice_the_margin_but_not_those_at_the_edge():
    mask = np.array([[0, 1, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1]], bool)
    assert morphology.binary_closing(mask, 2).tolist() == [[0, 1, 1, 1, 1, 1, 1, 0, 0, 0, 0, 0, 1]]
    assert morphology.covered_fraction(mask) == 3 / 13


def test_specks_are_what_no_square_of_four_pixels_covers():
    mask = RANDOM < 0.6
    assert_array_equal(morphology.remove_specks(mask), ndimage.binary_opening(mask, np.ones((2, 2))))


@pytest.mark.parametrize(
    ("rows", "width"), [([1], 1), ([1] * 5, 5), ([1, 1, 0, 0, 1], 5), ([1, 0, 0, 0, 1], 1)]
)
def test_stroke_includes_gaps_of_two_pixels(rows, width):
    assert morphology.widest_stroke(np.outer(rows, np.ones(12)) > 0) == pytest.approx(width)


@pytest.mark.parametrize("min_size", [1, 4])
def test_components_agree_with_scipy(min_size):
    mask = RANDOM < 0.35
    labels, _ = ndimage.label(mask, np.ones((3, 3)))
    parts = [(box, labels[box] == n) for n, box in enumerate(ndimage.find_objects(labels), 1)]
    expected = [(box, part.tolist()) for box, part in parts if max(part.shape) >= min_size]
    found = [(box, part.tolist()) for box, part in morphology.connected_components(mask, min_size)]
    assert sorted(found) == sorted(expected)
