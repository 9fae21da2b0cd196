"""Two scans of one field show which structure they share, and how much of it their restorations keep."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter, shift

from emdiffuse.evaluation.checks import second_scan
from emdiffuse.evaluation.checks.second_scan import ScanComparison, fine_structure

NOISE, OTHER_NOISE = np.random.default_rng(0).normal(0, 4, (2, 48, 64))


def test_second_scan_gives_the_shared_and_the_kept_structure():
    tissue = gaussian_filter(NOISE, 1, mode="wrap")
    first, second = 100 + tissue + OTHER_NOISE, 90 + tissue
    moved = shift(tissue, (0.6, -0.8), mode="grid-wrap")
    comparison = second_scan.compare_scans(first, second, (0.7 * tissue, moved))
    assert comparison.displacement == pytest.approx(1, abs=0.01)
    assert comparison.kept == pytest.approx(0.7 * np.mean(fine_structure(tissue) ** 2))
    assert comparison.shared == pytest.approx(np.mean(fine_structure(tissue) * fine_structure(first)))


def test_losses_are_pooled_over_the_windows_and_a_stray_displacement_is_ignored():
    scans = [ScanComparison(*values, []) for values in ((1, 1, 4), (30, 3, 3), (2, 2, 3))]
    assert second_scan.lost_structure_fraction(scans) == pytest.approx(1 - 6 / 10)
    assert second_scan.median_displacement(scans) == 2


def test_resolution_is_that_at_which_the_scans_or_their_restorations_agree():
    """Only smooth tissue is common to the scans, but both restorations get the same fine detail."""
    tissue = 10 * gaussian_filter(NOISE[::-1], 2)
    comparison = second_scan.compare_scans(tissue + NOISE, tissue + OTHER_NOISE, (NOISE, NOISE))
    before, after = second_scan.scan_resolutions([comparison])
    assert before > 4 and after == 2
