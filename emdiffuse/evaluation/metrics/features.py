"""Feature similarity (FSIM): agreement of visible edges and lines with the truth, computed in float32.

A volume is scored block by block, and a *tile* is the part of a plane in one block. FSIM is slow, so it is
measured only on the slices listed in `block.costly`.
"""

from functools import lru_cache
from math import log, pi, sqrt
from typing import Any

import cv2
import numpy as np
from numpy import fft
from numpy.typing import NDArray

from emdiffuse.evaluation.blocks import EvaluationBlock
from emdiffuse.evaluation.metrics.base import Image, Measure, Metric, Piece, Scores, Setting, safe_divide
from emdiffuse.imaging.resampling import block_means

FloatArray = NDArray[np.float64]

_SCALE_COUNT = 4
"""Number of scales of the log-Gabor filters that measure phase congruency."""
_ORIENTATION_COUNT = 4
"""Number of orientations of these filters."""
_MIN_WAVELENGTH = 6
"""Wavelength of the finest filter, in pixels."""
_WAVELENGTH_RATIO = 2
"""Ratio between the wavelengths of successive filters."""
_BANDWIDTH = 0.55
"""Width of a filter, divided by its centre frequency."""
_ANGULAR_SPREAD = pi / (_ORIENTATION_COUNT * 1.2)
"""Sigma of a filter around its orientation, in radians."""
_NOISE_SIGMAS = 2.0
"""Energy counts as noise up to this number of standard deviations above the mean of the noise."""
_NOISE_RESCALING = 1.7
"""Divisor of that noise threshold."""
_EPSILON = 1e-7


@lru_cache(maxsize=8)
def _log_gabor_bank(shape: tuple[int, int]) -> tuple[NDArray[np.float32], FloatArray, FloatArray]:
    """Return the filters (orientations, scales, H, W, 2) in Fourier space, and two constants per orientation.

    Filters are repeated along the last axis, for real and imaginary parts. The constants are the energy of
    the filter of the smallest scale, and that of the even sum of all scales.
    """
    # As in the reference code, an axis of odd length is spread over n - 1 to reach exactly +-1/2.
    fy, fx = (fft.fftfreq(n) * (n / (n - 1) if n % 2 and n > 1 else 1) for n in shape)
    radius = np.hypot(fy[:, None], fx[None])
    theta = np.arctan2(-fy[:, None], fx[None])

    # The radial part is a Gaussian in log frequency for each scale.
    low_pass = 1 / (1 + (radius / 0.45) ** 30)  # a Butterworth filter of order 15, with its cutoff at 0.45
    radius[0, 0] = 1  # avoids log(0); the filters are set to 0 there below
    wavelengths = _MIN_WAVELENGTH * float(_WAVELENGTH_RATIO) ** np.arange(_SCALE_COUNT)
    radial = low_pass * np.exp(
        -(np.log(radius * wavelengths[:, None, None]) ** 2) / (2 * log(_BANDWIDTH) ** 2)
    )
    radial[:, 0, 0] = 0

    # The angular part is a Gaussian around each orientation.
    angles = pi * np.arange(_ORIENTATION_COUNT)[:, None, None] / _ORIENTATION_COUNT
    angular_distance = np.abs(np.angle(np.exp(1j * (theta - angles))))  # wrapped to at most pi
    filters = np.exp(-(angular_distance**2) / (2 * _ANGULAR_SPREAD**2))[:, None] * radial

    even = fft.ifft2(filters.sum(axis=1)).real * sqrt(shape[0] * shape[1])
    repeated_filters = np.repeat(filters[..., None], 2, axis=-1).astype(np.float32)
    return repeated_filters, (filters[:, 0] ** 2).sum(axis=(1, 2)), (even**2).sum(axis=(1, 2))


def phase_congruency(image: Image) -> NDArray[np.float32]:
    """Return the phase congruency of log-Gabor responses over scales: Kovesi's PC2, as in FSIM.

    Parameters
    ----------
    image : ndarray
        One plane, intensities on a scale of 255.

    Returns
    -------
    ndarray
        float32, same shape, values in [0, 1].

    References
    ----------
    Kovesi 1999, Image features from phase congruency, Videre 1(3); parameters as of Zhang et al. (`fsim`).
    """
    height, width = image.shape
    filters, finest_energies, summed_energies = _log_gabor_bank((height, width))
    plane = np.ascontiguousarray(image, np.float32)
    spectrum = cv2.dft(plane, flags=cv2.DFT_COMPLEX_OUTPUT)
    energy, amplitude = np.zeros((2, height, width), np.float32)
    # Each orientation adds its local energy and the amplitudes of its responses.
    for bank, finest_energy, summed_energy in zip(filters, finest_energies, summed_energies, strict=True):
        responses = [_inverse_dft(spectrum * band) for band in bank]
        amplitudes = [_magnitude(*response) for response in responses]
        for magnitude in amplitudes:
            amplitude += magnitude

        # Find the mean phase over the scales, as a unit vector.
        real, imaginary = np.sum(responses, axis=0)
        local_energy = _magnitude(real, imaginary)
        inverse_length = np.reciprocal(local_energy + np.float32(_EPSILON))
        real = real * inverse_length
        imaginary = imaginary * inverse_length

        # Responses to noise follow a Rayleigh distribution; the median at the smallest scale gives its width.
        # Every second pixel suffices: the filter passes little above a quarter of the sampling frequency.
        median = float(np.median(amplitudes[0][::2, ::2]))
        tau = sqrt(median**2 / log(2) / finest_energy * summed_energy)
        # A Rayleigh distribution has the mean tau * sqrt(pi / 2), and the deviation tau * sqrt(2 - pi / 2).
        noise_threshold = tau * (sqrt(pi / 2) + _NOISE_SIGMAS * sqrt(2 - pi / 2)) / _NOISE_RESCALING
        local_energy -= np.float32(noise_threshold)

        # Subtract the deviation of each scale from the mean phase.
        for even, odd in responses:
            deviation = odd * real
            deviation -= even * imaginary
            local_energy -= np.abs(deviation, out=deviation)
        energy += np.maximum(local_energy, 0, out=local_energy)
    congruency: NDArray[np.float32] = (energy + _EPSILON) / (amplitude + _EPSILON)
    return congruency


