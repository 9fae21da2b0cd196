"""Each estimator of the noise gives the level of noise that was drawn."""

import numpy as np
import pytest
from scipy.fft import dct, idctn
from scipy.ndimage import gaussian_filter

from emdiffuse.imaging import noise
from emdiffuse.imaging.noise import Spectra

SIGMA = 3.0


def white(seed=0, shape=(256, 256)):
    return np.random.default_rng(seed).normal(0, SIGMA, shape)


def test_estimators_agree_on_white_noise():
    image = white()
    assert noise.haar_noise(image[:-1, :-1] + np.arange(255)) == pytest.approx(SIGMA, rel=0.03)
    assert noise.laplacian_noise_variance(image) == pytest.approx(SIGMA**2, rel=0.04)
    assert noise.two_scale_haar_noise(image) == pytest.approx(SIGMA, rel=0.06)
    assert noise.haar_noise_ratio(np.stack([image, 0 * image])) == pytest.approx([1], rel=0.03)
    for estimator in (noise.median_haar_noise_ratio, noise.row_difference_noise_ratio):
        assert estimator([image]) == pytest.approx(1, rel=0.04)
        assert estimator([0 * image, image[:4]]) == 0
    assert noise.excess_over_white([image]) < 0.05 and noise.excess_over_white([0 * image]) == 0
    assert noise.haar_noise(image[:1]) == 0


def test_noise_along_the_scan_lines_is_found_across_them():
    lines = gaussian_filter(white(shape=(128, 192)), (0, 2))
    assert noise.median_haar_noise_ratio([lines]) < 0.3
    assert noise.row_difference_noise_ratio([lines]) == pytest.approx(1, rel=0.05)
    ratios = noise.directional_noise_ratios([lines])
    assert ratios.shape == (2 * 3, 2) and ratios.mean(0) == pytest.approx([1, 0], abs=0.06)
    assert noise.is_scanned_along_columns(lines.T)
    assert not any(map(noise.is_scanned_along_columns, (lines, white(), lines.T[:4])))


def test_smoothed_noise_is_found_at_the_second_scale():
    doubled = white(shape=(128, 128)).repeat(2, 0).repeat(2, 1)
    assert noise.haar_noise(doubled) == 0
    assert noise.two_scale_haar_noise(doubled) == pytest.approx(2 * SIGMA, rel=0.06)
    assert noise.excess_over_white([gaussian_filter(white(), 0.6)]) > 1


def test_spectra_are_cosine_transforms_of_the_blocks_without_padding():
    image = 100 + white(shape=(70, 100))
    image[:, 64:] = 7
    image[20, 20] = np.nan
    spectra = Spectra(image)
    assert np.argwhere(~spectra.imaged[:, :4]).tolist() == [[1, 1]] and not spectra.imaged[:, 4:].any()
    assert spectra.padding_value == 7
    block = image[32:48, 16:32]
    assert spectra.values[2, 1] == pytest.approx(dct(dct(block, norm="ortho"), axis=0, norm="ortho"))
    assert spectra.finest_across_rows(spectra.imaged) == pytest.approx(SIGMA, rel=0.1)


@pytest.mark.parametrize(("shared", "fraction"), [(0, 1), (0.1, 0.5), (0.5, 0.3)])
def test_what_adjacent_slices_share_is_no_noise_up_to_a_limit(shared, fraction):
    own, *others = (Spectra(shared**0.5 * white(9) + (1 - shared) ** 0.5 * white(seed)) for seed in range(3))
    without_tissue, whole = noise.noise_power(own, others, own.imaged)
    assert (without_tissue, whole) == pytest.approx((fraction * SIGMA**2, SIGMA**2), rel=0.15)
    unrelated, _ = noise.noise_power(own, [*others, Spectra(white(5))], own.imaged)
    assert unrelated == pytest.approx(whole, rel=0.15)


@pytest.mark.parametrize(
    ("powers", "variance"),
    [
        ([1, 1, 1, 4, 1], 4),
        ([1, 1, 1, 1, 4], 4),
        ([1, 3, 1, 1, 1], 0.6**2 * 3),
        ([1, 1, 100, 1, 1], 0.14**2 * 100),
        ([1, 9, 1, 1, 1], 9),
        ([1, 36, 1, 1, 1], 1.5**2 * 36),
    ],
)
def test_strongest_band_counts_and_coarse_grain_in_full(powers, variance):
    assert noise._highest_band_noise(np.float64(powers), 0.0) == pytest.approx(variance)


def alternating(along_y, along_x, shape=(64, 64)):
    y, x = np.indices(shape)
    return along_y * (-1.0) ** y + along_x * (-1.0) ** x


def test_estimators_have_their_exact_scale():
    squares = np.array([[9, 2, 0, 0, 0, 0, 99], [3, 1, 0, 1, 0, 8, 99], [99] * 7])
    assert noise.haar_noise(squares) == pytest.approx(5 / 2 / 0.6745)
    assert noise.haar_noise(np.ones((3, 5, 1))).tolist() == [0, 0, 0]
    ratios = noise.directional_noise_ratios([alternating(0.3, 0.4)])
    assert ratios == pytest.approx(np.array([[0.6, 0.8]]) * 16 / 0.6745 / np.sqrt(70))
    chequered = alternating(1, 0, (6, 8)) * alternating(0, 1, (6, 8))
    assert noise.laplacian_noise_variance(chequered) == pytest.approx(16**2 / 36)
    assert noise.laplacian_noise_variance(0 * chequered) > 0
    assert noise.haar_noise_ratio(np.stack([chequered / 2, 0 * chequered])) == pytest.approx([2 / 0.6745])
    assert noise.row_difference_noise_ratio([chequered]) == pytest.approx(2 / 0.6745)


