"""Shifts are found with their sign, to a fraction of a pixel."""

import numpy as np
import pytest
import simulated
from scipy.ndimage import shift

from emdiffuse.imaging import phase_correlation as correlating
from emdiffuse.imaging.phase_correlation import patch_spectra, windowed_spectrum

IMAGE = simulated.tissue()[30, :97, :128].astype(np.float32)


def test_band_is_a_difference_of_gaussians():
    wave = np.cos(2 * np.pi * np.arange(64) / 8) * np.ones((16, 1))
    spectrum = correlating.Spectrum(np.fft.rfft2(wave), wave.shape)
    passed = correlating.phase_correlation(spectrum, spectrum, band=(1, 3))
    gain = np.exp(-0.5 * (np.pi / 4) ** 2) - np.exp(-0.5 * (3 * np.pi / 4) ** 2)
    assert passed == pytest.approx(gain * wave, abs=1e-4)


def test_whole_images_and_patches_give_the_same_shift():
    moved = shift(IMAGE, (2.3, -3.6), mode="nearest")
    surface = correlating.phase_correlation(windowed_spectrum(IMAGE), windowed_spectrum(moved))
    assert correlating.integer_peak(surface).tolist() == [2, -4]
    cropped = correlating.crop_to_radii(surface, np.array([3.9, 5]))
    assert cropped.shape == (7, 11)
    assert correlating.subpixel_peak(cropped) == pytest.approx((2.3, -3.6), abs=0.1)

    surfaces = correlating.correlate_patches(patch_spectra(IMAGE), patch_spectra(5 * moved))
    assert surfaces.shape == (3 * 3, 33, 33)
    peaks, heights = correlating.subpixel_peaks(surfaces)
    assert (
        np.median(peaks, 0) == pytest.approx((2.3, -3.6), abs=0.2) and 0.8 < heights.min() < heights.max() < 1
    )


@pytest.mark.parametrize(
    ("top", "found"), [((0.7, -1.2), (0.7, -1.2)), ((-1.8, 2.9), (-2, 3)), ((1.8, -2.9), (2, -3))]
)
def test_parabola_refines_a_peak_unless_it_lies_on_the_border(top, found):
    y, x = np.ogrid[-2:3, -3:4]
    assert correlating.subpixel_peak(-((y - top[0]) ** 2) - (x - top[1]) ** 2) == pytest.approx(found)
