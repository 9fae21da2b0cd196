"""Simulated scans have the noise and the targets that they state.

Their random choices are fixed and their noise has an exactly flat spectrum, so that variances are exact.
"""

from functools import partial
from itertools import chain, repeat

import cv2
import numpy as np
import pytest
from scipy.fft import fft2, fftfreq, ifft2, irfft2, rfft2
from scipy.ndimage import gaussian_filter, rotate

from emdiffuse.imaging.resampling import enlarge
from emdiffuse.training.examples import images
from emdiffuse.training.examples.images import CoarseScanSimulator, ScanSimulator, weighted_choice

SIDE = 48
CANVAS = (64, 64)
FREQUENCY_Y, FREQUENCY_X = np.meshgrid(fftfreq(64), fftfreq(64), indexing="ij")
RADIAL_FREQUENCY = np.hypot(FREQUENCY_Y, FREQUENCY_X)


def white_noise(shape=CANVAS, seed=0):
    """Return noise that has the same power at every frequency, and a mean square of 1."""
    spectrum = fft2(np.random.default_rng(seed).standard_normal(shape))
    return ifft2(spectrum / abs(spectrum), norm="ortho").real


TISSUE = gaussian_filter(white_noise((SIDE, SIDE), seed=99), 1.5)
TISSUE = 0.1 + 0.3 * (TISSUE - TISSUE.mean()) / TISSUE.std()


class FixedChoices:
    """A generator whose numbers lie at one `quantile` of their range, and which picks one `option`."""

    def __init__(self, quantile, option):
        self.quantile, self.option, self.fields = quantile, option, []

    def random(self, size=None):
        return self.quantile if size is None else np.random.default_rng(0).random(size)

    def uniform(self, low, high, size=()):
        return np.full(size, low + self.quantile * (high - low))[()]

    def normal(self, mean, std, size=()):
        return mean + std * (white_noise(size) if np.size(size) == 2 else np.zeros(size))

    def standard_normal(self, shape):
        self.fields.append(white_noise(shape, seed=len(self.fields)))
        return self.fields[-1]

    def choice(self, options, p=None):
        return self.option % options if isinstance(options, int) else options[self.option]

    def integers(self, low, high=None, size=None):
        return self.option if high is None else np.array([low, high - 1])


def simulator(kind=ScanSimulator, quantile=0.5, option=0, events=(), clean=TISSUE, real_pair=None):
    """Return a simulator whose chances come out as the given `events`, and after them never come true."""
    scans = kind(clean, real_pair, FixedChoices(quantile, option))
    outcomes = chain(events, repeat(False))
    scans.chance = lambda probability: next(outcomes)
    return scans


def unbinned(kind, **choices):
    scans = simulator(kind, **choices)
    scans.scan = partial(ScanSimulator.scan, scans)
    return scans


def rms(values):
    return np.sqrt(np.mean(np.square(values)))


def blurred(image, sigma):
    return gaussian_filter(image, sigma, mode="wrap", truncate=8)


def on_canvas(patch):
    return 100 * np.pad(patch, (0, 16), "symmetric")


def assert_close(actual, expected, atol=1e-3):
    np.testing.assert_allclose(actual, expected, atol=atol)


def test_choices_follow_their_probabilities():
    random = np.random.default_rng(0)
    scans = ScanSimulator(TISSUE, None, random)
    assert np.mean([scans.chance(0.2) for _ in range(500)]) == pytest.approx(0.2, abs=0.05)
    assert np.mean([weighted_choice(random, {1: 6, 0: 2}) for _ in range(500)]) == pytest.approx(
        0.75, abs=0.05
    )
    assert simulator(quantile=0.25).log_uniform(2, 32) == pytest.approx(4)
    assert sum(sum(group.values()) for group in scans.example_weights()) == 100


