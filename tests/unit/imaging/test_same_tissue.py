"""The change of brightness and contrast is measured on the cells that show the same tissue."""

import numpy as np
import pytest

from emdiffuse.imaging.same_tissue import BlockStatistics, measure_cells, measure_intensity_change

COUNT = 20
FIRST = BlockStatistics(np.linspace(90, 110, COUNT), np.full(COUNT, 100.0), np.ones(COUNT))


def scanned_again(gain=1.0, offset=0.0):
    return BlockStatistics(gain * FIRST.mean + offset, gain**2 * FIRST.variance, gain**2 * FIRST.noise)


def test_gain_and_offset_are_found_beside_a_cell_that_charges():
    second = scanned_again(1.25, -8)
    second.mean[:] += np.resize([0.5, -0.5], COUNT)
    second.mean[[0, -1]] += 30
    change = measure_intensity_change(FIRST, second)
    assert change[:3] == pytest.approx((100, 117, 1.25), rel=0.005)
    assert change.level_error == pytest.approx(0.5 / np.sqrt(COUNT), rel=0.2), "the standard error of a mean"
    assert 0 < change.gain_error < 0.01


@pytest.mark.parametrize(
    ("cells", "contrast", "is_measured"),
    [(5, 3, True), (15, 1.2, True), (15, 3, False), (15, 1 / 1.2, True), (15, 1 / 3, False)],
)
def test_most_cells_must_keep_their_contrast(cells, contrast, is_measured):
    second = scanned_again()
    second.variance[:cells] *= contrast**2
    second.noise[:] *= 100 if contrast < 1 else 1 / 100  # the noise does not follow, so it is no gain
    assert (measure_intensity_change(FIRST, second) is not None) == is_measured


@pytest.mark.parametrize(("usable", "is_measured"), [(12, True), (4, False)])
def test_enough_cells_must_be_imaged_in_both_slices(usable, is_measured):
    second = scanned_again()
    second.variance[usable:12] = np.nan
    second.variance[12:15] = second.noise[15:] = 0
    assert second.contrast == 10
    assert (measure_intensity_change(FIRST, second) is not None) == is_measured


@pytest.mark.parametrize(("variance", "gain"), [(2, 1), (10, 1.2)])
def test_contrast_of_plain_resin_cannot_be_measured(variance, gain):
    resin = BlockStatistics(np.full(COUNT, 200.0), np.full(COUNT, variance), np.ones(COUNT))
    amplified = BlockStatistics(resin.mean, 1.2**2 * resin.variance, 1.2**2 * resin.noise)
    assert measure_intensity_change(resin, amplified).gain == pytest.approx(gain)


def cells(mean, variance=100, noise=1):
    return BlockStatistics(*np.float64(np.broadcast_arrays(mean, variance, noise)))


def test_slices_with_other_cells_are_not_compared_and_a_blank_one_has_no_contrast():
    assert measure_intensity_change(FIRST, cells(np.ones(COUNT + 1))) is None
    assert np.isnan(cells([5], 0).contrast) and cells([5], 0.25, 0.5).contrast == 0.5


def test_gain_beyond_the_limit_of_single_cells_is_found_in_the_cells_that_both_slices_show():
    first = cells(np.linspace(90, 110, 40), variance=100, noise=4)
    second = cells(2 * first.mean + 5, variance=400, noise=16)
    first.variance[:12] = second.variance[-12:] = np.nan
    assert measure_intensity_change(first, second) == pytest.approx((100, 205, 2, 0, 0), abs=1e-9)


def test_many_cells_do_not_suffice_if_most_show_something_else():
    variances = np.resize([100, 2500, 4], 60)
    assert measure_intensity_change(cells(np.ones(60)), cells(np.ones(60), variances)) is None


def test_cells_that_scatter_normally_all_count_and_give_the_standard_error_of_their_mean():
    scatter = np.random.default_rng(0).normal(0, 2, 400)
    change = measure_intensity_change(cells(np.full(400, 100)), cells(100 + scatter))
    assert change.level_error == pytest.approx(2 / np.sqrt(400), rel=0.12)


def test_gain_and_offset_of_a_second_scan_are_found_from_the_pixels_without_the_padding(specimen):
    random = np.random.default_rng(0)
    first, second = (random.normal(specimen[30], 5) for _ in range(2))
    second = 1.3 * second - 20
    second[:, :40] = 0
    statistics = [BlockStatistics(*measure_cells(image, image == 0, step=1)) for image in (first, second)]
    change = measure_intensity_change(*statistics)
    assert (change.gain, change.after) == pytest.approx((1.3, 1.3 * change.before - 20), rel=0.02)


@pytest.mark.parametrize("step", [1, 2])
def test_cells_have_the_mean_and_the_noise_of_their_blocks_unless_they_touch_padding(step):
    side = 16 * step
    levels = 100.0 + np.arange(6 * 8).reshape(6, 8)
    image = np.random.default_rng(0).normal(np.kron(levels, np.ones((side, side))), 4)
    padding = np.zeros(image.shape, bool)
    padding[side, 2 * side + 5] = True
    mean, variance, noise = measure_cells(image, padding, step)
    levels[1, 2] = np.nan
    np.testing.assert_allclose(mean, levels.ravel(), atol=1.2)
    # The mean of a block of 4 x 4 pixels has a sixteenth of their variance.
    assert (np.nanmean(variance), np.nanmean(noise)) == pytest.approx((1, 1), rel=0.2)
