"""Each estimator of the noise gives the level of noise that was drawn."""

import numpy as np
import pytest
from scipy.fft import dct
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
