"""Simulated scans are aligned with their targets, and each kind has its stated structure and noise."""

import numpy as np
import pytest
from scipy.fft import fft2, fftfreq, irfft2
from scipy.ndimage import gaussian_filter
from scipy.stats import skew

from emdiffuse.imaging.resampling import enlarge
from pretraining.examples.images import CoarseScanSimulator, ScanSimulator, weighted_choice

SIDE = 32
SMOOTH = gaussian_filter(np.random.default_rng(99).normal(size=(SIDE, SIDE)), 1.5)
TISSUE = 0.1 + 0.3 * (SMOOTH - SMOOTH.mean()) / SMOOTH.std()
"""A patch in network units; in grey levels, its contrast is 30."""
FLAT = np.zeros((SIDE, SIDE))
KINDS = [ScanSimulator, CoarseScanSimulator]


def simulators(count, kind=ScanSimulator, clean=TISSUE, real_pair=None):
    return [kind(clean, real_pair, np.random.default_rng(seed)) for seed in range(count)]


def examples(name, count, kind=ScanSimulator, **patches):
    """Return the scans and the targets (example, y, x) of one kind, in network units."""
    pairs = [each.in_network_units(getattr(each, name)()) for each in simulators(count, kind, **patches)]
    return np.swapaxes(pairs, 0, 1)


def centred(images):
    return images - images.mean((-2, -1), keepdims=True)


def rms(images):
    return np.sqrt(np.square(images).mean((-2, -1)))


def correlation(first, second):
    """Return the correlation of each image of one stack with that of another."""
    first, second = centred(first), centred(second)
    return (first * second).mean((-2, -1)) / (rms(first) * rms(second) + 1e-12)


def neighbour_correlation(images, axis):
    return correlation(images, np.roll(images, 1, axis))


def test_choices_follow_their_probabilities():
    (scans,) = simulators(1)
    assert np.mean([scans.chance(0.2) for _ in range(500)]) == pytest.approx(0.2, abs=0.06)
    drawn = [weighted_choice(scans.random, {1: 6, 0: 2}) for _ in range(500)]
    assert np.mean(drawn) == pytest.approx(0.75, abs=0.06)
    exponents = np.log2([scans.log_uniform(2, 32) for _ in range(500)])
    assert np.quantile(exponents, [0, 0.5, 1]) == pytest.approx([1, 3, 5], abs=0.3)


def test_only_the_mean_learns_from_wiener_estimates():
    class Labelled(ScanSimulator):
        def example_weights(self):
            truths = {lambda: (self.clean, self.clean): 1}
            estimates = {lambda: (self.clean, 0 * self.clean): 1}
            return truths, estimates

    assert {scans.draw(for_mean=False)[1].any() for scans in simulators(10, Labelled)} == {True}
    assert {scans.draw(for_mean=True)[1].any() for scans in simulators(10, Labelled)} == {True, False}


def test_patch_returns_from_its_canvas_and_is_scaled_down_only_with_a_scan_of_high_contrast():
    (scans,) = simulators(1)
    np.testing.assert_allclose(scans.in_network_units((scans.clean, scans.clean)), [TISSUE] * 2, atol=1e-6)
    scan, target = scans.in_network_units((10 * scans.clean, scans.clean))
    assert 0.3 < scan.std() < 0.6  # like that of tissue
    np.testing.assert_allclose(scan, 10 * target, atol=1e-5)


@pytest.mark.parametrize("name", ["noise_filter", "field_filter", "texture_filter"])
def test_filters_keep_the_variance_of_white_noise(name):
    kernels = irfft2([getattr(scans, name)() for scans in simulators(10, CoarseScanSimulator)])
    np.testing.assert_allclose(np.square(kernels).sum((1, 2)), 1, rtol=1e-3)


def test_smooth_field_has_unit_variance_and_its_width():
    fields = np.array([scans.smooth_field(sigma=2) for scans in simulators(20)])
    assert fields.std() == pytest.approx(1, abs=0.1)
    for axis in (1, 2):  # blurred white noise has a correlation of 1 / e at a distance of two sigmas
        assert np.mean(fields * np.roll(fields, 4, axis)) == pytest.approx(np.exp(-1), abs=0.08)


def test_region_covers_half_of_the_canvas_and_has_a_soft_edge():
    masks = np.array([scans.random_region_mask() for scans in simulators(5)])
    np.testing.assert_allclose(masks.mean((1, 2)), 0.5, atol=0.02)
    assert 0 < np.mean((masks > 0.05) & (masks < 0.95)) < 0.3


