"""Detect what a camera adds to every frame (y, x) in the same position: bad pixels and a fixed pattern.

*Frames* are repeated images of one field. A *fixed pattern* is an offset of each pixel that is the same in
all frames. It stands still while the specimen drifts, so an alignment that locks onto it finds no drift.

A fine pattern is recognised by `have_common_pattern`. A pattern may also be as coarse as the specimen itself,
and `find_coarse_pattern` then separates the two as follows.
At each spatial frequency f, frame k is ``specimen * exp(-2 pi i f . shift_k) + pattern``. For given shifts
this is a linear regression over the frames, and the shifts are those that leave the smallest residual. The
pattern is accepted only if this model predicts each frame from the others better than the two alternatives:
the ordinary alignment, and a stationary specimen that changes steadily.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import cv2
import numpy as np
import scipy.fft
from numpy.typing import NDArray
from scipy.optimize import minimize

from emdiffuse.acquisition.frames.contrast import Mask
from emdiffuse.acquisition.frames.drift import Shift, find_shift_ignoring_pattern
from emdiffuse.core.boxes import central_box, shape_of
from emdiffuse.imaging.noise import EPSILON
from emdiffuse.imaging.phase_correlation import subpixel_peak, windowed_spectrum
from emdiffuse.imaging.warping import Image, correlation, gaussian_blur, identity_map, is_inside, warp

BAD_PIXEL_THRESHOLD = 4.0
"""Distance of a bad pixel from its surroundings, as a multiple of their own spread."""
MIN_PATTERN_CORRELATION = 0.1
"""Correlation of the finest detail of two frames above which they may share a fixed pattern."""
MIRROR_MARGIN = 32
"""Pixels by which an image is mirrored before it is filtered."""
SPECTRUM_SMOOTHING_SIGMA = 2.5
"""Sigma of the Gaussian that smooths a power spectrum, in frequency bins."""
WeightedShifts = Sequence[tuple[float, Shift]]
"""The weight and the shift of each frame."""

MIN_PATTERN_FRAMES = 4
"""Fewest frames from which a coarse pattern can be estimated."""
MAX_PATTERN_FRAMES = 8
"""Number of frames that are sampled for it from a longer series."""
CENTRAL_FIELD_SIDE = 384
"""Largest side of the central field that is examined, in pixels."""
PERIOD_RANGE = (7.0, 40.0)
"""Range of the periods that are compared, in pixels."""
RINGS_PER_RADIAN = 10
"""Number of rings, over which the power spectrum is averaged, per unit of frequency (radians per pixel)."""
RIDGE_PENALTY = 0.05
"""Damps the frequencies at which the specimen moves too little to be separated from the pattern."""
MAX_ERROR_RATIO = 0.93
"""Largest ratio of the model's prediction error to that of the better alternative."""
Spectra = NDArray[np.complexfloating[Any, Any]]
Shifts = NDArray[np.float64]


def find_bad_pixels(lowest: Image, highest: Image) -> Mask:
    """Return the pixels that are far from their surroundings in every frame.

    `lowest` and `highest` are the minimum and the maximum of each pixel over all frames.
    """
    lowest, highest = (np.nan_to_num(part, posinf=0, neginf=0) for part in (lowest, highest))
    floor, ceiling = (cv2.medianBlur(part, 5) for part in (lowest, highest))
    # The spread adds the variation of a pixel over the frames to its deviation from the pixels around it.
    spread = highest - lowest + 2 * np.abs(highest - ceiling)
    tolerance = BAD_PIXEL_THRESHOLD * np.maximum(cv2.medianBlur(spread, 5), np.median(spread))
    return np.asarray((tolerance > 0) & ((lowest > ceiling + tolerance) | (highest < floor - tolerance)))


def have_common_pattern(first: Image, second: Image, measured: Mask) -> bool:
    """Return whether the finest detail of two frames stands still although the specimen has moved."""
    details = [(_finest_detail(first, axis), _finest_detail(second, axis)) for axis in (0, 1)]
    static_correlations = [correlation(*pair, measured) for pair in details]
    if max(static_correlations) < MIN_PATTERN_CORRELATION:
        return False
    shift = find_shift_ignoring_pattern(first, second)
    if shift is None:
        return False

    # A fixed pattern correlates better as the frames are than after the specimen has been aligned.
    fixed, moving = details[int(np.argmax(static_correlations))]
    positions = identity_map(first.shape) + np.rint(shift)[:, None, None]
    aligned_correlation = correlation(
        fixed, warp(moving, positions), measured & is_inside(positions, first.shape)
    )
    return max(static_correlations) > aligned_correlation + MIN_PATTERN_CORRELATION / 2


