"""Metrics against manual calculations, scikit-image and piq."""

import math

import numpy as np
import pytest
from evaluating import tissue
from scipy.signal.windows import hann
from skimage import data
from skimage import metrics as oracle
from skimage.filters import gaussian
from skimage.transform import downscale_local_mean

from emdiffuse.evaluation import metrics

WANG = {"gaussian_weights": True, "sigma": 1.5, "use_sample_covariance": False, "data_range": 255}


@pytest.fixture(scope="module")
def pair():
    truth = data.camera()[100:292, 90:300]
    noise = np.random.default_rng(0).normal(0, 6, truth.shape)
    return np.clip(gaussian(truth, 1.2, preserve_range=True) + noise, 0, 255).astype(np.uint8), truth


def test_psnr_matches_hand_computed_values():
    # Errors 3, 0, 0, 1: mean square 2.5; 10 log10(255^2 / 2.5) = 44.1514 dB.
    image, truth = np.array([[13, 20], [30, 39]], np.uint8), np.array([[10, 20], [30, 40]], np.uint8)
    assert metrics.psnr(image, truth, 255) == pytest.approx(44.1514, abs=1e-4)
    assert metrics.psnr(truth, truth, 255) == math.inf


def test_psnr_does_not_wrap_around():
    assert metrics.psnr(np.zeros((2, 2), np.uint8), np.full((2, 2), 255, np.uint8), 255) == 0


def test_nrmse_matches_hand_computed_values():
    # Errors 0 and 5, truth 3 and 4: sqrt(25 / 2) / sqrt(25 / 2) = 1.
    assert metrics.nrmse(np.array([[3, 9]]), np.array([[3, 4]])) == 1
    assert metrics.nrmse(np.zeros((1, 2)), np.zeros((1, 2))) == 0
    assert metrics.nrmse(np.ones((1, 2)), np.zeros((1, 2))) == math.inf


def test_metrics_agree_with_scikit_image(pair):
    image, truth = pair
    assert metrics.psnr(image, truth, 255) == pytest.approx(
        oracle.peak_signal_noise_ratio(truth, image, data_range=255), rel=1e-12
    )
    assert metrics.nrmse(image, truth) == pytest.approx(oracle.normalized_root_mse(truth, image), rel=1e-12)
    mean, full = oracle.structural_similarity(truth, image, full=True, **WANG)
    assert metrics.ssim(image, truth, 255) == pytest.approx(mean, abs=1e-6)
    np.testing.assert_allclose(metrics.ssim_map(image, truth, 255), full, atol=5e-4)


def test_psnr_and_nrmse_do_not_depend_on_the_unit(pair):
    image, truth = pair
    assert metrics.psnr(image / 255, truth / 255, 1) == pytest.approx(metrics.psnr(image, truth, 255))
    assert metrics.nrmse(image / 255, truth / 255) == pytest.approx(metrics.nrmse(image, truth))


def test_ssim_keeps_its_precision_far_from_zero(pair):
    image, truth = (plane[:30, :40] + 1e9 for plane in pair)
    contrast = oracle.structural_similarity(image - 1e9, truth - 1e9, K1=1e4, **WANG)
    assert metrics.ssim(image, truth, 255) == pytest.approx(contrast, abs=1e-5)


def test_ssim_of_constant_planes_matches_hand_computed_values():
    # Without variance only luminance is left: (2*100*120 + 2.55^2) / (100^2 + 120^2 + 2.55^2) = 0.983611.
    value = metrics.ssim(np.full((20, 20), 100), np.full((20, 20), 120), 255)
    assert value == pytest.approx((24000 + 6.5025) / (24400 + 6.5025), abs=1e-6)


def test_ssim_map_takes_planes_along_any_axes(pair):
    image, truth = (np.stack([p[:40, :30], p[40:80, 30:60]]) for p in pair)
    crossed = metrics.ssim_map(np.moveaxis(image, 0, 1), np.moveaxis(truth, 0, 1), 255, axes=(0, 2))
    np.testing.assert_allclose(crossed[:, 1], metrics.ssim_map(image[1], truth[1], 255), atol=1e-6)


@pytest.mark.parametrize("metric", [metrics.ssim, metrics.ms_ssim])
def test_ssim_accepts_transposed_planes(pair, metric):
    image, truth = pair
    assert metric(image.T, truth.T, 255) == pytest.approx(metric(image, truth, 255), abs=1e-4)


def test_ssim_is_defined_on_planes_smaller_than_its_window():
    plane = np.arange(40, dtype=np.uint8).reshape(8, 5)
    assert metrics.ssim(plane, plane, 255) == pytest.approx(1)


def fsim_of_piq(image, truth):
    piq, torch = pytest.importorskip("piq"), pytest.importorskip("torch")
    tensors = [torch.from_numpy(plane.astype(np.float64))[None, None] for plane in (image, truth)]
    return float(piq.fsim(*tensors, data_range=255, chromatic=False))