@pytest.mark.parametrize("kind", [ScanSimulator, CoarseScanSimulator])
def test_only_the_mean_learns_from_wiener_estimates(kind, monkeypatch):
    offered = {}
    monkeypatch.setattr(
        images, "weighted_choice", lambda _, weights: offered.update(weights) or (lambda: CANVAS)
    )
    scans = simulator(kind)
    scans.in_network_units = lambda pair: pair
    scans.draw(for_mean=False)
    assert scans.specimen in offered and scans.field not in offered
    scans.draw(for_mean=True)
    assert scans.field in offered


@pytest.mark.parametrize(("contrast", "unit"), [(30, 100), (90, 200)])
def test_example_is_cut_from_its_canvas_and_scaled_down_if_its_contrast_is_high(contrast, unit):
    scan = contrast * (-1.0) ** np.arange(64) * np.ones(CANVAS)
    scan[SIDE:] = 1000
    scaled, target = simulator().in_network_units((scan, on_canvas(TISSUE)))
    assert_close(scaled, scan[:SIDE, :SIDE] / unit)
    assert_close(target, TISSUE * 100 / unit)


def test_smooth_field_is_blurred_noise_of_unit_variance():
    expected = blurred(white_noise(), 2)
    assert_close(simulator().smooth_field(sigma=2), expected / rms(expected))


def test_region_covers_half_of_the_canvas_and_has_a_soft_edge():
    mask = simulator(quantile=0).random_region_mask()
    field = blurred(white_noise(), 8)
    assert_close(mask, gaussian_filter(1.0 * (field > np.median(field)), 1))


@pytest.mark.parametrize(("option", "sigmas"), [(0, (0, 0)), (1, (0, 0.5)), (2, (0.5, 0.5)), (3, (0.9, 0.5))])
@pytest.mark.parametrize("floor", [0, 0.03])
def test_noise_is_blurred_along_the_scan_lines_first_and_has_unit_variance(option, sigmas, floor):
    scans = simulator(option=option, events=[floor > 0])
    scans.random.uniform = lambda *_: (0.5, 0.9)
    power = abs(rfft2(gaussian_filter(white_noise(), sigmas, mode="wrap", radius=3), norm="ortho")) ** 2
    expected = (power / irfft2(power)[0, 0] + floor) / (1 + floor)
    assert_close(scans.noise_filter() ** 2, expected)


@pytest.mark.parametrize(("quantile", "slope"), [(0, -0.005), (1, 0.01)])
def test_variance_of_the_noise_may_follow_the_brightness(quantile, slope):
    clean = 50 + np.linspace(-400, 400, 64) * np.ones(CANVAS)
    scan, target = simulator(quantile=quantile, events=[True]).scan(clean, 3)
    assert_close(scan - clean, 3 * white_noise() * np.sqrt(np.clip(1 + slope * (clean - 50), 0.25, 4)))
    assert target is clean


@pytest.mark.parametrize("quantile", [0, 1])
def test_whole_scan_lines_may_be_offset(quantile):
    scan, _ = simulator(quantile=quantile, events=[False, True]).scan(np.zeros(CANVAS), 3)
    offsets = scan - 3 * white_noise()
    assert_close(offsets.std(1), 0)
    assert rms(offsets) == pytest.approx(quantile * 0.4 * 3, abs=1e-3)


@pytest.mark.parametrize(
    ("kind", "example", "option", "levels"),
    [
        (ScanSimulator, "particles", 0, (5, 25)),
        (ScanSimulator, "lattice", 0, (5, 25)),
        (CoarseScanSimulator, "specimen", 2, (6, 35)),
        (CoarseScanSimulator, "clean_specimen", 2, (0.5, 6)),
        (CoarseScanSimulator, "dense_texture", 2, (6, 35)),
        (CoarseScanSimulator, "slow_scan", 2, (0.2, 4)),
    ],
)
def test_noise_spans_its_range_of_grey_levels(kind, example, option, levels):
    for quantile, level in enumerate(levels):
        scan, target = getattr(unbinned(kind, quantile=quantile, option=option), example)()
        assert rms(scan - target) == pytest.approx(level)


def correlation(noise, axis=1):
    return np.mean(noise * np.roll(noise, 1, axis)) / np.mean(noise**2)


