"""A background that the detector clipped gets the noise of the tissue."""

import numpy as np
import pytest
from numpy.testing import assert_array_equal

from emdiffuse.imaging.ground import add_background_noise

Y, X = np.indices((64, 100))
NOTHING = np.zeros(X.shape, bool)


def beside_background(level, width=30):
    """Return tissue with noise of sigma = 10, to the right of a clipped background."""
    plane = np.where(width > X, level, np.random.default_rng(0).normal(100, 10, X.shape))
    plane[-1, -1] = 0 if level > 100 else 200
    return plane


@pytest.mark.parametrize("level", [250, 10])
def test_background_gets_the_noise_of_the_tissue_and_the_tissue_stays(level):
    plane = beside_background(level)
    noisy, background = add_background_noise(plane, NOTHING, seed=5)
    assert background[:, :30].all() and not background[:, 30:].any()
    assert noisy[background].std() == pytest.approx(10, rel=0.2)
    assert noisy[background].mean() == pytest.approx(100, abs=60), "it is shown near the range of the tissue"
    assert_array_equal(noisy[:, 30:], plane[:, 30:])
    assert (plane[background] == level).all()


def test_noise_depends_on_the_seed_alone():
    first, same, other = (
        add_background_noise(beside_background(250), NOTHING, seed)[0] for seed in (1, 1, 2)
    )
    assert (first == same).all() and (first != other).any()


@pytest.mark.parametrize("width", [5, 96], ids=["a line", "nearly everything"])
def test_background_must_be_wide_and_leave_enough_tissue(width):
    assert add_background_noise(beside_background(250, width), NOTHING, 0) is None


def test_ignored_pixels_are_neither_background_nor_the_extremes():
    plane = beside_background(250)
    plane[0, 80], plane[-1, -1] = 999, 0
    assert_array_equal(add_background_noise(plane, Y < 5, 0)[1], (X < 30) & (Y >= 5))
    plane[-1, -1] = -np.inf
    assert add_background_noise(plane, Y < 5, 0) is None
