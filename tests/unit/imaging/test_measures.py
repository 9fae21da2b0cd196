"""The measures of a cell agree with the same quantities computed from its pixels."""

from types import SimpleNamespace

import numpy as np
import pytest
import simulated
from scipy.fft import dctn
from scipy.ndimage import gaussian_filter

from emdiffuse.imaging import measures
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


def test_small_specimen_is_measured_without_its_resin():
    image = np.full((256, 256), 230.0)
    image[:128, :128] = TISSUE
    found = measured(noisy(image, 6))
    assert found.tissue == pytest.approx(0.25, abs=0.04)
    assert found.brightness == pytest.approx(TISSUE.mean(), rel=0.03)


@pytest.mark.parametrize("noise", [0, 3])
def test_sharpness_compares_two_bands_without_the_noise(noise):
    field = gaussian_filter(noisy(np.zeros((256, 256)), 30, seed=5), 2)
    fine, coarse = (gaussian_filter(field, sigma) - gaussian_filter(field, 2 * sigma) for sigma in (1, 3))
    assert measured(noisy(field, noise)).sharpness == pytest.approx(fine.std() / coarse.std(), rel=0.08)


def test_noise_and_narrow_cells_have_no_sharpness():
    assert np.isnan([measured(noisy(0 * TISSUE)).sharpness, measured(noisy(TISSUE[:47])).sharpness]).all()
    assert measured(noisy(TISSUE[:48])).sharpness > 0


def test_change_from_the_preceding_slice_and_the_polarity_are_measured():
    found = measured(noisy(1.2 * TISSUE + 5, 3.6), preceding=noisy(TISSUE, seed=1), with_polarity=True)
    assert (found.gain, found.after) == pytest.approx((1.2, 1.2 * found.before + 5), rel=0.005)
    assert found.before == pytest.approx(TISSUE.mean(), rel=0.03)
    assert found.darkness > 0 > measured(noisy(255 - TISSUE), with_polarity=True).darkness


@pytest.mark.parametrize(("count", "measured_blocks"), [(8, 25), (9, 9), (10, 25)])
def test_structured_blocks_are_measured_alone_if_they_are_few_but_enough(monkeypatch, count, measured_blocks):
    numbers = np.arange(30).reshape(5, 6)
    monkeypatch.setattr(Spectra, "tissue_blocks", lambda spectra: numbers < 25)
    monkeypatch.setattr(measures, "_structured_blocks", lambda spectra: (numbers < count) | (numbers > 26))
    found = measured(noisy(np.kron(numbers, np.ones((16, 16))), 0.01))
    assert found.brightness == pytest.approx(np.arange(measured_blocks).mean(), abs=0.01)
    assert found.tissue == (count + 3) / 30


def test_filters_see_a_normalised_image_without_hot_pixels_and_padding(monkeypatch):
    seen = []
    monkeypatch.setattr(measures, "_brightness_and_contrast", lambda *_: (100, 0.5))
    monkeypatch.setattr(measures, "_sharpness", lambda *inputs: seen.extend(inputs))
    image = noisy(np.full((16, 32), 100.0), 2)
    image[:, 16:] = 7
    measured(image)
    normalised, _, noise_variance = seen
    expected = np.pad((2 * (image[:, :16] - 100)).clip(-5, 5), ((0, 0), (0, 16)))
    np.testing.assert_allclose(normalised, expected, atol=1e-6)
    assert noise_variance == pytest.approx(4 * np.mean(dctn(image[:, :16], norm="ortho")[12:, 12:] ** 2))


@pytest.mark.parametrize("contrast", [0, np.inf])
def test_cell_without_a_finite_contrast_is_not_measured(monkeypatch, contrast):
    monkeypatch.setattr(measures, "_brightness_and_contrast", lambda *_: (100, contrast))
    assert np.isnan(measured(TISSUE[:16, :16])).all()


def test_range_of_every_fourth_pixel_omits_half_a_percent_at_each_end():
    image = np.arange(88 * 80).reshape(88, 80)
    spectra = SimpleNamespace(image=image, padding=image < 8 * 80)
    assert measures._intensity_range(spectra) == (image[8, 8], image[84, 68])


