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


@pytest.mark.parametrize(("step", "left"), [(2, 2), (12, 0)])
def test_flicker_must_exceed_the_error_of_its_measurement(step, left):
    assert corrected(100.0 + step * ONE_SLICE, error=1.0)[10] == pytest.approx(100 + left)


@pytest.mark.parametrize(("ratio", "left"), [(1.3, 0), (4, 15)])
def test_correction_fades_where_the_amount_of_structure_changes(ratio, left):
    structure = np.where(Z > 13, ratio, 1)
    assert corrected(100 + 15.0 * ONE_SLICE, structure=structure)[10] == pytest.approx(100 + left)


def test_slices_that_all_flicker_are_brought_to_their_trend():
    trend = 100 + 2.0 * Z
    errors = corrected(trend + 6 * (-1.0) ** Z) - trend
    assert np.abs(errors[4:-4]).max() < 0.3 and np.abs(errors).max() < 3.5


def test_two_odd_slices_in_a_row_are_flicker_but_six_are_not():
    for length, left in ((2, 0), (6, 30)):
        levels = 100 + 30.0 * np.isin(Z, range(9, 9 + length))
        assert corrected(levels)[9 : 9 + length] == pytest.approx(100 + left)


@pytest.mark.parametrize(("step", "left"), [(0.2, 0.2), (2, 0)])
def test_flicker_of_a_tiny_fraction_of_the_contrast_is_kept(step, left):
    assert corrected(100.0 + step * ONE_SLICE, error=0.0)[10] == pytest.approx(100 + left)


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


@pytest.mark.parametrize("structure", [np.where(Z > 13, 40, 10), np.nan], ids=["changing", "unknown"])
def test_contrast_is_corrected_only_where_the_structure_is_steady(structure):
    assert correction(100.0, np.where(ONE_SLICE, 0.5, 1), structure=structure).gain[10] == pytest.approx(1)


def test_correction_is_the_same_for_the_reversed_stack():
    levels = 100 + Z + np.random.default_rng(0).normal(0, 5, COUNT)
    assert corrected(levels[::-1])[::-1] == pytest.approx(corrected(levels))


def test_lasting_jump_survives_among_slices_that_all_flicker():
    trend = 100 + 200.0 * (Z > 9) + 8.0 * Z
    errors = corrected(trend + 3 * (-1.0) ** Z) - trend
    assert np.abs(errors).max() < 20, "a line across the jump would be off by far more"
