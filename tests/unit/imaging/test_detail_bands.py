"""The arithmetic of lost detail and of the bound on the noise, in cells with stated spectra."""

import numpy as np
import pytest
from numpy.testing import assert_allclose
from scipy.fft import idctn

from emdiffuse.imaging import kept_detail
from emdiffuse.imaging.kept_detail import Detail, compare_detail


def test_fractions_of_the_detail():
    cells = Detail(np.array([10.0, 30, 0]), np.array([4.0, 6, 0]), np.array([2.0, 45, 0]))
    expected = [[0.6, 0.8, np.nan], [0.2, 1, np.nan], [0.1, -2.05, np.nan]]
    assert_allclose([cells.kept, cells.explained, cells.unexplained], expected)
    assert cells.total() == (40, 10, 47)


def test_squares_are_summed_if_most_of_their_cells_are_compared():
    power = np.array([[1, 0.5, 0, 0], [4, 8, 16, 0]])
    sums = np.array([[13.5, 24.5, 0]])
    assert_allclose(Detail(power, 2 * power, 3 * power).in_squares(2), [sums, 2 * sums, 3 * sums])
    assert Detail(power, power, power).in_squares(3).power.tolist() == [[29.5, 0]]


@pytest.mark.parametrize(
    ("frequency", "bands"),
    [
        ((1, 2), [0]),
        ((2, 2), [1]),
        ((3, 4), [2]),
        ((1, 9), [3]),
        ((10, 2), [4, 7]),
        ((1, 10), [4, 8]),
        ((10, 3), [4]),
        ((9, 9), [5]),
        ((15, 15), [6]),
        ((0, 12), []),
    ],
)
def test_frequency_belongs_to_a_ring_and_perhaps_a_strip_unless_it_is_a_stripe(frequency, bands):
    assert np.flatnonzero(kept_detail._bands.__wrapped__().reshape(16, 16, 9)[frequency]).tolist() == bands


def test_each_half_averages_every_other_frequency_of_a_band():
    finest, others = np.split(kept_detail._halves_of_bands.__wrapped__().reshape(2, 16, 16, 9), [1], axis=3)
    assert finest[:, 1:3, 1:3, 0].tolist() == [[[1, 0], [0, 0]], [[0, 0.5], [0.5, 0]]]
    assert_allclose(others.sum((1, 2)), np.ones((2, 8)))


def test_detail_is_weighted_by_the_power_between_two_gaussians():
    weights = kept_detail._detail_weights.__wrapped__().reshape(16, 16)
    angular = 2 * np.pi * 5 / 32
    assert weights[3, 4] == pytest.approx((np.exp(-0.72 * angular**2) - np.exp(-4.5 * angular**2)) ** 2)
    assert not weights[0].any() and not weights[:, 0].any()


def test_power_and_loss_are_given_for_each_compared_cell(monkeypatch):
    monkeypatch.setattr(kept_detail, "_noise_bound", lambda *_: np.broadcast_to(3 * np.eye(7)[0], (3, 6, 7)))
    spectrum = np.zeros((16, 16))
    spectrum[3, 4] = 10
    measured = np.tile(idctn(spectrum, norm="ortho"), (4, 7))[:50, :99]
    measured[0, 0] = np.nan
    restored = 0.25 * measured
    restored[0, 16] = np.nan
    monkeypatch.setattr(kept_detail, "_gain", lambda *_: 0.5)
    weights = kept_detail._detail_weights().reshape(16, 16)
    cell = 100 * weights[3, 4], 50 * weights[3, 4], 3 * (weights[1, 1] + 2 * weights[1, 2])
    compared = np.arange(18).reshape(3, 6) >= 2
    assert_allclose(compare_detail(measured, restored), np.multiply.outer(cell, compared))
    restored[0, 32] = np.nan
    assert compare_detail(measured, restored) is None


def test_gain_is_the_regression_of_the_steps_between_cells():
    before, after = np.array([[0, 1, 4, np.nan]]), np.array([[5, 8, 11, np.nan]])
    assert kept_detail._gain(before, after) == pytest.approx((1 * 3 + 3 * 3) / (1 + 9))
    assert kept_detail._gain(0 * before, after) == 1


def test_cell_is_pooled_with_its_neighbours_and_mirrored_at_the_border():
    expected = np.outer([1.25, 0.25, 0], [0.25, 1, 0.25, 0])
    assert_allclose(kept_detail._pooled(np.outer([1, 0, 0], [0, 1, 0, 0])), expected)


def test_each_half_chooses_the_plainest_cells_for_the_other(monkeypatch):
    monkeypatch.setattr(kept_detail, "PLAINEST_CELLS", 1)
    first = [1e-9, 8, 8, 8, 3, 3, 3, 9]
    second = [1e-9, 4, 4, 7, 20, 30, 50, 90]
    powers = np.array([first, second])[:, None, :, None] * np.arange(1, 10)
    has_noise = np.arange(8)[None] > 0
    assert_allclose(kept_detail._plainest(powers, has_noise), (30 + 8) / 2 * np.arange(1, 10))


@pytest.mark.parametrize(
    ("rings", "strips", "expected"),
    [
        ([99, 99, 99, 99, 3, 2, 1], [0, 0], [15.1875, 10.125, 6.75, 4.5, 3, 2, 1]),
        ([99, 99, 99, 99, 2, 3, 1], [0, 0], [2, 2, 2, 2, 2, 3, 1]),
        ([99, 99, 1, 99, 2, 2, 1], [0, 5], [25, 5, 1, 5, 2, 2, 1]),
        ([999, 200, 7, 50, 2, 1, 1], [0, 0], [7, 7, 7, 50, 2, 1, 1]),
    ],
)
def test_noise_rises_towards_the_coarse_rings_no_more_steeply_than_before(rings, strips, expected):
    assert_allclose(kept_detail._noise_in(np.float64([*rings, *strips])), expected)


def test_noise_is_scaled_by_the_local_level_but_not_below_that_of_the_plainest_cells(monkeypatch):
    monkeypatch.setattr(kept_detail, "PLAINEST_CELLS", 1)
    levels = np.array([[2.1, 2.1, 8, 8, 8, 8, 1.9, 1.9, 900]])
    squares = levels[..., None] * np.ones(256)
    expected = np.maximum(levels, 2.1)[..., None] * np.ones(7)
    assert_allclose(kept_detail._noise_bound(squares, is_imaged=levels < 900), expected)


def test_level_of_the_noise_is_that_of_the_finest_ring(monkeypatch):
    monkeypatch.setattr(kept_detail, "PLAINEST_CELLS", 1)
    squares = np.ones((1, 4, 256))
    squares[0, 3, kept_detail._bands()[:, 6]] = 2
    bound = kept_detail._noise_bound(squares, np.ones((1, 4), bool))
    assert_allclose(bound[0, :, 6], [1, 1, 1, 2])
