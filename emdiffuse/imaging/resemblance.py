"""Tell whether two images show the same tissue, as two scans of one field do.

Noise, shading, contrast and its sign, and a shift by a small part of the field make no difference. Unlike a
test of significance, the measure needs most of the field to agree, so a common scale bar does not suffice.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray
from scipy import fft, ndimage

MIN_RESEMBLANCE = 0.5
"""Resemblance from which two images show the same tissue."""
BAND_SIGMAS = (1.2, 3.0)
"""Widths in pixels of the two Gaussians whose difference keeps the structure without noise and shading."""
FLAT_FRACTION = 1e-4
"""Fraction of the strongest structure below which a pixel counts as padding."""


def resemblance(first: NDArray[Any], second: NDArray[Any]) -> float:
    """Return the highest correlation of the structure in two images (y, x) at any shift, from 0 to 1."""
    structures = [_structure(image) for image in (first, second)]
    padded = [fft.next_fast_len(2 * side) for side in first.shape]
    one, other = (fft.rfft2(structure, padded) for structure in structures)
    return float(np.abs(fft.irfft2(one * other.conj(), padded)).max())


def _structure(image: NDArray[Any]) -> NDArray[np.float64]:
    """Return the band-passed image with a norm of 1, clipped so that each region counts by its area."""
    values = np.nan_to_num(image.astype(np.float64), posinf=0, neginf=0)
    values -= values.mean()
    fine, coarse = (ndimage.gaussian_filter(values, sigma) for sigma in BAND_SIGMAS)
    band: NDArray[np.float64] = fine - coarse
    strength = np.abs(band)
    if not strength.any():
        return band
    limit = 2 * np.median(strength[strength > FLAT_FRACTION * strength.max()])
    band = band.clip(-limit, limit)
    return band / np.linalg.norm(band)
