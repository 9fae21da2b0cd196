"""The rows of panels that show an enlarged region, a measured slice and the removed noise."""

import numpy as np
import pytest
from numpy.testing import assert_allclose

from emdiffuse.evaluation.checks import pictures
from emdiffuse.evaluation.checks.binned_copy import EnlargedRegion
from emdiffuse.evaluation.checks.drawing import Panel
from emdiffuse.evaluation.checks.section import RestoredSection
from emdiffuse.evaluation.metrics.left_out import ERROR_BLOCK_SIDE
from emdiffuse.restoration.planning.probes import ProbeWindow

WINDOW = ProbeWindow(2, slice(10, 11), slice(20, 24))


def test_section_row_shows_what_was_removed():
    section = RestoredSection(WINDOW, np.array([[9, 1, 7, np.nan]]), np.array([[5, 5, 3, 4]]))
    measured, restored, removed = pictures.section_row(section, "ours")
    assert "slice 2, from row 10, column 20" in measured.title
    assert restored.limits == measured.limits
    assert removed.image.tolist() == [[4, -4, 4, -4]]


def test_enlarged_row_shows_the_scan_the_result_and_their_difference():
    scan = np.random.default_rng(0).uniform(50, 150, (40, 50))
    enlarged = scan.repeat(3, axis=0).repeat(3, axis=1)
    region = EnlargedRegion(WINDOW, scan, 0.75 * enlarged, {}, 0.2, (9, 30))
    measured, _, restored, removed = pictures.enlarged_row("scan", region, "ours")
    for panel, fraction in ((measured, 1), (restored, 0.75), (removed, 0.25)):
        assert_allclose(panel.image, fraction * enlarged, rtol=1e-5)


def test_denoised_row_ends_with_the_removed_noise():
    noise = np.resize([4.0, -4.0], (32, 32))
    removed = pictures.denoised_row("scan", 100 + noise, np.full((32, 32), 100.0), 1, "ours")[-1]
    low, high = removed.limits
    assert np.array_equal(removed.image, noise) and -low == high > 4


@pytest.mark.parametrize("centre", [(50, 40), (2, 99)])
def test_marked_block_holds_its_centre_and_stays_within_the_picture(centre):
    (panel,) = pictures.mark_block([Panel("", np.zeros((100, 100)), (0, 1))], centre)
    (corner,) = panel.marks
    for start, middle in zip(corner, centre, strict=True):
        assert 0 <= start <= middle < start + ERROR_BLOCK_SIDE <= 100
