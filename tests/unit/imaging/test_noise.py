"""Each estimator gives the level of the noise that was drawn, and too much noise gets a warning."""

from fractions import Fraction

import numpy as np
import pytest
import tifffile
from own_models import own
from scipy.fft import dct
from scipy.ndimage import gaussian_filter

import emdiffuse
from emdiffuse.config import Sampler
from emdiffuse.config.shipped import model_folder
from emdiffuse.enhance.one_file import Enhancement, enhance
from emdiffuse.imaging import noise
from emdiffuse.imaging.noise import Spectra, haar_noise, haar_noise_ratio, median_haar_noise_ratio

SIGMA = 3.0


@pytest.mark.parametrize("strength", [0.1, 20])
def test_noise_is_estimated_relative_to_contrast(specimen, strength):
    images = np.random.default_rng(0).normal(0, strength, (3, 99, 100))
    np.testing.assert_allclose(haar_noise(images), strength, rtol=0.05)
    np.testing.assert_allclose(haar_noise_ratio(images), 1, rtol=0.05)
    assert len(haar_noise_ratio(np.zeros((2, 64, 64)))) == 0  # blank
    lost = np.where(np.arange(100) < 9, np.nan, images)
    assert median_haar_noise_ratio(lost) == median_haar_noise_ratio(images[:, :1]) == 0
    tissue = specimen[:3, :99, :100] + images
    assert abs(haar_noise(tissue) - np.hypot(strength, 4)).max() < 2  # it has grain of its own


@pytest.mark.slow
@pytest.mark.parametrize(("strength", "warnings"), [(0, 0), (25, 1)])
def test_excess_noise_is_reported_once(specimen, tmp_path, caplog, strength, warnings):
    noise = strength * np.random.default_rng(0).standard_normal((3, 64, 64))
    slices = np.clip(specimen[:13:6, :64, :64] + noise, 0, 255).astype(np.uint8)
    restored = emdiffuse.restore(slices, own("clean-filler"), factor=6, denoise_first=False)
    np.asarray(restored[0]), np.asarray(restored[5])
    assert caplog.text.count("denoise it first") == warnings
    caplog.clear()
    tifffile.imwrite(tmp_path / "a.tif", slices, photometric="minisblack")
    enhance(
        tmp_path / "a.tif",
        tmp_path / "b.tif",
        Enhancement(model_folder(own("clean-filler")), Sampler(denoise_first=False), Fraction(6)),
    )
    assert caplog.text.count("denoise it first") == warnings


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
    assert noise.is_scanned_along_columns(np.pad(lines.T, ((0, 0), (8, 0))))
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


@pytest.mark.parametrize(("shared", "fraction"), [(0, 1), (0.1, 0.5)])
def test_what_adjacent_slices_share_is_no_noise(shared, fraction):
    own, *others = (Spectra(shared**0.5 * white(9) + (1 - shared) ** 0.5 * white(seed)) for seed in range(3))
    without_tissue, whole = noise.noise_power(own, others, own.imaged)
    assert (without_tissue, whole) == pytest.approx((fraction * SIGMA**2, SIGMA**2), rel=0.15)
    unrelated, _ = noise.noise_power(own, [*others, Spectra(white(5))], own.imaged)
    assert unrelated == pytest.approx(whole, rel=0.15)


def test_floats_keep_their_precision_and_count_as_zero_where_they_are_not_finite():
    image = 1e9 + white(shape=(16, 32))
    image[0, :3] = np.nan, np.inf, -np.inf
    spectra = Spectra(image)
    np.testing.assert_array_equal(spectra.image, np.where(np.isfinite(image), image, 0))
    assert np.isnan(spectra.padding_value)


def test_neighbour_without_a_common_block_shares_nothing():
    image = white(shape=(32, 64))
    own, blank = Spectra(image), Spectra(0 * image)
    without_tissue, whole = noise.noise_power(own, [blank], own.imaged)
    assert without_tissue == whole


def test_featureless_resin_and_padding_are_no_tissue():
    image = 100 + 8 * gaussian_filter(white(shape=(96, 192)), 2)
    image[:, 128:] = 100 + white(2, (96, 64)) / 10
    image[80:] = 100
    image[70, 9] = np.nan
    tissue = noise.tissue_pixels(image)
    assert not tissue[70, 9]
    assert tissue[:64, :96].all() and not tissue[80:].any() and not tissue[:64, 140:].any()
    blocks = Spectra(image).tissue_blocks()
    assert blocks[:4, :6].all() and not blocks[5].any() and not blocks[:4, 9:].any()


def test_grain_counts_as_more_noise_than_its_finest_detail_shows():
    grain = Spectra(gaussian_filter(white(), 0.8))
    without_tissue, _ = noise.noise_power(grain, [], grain.imaged)
    assert without_tissue > 5 * noise.haar_noise(grain.image) ** 2


def test_resin_is_measured_if_too_little_tissue_lies_beside_it():
    image = 100 + white(2, (96, 192)) / 10
    image[20:40, 20:40] += 8 * gaussian_filter(white(shape=(20, 20)), 2)
    assert noise.tissue_pixels(image).all()


@pytest.mark.parametrize("sigmas", [(0, 1.5), (1.5, 0)])
def test_noise_that_is_smooth_along_one_axis_is_white_along_the_other(sigmas):
    streaks = gaussian_filter(white(), sigmas)
    assert noise.excess_over_white([streaks]) < 0.15
    spectra = Spectra(streaks)
    assert noise.noise_power(spectra, [], spectra.imaged)[0] > 0.7 * streaks.var()
