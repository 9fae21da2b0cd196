"""The measures of a cell agree with the same quantities computed from its pixels."""

import numpy as np
import pytest
import simulated
from scipy.ndimage import gaussian_filter

from emdiffuse.imaging.measures import CellMeasures, measure_cell
from emdiffuse.imaging.noise import Spectra

TISSUE = gaussian_filter(simulated.tissue()[30, :128, :128].astype(float), 1)


def noisy(image, sigma=3, seed=0):
    return np.random.default_rng(seed).normal(image, sigma)


def measured(image, preceding=None, with_polarity=False):
    neighbour = None if preceding is None else Spectra(preceding)
    return CellMeasures(*measure_cell(Spectra(image), neighbour, None, with_polarity))


def test_brightness_contrast_noise_and_range_are_those_of_the_pixels():
    image = noisy(TISSUE)
    found = measured(image)
    assert (found.brightness, found.contrast) == pytest.approx((image.mean(), image.std()), rel=0.02)
    assert (found.finest, found.grain) == pytest.approx((3, 3), rel=0.15) and found.noise == found.grain
    assert (found.low, found.high) == pytest.approx(np.percentile(image, [0.5, 99.5]), abs=4)
    assert found.tissue > 0.9 and np.isnan([found.darkness, found.gain, found.padding]).all()


def test_shading_between_the_parts_of_a_cell_is_no_contrast():
    tiles = np.block([[TISSUE, TISSUE + 60], [TISSUE + 120, 3 * TISSUE]])
    assert measured(noisy(tiles)).contrast == pytest.approx(TISSUE.std(), rel=0.1)


def test_padding_is_left_out_and_named():
    image = np.pad(noisy(TISSUE), ((0, 0), (0, 64)), constant_values=7)
    found = measured(image)
    assert (found.padding, found.brightness) == (7, pytest.approx(TISSUE.mean(), rel=0.02)) and found.low > 7
    blank = measured(np.full((64, 64), 7.0))
    assert blank.padding == 7 and np.isnan(blank[:-1]).all()


@pytest.mark.parametrize("noise", [6, 20], ids=["featureless resin", "noisy resin"])
def test_small_specimen_is_measured_without_its_resin(noise):
    image = np.full((256, 256), 230.0)
    image[:128, 128:] = TISSUE
    found = measured(noisy(image, noise))
    assert found.tissue == pytest.approx(0.25, abs=0.06)
    assert found.brightness == pytest.approx(TISSUE.mean(), rel=0.05)


def test_measures_do_not_depend_on_an_offset_or_on_hot_pixels():
    image = noisy(TISSUE)
    plain, raised = measured(image), measured(image + 1e9)
    assert (raised.contrast, raised.sharpness) == pytest.approx((plain.contrast, plain.sharpness), rel=1e-3)
    image[[4, 40], [80, 8]] = -900, 900
    assert (measured(image).low, measured(image).high) == pytest.approx((plain.low, plain.high), abs=3)


def test_polarity_is_measured_in_the_rows_that_have_tissue():
    assert measured(np.pad(noisy(TISSUE), ((144, 0), (0, 0))), with_polarity=True).darkness == pytest.approx(
        measured(noisy(TISSUE), with_polarity=True).darkness, abs=0.02
    )


def test_noise_is_what_neither_adjacent_slice_shares():
    own, other = Spectra(noisy(TISSUE, 6)), Spectra(noisy(TISSUE, 6, seed=1))
    repeated = CellMeasures(*measure_cell(own, None, own, False))
    assert repeated.noise < 0.7 * repeated.grain
    assert CellMeasures(*measure_cell(own, own, other, False)).noise == pytest.approx(6, rel=0.15)


@pytest.mark.parametrize("noise", [0, 3])
def test_sharpness_compares_two_bands_without_the_noise(noise):
    field = gaussian_filter(noisy(np.zeros((256, 256)), 30, seed=5), 2)
    fine, coarse = (gaussian_filter(field, sigma) - gaussian_filter(field, 2 * sigma) for sigma in (1, 3))
    assert measured(noisy(field, noise)).sharpness == pytest.approx(fine.std() / coarse.std(), rel=0.08)


def test_noise_and_narrow_cells_have_no_sharpness():
    assert np.isnan([measured(noisy(0 * TISSUE)).sharpness, measured(noisy(TISSUE[:32])).sharpness]).all()
    assert measured(noisy(TISSUE[:64])).sharpness > 0


def test_change_from_the_preceding_slice_and_the_polarity_are_measured():
    found = measured(noisy(1.2 * TISSUE + 5, 3.6), preceding=noisy(TISSUE, seed=1), with_polarity=True)
    assert (found.gain, found.after) == pytest.approx((1.2, 1.2 * found.before + 5), rel=0.005)
    assert 0 < found.level_error < 0.3 and 0 < found.gain_error < 0.01
    assert found.before == pytest.approx(TISSUE.mean(), rel=0.03)
    assert found.darkness > 0 > measured(noisy(255 - TISSUE), with_polarity=True).darkness


def test_change_is_measured_without_the_noise_and_beside_padding():
    second = noisy(0.8 * TISSUE, 25, seed=1)
    second[:, :24] = 0
    assert measured(second, preceding=noisy(TISSUE, 25)).gain == pytest.approx(0.8, rel=0.04)