@pytest.mark.parametrize(
    ("shape", "parts"),
    [((127, 130), [(127, 65)] * 2), ((130, 5), [(65, 5)] * 2), ((5, 9), [(5, 9)]), ((130, 4), [])],
)
def test_parts_have_at_least_64_pixels_a_side_if_the_image_has(shape, parts):
    assert [part.shape for part in noise._normalised_parts([white(shape=shape)])] == parts


@pytest.mark.parametrize(("along_x", "is_found"), [(3, False), (3.1, True)])
@pytest.mark.parametrize(("side", "step"), [(5, 4), (320, 5)])
def test_scan_direction_is_judged_by_some_of_the_lines(along_x, is_found, side, step):
    y, x = np.indices((side, side + 70))
    image = np.where((y % step == 0) | (x % step == 0), alternating(2, along_x, y.shape), np.nan)
    assert noise.is_scanned_along_columns(image) == is_found


@pytest.mark.parametrize(("columns", "is_left_out"), [(32, True), (31, False)])
def test_featureless_regions_are_left_out_if_four_blocks_remain(monkeypatch, columns, is_left_out):
    monkeypatch.setattr(noise, "featureless_mask", lambda image: np.indices(image.shape)[1] >= columns)
    image = white(shape=(48, 80))
    image[32:] = 7
    image[0, 70] = np.nan
    y, x = np.indices(image.shape)
    expected = (y < 32) & np.isfinite(image) & ((x < columns) | (not is_left_out))
    np.testing.assert_array_equal(noise.tissue_pixels(image), expected)
    np.testing.assert_array_equal(Spectra(image).tissue_blocks(), expected.reshape(3, 16, 5, 16).all((1, 3)))


def test_floats_keep_their_precision_and_count_as_zero_where_they_are_not_finite():
    image = 1e9 + white(shape=(16, 32))
    image[0, :3] = np.nan, np.inf, -np.inf
    spectra = Spectra(image)
    np.testing.assert_array_equal(spectra.image, np.where(np.isfinite(image), image, 0))
    assert np.isnan(spectra.padding_value)


def test_basis_is_that_of_scipy():
    assert noise.cosine_basis.__wrapped__() == pytest.approx(dct(np.eye(16), axis=0, norm="ortho"))


@pytest.mark.parametrize(
    ("frequency", "bands"),
    [
        ((0, 3), []),
        ((4, 0), [2]),
        ((0, 7), [1]),
        ((11, 0), [1]),
        ((8, 8), [0]),
        ((12, 1), [0, 3]),
        ((1, 12), [0, 4]),
    ],
)
def test_bands_average_their_frequencies(frequency, bands):
    weights = noise._band_weights.__wrapped__()
    assert np.flatnonzero(weights.reshape(16, 16, 5)[frequency]).tolist() == bands
    assert weights.sum(0) == pytest.approx(np.ones(5))


@pytest.mark.parametrize(
    ("along_y", "along_x", "excess"), [(3, 5, 2), (7, 2.5, 1.5), (0.5, 4, 0)], ids=["y", "x", "none"]
)
def test_excess_is_that_of_the_third_quarter_along_the_flatter_axis(along_y, along_x, excess):
    power = np.outer(np.repeat([90, 40, along_y, 1], 4), np.repeat([80, 30, along_x, 1], 4))
    block = idctn(np.sqrt(power), norm="ortho") / 100
    blank = np.zeros((16, 16))
    assert noise.excess_over_white([np.hstack([block, blank, blank, blank, block])]) == pytest.approx(excess)


def test_neighbour_without_a_common_block_shares_nothing():
    image = white(shape=(32, 64))
    own, blank = Spectra(image), Spectra(0 * image)
    without_tissue, whole = noise.noise_power(own, [blank], own.imaged)
    assert without_tissue == whole
    image[:16] = 0
    assert noise.noise_power(own, [Spectra(image)], own.imaged) == pytest.approx(
        (0.3 * whole, whole), rel=0.01
    )


@pytest.mark.parametrize(("shared", "variance"), [(-1, 16 * 16 / 9), (1.4, 9), (9, 0.6**2 * 0.3 * 16)])
def test_only_the_unshared_part_of_the_middle_band_is_grain(shared, variance):
    found = noise._highest_band_noise(np.float64([1, 16, 1, 1, 1]), np.float64([0, shared, 0, 0, 0]))
    assert found == pytest.approx(variance)


def test_excess_weighs_the_mean_along_a_line_like_any_other_frequency():
    power = np.ones((16, 16))
    power[8:12, 0] = power[0, 8:12] = 17
    assert noise.excess_over_white([idctn(np.sqrt(power), norm="ortho") / 100]) == pytest.approx(1)
