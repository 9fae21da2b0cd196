"""Phase correlation (Kuglin & Hines 1975), of whole images or patch by patch.

The cross-power spectrum is band-passed and divided by only the square root of its magnitude. This is halfway
between phase correlation and plain cross-correlation, and tolerates the noise of EM images. Shifts are (y, x)
in pixels: ``moving(p + shift)`` matches ``fixed(p)``.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Any, NamedTuple

import numpy as np
import scipy.fft
from numpy.typing import NDArray

BAND_PASS_SIGMAS = (1.5, 12.0)
"""Sigmas of the difference of Gaussians that removes noise and shading, in pixels."""
LARGE_SHIFT_PENALTY = 1.3
"""Divisor for the height of a peak at a large shift, which is less likely."""
PATCH_SIZE = 64
"""Side of a patch, in pixels."""
SEARCH_RADIUS = 8
"""Search radius for the jitter of a slice, and for the additional motion of a patch, in pixels."""


class Spectrum(NamedTuple):
    """The real FFT of one or more images, and their shape (y, x) after padding."""

    values: NDArray[np.complex64]
    shape: tuple[int, ...]


def windowed_spectrum(
    images: NDArray[Any], shape: Sequence[int] | None = None, taper: float = 1.0
) -> Spectrum:
    """Transform images (..., y, x), zero-padded to `shape`, under a Hann window raised to `taper`."""
    window = np.outer(*(np.hanning(n + 2)[1:-1] ** taper for n in images.shape[-2:])).astype(np.float32)
    shape = tuple(shape or window.shape)
    return Spectrum(scipy.fft.rfft2((images - images.mean((-2, -1), keepdims=True)) * window, shape), shape)


def phase_correlation(
    fixed: Spectrum, moving: Spectrum, band: tuple[float, float] | None = BAND_PASS_SIGMAS
) -> NDArray[np.float32]:
    """Return the correlation (..., y, x) for every shift, with zero shift at index ``n // 2``.

    Pass ``band=None`` for images that are already band-passed.
    """
    cross = fixed.values.conj() * moving.values
    whitened = cross / np.sqrt(np.abs(cross) + 1e-12)
    if band is not None:
        whitened *= _band_pass(fixed.shape, *band)
    return np.fft.fftshift(scipy.fft.irfft2(whitened, fixed.shape), (-2, -1))


@lru_cache(maxsize=2)
def _band_pass(shape: tuple[int, ...], fine: float, broad: float) -> NDArray[np.float32]:
    """Return the transfer function of a difference of Gaussians with the sigmas `fine` and `broad`."""
    squared_frequency = (2 * np.pi) ** 2 * (
        np.fft.fftfreq(shape[0])[:, None] ** 2 + np.fft.rfftfreq(shape[1]) ** 2
    )
    return np.asarray(
        np.exp(-squared_frequency * fine**2 / 2) - np.exp(-squared_frequency * broad**2 / 2), np.float32
    )


def crop_to_radii(surface: NDArray[np.float32], radii: NDArray[np.floating[Any]]) -> NDArray[np.float32]:
    """Crop a correlation surface to the shifts within `radii` (y, x) of zero."""
    sides = zip(surface.shape, radii.astype(int), strict=True)
    return surface[tuple(slice(n // 2 - radius, n // 2 + radius + 1) for n, radius in sides)]


def integer_peak(surface: NDArray[np.floating[Any]]) -> NDArray[np.int64]:
    """Return the position (y, x) of a surface's maximum, relative to its centre."""
    return np.array(np.unravel_index(int(surface.argmax()), surface.shape)) - np.array(surface.shape) // 2


def subpixel_peaks(surfaces: NDArray[np.floating[Any]]) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return the maxima (n, 2) of surfaces (n, y, x) relative to the centre, and their heights (n,).

    A parabola along each axis gives sub-pixel precision.
    """
    count, *sides = surfaces.shape
    indices = np.stack(np.unravel_index(surfaces.reshape(count, -1).argmax(1), sides), -1)
    batch = np.arange(count)
    positions = indices.astype(np.float64)
    heights = surfaces[batch, *indices.T].astype(np.float64)

    # Refine each maximum that lies inside the surface, by the parabola through it and its neighbours.
    for axis, step in enumerate(np.eye(2, dtype=int)):
        # The modulo only keeps the indices in range; maxima on the border are excluded by `valid`.
        below, above = (surfaces[batch, *((indices + sign * step) % sides).T] for sign in (-1, 1))
        curvature = below - 2 * heights + above
        valid = (indices[:, axis] > 0) & (indices[:, axis] < sides[axis] - 1) & (curvature < 0)
        positions[:, axis] += np.where(valid, 0.5 * (below - above) / np.where(valid, curvature, 1), 0)
    return positions - np.array(sides) // 2, heights


def subpixel_peak(surface: NDArray[np.floating[Any]]) -> NDArray[np.float64]:
    """Return the sub-pixel position (y, x) of a surface's maximum, relative to its centre."""
    return np.asarray(subpixel_peaks(surface[None])[0][0])


def patch_spectra(image: NDArray[np.float32]) -> Spectrum:
    """Transform a grid of at most 16 x 16 patches, which overlap by half or more if the image is small."""
    size = [min(PATCH_SIZE, n) for n in image.shape]
    # Patches that overlap by half need ceil((n - side) / (side / 2)) + 1 positions along an axis of n pixels.
    ys, xs = (
        np.linspace(0, n - side, min(-(-2 * (n - side) // side) + 1, 16)).astype(int)
        for n, side in zip(image.shape, size, strict=True)
    )
    return windowed_spectrum(np.stack([image[y : y + size[0], x : x + size[1]] for y in ys for x in xs]))


def correlate_patches(fixed: Spectrum, moving: Spectrum) -> NDArray[np.float32]:
    """Return normalised correlations (patches, y, x) for shifts of up to twice `SEARCH_RADIUS`."""
    height, width = fixed.shape
    radius = 2 * min(SEARCH_RADIUS, height // 4, width // 4)
    rows, columns = ((np.arange(-radius, radius + 1) + n // 2) % n for n in fixed.shape)
    # The peak of each patch's autocorrelation normalises the result.
    power = [phase_correlation(spectrum, spectrum).max((1, 2), keepdims=True) for spectrum in (fixed, moving)]
    surfaces = phase_correlation(fixed, moving)[:, rows[:, None], columns]
    return np.asarray(surfaces / (np.sqrt(power[0] * power[1]) + 1e-12), np.float32)