def _magnitude(x: NDArray[Any], y: NDArray[Any]) -> NDArray[np.float32]:
    """Return the length of vectors; cv2.magnitude is faster, but not reproducible to the last digit."""
    squares = x * x
    squares += y * y
    return np.sqrt(squares, out=squares)


def _inverse_dft(spectrum: NDArray[Any]) -> tuple[NDArray[Any], NDArray[Any]]:
    """Return the real and imaginary parts of the inverse transform of a spectrum (H, W, 2)."""
    image = cv2.dft(spectrum, flags=cv2.DFT_INVERSE | cv2.DFT_SCALE | cv2.DFT_COMPLEX_OUTPUT)
    real, imaginary = cv2.split(image)
    return real, imaginary


FsimFeatures = tuple[NDArray[np.float32], NDArray[np.float32]]


def fsim_features(image: Image, data_range: float) -> FsimFeatures:
    """Return FSIM's two features of a plane: phase congruency, and gradient magnitude (Scharr)."""
    plane = image.astype(np.float32) * np.float32(255 / data_range)
    smoothing_kernel = np.array([3, 10, 3], np.float32) / 16
    derivative_kernel = np.array([1, 0, -1], np.float32)
    # as in the reference code, a plane is black beyond its edges
    along_x = cv2.sepFilter2D(
        plane, cv2.CV_32F, derivative_kernel, smoothing_kernel, borderType=cv2.BORDER_CONSTANT
    )
    along_y = cv2.sepFilter2D(
        plane, cv2.CV_32F, smoothing_kernel, derivative_kernel, borderType=cv2.BORDER_CONSTANT
    )
    return phase_congruency(plane), _magnitude(along_x, along_y)


def fsim_pool(image: FsimFeatures, truth: FsimFeatures) -> tuple[float, float]:
    """Return numerator and denominator of FSIM, to be summed over the tiles of a plane."""
    congruency_a, gradient_a = image
    congruency_b, gradient_b = truth
    # 0.85 and 160 are the stabilising constants T1 and T2 of the publication.
    similarity = (2 * congruency_a * congruency_b + 0.85) / (congruency_a**2 + congruency_b**2 + 0.85)
    similarity *= (2 * gradient_a * gradient_b + 160) / (gradient_a**2 + gradient_b**2 + 160)
    weight = np.maximum(congruency_a, congruency_b)
    return float((similarity * weight).sum(dtype=np.float64)), float(weight.sum(dtype=np.float64))


def fsim(image: Image, truth: Image, data_range: float) -> float:
    """Return the feature similarity of two planes, from their phase congruency and gradients.

    As in the publication, planes whose shorter side is above 384 pixels are first binned to about 256.

    Parameters
    ----------
    image, truth : ndarray
        Planes of equal shape.
    data_range : float
        Intensity range.

    Returns
    -------
    float
        Without unit; at most 1, for identical images.

    References
    ----------
    Zhang, Zhang, Mou and Zhang 2011, doi 10.1109/TIP.2011.2109730.
    """
    factor = max(1, round(min(truth.shape) / 256))
    binned_image = block_means(image, factor)
    binned_truth = block_means(truth, factor)
    numerator, denominator = fsim_pool(
        fsim_features(binned_image, data_range), fsim_features(binned_truth, data_range)
    )
    return numerator / denominator


class FeatureSimilarity(Metric):
    """FSIM of tiles in xy, pooled over each plane; a costly metric."""

    measures = (Measure("fsim", "FSIM", "no unit, at most 1", digits=3, better=1),)

    def __init__(self, setting: Setting) -> None:
        super().__init__(setting)
        self.per_plane("fsim", entries=(2,))  # each plane's numerator and denominator, in `self.sums`

    def add(self, ours: Piece, truth: Piece, block: EvaluationBlock) -> None:
        """Add the weighted similarity of features."""
        for row, features, true_features in zip(
            block.costly, _plane_features(ours), truth.once(_plane_features), strict=True
        ):
            # `block.places[0]` converts a slice of the block to its index in the sums.
            self.sums["fsim"][block.places[0][row]] += fsim_pool(features, true_features)

    def score(self) -> Scores:
        """Return FSIM in xy."""
        return {"xy": {"fsim": safe_divide(*self.sums["fsim"].T)}}


def _plane_features(piece: Piece) -> list[FsimFeatures]:
    return [fsim_features(piece.plane(row), piece.setting.data_range) for row in piece.block.costly]