def test_noise_is_white_or_blurred_and_mostly_along_the_scan_lines():
    def correlations(widest):
        noise = np.array([scans.filtered_noise(scans.noise_filter(widest)) for scans in simulators(40)])
        return neighbour_correlation(noise, axis=1), neighbour_correlation(noise, axis=2)

    along_y, along_x = correlations(widest=1)
    assert 0.1 < np.mean(along_x < 0.1) < np.mean(along_y < 0.1) < 0.9
    assert along_y.min() > -0.1 and along_x.max() > 0.5 > np.max(correlations(widest=0.45))


def test_noise_has_its_level_and_sometimes_follows_the_brightness_or_offsets_whole_lines():
    halves = np.where(np.arange(SIDE) < 24, 0.5, 1.5) + FLAT  # the canvas is 48 pixels wide
    noise = np.array([np.subtract(*scans.scan(scans.clean, 3)) for scans in simulators(100, clean=halves)])
    np.testing.assert_allclose(rms(noise), 3, rtol=0.15)

    bright_to_dark = rms(noise[..., 24:40]) / rms(noise[..., :24])
    assert bright_to_dark.min() < 0.9 and bright_to_dark.max() > 1.3
    assert np.median(bright_to_dark) == pytest.approx(1, abs=0.1)
    row_offsets, column_offsets = noise.mean(2).std(1), noise.mean(1).std(1)
    assert 0 < np.mean(row_offsets > 1.2 * column_offsets.max()) < 0.3


@pytest.mark.parametrize("kind", KINDS)
def test_every_scan_is_its_true_target_in_the_same_place_with_noise(kind):
    truths, _ = simulators(1, kind)[0].example_weights()
    for name in (method.__name__ for method in truths):
        scans, targets = examples(name, 10, kind)
        errors = np.median(rms(scans - targets))
        for shift in [(0, 1), (0, -1), (1, 0), (-1, 0)]:
            assert 0 < errors < np.median(rms(scans - np.roll(targets, shift, (1, 2)))), name
        assert abs(np.mean(scans - targets)) < 0.05 and 0.05 < scans.std() < 0.7, name
        gain, _ = np.polyfit(targets.ravel(), scans.ravel(), 1)
        assert (0.9 if kind is ScanSimulator else 0.55) < gain < 1.15, name  # binning weakens fine detail


@pytest.mark.parametrize("kind", KINDS)
def test_every_estimate_is_a_weakened_scan_that_does_not_show_the_tissue(kind):
    _, estimates = simulators(1, kind)[0].example_weights()
    for name in (method.__name__ for method in estimates):
        scans, targets = examples(name, 10, kind)
        assert abs(np.median(correlation(scans, TISSUE))) < 0.2 and 0.05 < scans.std() < 0.7, name
        assert np.median(correlation(scans, targets)) > 0.5, name
        assert np.median(rms(centred(targets)) / rms(centred(scans))) < 1.15, name
        assert np.median(abs((scans - targets).mean((1, 2)))) < 0.08, name


def test_coarse_scans_are_enlarged_from_pixels_twice_as_large():
    (scans,) = simulators(1, CoarseScanSimulator)
    binned = scans.clean.reshape(24, 2, 24, 2).mean((1, 3))
    np.testing.assert_allclose(scans.scan(scans.clean, 0), [enlarge(binned, 2), scans.clean], atol=1e-3)
    for method in (method for group in scans.example_weights() for method in group):
        coarse, _ = examples(method.__name__, 3, CoarseScanSimulator)
        assert neighbour_correlation(coarse, axis=2).min() > 0.3, method.__name__


def test_target_of_a_specimen_keeps_a_little_of_light_noise_and_less_of_heavy_noise():
    scans = simulators(30)
    noise, kept = np.swapaxes([np.subtract(each.specimen(), each.clean) for each in scans], 0, 1)
    np.testing.assert_allclose(correlation(noise, kept), 1)
    fractions = (rms(kept) / rms(noise))[np.argsort(rms(noise))]
    assert 0 < 1.5 * fractions[-1] < fractions[0] < 0.2
    assert rms(noise).min() < 8 and rms(noise).max() > 30


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("for_mean", [False, True])
def test_heavy_noise_grows_with_the_contrast_and_only_the_mean_keeps_the_patch_as_it_is(kind, for_mean):
    def heavy(contrast):
        drawn = [scans.draw_heavy(for_mean) for scans in simulators(14, kind, contrast * TISSUE)]
        return np.swapaxes(drawn, 0, 1)

    for contrast in (1, 5):
        scans, targets = heavy(contrast)
        assert 0.3 < np.median(rms(scans - targets) / rms(centred(targets))) < 3
        assert np.median(correlation(scans, targets)) > 0.3
    assert (np.mean(correlation(targets, TISSUE) > 0.999) > 0.5) == for_mean