def test_blocks_are_compared_by_their_coarsest_frequencies():
    values = np.zeros((1, 2, 16, 16))
    values[..., [0, 0, 3, 4, 0], [0, 1, 3, 0, 4]] = 16 * np.array([10, 3, 4, 99, 99])
    powers = np.array([[[512, 7], [256, 7]]])
    spectra = SimpleNamespace(values=values, powers=powers, imaged=np.array([[True, False]]))
    np.testing.assert_array_equal(measures._block_statistics(spectra), [[10, 10], [25, np.nan], [30, 15]])


def test_polarity_is_measured_in_the_eight_rows_of_blocks_with_most_tissue(monkeypatch):
    monkeypatch.setattr(measures, "membrane_darkness", lambda *inputs: inputs)
    blocks = np.arange(3) < np.array([1, 0, 1, 3, 2, 2, 2, 3, 3, 2, 2, 1])[:, None]
    image = np.arange(192 * 48).reshape(192, 48)
    band, tissue = measures._darkness(image, blocks)
    np.testing.assert_array_equal(band, image[48:176])
    np.testing.assert_array_equal(tissue, np.kron(blocks[3:11], np.ones((16, 16))))


@pytest.mark.parametrize(("coarse", "is_structured"), [(4, False), (4.01, True)])
def test_structure_has_more_than_three_times_the_power_of_fine_diagonal_detail(coarse, is_structured):
    for other_frequencies in (0, 100):
        values = np.full((3, 4, 16, 16), other_frequencies, float)
        values[..., 1:3, 1:3] = [[coarse, 4], [0, 4]]
        values[..., 4:8, 4:8] = np.diag([8, 0, 0, 0])
        values[1, 1] = 0  # is outvoted
        imaged = np.indices((3, 4))[1] < 3
        found = measures._structured_blocks(SimpleNamespace(values=values, imaged=imaged))
        np.testing.assert_array_equal(found, imaged & is_structured)


@pytest.mark.parametrize(("count", "parts"), [(32, [0, 1, 2, 3]), (31, [0, 1, 2])])
def test_contrast_is_the_median_over_the_parts_that_are_half_full(count, parts):
    tiles = [gain * TISSUE for gain in (1, 2, 5, 9)]
    blocks = np.ones((16, 16), bool)
    blocks[8:, 8:] = np.arange(64).reshape(8, 8) < count
    image = np.block([tiles[:2], tiles[2:]])
    brightness, contrast = measures._brightness_and_contrast(Spectra(image), blocks)
    assert brightness == pytest.approx(image[np.kron(blocks, np.ones((16, 16))) > 0].mean())
    assert contrast == pytest.approx(np.median([tiles[part].std() for part in parts]))


@pytest.mark.parametrize("period", [13.3, 29.7])
def test_sharpness_of_a_wave_is_the_ratio_of_two_differences_of_gaussians(period):
    y, x = np.indices((128, 160))
    wave = np.cos(2 * np.pi / period * (0.6 * y + 0.8 * x)).astype(np.float32)
    one, two, three, six = np.exp(-2 * (np.pi / period * np.array([1, 2, 3, 6])) ** 2)
    inner = np.pad(np.ones((6, 8), bool), 1)
    assert measures._sharpness(wave, inner, 0) == pytest.approx((one - two) / (three - six), rel=0.025)


@pytest.mark.parametrize(("fine", "coarse", "sharpness"), [(13, 3, 2), (0.5, 3, 0), (13, 2, np.nan)])
def test_sharpness_needs_coarse_contrast_of_twice_the_noise(monkeypatch, fine, coarse, sharpness):
    variances = iter([fine, coarse])
    monkeypatch.setattr(measures, "_robust_variance", lambda values: next(variances))
    monkeypatch.setattr(measures, "BAND_NOISE_FRACTION", 0.25)
    found = measures._sharpness(np.zeros((48, 48), np.float32), np.ones((3, 3), bool), noise_variance=4)
    np.testing.assert_equal(found, sharpness)


def test_variance_comes_from_the_median_absolute_value():
    assert measures._robust_variance(np.array([90, -2, 1, -3, 4])) == pytest.approx((1.4826 * 3) ** 2)