def _finest_detail(image: Image, axis: int) -> Image:
    """Return the fourth differences along an axis, clipped so that a few edges cannot dominate."""
    padding = [(2, 2) if side == axis else (0, 0) for side in (0, 1)]
    differences = np.diff(np.pad(image, padding, mode="reflect"), n=4, axis=axis)
    limit = 3 * np.abs(differences).mean()
    return np.asarray(np.clip(differences, -limit, limit), np.float32)


def remove_streaks(average: Image, first: Image, last: Image, motion: WeightedShifts) -> Image:
    """Suppress the streaks into which drift smears a pattern of columns, rows or single pixels.

    A denoiser would mistake them for fibres. The pattern's variance is measured in the `first` and `last`
    frame.
    """
    is_finite = np.isfinite(average)
    mean = average[is_finite].mean()
    image = np.where(is_finite, average - mean, 0)
    for axes in (0, 1, ()):  # the means of the columns, the means of the rows, and then single pixels
        part, *frames = (values.mean(axes, keepdims=True) for values in (image, first, last))
        image = image - _estimate_streaks(part, _shared_variance(*frames), motion)
    return np.where(is_finite, image + mean, average).astype(np.float32)


def _shared_variance(first: Image, second: Image) -> float:
    """Return the variance of the white noise that two images, or two rows or columns, have in common."""
    # Second differences suppress the specimen. They multiply the variance of white noise by 1 + 4 + 1 = 6.
    for axis in np.flatnonzero(np.array(first.shape) > 1):
        first, second = (np.diff(image, 2, axis) / 6**0.5 for image in (first, second))
    return max(float(np.mean(first * second)), 0.0)


def _estimate_streaks(image: Image, variance: float, motion: WeightedShifts) -> Image:
    """Estimate smeared white noise with a Wiener filter, which spares the frequencies of the specimen."""
    margins = [MIRROR_MARGIN if side > 1 else 0 for side in image.shape]
    spectrum = scipy.fft.fft2(np.pad(image, [(n, n) for n in margins], mode="reflect"), norm="ortho")

    # The drift acts on the pattern as a filter: the weighted sum of the frames' shifts.
    y, x = (-2j * np.pi * np.fft.fftfreq(side) for side in spectrum.shape)
    transfer = sum(np.outer(weight * np.exp(y * dy), np.exp(x * dx)) for weight, (dy, dx) in motion)

    # Compare the expected power of the streaks with the image's own.
    power = np.fft.ifftshift(gaussian_blur(np.fft.fftshift(np.abs(spectrum) ** 2), SPECTRUM_SMOOTHING_SIGMA))
    wiener_gain = np.minimum(variance * np.abs(transfer) ** 2 / (power + EPSILON), 1)
    inner = tuple(slice(n, n + side) for n, side in zip(margins, image.shape, strict=True))
    return np.asarray(scipy.fft.ifft2(wiener_gain * spectrum, norm="ortho").real[inner], np.float32)


class _FrequencyBand:
    """The spatial frequencies within `PERIOD_RANGE`, at which the central fields of frames are compared.

    * box, shape: the central field of a frame.
    * mask: selects these N frequencies from the real FFT of that field.
    * frequencies: their components (2, N) along y and x, in radians per pixel.
    * weights: a factor (N,) on each of them.
    """

    def __init__(self, shape: tuple[int, ...]) -> None:
        self.box = central_box(shape, CENTRAL_FIELD_SIDE)
        self.shape = height, width = shape_of(self.box)
        grid = np.stack(np.meshgrid(np.fft.fftfreq(height), np.fft.rfftfreq(width), indexing="ij"))
        radius = np.hypot(*grid)
        shortest, longest = PERIOD_RANGE
        self.mask = (radius < 1 / shortest) & (radius > 1 / longest)
        self.frequencies = 2 * np.pi * grid[:, self.mask]
        self.weights = np.ones(self.mask.sum())

    def spectrum(self, field: Image) -> Spectra:
        """Return the weighted spectrum (..., N) of central fields (..., y, x)."""
        return np.asarray(windowed_spectrum(field, taper=0.5).values[..., self.mask] * self.weights)

    def suppress_noise(self, fields: Image) -> None:
        """Weight the frequencies by how much more the frames differ there than at the quietest ones."""
        radii = (RINGS_PER_RADIAN * np.hypot(*self.frequencies)).astype(int)
        _, rings = np.unique(radii, return_inverse=True)  # the ring of each frequency, numbered from 0
        power = np.bincount(rings, self.spectrum(fields).var(0)) / np.bincount(rings) + EPSILON
        # The quietest ring is taken for noise. The factor 0.95 keeps its weight above zero.
        self.weights = np.sqrt(1 - 0.95 * power.min() / power)[rings]

    def phases(self, shifts: Shifts) -> Spectra:
        """Return the factors (frames, N) by which shifts (frames, 2) multiply a spectrum."""
        return np.exp(-1j * shifts @ self.frequencies)

    def shift(self, fixed: Spectra, moving: Spectra) -> Shifts:
        """Return the shift (y, x) at the peak of the cross-correlation of two spectra."""
        cross = np.zeros(self.mask.shape, np.complex64)
        cross[self.mask] = fixed.conj() * moving
        return subpixel_peak(np.fft.fftshift(scipy.fft.irfft2(cross, self.shape)))