def test_fsim_agrees_with_piq(pair):
    """We estimate the noise from every second pixel, and piq from all: equal to 2e-4."""
    image, truth = (plane[:111, :129] for plane in pair)
    expected = fsim_of_piq(image, truth)
    assert metrics.fsim(image, truth, 255) == pytest.approx(expected, abs=2e-4)
    assert 0.5 < expected < 0.99


@pytest.mark.parametrize("period", [(31, 37), (5, 201)])
def test_fsim_equals_piq_where_both_estimate_the_same_noise(pair, period):
    """If a pattern of odd size occurs twice along each axis, every second pixel holds all of it."""
    image, truth = (np.tile(plane[: period[0], : period[1]], (2, 2)) for plane in pair)
    assert metrics.fsim(image, truth, 255) == pytest.approx(fsim_of_piq(image, truth), abs=2e-6)


def test_fsim_equals_piq_on_odd_sides_without_noise():
    image, truth = np.zeros((2, 61, 75))
    image[14:17, 14:22] = 200
    truth[12:20, 17:19] = 120
    assert metrics.fsim(image, truth, 255) == pytest.approx(fsim_of_piq(image, truth), abs=2e-5)


def test_fsim_bins_large_planes():
    truth = data.camera()[:384, :391]
    image = np.roll(truth, 1, axis=1)
    binned = [downscale_local_mean(plane[:, :390], 2) for plane in (image, truth)]
    assert metrics.fsim(image, truth, 255) == pytest.approx(metrics.fsim(*binned, 255), abs=1e-7)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("shape", [(8, 9), (1, 9)])
def test_fsim_of_black_planes_is_one(shape):
    assert metrics.fsim(np.zeros(shape), np.zeros(shape), 255) == 1
    assert (metrics.phase_congruency(np.zeros(shape)) == 1).all()


def test_fsim_depends_on_the_data_range_only_through_the_ratio(pair):
    image, truth = pair
    assert metrics.fsim(image, image, 255) == pytest.approx(1, abs=1e-6)
    scaled = metrics.fsim(image.astype(np.uint16) * 257, truth.astype(np.uint16) * 257, 65535)
    assert scaled == pytest.approx(metrics.fsim(image, truth, 255), abs=1e-5)


def test_high_frequency_power_of_sine_waves():
    """Above a quarter of the sampling frequency a wave counts by its squared amplitude, below not at all."""
    y, x = np.mgrid[:64, :64]
    fast, slow = np.cos(2 * np.pi * 0.4 * x), 100 * np.cos(2 * np.pi * 0.1 * y)
    for image, power in ((fast, 0.5), (0.5 * fast + slow, 0.125)):
        assert metrics.high_frequency_power(metrics.spectrum(image), image.shape) == pytest.approx(
            power, 0.01
        )


def test_high_frequency_power_of_white_noise():
    noise = np.random.default_rng(1).normal(0, 3, (256, 256))
    assert metrics.high_frequency_power(metrics.spectrum(noise), noise.shape) == pytest.approx(
        (1 - np.pi / 16) * 9, rel=0.03
    )


def test_ms_ssim_agrees_with_piq():
    """On sides divisible by 16, which piq does not pad; its weights sum to 1.0001."""
    piq, torch = pytest.importorskip("piq"), pytest.importorskip("torch")
    truth = data.camera()[:176, :240]
    noise = np.random.default_rng(0).normal(0, 10, truth.shape)
    image = np.clip(gaussian(truth, 1.2, preserve_range=True) + noise, 0, 255)
    tensors = [torch.from_numpy(p.astype(np.float64))[None, None] for p in (image, truth)]
    expected = float(piq.multi_scale_ssim(*tensors, data_range=255))
    assert metrics.ms_ssim(image, truth, 255) == pytest.approx(expected, abs=2e-5)
    assert metrics.ms_ssim(truth, truth, 255) == pytest.approx(1)


@pytest.mark.parametrize(
    ("shape", "scales"), [((11, 30), 1), ((50, 21), 1), ((22, 23), 2), ((47, 45), 3), ((352, 353), 5)]
)
def test_ms_ssim_has_up_to_five_scales_that_hold_a_window(shape, scales):
    """With a huge K1 the luminance is 1, so that scikit-image returns the other factors of SSIM."""
    truth = tissue(shape).astype(float)
    image = 0.4 * truth + 0.2 * tissue(shape, seed=1)
    result = metrics.ms_ssim(image, truth, 255)
    factors = []
    for scale in range(1, scales + 1):
        factors.append(
            oracle.structural_similarity(image, truth, K1=0.01 if scale == scales else 1e4, **WANG)
        )
        rows, columns = np.array(truth.shape) // 2
        image, truth = (downscale_local_mean(plane, 2)[:rows, :columns] for plane in (image, truth))
    weights = [0.0448, 0.2856, 0.3001, 0.2363, 0.1333][:scales]
    assert result == pytest.approx(np.exp(np.average(np.log(factors), weights=weights)), abs=1e-5)


def test_ms_ssim_of_a_plane_smaller_than_its_window_is_ssim(pair):
    image, truth = (plane[:8, :20] for plane in pair)
    assert metrics.ms_ssim(image, truth, 255) == pytest.approx(metrics.ssim(image, truth, 255))


