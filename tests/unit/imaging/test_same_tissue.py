"""The change of brightness and contrast is measured on the cells that show the same tissue."""

import numpy as np
import pytest

from emdiffuse.imaging import same_tissue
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


def cells(mean, variance=100, noise=1):
    return BlockStatistics(*np.float64(np.broadcast_arrays(mean, variance, noise)))


def test_noise_of_a_block_comes_from_its_first_four_pixels():
    block = np.zeros((4, 4))
    block[:2, :2] = [[1, 2], [4, 13]]
    plane = np.tile(block, (4, 12))
    plane[0, 16] = np.inf
    padding = np.zeros(plane.shape, bool)
    padding[-1, -1] = True
    found = measure_cells(plane, padding, step=1)
    np.testing.assert_array_equal(found.T, [[20 / 16, 0, 8**2 / 64], [np.inf, np.nan, np.inf], [np.nan] * 3])


def test_slices_with_other_cells_are_not_compared_and_a_blank_one_has_no_contrast():
    assert measure_intensity_change(FIRST, cells(np.ones(COUNT + 1))) is None
    assert np.isnan(cells([5], 0).contrast) and cells([5], 0.25, 0.5).contrast == 0.5


@pytest.mark.parametrize(("noise_gain", "gain"), [(2 / 1.29, 2), (2 / 1.3, 1), (2 * 1.29, 2), (2 * 1.3, 1)])
def test_change_of_contrast_is_a_gain_if_the_noise_follows(noise_gain, gain):
    first, second = cells([0] * 3, 5, 4), cells([0] * 3, [1, 20, 99], 4 * noise_gain**2)
    assert same_tissue._rough_gain(first, second) == gain


@pytest.mark.parametrize(
    ("variances", "tolerated"),
    [((4, 16), 1), ((1, 16), 2 / (100 / 26)), ((4, 1), 1 / (97 / 25)), ((36, 144), (240 / 36) / 4)],
)
def test_cell_may_deviate_by_its_lower_contrast_up_to_that_of_the_tissue(variances, tolerated):
    for factor in (0.99, 1.01):
        deviations = [-1, -1, -1, 0, 1, 1, factor * 2.5 * 1.4826 * tolerated]
        first = cells(10 * np.arange(7), [4] * 6 + [variances[0]])
        second = cells(2 * first.mean + 5 + deviations, [16] * 6 + [variances[1]])
        assert same_tissue._inlier_cells(first, second, 2).tolist() == [True] * 6 + [factor < 1]


def test_gain_compares_the_variances_within_and_between_the_cells_without_the_noise():
    first, second = cells([8, 12], 8, 2), cells([27, 33], [31, 43], 6)
    error = np.sqrt(2 * (6**2 + 6**2)) / 80 / 2  # variances of 10 and 10 become 34 and 46
    assert same_tissue._contrast_gain(first, second) == pytest.approx((2, error))


@pytest.mark.parametrize(("variance", "gain"), [(8, 2), (7.9, 1)])
def test_structure_must_be_three_times_the_noise_in_both_slices(variance, gain):
    faint, clear = cells([0, 0], variance, 2), cells([0, 0], 26, 2)
    assert same_tissue._contrast_gain(faint, clear) == (gain, 0)
    assert same_tissue._contrast_gain(clear, faint) == (1 / gain, 0)


def test_gain_beyond_the_limit_of_single_cells_is_found():
    assert measure_intensity_change(FIRST, scanned_again(2, 5)) == pytest.approx(
        (100, 205, 2, 0, 0), abs=1e-9
    )
