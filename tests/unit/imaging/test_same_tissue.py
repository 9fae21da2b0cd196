"""The change of brightness and contrast is measured on the cells that show the same tissue."""

import numpy as np
import pytest

from emdiffuse.imaging.same_tissue import BlockStatistics, measure_cells, measure_intensity_change

COUNT = 20
FIRST = BlockStatistics(np.linspace(90, 110, COUNT), np.full(COUNT, 100.0), np.ones(COUNT))


def scanned_again(gain=1.0, offset=0.0):
    return BlockStatistics(gain * FIRST.mean + offset, gain**2 * FIRST.variance, gain**2 * FIRST.noise)


def test_cells_have_the_statistics_of_their_blocks():
    y, x = np.indices((40, 70))
    plane = 50 + 10 * (x // 4 % 2) + 3 * (-1) ** (y + x) + 100 * (y // 4 % 2)
    mean, variance, noise = measure_cells(plane, padding=(y == 0) & (x == 63), step=2)
    assert (mean[0], variance[0], noise[0]) == (55, 25, 12**2 / 64) and np.isnan(mean[1]) and len(mean) == 2


def test_gain_and_offset_are_found_beside_a_cell_that_charges():
    second = scanned_again(1.25, -8)
    second.mean[:] += np.resize([0.5, -0.5], COUNT)
    second.mean[[0, -1]] += 30
    change = measure_intensity_change(FIRST, second)
    assert change[:3] == pytest.approx((100, 117, 1.25), rel=0.005)
    assert change.level_error == pytest.approx(0.5 / np.sqrt(COUNT - 3), rel=0.02)
    assert 0 < change.gain_error < 0.01


@pytest.mark.parametrize(
    ("cells", "contrast", "is_measured"),
    [(10, 1.61, True), (11, 1.59, True), (11, 1.61, False), (11, 1 / 1.59, True), (11, 1 / 1.61, False)],
)
def test_half_of_the_cells_must_keep_their_contrast(cells, contrast, is_measured):
    second = scanned_again()
    second.variance[:cells] *= contrast**2
    second.noise[:] *= 9 if contrast < 1 else 1 / 9  # the noise does not follow, so it is no gain
    assert (measure_intensity_change(FIRST, second) is not None) == is_measured


@pytest.mark.parametrize(("usable", "is_measured"), [(8, True), (7, False)])
def test_enough_cells_must_be_imaged_in_both_slices(usable, is_measured):
    second = scanned_again()
    second.variance[usable:12] = np.nan
    second.variance[12:15] = second.noise[15:] = 0
    assert second.contrast == 10
    assert (measure_intensity_change(FIRST, second) is not None) == is_measured


@pytest.mark.parametrize(("variance", "gain"), [(3.9, 1), (4.1, 1.2)])
def test_contrast_of_plain_resin_cannot_be_measured(variance, gain):
    resin = BlockStatistics(np.full(COUNT, 200.0), np.full(COUNT, variance), np.ones(COUNT))
    amplified = BlockStatistics(resin.mean, 1.2**2 * resin.variance, 1.2**2 * resin.noise)
    assert measure_intensity_change(resin, amplified).gain == pytest.approx(gain)