@pytest.mark.parametrize(("kind", "has_resin"), [(ScanSimulator, True), (CoarseScanSimulator, False)])
def test_only_the_later_steps_of_a_denoiser_see_empty_resin(kind, has_resin):
    def largest_flat_fraction(for_mean):
        targets = np.array([scans.draw_heavy(for_mean)[1] for scans in simulators(15, kind)])
        return (abs(np.diff(targets)) < 1e-5).mean((1, 2)).max()

    assert (largest_flat_fraction(for_mean=False) > 0.2) == has_resin
    assert largest_flat_fraction(for_mean=True) < 0.05


def test_patch_is_rotated_about_its_centre_by_any_angle_and_mostly_enlarged_a_little():
    ramp = (np.arange(SIDE) - SIDE / 2) / 100 + FLAT  # one grey level per pixel, and zero at the centre
    rotated = np.array([scans.rotated_and_zoomed() for scans in simulators(40, clean=ramp)])
    np.testing.assert_allclose(rotated[:, 16, 16], 0, atol=0.1)
    slopes = np.array([rotated[:, 21, 16], rotated[:, 16, 21]]) / 5
    zooms = 1 / np.hypot(*slopes)
    assert 0.9 < zooms.min() < np.median(zooms) < 1.25 < zooms.max() < 2.5
    assert len(np.unique(slopes > 0, axis=1).T) == 4  # quadrants


def test_rotation_and_warps_mirror_the_edges_and_keep_most_of_the_fine_grain():
    grain = np.random.default_rng(0).normal(1, 0.1, FLAT.shape)
    for scans in simulators(5, CoarseScanSimulator, grain):
        assert scans.rotated_and_zoomed().min() > 50  # of 100 grey levels
        assert scans.rotated_and_zoomed().std() > 7.5  # of 10; linear interpolation would keep 6.7
        np.testing.assert_allclose(scans.warp_noise(np.ones((24, 24))), 1, atol=1e-5)


@pytest.mark.parametrize("axis", [0, 1])
def test_noise_is_warped_by_about_a_pixel_and_unevenly(axis):
    ramp = np.indices((24, 24), float)[axis]
    shifts = np.array([scans.warp_noise(ramp) - ramp for scans in simulators(10, CoarseScanSimulator)])
    inner = shifts[:, 4:-4, 4:-4]
    assert 0.2 < abs(inner).mean() < 1 and 0 < inner.std((1, 2)).mean() < 0.3


def test_wiener_filter_of_white_signal_and_noise_is_their_ratio_of_powers():
    (scans,) = simulators(1)
    signal, noise = np.random.default_rng(0).normal(size=(2, *scans.clean.shape))
    clean = 100 + 3 * signal
    power, gain = scans.wiener_filter(clean + 4 * noise, clean)
    assert (power.mean(), gain.mean()) == pytest.approx((9 + 16, 9 / 25), rel=0.15)
    assert gain.std() < 0.15
    assert not scans.wiener_filter(clean, -clean)[1].any()

    scan, estimate = scans.with_wiener_estimate(2 * clean, clean)
    np.testing.assert_allclose(estimate - scan.mean(), centred(clean), atol=0.01)


def test_estimate_of_a_random_field_is_the_best_linear_one():
    scans, estimates, noise = centred(np.swapaxes([each.random_field() for each in simulators(40)], 0, 1))
    errors = (scans - noise - estimates) / rms(noise)[:, None, None]

    # The error of the best estimate is orthogonal to the scan, and is zero if there is only noise.
    assert abs(np.mean(correlation(errors, scans))) < 0.03
    assert rms(errors).min() < 1e-6 and rms(errors).max() < 1


def test_some_fields_lie_beside_tissue():
    scans, targets = examples("field", 60)
    beside_tissue = correlation(targets, TISSUE) > 0.5
    assert 0 < beside_tissue.mean() < 0.3
    assert (correlation(scans, targets)[beside_tissue] > 0.5).all()