def correlation_after_blur(sigma):
    return correlation(gaussian_filter(white_noise(), sigma, mode="wrap", radius=3))


@pytest.mark.parametrize(
    ("option", "levels", "widest"), [(0, (5, 30), 0.1), (1, (2, 75), 0.6), (2, (5, 45), 0.95)]
)
def test_target_of_a_specimen_keeps_a_little_of_light_noise(option, levels, widest):
    clean = on_canvas(TISSUE)
    for quantile, level in enumerate(levels):
        scan, target = simulator(quantile=quantile, option=option).specimen()
        assert rms(scan - clean) == pytest.approx(level)
        assert_close(target - clean, 0.08 / (1 + level**2 / clean.var()) * (scan - clean), atol=0.01)
    assert correlation(scan - clean) == pytest.approx(correlation_after_blur(widest), abs=1e-6)


@pytest.mark.parametrize(("example", "widest"), [("specimen", 0.65), ("clean_specimen", 0.5)])
def test_noise_of_coarse_scans_is_blurred_only_a_little(example, widest):
    scan, target = getattr(unbinned(CoarseScanSimulator, quantile=1, option=1), example)()
    assert correlation(scan - target) == pytest.approx(correlation_after_blur(widest))


@pytest.mark.parametrize(
    ("quantile", "contrast", "for_mean", "ratio"), [(0, 1, True, 0.8), (1, 0.1, True, 2.8), (1, 1, False, 2)]
)
def test_heavy_noise_is_relative_to_the_contrast_of_the_tissue(quantile, contrast, for_mean, ratio):
    scans = simulator(quantile=quantile, clean=contrast * TISSUE)
    scans.in_network_units = lambda pair: pair
    scan, target = scans.draw_heavy(for_mean)
    assert_close(target, on_canvas(contrast * TISSUE))
    assert_close(scan - target, ratio * max(target.std(), 20) * white_noise())


def heavy_example(for_mean, events, **choices):
    scans = simulator(events=events, **choices)
    scans.in_network_units = lambda pair: pair
    scans.fast_scan = lambda clean, level: (level, clean)
    scans.fast_scan_of_field = lambda level: (level, "field")
    return scans.draw_heavy(for_mean)


def test_only_the_later_steps_see_magnified_tissue_and_resin_and_only_the_mean_sees_fields():
    clean = on_canvas(TISSUE)
    assert heavy_example(for_mean=True, events=[True])[1] == "field"
    assert_close(heavy_example(for_mean=True, events=[False, True])[1], clean)
    assert_close(heavy_example(for_mean=False, events=[True])[1], simulator().rotated_and_zoomed())
    level, with_resin = heavy_example(for_mean=False, events=[False, True])
    mask = simulator().random_region_mask()
    assert_close(with_resin, mask * clean + (1 - mask) * (clean.mean() + 30))
    assert level == pytest.approx(1.25 * clean.std() * 0.3**0.5)


def test_slow_detector_makes_the_noise_of_a_fast_scan_correlated_and_weaker():
    scan, _ = simulator(quantile=1, option=2, events=[True]).fast_scan(np.zeros(CANVAS), 10)
    noise = gaussian_filter(white_noise(), 0.7, mode="wrap", radius=3)
    assert_close(scan, 10 * noise / np.sqrt(rms(noise)))  # half as much weaker as by the blur alone, in dB


@pytest.mark.parametrize(("quantile", "zoom"), [(0, 0.95), (0.5, 1.05625), (0.75, 1.30859)])
def test_patch_is_rotated_about_its_centre_and_mostly_enlarged_a_little(quantile, zoom):
    y, x = np.indices(CANVAS) - 24
    result = simulator(quantile=quantile, clean=(y + 2 * x)[:SIDE, :SIDE] / 100).rotated_and_zoomed()
    expected = rotate((y + 2.0 * x)[:49, :49], 360 * quantile, order=1) / zoom
    assert_close(result[10:39, 10:39], expected[10:39, 10:39], atol=0.2)


