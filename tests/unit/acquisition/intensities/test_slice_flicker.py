"""Flicker is told from drift, jumps and errors of measurement, in series of made-up slices."""

import numpy as np
import pytest

from emdiffuse.acquisition.intensities import slice_flicker
from emdiffuse.acquisition.intensities.slice_flicker import (
    LinearMap,
    SliceChanges,
    flicker_correction,
    maps_from_neighbours,
)

COUNT = 21
Z = np.arange(COUNT)
ONE_SLICE = Z == 10


def correction(levels, gains=1.0, error=0.1, structure=1.0):
    """Return the correction for slices in which the same tissue has these levels and contrasts."""
    levels, gains, error, structure = np.broadcast_arrays(levels, gains, error, structure, Z * 1.0)[:4]
    before, gains_before = (np.r_[values[0], values[:-1]] for values in (levels, gains))
    changes = SliceChanges(before, levels, gains / gains_before, error, np.zeros(COUNT))
    return flicker_correction(changes, np.array(20.0), structure)


def corrected(levels, **keys):
    return correction(levels, **keys)(levels)


def test_maps_chain_the_steps_in_both_directions():
    gains, offsets = np.array([1, 2, 0.5, 4]), np.array([0.0, 3, -1, 7])
    levels = np.array([10, 23, 10.5, 49])
    maps = maps_from_neighbours(LinearMap(gains, offsets), reach=2)
    neighbours = levels[(np.arange(4) + np.arange(-2, 3)[:, None]).clip(0, 3)]
    assert maps(neighbours) == pytest.approx(np.tile(levels, (5, 1)))
    assert maps.undo(levels) == pytest.approx(neighbours)


@pytest.mark.parametrize("levels", [100 + 3.0 * Z, 100 + 30.0 * (Z > 9)], ids=["drift", "jump"])
def test_lasting_changes_are_no_flicker(levels):
    assert corrected(levels) == pytest.approx(levels)


@pytest.mark.parametrize("gain", [1.3, 1 / 1.3])
def test_single_slice_gets_the_brightness_and_contrast_of_its_neighbours(gain):
    mapping = correction(100 + 15.0 * ONE_SLICE, np.where(ONE_SLICE, gain, 1))
    assert mapping(100 + 15.0 * ONE_SLICE) == pytest.approx(np.full(COUNT, 100))
    assert mapping.gain == pytest.approx(np.where(ONE_SLICE, 1 / gain, 1))


@pytest.mark.parametrize(("step", "left"), [(2, 2), (3, 3), (8, 0)])
def test_flicker_must_exceed_the_error_of_its_measurement(step, left):
    assert corrected(100.0 + step * ONE_SLICE, error=1.0)[10] == pytest.approx(100 + left)


@pytest.mark.parametrize(("ratio", "left"), [(1.9, 0), (2.15, 7.5), (2.4, 15)])
def test_correction_fades_where_the_amount_of_structure_changes(ratio, left):
    structure = np.where(Z > 13, ratio, 1)
    assert corrected(100 + 15.0 * ONE_SLICE, structure=structure)[10] == pytest.approx(100 + left)


def test_slices_that_all_flicker_are_brought_to_their_trend():
    trend = 100 + 2.0 * Z
    errors = corrected(trend + 6 * (-1.0) ** Z) - trend
    assert np.abs(errors[4:-4]).max() < 0.3 and np.abs(errors).max() < 3.5


def differences_of(levels):
    return slice_flicker.neighbour_values(levels, 4) - levels


def test_trend_is_a_weighted_line_with_a_penalty_on_its_slope():
    levels = np.random.default_rng(0).normal(0, 5, 7)
    trend = slice_flicker._local_trend(differences_of(levels), np.full(7, 99.0))
    for z in range(7):
        near = np.flatnonzero(np.abs(np.arange(7) - z) <= 4)
        weights = np.exp(-((near - z) ** 2) / 8)
        rows = np.c_[np.ones(len(near)), near - z] * np.sqrt(weights / weights.sum())[:, None]
        (value, _), *_ = np.linalg.lstsq(
            np.r_[rows, [[0, 1]]], np.r_[rows[:, 0] * levels[near], 0], rcond=None
        )
        assert levels[z] + trend[z] == pytest.approx(value)


@pytest.mark.parametrize("sign", [1, -1])
def test_odd_slice_counts_in_the_trend_only_up_to_the_limit(sign):
    def trend(height):
        return slice_flicker._local_trend(differences_of(sign * height * (Z == 1)), np.full(COUNT, 3.0))

    assert trend(50.0)[[0, 2, 3]] == pytest.approx(trend(3.0)[[0, 2, 3]])
    assert trend(50.0)[0] == pytest.approx(3 * trend(1.0)[0])


@pytest.mark.parametrize(("error", "weight"), [(2.0, 0), (0.8, 0.5), (0.5, 1)])
def test_trend_counts_more_the_more_significantly_all_slices_flicker(error, weight):
    differences = differences_of((-1.0) ** Z)
    errors = np.where(Z % 2, error, 0.9 * error)
    trend = slice_flicker._local_trend(differences, np.full(COUNT, 99.0))
    assert slice_flicker._estimate_flicker(differences, errors) == pytest.approx(weight * trend)


@pytest.mark.parametrize(("levels", "changes"), [([0, 9], [0, 0]), ([0, 9, 0], [0, -9, 0])])
def test_flicker_needs_three_slices(levels, changes):
    errors = np.full(len(levels), 0.1)
    found = slice_flicker._estimate_flicker(differences_of(np.array(levels, float)), errors)
    assert np.sign(found[1]) == np.sign(changes[1])


def test_two_odd_slices_in_a_row_are_flicker_but_three_are_not():
    for length, left in ((2, 0), (3, 30)):
        levels = 100 + 30.0 * np.isin(Z, range(9, 9 + length))
        assert corrected(levels)[9 : 9 + length] == pytest.approx(100 + left)


@pytest.mark.parametrize(("step", "left"), [(0.4, 0.4), (0.6, 0.3), (0.8, 0)])
def test_flicker_of_a_tiny_fraction_of_the_contrast_is_kept(step, left):
    assert corrected(100.0 + step * ONE_SLICE, error=0.0)[10] == pytest.approx(100 + left)


def test_correction_of_the_contrast_fades_too_and_needs_a_known_structure():
    gains = np.where(ONE_SLICE, 0.5, 1)
    assert correction(100.0, gains, structure=np.where(Z > 13, 21.5, 10)).gain[10] == pytest.approx(1.5)
    assert correction(100.0, gains, structure=np.nan).gain[10] == 1


def test_regions_are_corrected_separately():
    levels = np.stack([100 + 15.0 * ONE_SLICE, 50 + 6 * (-1.0) ** Z])
    ones = np.ones_like(levels)
    changes = SliceChanges(np.c_[levels[:, :1], levels[:, :-1]], levels, ones, 0.1 * ones, 0 * ones)
    together = flicker_correction(changes, np.array(20.0), ones)(levels)
    assert together == pytest.approx(np.stack([corrected(series) for series in levels]))


def test_gain_and_its_inverse_have_opposite_excesses():
    gains, excesses = np.array([1.25, 0.8, 1, 3]), np.array([0.25, -0.25, 0, 2])
    assert slice_flicker.gain_to_excess(gains) == pytest.approx(excesses)
    assert slice_flicker.excess_to_gain(excesses) == pytest.approx(gains)


def test_each_slice_limits_the_differences_around_its_own_median():
    trend = slice_flicker._local_trend(differences_of(50.0 * ONE_SLICE), np.full(COUNT, 3.0))
    assert -50 < trend[10] < -49