def test_fast_scan_of_a_field_has_the_contrast_of_the_tissue_and_an_estimate_without_the_noise():
    scans, estimates = centred(np.swapaxes([each.fast_scan_of_field(30) for each in simulators(20)], 0, 1))
    assert np.median(rms(scans)) == pytest.approx(np.hypot(30, 30), rel=0.25)
    assert np.median(rms(estimates)) == pytest.approx(27, rel=0.25)  # a little less than the field


def test_fields_are_smooth_like_tissue():
    fields = np.array([scans.filtered_noise(scans.field_filter()) for scans in simulators(10)])
    assert min(neighbour_correlation(fields, axis).min() for axis in (1, 2)) > 0.3


def test_scrambled_scan_has_the_directional_noise_of_a_recorded_one_and_its_target_does_not():
    streaks = gaussian_filter(np.random.default_rng(0).normal(0, 1, FLAT.shape), (0, 2))
    scans, targets = examples("scrambled", 20, real_pair=lambda: (TISSUE + streaks, TISSUE))
    assert np.median(neighbour_correlation(scans, axis=2)) > 0.85
    assert np.median(neighbour_correlation(scans, axis=1)) < 0.6
    assert np.median(neighbour_correlation(targets, axis=1)) > 0.7
    assert 0.3 < np.quantile(rms(targets) / rms(scans), 0.3) < 0.9  # tissue and noise are of similar strength


def test_particles_are_sparse_peaks_that_stand_out_from_the_noise():
    scans, targets = examples("particles", 20)
    assert np.median(skew(targets, axis=(1, 2))) > 1
    assert 1.5 < np.median(centred(targets).max((1, 2)) / rms(scans - targets)) < 15


@pytest.mark.parametrize("kind", KINDS)
def test_lattice_is_periodic_resolved_by_the_scan_and_clearly_visible(kind):
    scans, targets = examples("lattice", 20, kind, clean=FLAT)
    power = abs(fft2(centred(targets))).reshape(20, -1) ** 2
    strongest = np.sort(power)[:, -24:].sum(1) / power.sum(1)  # of 1024 frequencies
    assert np.quantile(strongest, 0.25) > 0.55

    frequencies = np.hypot(*np.meshgrid(fftfreq(SIDE), fftfreq(SIDE))).ravel()
    periods = 1 / frequencies[power.argmax(1)] / kind.scale  # in pixels of the scan
    assert 2 < periods.min() < 3.5 and 6 < periods.max() < 16
    assert np.median(rms(targets) / rms(scans - targets)) > 0.7


def test_enlarged_scan_has_coarse_noise():
    scans, targets = examples("enlarged", 12)
    assert min(np.median(neighbour_correlation(scans - targets, axis)) for axis in (1, 2)) > 0.5


def test_noise_of_fast_coarse_scans_depends_on_the_brightness():
    halves = np.where(np.arange(SIDE) < 24, 0.5, 1.0) + FLAT  # the canvas is 48 pixels wide
    drawn = [scans.fast_scan(scans.clean, 30) for scans in simulators(30, CoarseScanSimulator, halves)]
    noise = np.array([scan - target for scan, target in drawn])
    dark_to_bright = rms(noise[..., :18]) / rms(noise[..., 28:38])
    assert 0.6 < dark_to_bright.min() < 1 and 1.25 < dark_to_bright.max() < 2


def test_texture_has_a_period_of_a_few_pixels_of_the_scan():
    for scans in simulators(15, CoarseScanSimulator):
        spectrum = scans.texture_filter()
        frequencies = np.hypot(scans.fy, scans.fx)
        assert 0.05 < frequencies.flat[spectrum.argmax()] < 0.35
        assert spectrum[frequencies > 0.6].max() < 0.5 * spectrum.max()


@pytest.mark.parametrize("name", ["clean_specimen", "slow_scan"])
def test_clean_scans_have_hardly_any_noise_and_some_are_softened(name):
    scans, _ = examples(name, 10, CoarseScanSimulator, clean=FLAT)
    assert 0 < rms(scans).min() < rms(scans).max() < 0.1

    grain = np.random.default_rng(0).normal(0, 0.3, FLAT.shape)
    _, targets = examples(name, 15, CoarseScanSimulator, clean=grain)
    assert rms(targets).min() < 0.2 < rms(targets).max()


def test_dense_texture_is_fine_and_replaces_only_a_part_of_the_tissue():
    _, targets = examples("dense_texture", 20, CoarseScanSimulator)
    assert 0.1 < np.mean(abs(targets - TISSUE) < 0.01) < 0.9
    assert neighbour_correlation(targets, axis=2).mean() < neighbour_correlation(TISSUE, axis=1)