def test_wiener_filter_of_white_signal_and_noise_is_their_ratio_of_powers():
    scans = simulator()
    clean = 100 + 3 * white_noise(seed=1)
    power, gain = scans.wiener_filter(clean + 4 * white_noise(seed=2), clean)
    assert power.shape == gain.shape == (64, 33)
    assert (power.mean(), gain.mean()) == pytest.approx((25, 9 / 25), rel=0.1)
    assert gain.std() < 0.15
    assert_close(scans.wiener_filter(clean, -clean)[1], 0)
    scan, estimate = scans.with_wiener_estimate(2 * clean, clean)
    assert_close(estimate - scan.mean(), clean - clean.mean(), atol=0.01)


@pytest.mark.parametrize(("quantile", "level", "signal_to_noise"), [(0, 5, 0.15), (1, 25, 4)])
def test_random_field_has_its_wiener_estimate_as_its_target(quantile, level, signal_to_noise):
    scan, estimate, noise = simulator(quantile=quantile, option=2, events=[True, False, True]).random_field()
    assert (rms(noise), rms(scan - noise)) == pytest.approx((level, level * signal_to_noise))
    signal_power, noise_power = (abs(fft2(part)) ** 2 for part in (scan - noise, noise))
    best = ifft2(signal_power / (signal_power + noise_power) * fft2(scan)).real
    assert rms(estimate - (best - best.mean() + scan.mean())) < 0.01 * level


def test_field_may_lie_beside_tissue_under_the_same_noise():
    scans = simulator(events=[True])
    scans.random_field = lambda: (np.full(CANVAS, 7), np.full(CANVAS, 5), np.full(CANVAS, 3))
    assert_close(np.mean(scans.field(), (1, 2)), (7, 5))
    mask = np.indices(CANVAS)[0] < 32
    scans.random_region_mask = lambda: 1.0 * mask
    tissue = on_canvas(TISSUE) - on_canvas(TISSUE).mean()
    assert_close(scans.field(), (np.where(mask, tissue + 3, 7), np.where(mask, tissue, 5)))


def test_field_may_have_the_radial_spectrum_of_the_patch():
    scans = simulator(events=[True])
    scans.clean = 1000 * blurred(white_noise(), 0.8)
    spectrum = scans.field_filter()
    expected = abs(rfft2(scans.clean, norm="ortho")) / rms(scans.clean)
    inner = RADIAL_FREQUENCY[:, :33] < 0.4
    np.testing.assert_allclose(spectrum[inner], expected[inner], rtol=0.2)


def test_field_may_follow_a_power_law_that_is_stretched_in_some_direction():
    spectrum = simulator(quantile=0.25).field_filter()  # stretched by 1.5 ** 0.25 along the diagonal
    corner, exponent = 0.01 * 12**0.25, 1.275
    for (y, x), stretch in (((8, 8), 1.5**0.25), ((-8, 8), 1)):
        expected = np.hypot(stretch * np.hypot(y, x) / 64 / corner, 1) ** -exponent
        assert spectrum[y, x] / spectrum[0, 0] == pytest.approx(expected)


@pytest.mark.parametrize(("events", "tissue_to_noise"), [([False, False], None), ([False, True], 0.5**0.5)])
def test_scrambled_scan_has_the_spectrum_and_the_wiener_filter_of_a_recorded_one(events, tissue_to_noise):
    recorded = (TISSUE.T + 0.2 * white_noise((SIDE, SIDE)), TISSUE.T)
    scans, seen = simulator(events=events, real_pair=lambda: recorded), []
    gain = np.where(np.arange(33) < 16, 3, 0.5)
    scans.wiener_filter = lambda *pair: seen.extend(pair) or (9, gain)
    scan, target = scans.scrambled()
    assert_close(scan, 3 * white_noise())
    assert_close(rfft2(target), rfft2(scan) * np.where(gain > 1, 1, 0.5))
    noisy, clean = seen
    noise = on_canvas(recorded[0] - recorded[1])
    assert_close(noisy - clean, noise)
    if tissue_to_noise:  # the noise of one specimen on another
        own = on_canvas(TISSUE)
        assert_close(clean, own * tissue_to_noise * noise.std() / (own.std() + 1))


