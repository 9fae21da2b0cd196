"""Measure how a frame is displaced from a template: drift as a whole, and local scan distortion.

Images are (y, x). A displacement (y, x), in pixels, leads from a template pixel to the same tissue in the
frame, as in `imaging.warping`.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np
import scipy.fft
from numpy.typing import ArrayLike, NDArray
from scipy import ndimage

from emdiffuse.acquisition.frames.contrast import Mask, high_pass
from emdiffuse.imaging.noise import EPSILON
from emdiffuse.imaging.phase_correlation import subpixel_peak, windowed_spectrum
from emdiffuse.imaging.refinement import refine_flow
from emdiffuse.imaging.warping import (
    Image,
    PositionMap,
    correlation,
    gaussian_blur,
    identity_map,
    is_inside,
    warp,
)

MIN_PEAK_SIGNIFICANCE = 6.0
"""Height that a correlation peak must reach, in standard deviations of the correlation at other shifts."""
MIN_PERIODIC_SIGNIFICANCE = 30.0
"""The same height for a periodic specimen, once the Bragg peaks of the spectrum are set aside."""
BRAGG_FRACTION = 0.005
"""Fraction of the frequencies, the strongest ones, that count as Bragg peaks."""
MIN_PHASE_COHERENCE = 0.6
"""Smallest ratio of the correlation peak of the Bragg peaks to its height if all their phases agreed.

A lattice reaches this ratio, but stripes do not.
"""
BAND_SIGMAS = (0.7, 1.5, 4.0)
"""Sigmas of the bands that are compared, in pixels; coarser ones tolerate more noise and distortion."""
MAX_DRIFT_FRACTION = 1 / 3
"""Search range, as a fraction of the frame's size."""
MAX_MARGIN_FRACTION = 1 / 8
"""Fraction of a frame's size that may be left out at each edge; what remains must exceed the search range."""
GRID_SPACING = 4
"""Spacing, in pixels, at which displacements are stored."""
MIN_WINDOW_SIGMA = 12.0
"""Smallest sigma of the window in which distortion is measured, in pixels."""
WINDOW_SIGMA_PER_NOISE = 28.0
"""Sigma of that window per unit of noise-to-signal ratio, in pixels."""
MIN_PATTERN_FREQUENCY = 0.35
"""Frequency, in cycles per pixel, above which two frames are taken to share only the camera's pattern."""
Shift = NDArray[np.float32]
CrossSpectrum = NDArray[np.complex64]


@dataclass(frozen=True)
class Displacement:
    """A smooth displacement field (2, rows, columns), sampled every `GRID_SPACING` pixels."""

    field: PositionMap

    @property
    def shift(self) -> Shift:
        """The median displacement (y, x), in pixels."""
        return np.asarray(np.median(self.field, axis=(1, 2)))

    def apply(self, frame: Image, measured: Mask) -> tuple[Image, Mask]:
        """Resample a frame, and the mask of its measured pixels, onto the template's grid."""
        if not self.field.any():
            return frame, measured
        positions = identity_map(frame.shape) + np.stack(
            [enlarge_from_grid(axis, frame.shape) for axis in self.field]
        )
        # A pixel counts as measured only if all pixels that it is interpolated from are.
        covered = warp(measured.astype(np.float32), positions, cubic=False) > 0.999
        return warp(frame, positions), covered & is_inside(positions, frame.shape)


NO_DISPLACEMENT = Displacement(np.zeros((2, 1, 1), np.float32))


