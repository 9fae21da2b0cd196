"""Steady ranges follow jumps at once and everything else slowly, given made-up statistics of slices."""

import numpy as np
import pytest

from emdiffuse.acquisition.intensities import matched_ranges as matching
from emdiffuse.acquisition.intensities.ranges import SliceStatistics
from emdiffuse.acquisition.intensities.slice_flicker import LinearMap, SliceChanges

Z = np.arange(31)
NO_JUMPS = LinearMap(np.ones(31), np.zeros(31))


def plane(low, high):
    return SliceStatistics(low, high, low, high, 0, 0, (low, high), (low, high))


def test_uniform_slices_share_one_range():
    matched, steady = matching.matched_ranges([plane(3.0, 3.0), plane(9, 9), plane(5, 5)])
    assert matched.tolist() == steady.tolist() == [[2.5] * 3, [9.5] * 3]


def test_skipped_slices_lie_between_their_neighbours():
    slices = [plane(0, 0.5), plane(7, 7), plane(0, 9), plane(300, 306.5)]
    assert matching.matched_ranges(slices, [2]).steady == pytest.approx(
        np.array([[0, 100, 200, 300], [0.5, 102.5, 204.5, 306.5]])
    )


@pytest.mark.parametrize(
    ("first", "second", "change"),
    [
        ((10, 20), (39, 59), (49, 49, 1)),
        ((10, 20), (40, 60), (15, 50, 2)),
        ((40, 60), (10, 20), (50, 15, 0.5)),
    ],
)
def test_slices_without_common_tissue_are_mapped_only_if_their_ranges_are_far_apart(first, second, change):
    assert matching._measure_change.__wrapped__(plane(*first), plane(*second)) == (*change, 0, 0)


@pytest.mark.parametrize(
    ("shift", "gain", "errors", "kept_shift", "kept_gain"),
    [
        (4, 1.08, (0, 0), 0, 1),
        (6, 1.12, (0, 0), 3, 1.06),
        (9, 1.3, (2, 0.1), 4.5, 1),
        (-12, 1 / 1.6, (2, 0.1), -12, 1 / 1.6),
    ],
)
def test_jump_must_be_large_and_significant(shift, gain, errors, kept_shift, kept_gain):
    # The correction doubles the first slice and quadruples the second, and takes both to 100 + the shift.
    correction = LinearMap(np.array([2.0, 4.0]), np.array([20.0, -20.0]))
    changes = SliceChanges(*np.array([(40, 40, 1, 0, 0), (40, 30 + shift / 4, gain / 2, *errors)]).T)
    jumps = matching._find_jumps(changes, correction, np.array(50.0))
    assert (jumps(100)[1], jumps.gain[1]) == pytest.approx((100 + kept_shift, kept_gain))


def test_wider_range_is_reached_along_a_smooth_ramp_before_it_is_needed():
    is_wide = Z >= 20
    lows, highs = matching._smooth_ranges(
        np.array([10.0 - 49 * is_wide, 90.0 + 98 * is_wide]), Z < 0, NO_JUMPS
    )
    ramp = np.r_[[0] * 8, 1, 3, 6, 10, 15, 21, 28, 34, 39, 43, 46, 48, [49] * 11]
    assert lows == pytest.approx(10 - ramp) and highs == pytest.approx(90 + 2 * ramp)


@pytest.mark.parametrize(
    ("length", "is_local", "widens"), [(2, False, False), (3, False, True), (3, True, False)]
)
def test_few_or_locally_changed_slices_do_not_widen_the_range(length, is_local, widens):
    odd = np.isin(Z, range(14, 14 + length))
    smooth = matching._smooth_ranges(np.array([10.0 + 0 * Z, 90.0 + 50 * odd]), odd & is_local, NO_JUMPS)
    assert smooth[:, 15] == pytest.approx([10, 140 if widens else 90])


def test_small_change_of_the_same_tissue_is_no_jump(monkeypatch):
    def steady_lows(shift):
        monkeypatch.setattr(matching, "_measure_change", lambda *_: (50, 50 + shift, 1, 0, 0))
        return matching.matched_ranges([plane(0.0, 100.0), plane(shift, 100 + shift)]).steady[0]

    assert steady_lows(1.5) == pytest.approx([0, 0]) and steady_lows(4) == pytest.approx([0, 4])


def test_contrast_of_a_jump_is_judged_after_the_correction_of_the_preceding_slice():
    gains = np.array([1.0, 2, 8])
    changes = SliceChanges(*np.array([(0, 0, gain, 0, 0) for gain in (1, 0.5, 0.25)]).T)
    assert matching._find_jumps(changes, LinearMap(gains, 0 * gains), np.array(50.0)).gain.tolist() == [1] * 3
