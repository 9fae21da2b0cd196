"""The steps by which the drift of a frame is found and refined."""

import numpy as np
import pytest
from scipy.ndimage import gaussian_filter

from emdiffuse.acquisition.frames import drift
from emdiffuse.imaging.phase_correlation import windowed_spectrum

NOISE = np.random.default_rng(0).normal(size=(30, 45)).astype(np.float32)


def surface(**peaks):
    """Return a surface of 21 x 31 shifts with a robust standard deviation of 1.4826."""
    values = 1.0 - 2 * (np.indices((21, 31)).sum(0) % 2)
    for name, height in peaks.items():
        values[{"near": (11, 13), "far": (4, 24)}[name]] = height
    return values


@pytest.mark.parametrize(
    ("surfaces", "lattices", "shift"),
    [
        ([surface(far=9)], [], [-6, 9]),
        ([surface(far=8.8)] * 3, [False] * 3, None),
        ([surface(far=10, near=8)], [], [-6, 9]),
        ([surface(far=10, near=8.1)], [], [1, -2]),
        ([surface(far=8, near=4.1), surface(far=8), surface()], [True], [1, -2]),
        ([surface(far=8, near=4.1), surface(far=9)], [True], [-6, 9]),
    ],
)
def test_first_band_with_a_significant_peak_decides_or_else_a_lattice(monkeypatch, surfaces, lattices, shift):
    surfaces, lattices = iter(surfaces), iter(lattices)
    monkeypatch.setattr(drift, "_correlation_surface", lambda *arguments: next(surfaces))
    monkeypatch.setattr(drift, "_have_common_lattice", lambda *arguments: next(lattices))
    np.testing.assert_array_equal(drift.find_shift(NOISE, NOISE), shift)


@pytest.mark.parametrize(("height", "shift"), [(9, (-6, 9)), (8.8, None)])
def test_white_pattern_is_subtracted_and_two_coarse_bands_are_searched(monkeypatch, height, shift):
    spectra, images = [], []
    y, x = np.fft.fftfreq(30)[:, None], np.fft.rfftfreq(45)
    cross = np.where(np.hypot(y, x) > 0.35, 5, 7).astype(complex)
    surfaces = iter([surface(), surface(far=height)])
    monkeypatch.setattr(
        drift, "_cross_spectrum", lambda *given, taper: images.extend(given) or (cross, [30, 45])
    )
    monkeypatch.setattr(
        drift, "_correlation_surface", lambda band, *shapes: spectra.append(band) or next(surfaces)
    )
    lines = NOISE[0] + NOISE[:, :1]
    assert drift.find_shift_ignoring_pattern(lines, lines) == pytest.approx(shift)
    assert np.ptp(images) < 1e-4
    for sigma, spectrum in zip((1.5, 4), spectra, strict=True):
        impulse = np.zeros((30, 45))
        impulse[0, 0] = 1
        smooth = gaussian_filter(impulse, sigma, mode="wrap")
        transfer = np.fft.rfft2(smooth - gaussian_filter(smooth, 3 * sigma, mode="wrap"))
        np.testing.assert_allclose(spectrum, 2 * transfer**2, atol=2e-3)


def test_images_are_padded_to_a_fast_size_and_a_third_of_their_side_is_searched():
    cross, shape = drift._cross_spectrum(NOISE[:28, :44], NOISE[:28, :44], taper=0.25)
    assert shape == [30, 45]
    np.testing.assert_allclose(
        cross, abs(windowed_spectrum(NOISE[:28, :44], shape, 0.25).values) ** 2, atol=0.01
    )
    correlation = drift._correlation_surface(cross, shape, (28, 44))
    assert correlation.shape == (19, 29) and correlation[9, 14] == correlation.max()


@pytest.mark.parametrize(
    ("height", "in_phase", "is_lattice"), [(45, 70, True), (44, 70, False), (61, 100, True), (60, 100, False)]
)
def test_lattice_stands_far_above_the_other_frequencies_and_is_in_phase(
    monkeypatch, height, in_phase, is_lattice
):
    spectra, surfaces = [], iter([surface(far=height), surface(far=in_phase), surface()])
    monkeypatch.setattr(
        drift, "_correlation_surface", lambda part, *shapes: spectra.append(part) or next(surfaces)
    )
    cross = -np.arange(201.0)
    assert drift._have_common_lattice(cross, None, None) == is_lattice
    bragg = cross * (cross == -200)
    np.testing.assert_array_equal(spectra, [bragg, -bragg, cross - bragg])


def test_peak_includes_its_diagonal_neighbours():
    values = surface(near=9, far=10)
    values[10, 14] = 8
    assert drift._nearest_peak(values, (0, 0), 0.5).tolist() == [1, -2]
    assert drift._nearest_peak(values, (-4, 5), 0.5).tolist() == [-6, 9]


@pytest.mark.parametrize(("sigma", "margin"), [(0.7, 2), (1.5, 3)])
def test_band_is_clipped_at_two_standard_deviations_and_has_a_blank_margin(sigma, margin):
    smooth = gaussian_filter(NOISE, sigma)[margin:-margin, margin:-margin]
    band = smooth - gaussian_filter(smooth, 3 * sigma)
    expected = np.pad((band / band.std()).clip(-2, 2), margin)
    np.testing.assert_allclose(drift._band_pass(5 * NOISE + 80, sigma), expected, atol=1e-3)


@pytest.mark.parametrize(
    ("agreement", "windows"), [(1, [48, 24, 12]), (0.5, [48, 28, 28]), (-1, [28 * 19**0.5] * 3)]
)
def test_windows_narrow_as_far_as_the_noise_allows(monkeypatch, agreement, windows):
    calls = []

    def refine_flow(template, frame, flow, sigmas):
        np.testing.assert_allclose([template, frame], [(NOISE - NOISE.mean()) / NOISE.std()] * 2, atol=1e-4)
        calls.extend(sigmas)
        return flow + 1

    def correlation(structure, warped, inside):
        assert inside[0].sum() == 45 - 5 - len(calls)
        return agreement

    monkeypatch.setattr(drift, "find_shift", lambda *arguments: np.float32([2, 5]))
    monkeypatch.setattr(drift, "correlation", correlation)
    monkeypatch.setattr(drift, "refine_flow", refine_flow)
    displacement = drift.find_displacement(3 * NOISE + 50, 7 * NOISE - 9)
    assert calls == pytest.approx(windows)
    assert displacement.field.shape == (2, 8, 12) and displacement.shift == pytest.approx((5, 8))


def test_grid_holds_the_means_of_blocks():
    means = NOISE[:28, :44].reshape(7, 4, 11, 4).mean((1, 3))
    np.testing.assert_allclose(drift.shrink_to_grid(NOISE[:28, :44]), means, atol=1e-6)