def test_ms_ssim_of_an_inverted_plane_is_zero():
    truth = tissue((24, 30))
    assert metrics.ms_ssim(255 - truth, truth, 255) == 0


def band(shape, cut, seed=0):
    """Return noise without frequencies above a cut-off (1 / voxel), and its complement; variance one."""
    axes = np.meshgrid(*(np.fft.fftfreq(n) for n in shape), indexing="ij")
    low = np.sqrt(sum(f**2 for f in axes)) < cut
    transform = np.fft.fftn(np.random.default_rng(seed).normal(size=shape))
    parts = [np.fft.ifftn(transform * mask).real for mask in (low, ~low)]
    return [part / part.std() for part in parts]


def rings(image, truth):
    return metrics.ring_sums(metrics.spectrum(image), metrics.spectrum(truth), truth.shape)


@pytest.mark.parametrize("shape", [(16, 32), (21, 13), (1, 19), (7, 10, 9)])
def test_sums_over_half_the_spectrum_equal_those_over_all_of_it(shape):
    image, truth = np.random.default_rng(0).normal(100, 20, (2, *shape))
    window = math.prod(np.ix_(*(hann(side + 2)[1:-1] for side in shape)))
    ours, true = (np.fft.fftn((values - values.mean()) * window) for values in (image, truth))
    frequency = np.linalg.norm(np.meshgrid(*(np.fft.fftfreq(side) for side in shape), indexing="ij"), axis=0)

    terms = np.array([(ours * true.conj()).real, abs(ours) ** 2, abs(true) ** 2, abs(ours), np.ones(shape)])
    expected = np.zeros((5, 64))
    for ring in range(64):
        inside = (ring / 128 <= frequency) & (frequency < (ring + 1) / 128)
        expected[:, ring] = terms[:, inside & (frequency >= 2 / max(shape))].sum(axis=1)
    np.testing.assert_allclose(rings(image, truth), expected, rtol=1e-3)

    power = (abs(ours[frequency > 0.25]) ** 2).sum() / image.size / (window**2).sum()
    assert metrics.high_frequency_power(metrics.spectrum(image), shape) == pytest.approx(power, rel=1e-5)


@pytest.mark.parametrize("cut", [0.1, 0.2, 0.35])
@pytest.mark.parametrize("shape", [(128, 160), (48, 64, 64)])
@pytest.mark.each_value_once
def test_correlation_resolution_finds_the_shared_band_limit(shape, cut):
    """Two images share only the frequencies below the cut-off; found to about one and a half rings."""
    common, unshared = band(shape, cut)
    other = band(shape, cut, seed=1)[1]
    result = metrics.correlation_resolution(rings(common + other, common + unshared))
    assert 1 / result == pytest.approx(cut, abs=0.02 if len(shape) == 2 else 0.04)


def test_correlation_of_equal_and_of_constant_images(pair):
    image, truth = pair
    assert metrics.correlation_resolution(rings(truth, truth)) == 2
    assert math.isnan(metrics.correlation_resolution(rings(np.full((64, 64), 3), truth[:64, :64])))
    sums = rings(image, truth)
    assert 2 < metrics.correlation_resolution(sums) == metrics.correlation_resolution(2 * sums) < 20


def test_correlation_resolution_matches_hand_computed_values():
    """Correlation 1 up to ring 9, 0 from ring 10: 1/7 is crossed 6/7 of the way between their centres."""
    sums = np.ones((5, 64))
    sums[0, 10:] = 0
    assert 1 / metrics.correlation_resolution(sums) == pytest.approx((9.5 + 6 / 7) / 128)


def test_correlation_resolution_takes_the_first_crossing_between_occupied_rings():
    """Rings 4, 8 and 12 have the correlations 3/7, 0 and 1: 1/7 is crossed 2/3 of the way from 4 to 8."""
    sums = np.zeros((5, 64))
    sums[:, 4] = 6, 4, 49, 2, 1
    sums[:, 8] = 0, 0, 9, 0, 1
    sums[:, 12] = 1, 1, 1, 1, 1
    assert 1 / metrics.correlation_resolution(sums) == pytest.approx((4.5 + 4 * 2 / 3) / 128)
    # Before the first ring, the correlation is 1 at the frequency 0.
    sums[0, 4] = -14
    assert 1 / metrics.correlation_resolution(sums) == pytest.approx(4.5 * 3 / 7 / 128)


@pytest.mark.parametrize("cut", [0.1, 0.2, 0.35])
@pytest.mark.parametrize("noise", [0.05, 0.5])
@pytest.mark.each_value_once
def test_decorrelation_finds_the_end_of_the_band_through_noise(cut, noise):
    image = band((192, 192), cut)[0] + noise * np.random.default_rng(2).normal(size=(192, 192))
    assert 1 / metrics.decorrelation_resolution(rings(image, image)) == pytest.approx(cut, abs=0.012)


def test_white_noise_has_no_decorrelation_resolution():
    noise = np.random.default_rng(0).normal(size=(128, 128))
    assert math.isnan(metrics.decorrelation_resolution(rings(noise, noise)))
