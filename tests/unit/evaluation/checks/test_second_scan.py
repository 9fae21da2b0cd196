"""Two scans of one field show which structure they share, and how much of it their restorations keep."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter, shift

from emdiffuse.evaluation.checks import second_scan
from emdiffuse.evaluation.checks.second_scan import ScanComparison

NOISE, OTHER_NOISE = np.random.default_rng(0).normal(0, 4, (2, 48, 64))


def fine(image):
    return image - gaussian_filter(image, 4)


def test_second_scan_gives_the_shared_and_the_kept_structure():
    tissue = gaussian_filter(NOISE, 1, mode="wrap")
    first, second = 100 + tissue + OTHER_NOISE, 90 + tissue
    moved = shift(tissue, (0.6, -0.8), mode="grid-wrap")
    comparison = second_scan.compare_scans(first, second, (0.7 * tissue, moved))
    assert comparison.displacement == pytest.approx(1, abs=0.01)
    assert comparison.kept == pytest.approx(0.7 * np.mean(fine(tissue) ** 2))
    assert comparison.shared == pytest.approx(np.mean(fine(tissue) * fine(first)))


def test_lost_structure_is_pooled_over_the_windows():
    scans = [ScanComparison(0, kept, shared, []) for kept, shared in ((1, 4), (5, 6))]
    assert second_scan.lost_structure_fraction(scans) == pytest.approx(0.4)