@dataclass(frozen=True)
class CoarsePattern:
    """The spectra of a specimen and of the fixed pattern beneath which it drifts."""

    band: _FrequencyBand
    specimen: Spectra
    pattern: Spectra

    def shift(self, first: Image, frame: Image) -> Shift:
        """Return the sub-pixel drift (y, x) between two frames."""
        spectra = (self.band.spectrum(image[self.band.box]) - self.pattern for image in (first, frame))
        start, end = (self.band.shift(self.specimen, spectrum) for spectrum in spectra)
        return (end - start).astype(np.float32)


def central_field(frame: Image) -> Image:
    """Return a copy of the part of a frame that is examined."""
    return frame[central_box(frame.shape, CENTRAL_FIELD_SIDE)].copy()


def find_coarse_pattern(fields: Image, aligned: Image, shape: tuple[int, ...]) -> CoarsePattern | None:
    """Look for a coarse fixed pattern, and return None if there is none.

    * fields: the central fields (k, y, x) of the frames, as they were read.
    * aligned: the same fields after the ordinary alignment.
    * shape: the shape of a whole frame.
    """
    band = _FrequencyBand(shape)
    band.suppress_noise(fields)
    spectra = band.spectrum(fields)

    # Find the shifts that best explain how the frames differ. The optimiser starts from the measured shifts,
    # from a steady drift to the last of them, and from half of that drift.
    changes = spectra - spectra.mean(0)  # free of the pattern
    changes /= np.sqrt(np.mean(np.abs(changes) ** 2) * changes.size) or 1
    time = np.linspace(0, 1, len(fields))[:, None]
    measured = np.array([band.shift(changes[0], change) for change in changes])
    starts = (measured, time * measured[-1], time * measured[-1] / 2)
    fits = [
        minimize(_regression_loss, start.ravel(), args=(band, changes), method="L-BFGS-B", jac=True, tol=1e-5)
        for start in starts
    ]
    best_fit = min(fits, key=lambda fit: fit.fun)
    phases = band.phases(best_fit.x.reshape(-1, 2))

    # Accept the pattern only if it predicts the frames better than both alternatives do: that the aligned
    # frames are constant, or that the unaligned frames change linearly with time.
    error_if_aligned = _prediction_error(band.spectrum(aligned), regressor=0 * time)
    error_if_stationary = _prediction_error(spectra, regressor=2 * time)
    if not _prediction_error(spectra, phases) < MAX_ERROR_RATIO * min(error_if_aligned, error_if_stationary):
        return None
    specimen, _, _ = _regress(spectra, phases)
    return CoarsePattern(band, specimen, spectra.mean(0) - specimen * phases.mean(0))


def _regress(spectra: Spectra, regressor: NDArray[Any]) -> tuple[Spectra, Spectra, NDArray[np.float64]]:
    """Fit a line over the frames at each frequency; return its slope, the residuals and their leverages."""
    centred = regressor - regressor.mean(0)
    power = np.abs(centred) ** 2
    damped_total = power.sum(0) + RIDGE_PENALTY
    slope = (centred.conj() * spectra).sum(0) / damped_total
    leverages = 1 / len(spectra) + power / damped_total
    return slope, spectra - spectra.mean(0) - slope * centred, leverages


def _prediction_error(spectra: Spectra, regressor: NDArray[Any]) -> float:
    """Return the largest squared error with which a frame is predicted from the others.

    A sum over the frames would reward a model that merely isolates one frame with a flash or a blur.
    """
    _, residuals, leverages = _regress(spectra, regressor)
    leave_one_out_residuals = residuals / (1 - leverages)
    return float(np.sum(np.abs(leave_one_out_residuals) ** 2, axis=1).max())


def _regression_loss(shifts: Shifts, band: _FrequencyBand, spectra: Spectra) -> tuple[float, Shifts]:
    """Return the penalised residual of the regression for flattened shifts, and its gradient."""
    phases = band.phases(shifts.reshape(-1, 2))
    specimen, residuals, _ = _regress(spectra, phases)
    gradient = -2 * (residuals.conj() * specimen * phases).imag @ band.frequencies.T
    loss = np.sum(np.abs(residuals) ** 2) + RIDGE_PENALTY * np.sum(np.abs(specimen) ** 2)
    return float(loss), gradient.ravel()