def shrink_to_grid(image: Image) -> Image:
    """Average an image over blocks of `GRID_SPACING` pixels."""
    height, width = (-(-side // GRID_SPACING) for side in image.shape)  # rounded up
    return np.asarray(cv2.resize(image, (width, height), interpolation=cv2.INTER_AREA), np.float32)


def enlarge_from_grid(image: Image, shape: tuple[int, ...]) -> Image:
    """Interpolate a shrunken image back to its full shape."""
    return np.asarray(cv2.resize(image, shape[::-1], interpolation=cv2.INTER_LINEAR), np.float32)


def find_shift(template: Image, frame: Image, expected: ArrayLike = (0, 0)) -> Shift | None:
    """Return the drift in whole pixels, or None if the two images do not show the same field.

    A periodic specimen matches at many shifts, of which the nearest to the `expected` one is returned.
    """
    periodic = None
    for sigma in BAND_SIGMAS:
        cross, shape = _cross_spectrum(_band_pass(template, sigma), _band_pass(frame, sigma), taper=0)
        surface = _correlation_surface(cross, shape, frame.shape)
        if surface.max() > MIN_PEAK_SIGNIFICANCE * _robust_std(surface):
            return _nearest_peak(surface, expected, height=0.8)
        if periodic is None and _have_common_lattice(cross, shape, frame.shape):
            periodic = _nearest_peak(surface, expected, height=0.5)
    return periodic


def common_structure(first: Image, second: Image) -> float:
    """Return the covariance of the structure of two images, at the shift at which it is largest."""
    sigma = BAND_SIGMAS[1]
    cross, shape = _cross_spectrum(_band_pass(first, sigma), _band_pass(second, sigma), taper=0)
    return float(_correlation_surface(cross, shape, first.shape).max())


def find_shift_ignoring_pattern(template: Image, frame: Image) -> Shift | None:
    """Return the sub-pixel drift between two frames with a fixed camera pattern, or None without a match.

    Offsets of rows and columns are subtracted. The rest of the pattern is white noise, so it adds a constant
    to the cross-power spectrum. That constant is measured at the highest frequencies, and subtracted too.
    """
    fixed, moving = (image - image.mean(0) - image.mean(1, keepdims=True) for image in (template, frame))
    cross, shape = _cross_spectrum(fixed, moving, taper=0.25)
    frequency = np.hypot(np.fft.fftfreq(shape[0])[:, None], np.fft.rfftfreq(shape[1]))
    cross -= cross[frequency > MIN_PATTERN_FREQUENCY].real.mean()
    for sigma in BAND_SIGMAS[1:]:
        # This is the filter of `_band_pass` in Fourier space: the 9th power of a Gaussian's transfer function
        # is that of a Gaussian 3 times as wide. It is squared because it acts on both images.
        low_pass = np.exp(-2 * (np.pi * sigma * frequency) ** 2)
        band_pass = low_pass * (1 - low_pass**9)
        surface = _correlation_surface(cross * band_pass**2, shape, frame.shape)
        if surface.max() > MIN_PEAK_SIGNIFICANCE * _robust_std(surface):
            return subpixel_peak(surface).astype(np.float32)
    return None


def _cross_spectrum(fixed: Image, moving: Image, taper: float) -> tuple[CrossSpectrum, list[int]]:
    """Return the cross-power spectrum of two images, and their shape after padding."""
    shape = [scipy.fft.next_fast_len(side, real=True) for side in fixed.shape]
    first, second = (windowed_spectrum(image, shape, taper).values for image in (fixed, moving))
    return first.conj() * second, shape


def _correlation_surface(cross: CrossSpectrum | Image, padded: Sequence[int], shape: Sequence[int]) -> Image:
    """Return the correlation at the shifts that are searched, with zero shift at the centre."""
    reach = [int(MAX_DRIFT_FRACTION * side) for side in shape]
    searched = tuple(slice(n // 2 - side, n // 2 + side + 1) for n, side in zip(padded, reach, strict=True))
    return np.asarray(np.fft.fftshift(scipy.fft.irfft2(cross, padded))[searched])


def _robust_std(surface: Image) -> float:
    """Return a robust standard deviation."""
    return 1.4826 * float(np.median(np.abs(surface))) + EPSILON


def _have_common_lattice(cross: CrossSpectrum, padded: Sequence[int], shape: Sequence[int]) -> bool:
    """Return whether a few frequencies dominate the correlation, and are in phase at some shift."""
    magnitude = np.abs(cross)
    bragg = magnitude > np.quantile(magnitude, 1 - BRAGG_FRACTION)
    height = float(_correlation_surface(cross * bragg, padded, shape).max())
    height_if_in_phase = float(_correlation_surface(magnitude * bragg, padded, shape).max())
    noise = _robust_std(_correlation_surface(cross * ~bragg, padded, shape))
    return height > max(MIN_PERIODIC_SIGNIFICANCE * noise, MIN_PHASE_COHERENCE * height_if_in_phase)


def _nearest_peak(surface: Image, expected: ArrayLike, height: float) -> Shift:
    """Return the peak nearest to an expected position, among those above a fraction of the highest."""
    labels, count = ndimage.label(surface > height * surface.max(), np.ones((3, 3)))
    shifts = np.array(ndimage.maximum_position(surface, labels, range(1, count + 1)))
    shifts -= np.array(surface.shape) // 2
    distances = np.hypot(*(shifts - expected).T)
    return np.asarray(shifts[distances.argmin()], np.float32)


def _band_pass(image: Image, sigma: float) -> Image:
    """Band-pass an image, and clip it so that a few bright particles cannot dominate a correlation.

    A margin is set to zero. The blur does not remove a fine lattice there, and if the band holds nothing
    else, that remainder would match at a wrong shift.
    """
    margin = min(int(3 * sigma), int(MAX_MARGIN_FRACTION * min(image.shape)))
    inner = tuple(slice(margin, side - margin) for side in image.shape)
    smooth = gaussian_blur(image - image.mean(), sigma)
    band = high_pass(smooth[inner], 3 * sigma)
    clipped = np.clip(band / (band.std() + EPSILON), -2, 2)
    return np.pad(clipped, margin).astype(np.float32)


def find_displacement(template: Image, frame: Image, expected: ArrayLike = (0, 0)) -> Displacement | None:
    """Return the sub-pixel displacement of a frame, or None if it does not show the template's field.

    The noisier the images, the wider the window, so that the field does not align noise with noise.
    """
    shift = find_shift(template, frame, expected)
    if shift is None:
        return None
    template, frame = ((image - image.mean()) / image.std() for image in (template, frame))
    flow = np.zeros((2, *frame.shape), np.float32) + shift[:, None, None]

    # Refine the displacement field with ever narrower windows.
    structure = _band_pass(template, sigma=1.0)
    for narrowest in (4 * MIN_WINDOW_SIGMA, 2 * MIN_WINDOW_SIGMA, MIN_WINDOW_SIGMA):
        positions = identity_map(frame.shape) + flow
        agreement = correlation(
            structure, _band_pass(warp(frame, positions), 1.0), is_inside(positions, frame.shape)
        )
        # Two noisy copies of a signal correlate by signal / (signal + noise), in terms of variances.
        noise_to_signal = np.sqrt(1 / np.clip(agreement, 0.05, 1) - 1)
        flow = refine_flow(template, frame, flow, [max(narrowest, WINDOW_SIGMA_PER_NOISE * noise_to_signal)])
    return Displacement(np.stack([shrink_to_grid(axis) for axis in flow]))