@pytest.mark.parametrize(("quantile", "radius", "level", "height"), [(0, 0.7, 5, 0.9), (1, 2.5, 25, 11.2)])
def test_particle_has_its_height_whatever_its_radius(quantile, radius, level, height):
    scans = simulator(quantile=quantile)
    draws = np.ones(CANVAS)
    draws[30, 20], draws[10, 50] = np.array([0.99, 1.01]) * (0.002, 0.04)[quantile] / radius**2
    scans.random.random = lambda size=None: quantile if size is None else draws
    _, target = scans.particles()
    y, x = np.indices(CANVAS)
    dot = height * np.exp(-((y - 30) ** 2 + (x - 20) ** 2) / (2 * radius**2))
    assert_close(target / level, dot + quantile * simulator().smooth_field(sigma=6), atol=0.01)


@pytest.mark.parametrize("kind", [ScanSimulator, CoarseScanSimulator])
@pytest.mark.parametrize(("option", "degrees"), [(0, [36]), (4, [36, 96, 156])])
def test_lattice_is_waves_of_one_period_in_evenly_spread_directions(kind, option, degrees):
    _, target = unbinned(kind, quantile=0.2, option=option).lattice()
    period = kind.scale * 2.3 * (9 / 2.3) ** 0.2
    amplitude = 5 * 5**0.2 * 0.9 * (4 / 0.9) ** 0.2
    y, x = np.indices(CANVAS)
    waves = [
        np.cos(2 * np.pi * ((x * np.cos(a) + y * np.sin(a)) / period + 0.2)) for a in np.radians(degrees)
    ]
    assert_close(target, amplitude * sum(waves))


def test_lattice_may_be_bent_have_a_harmonic_and_end_at_a_border_in_tissue():
    def lattice(*events, clean=0 * TISSUE):
        scans = simulator(quantile=1, events=[False, *events], clean=clean)
        scans.smooth_field = lambda sigma: np.full(CANVAS, 0.5)
        scans.random_region_mask = lambda: np.tri(64)
        return scans.lattice()[1] / 100

    plain = lattice()
    assert_close(lattice(True)[:, :-2], plain[:, 2:])
    assert_close(lattice(False, True), plain + 0.3 * plain**2 / plain.std())
    assert_close(lattice(False, False, True, clean=TISSUE), plain * np.tri(64) + on_canvas(TISSUE) / 100)


@pytest.mark.parametrize("quantile", [0.1, 0.9])
def test_lattice_stands_out_from_the_noise_at_its_frequency(quantile):
    def contrast(noise_filter):
        scans = simulator(quantile=quantile, clean=0 * TISSUE)
        scans.noise_filter = lambda: noise_filter
        return rms(scans.lattice()[1])

    period = 2.3 * (9 / 2.3) ** quantile
    white = np.ones((64, 33))
    rising = 2 + 100 * abs(FREQUENCY_X[:, :33]) + 10 * abs(FREQUENCY_Y[:, :33])
    expected = 2 + (100 * np.cos(0.1 * np.pi) + 10 * np.sin(0.1 * np.pi)) / period
    assert contrast(rising) / contrast(white) == pytest.approx(expected, abs=0.9)
    assert contrast(0.1 * white) / contrast(white) == pytest.approx(0.7)


@pytest.mark.parametrize(
    ("option", "quantile", "doubled", "factor", "methods"),
    [
        (0, 1, True, 2, (cv2.INTER_LINEAR, cv2.INTER_LINEAR)),
        (4, 1, False, 4, (cv2.INTER_LANCZOS4, cv2.INTER_CUBIC)),
        (5, 0, False, 2, (cv2.INTER_NEAREST_EXACT,) * 2),
        (5, 1, False, 4, (cv2.INTER_NEAREST_EXACT,) * 2),
    ],
)
def test_enlarged_scan_and_its_target_stay_aligned(option, quantile, doubled, factor, methods):
    scans = simulator(quantile=quantile, option=option, events=[doubled])
    scans.noise_filter = lambda widest: 1
    scans.scan = lambda clean, level: (clean + level * white_noise(), clean)
    clean = on_canvas(TISSUE)
    originals = (clean + (6, 45)[quantile] * white_noise(), clean)
    for result, original, method in zip(scans.enlarged(), originals, methods, strict=True):
        assert_close(result, cv2.resize(original, (64 * factor,) * 2, interpolation=method)[4:, 11:])


