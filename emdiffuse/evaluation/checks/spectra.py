"""Test in the frequency domain whether a denoiser invents detail, and whether it erases lattices.

* Invented detail: the denoiser is given a Gaussian random field, which is noise with the spectrum of the
  image but without any shapes. The optimal denoiser of such a field is a linear filter, so any part of the
  result that no linear filter explains is invented.
* A *lattice* is a periodic pattern, which shows as isolated peaks (Bragg peaks) in the power spectrum. If the
  *removed part*, the image minus its restoration, has such peaks, the denoiser has weakened a lattice.

Images are (y, x).
"""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import gaussian_filter, maximum_filter, median_filter

from emdiffuse.evaluation.checks.second_scan import Image

IGNORED_BORDER = 24
"""Pixels along the edges that are ignored, because the linear filter wraps around there."""
MIN_PEAK_RATIO = 25.0
"""Height of a Bragg peak above the median power around it; noise reaches 17 in a window of 256 pixels."""
LONGEST_PERIOD = 20
"""Longest period that is looked for, in pixels."""
MIN_LATTICE_FRACTION = 0.01
"""Fraction of the variance of the removed part that its peaks must exceed to count as a lattice."""


class InventedDetail(NamedTuple):
    """The result of denoising structureless noise.

    * field, restored: the noise (y, x) before and after denoising
    * fraction: the contrast of the invented fine detail, relative to that of the noise
    """

    field: Image
    restored: Image
    fraction: float


class LostLattice(NamedTuple):
    """A periodic pattern in the removed part: its period in pixels, and the fraction of it that is lost."""

    period: float
    lost: float


def random_field(image: Image, seed: int = 0) -> Image:
    """Return noise with the mean and the power spectrum of an image, but with random phases.

    Bragg peaks are left out, because a field with them still shows the lattice.
    """
    amplitude = np.abs(np.fft.fft2(image - image.mean()))
    power = _power_spectrum(image)
    peaks = _peak_neighbourhoods(power)
    if peaks.any():
        # Without a window, peaks leak into the whole spectrum. So use the Hann-windowed spectrum without its
        # peaks, and make up for the power that the window takes away.
        amplitude = np.sqrt(np.where(peaks, 0, power)) / np.sqrt(np.mean(_hann_window(image.shape) ** 2))
    # The phases are those of white noise, whose symmetry keeps the field real.
    white = np.fft.fft2(np.random.default_rng(seed).normal(size=image.shape))
    spectrum = amplitude * np.exp(1j * np.angle(white))
    return np.asarray(np.fft.ifft2(spectrum).real + image.mean())


def measure_invention(image: Image, denoise: Callable[[Image], Image]) -> InventedDetail:
    """Denoise a `random_field` of an image, and measure the fine detail that no linear filter explains."""
    field = random_field(image)
    restored = denoise(field)

    # Fit the best linear filter from locally averaged spectra, and subtract what it explains.
    before, after = (np.fft.fft2(part - part.mean()) for part in (field, restored))
    sigmas = [max(side / 64, 1) for side in image.shape]  # in frequency bins
    cross_power, power = (
        gaussian_filter((spectrum * before.conj()).real, sigmas, mode="wrap") for spectrum in (after, before)
    )
    transfer_function = cross_power / np.maximum(power, 1e-30)
    unexplained = np.fft.ifft2(after - transfer_function * before).real

    # High-pass filter the unexplained part, and measure its contrast away from the edges.
    inner = tuple(
        slice(min(IGNORED_BORDER, length // 4), length - min(IGNORED_BORDER, length // 4))
        for length in image.shape
    )
    detail = (unexplained - gaussian_filter(unexplained, sigma=2))[inner]
    return InventedDetail(field, restored, float(detail.std() / (field.std() or 1)))


def find_lost_lattice(scan: Image, restored: Image) -> LostLattice | None:
    """Return the strongest periodic pattern in what was removed from a scan, if there is one."""
    removed = _power_spectrum(scan - restored)
    peaks = _peak_mask(removed)
    peak_power = removed[maximum_filter(peaks, size=3, mode="wrap")].sum()
    if peak_power <= MIN_LATTICE_FRACTION * removed.sum():
        return None
    strongest = np.unravel_index(np.where(peaks, removed, 0).argmax(), removed.shape)
    lost = np.sqrt(removed[strongest] / _power_spectrum(scan)[strongest])
    return LostLattice(1 / float(_frequencies(scan.shape)[strongest]), min(float(lost), 1.0))


def remove_lattices(image: Image) -> Image:
    """Return an image without the peaks of its spectrum."""
    peaks = _peak_neighbourhoods(_power_spectrum(image))
    return np.fft.ifft2(np.fft.fft2(image) * ~peaks).real if peaks.any() else image


def _hann_window(shape: tuple[int, ...]) -> Image:
    height, width = shape
    return np.outer(np.hanning(height), np.hanning(width))


def _power_spectrum(image: Image) -> Image:
    return np.abs(np.fft.fft2((image - image.mean()) * _hann_window(image.shape))) ** 2


def _peak_neighbourhoods(power: Image) -> NDArray[np.bool_]:
    """Return the mask of a spectrum's peaks, dilated to 5 x 5 frequency bins."""
    return np.asarray(maximum_filter(_peak_mask(power), size=5, mode="wrap"))


def _peak_mask(power: Image) -> NDArray[np.bool_]:
    """Return the mask of a spectrum's isolated peaks, without the ridges of scan lines and stripes."""
    # A running median along each axis follows the ridges, but not the peaks. Spectra wrap around.
    background = np.maximum(_median_along_rows(power), _median_along_rows(power.T).T)
    # Where the medians happen to be low, raise them to 0.7 times the local mean power with its peaks clipped.
    local_mean = gaussian_filter(np.minimum(power, 4 * background), sigma=6, mode="wrap")
    background = np.maximum(background, local_mean * 0.7)
    return np.asarray(
        (power > MIN_PEAK_RATIO * background) & (_frequencies(power.shape) > 1 / LONGEST_PERIOD)
    )


def _median_along_rows(power: Image, radius: int = 10) -> Image:
    """Return the running median of each row, which wraps around; SciPy is fast only for a single line."""
    padded = np.pad(power, ((0, 0), (radius, radius)), mode="wrap")
    return np.asarray(median_filter(padded.ravel(), 2 * radius + 1)).reshape(padded.shape)[:, radius:-radius]


def _frequencies(shape: tuple[int, ...]) -> Image:
    """Return the spatial frequency of each element of a spectrum, in cycles per pixel."""
    height, width = shape
    return np.hypot.outer(np.fft.fftfreq(height), np.fft.fftfreq(width))