def binned(image):
    return image.reshape(32, 2, 32, 2).mean((1, 3))


def test_coarse_scan_is_binned_before_its_noise_is_added():
    clean = on_canvas(TISSUE)
    scan, target = simulator(CoarseScanSimulator).scan(clean, 3)
    assert_close(scan, enlarge(binned(clean) + 3 * white_noise()[:32, :32], 2))
    assert target is clean


@pytest.mark.parametrize(
    ("warps", "quantile", "beam", "noise", "slope"),
    [
        (0, 0, 0, 2, -0.012),
        (0, 1, 0.8, 5, 0.006),
        (1, 0, 1, 2.5, -0.012),
        (2, 0, 1, 3.4, -0.012),
        (2, 1, 2.2, 5, 0.006),
    ],
)
def test_fast_coarse_scan_has_a_wide_beam_if_it_is_interpolated(warps, quantile, beam, noise, slope):
    scans = simulator(CoarseScanSimulator, quantile, option=warps)
    scans.warp_noise = lambda noise: np.roll(noise, 1)
    clean = on_canvas(12 * TISSUE)
    scan, target = scans.fast_scan(clean, 10)
    coarse = binned(gaussian_filter(clean, beam))
    deviation = noise * np.sqrt(np.clip(1 + slope * (coarse - coarse.mean()), 0.25, 4))
    assert_close(scan, enlarge(coarse + deviation * np.roll(white_noise((32, 32)), warps), 2))
    assert target is clean


def test_noise_is_warped_by_a_shift_and_a_smooth_bend():
    scans = simulator(CoarseScanSimulator, quantile=1)
    y, x = np.indices((32, 32))
    scans.smooth_field = lambda sigma: np.indices(CANVAS)[1] / 38.4  # 1/32 of a coarse pixel per pixel
    assert_close(scans.warp_noise(y + 10.0 * x)[:-3, :-3], (y + 10 * x + 11 * (1 + x / 32))[:-3, :-3])


def test_clean_and_slow_scans_may_have_softened_targets():
    clean = on_canvas(TISSUE)
    for softened in (False, True):
        _, target = simulator(CoarseScanSimulator, events=[softened]).clean_specimen()
        assert_close(target, gaussian_filter(clean, 0.55 * softened))
    scans = simulator(CoarseScanSimulator)
    assert_close(scans.slow_scan()[1], gaussian_filter(scans.rotated_and_zoomed(), 0.75))


def test_texture_is_granules_in_a_ring_or_lamellae_in_two_spots():
    frequency, width = (0.15 / 2 * (0.55 / 0.15) ** 0.25, 0.2 * 4**0.25)
    y, x = FREQUENCY_Y[:, :33], abs(FREQUENCY_X[:, :33])
    spot = frequency / np.sqrt(2)
    to_ring = abs(np.hypot(y, x) - frequency)
    to_spots = np.minimum(np.hypot(y - spot, x - spot), np.hypot(y + spot, x + spot))
    for is_ring, distance in ((True, to_ring), (False, to_spots)):
        spectrum = simulator(CoarseScanSimulator, quantile=0.25, events=[is_ring]).texture_filter()
        expected = np.exp(-0.5 * (distance / (width * frequency)) ** 2)
        assert_close(spectrum, expected / np.sqrt(irfft2(expected**2)[0, 0]))


@pytest.mark.parametrize(
    ("quantile", "darkening", "flattening", "contrast"), [(0, -0.3, 0.4, 0.25), (1, 1, 1, 0.8)]
)
def test_dense_texture_replaces_the_tissue_only_within_its_outline(quantile, darkening, flattening, contrast):
    scans = simulator(CoarseScanSimulator, quantile)
    scans.texture_filter = lambda: 1
    scans.smooth_field = lambda sigma: (-0.2, 0.7)[quantile] + (np.indices(CANVAS)[0] - 31.5) / 1000
    _, target = scans.dense_texture()
    clean = on_canvas(TISSUE)
    base = (1 - flattening) * clean + flattening * (clean.mean() - darkening * clean.std())
    assert_close(target[:24], clean[:24])
    assert_close(target[40:], (base + contrast * clean.std() * white_noise())[40:])


def enlarged_quarter(image):
    return enlarge(image[:32, :32], 2)


def test_fields_of_coarse_scans_contain_no_detail_that_the_scan_lacks():
    scan, estimate, _ = simulator(CoarseScanSimulator).random_field()
    assert_close(simulator(CoarseScanSimulator).field(), [enlarged_quarter(scan), enlarged_quarter(estimate)])
    mottle = enlarged_quarter(45 * simulator().smooth_field(sigma=2**0.5))
    assert_close(simulator(CoarseScanSimulator).mottle(), [mottle, mottle])


def test_random_fields_have_the_contrast_of_the_tissue_that_they_replace():
    scans = unbinned(CoarseScanSimulator)
    scans.with_wiener_estimate = lambda scan, field: (rms(scan - field), rms(field))
    contrast = on_canvas(TISSUE).std()
    assert scans.clean_field() == pytest.approx((3**0.5, contrast))
    scans = simulator()
    scans.with_wiener_estimate = lambda scan, field: (rms(scan - field), rms(field))
    assert scans.fast_scan_of_field(7) == pytest.approx((7, contrast))


def test_target_of_coarse_grain_keeps_its_field_and_a_fifth_of_the_grain():
    scans = simulator(CoarseScanSimulator)
    scans.field_filter = lambda: 1
    scans.with_wiener_estimate = lambda scan, field: (scan, field)
    grain = simulator().smooth_field(sigma=0.775) + 0.075 * white_noise(seed=1)
    field = 0.4 * white_noise(seed=2)
    assert_close(scans.coarse_grain(), [45 * enlarged_quarter(field + kept * grain) for kept in (1, 0.2)])


def test_estimate_of_a_random_field_keeps_only_the_mean_of_pure_noise():
    scan, estimate, _ = simulator().random_field()
    assert abs(scan.mean()) > 0.1
    assert_close(estimate, scan.mean())


def test_spectrum_of_the_wiener_filter_is_smoothed_across_the_zero_frequency():
    power, _ = simulator().wiener_filter(10 * white_noise(), white_noise())
    assert_close(power[1:, 0], power[:0:-1, 0])


def test_wiener_filter_does_not_amplify_a_faint_scan():
    faint = 0.04 * white_noise()
    _, gain = simulator().wiener_filter(faint, faint)
    assert 0 < gain.min() <= gain.max() < 1


def test_rotation_and_warps_mirror_the_edges():
    flat = np.ones((SIDE, SIDE))
    assert_close(simulator(quantile=0.125, clean=flat).rotated_and_zoomed(), 100)
    assert_close(simulator(CoarseScanSimulator).warp_noise(np.ones((32, 32))), 1)


def test_rotation_keeps_most_of_the_fine_grain():
    grain = white_noise((SIDE, SIDE)) / 100
    assert rms(simulator(quantile=0.1, clean=grain).rotated_and_zoomed()) > 0.8  # 0.67 if it were linear


@pytest.mark.parametrize("example", ["particles", "lattice", "enlarged"])
def test_noise_is_proportional_to_its_spectrum(example):
    def noise(amplitude):
        scans = simulator()
        scans.noise_filter = lambda **_: np.full((64, 33), amplitude)
        scan, target = getattr(scans, example)()
        return scan - target

    assert_close(noise(0.5), noise(1.0) / 2)
