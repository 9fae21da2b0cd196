"""Compare the contrast of noisy images (y, x) of the same field.

Regressing one noisy image on another underestimates the slope. The rows a few pixels above and below a pixel
share its signal but not its noise, so they serve as an instrumental variable instead.
"""

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.warping import Image, gaussian_blur

Mask = NDArray[np.bool_]
NOISE_CORRELATION_ROWS = 3
"""Distance in rows at which scan noise is taken to be uncorrelated."""
SHADING_SIGMA = 12.0
"""Sigma, in pixels, of the Gaussian that separates shading from structure."""


def high_pass(image: Image, sigma: float = SHADING_SIGMA) -> Image:
    """Return the high-pass filtered image."""
    return image - gaussian_blur(image, sigma)


def predict_from_nearby_rows(image: Image) -> Image:
    """Predict each pixel from the rows `NOISE_CORRELATION_ROWS` above and below it."""
    padded = np.pad(image, ((NOISE_CORRELATION_ROWS, NOISE_CORRELATION_ROWS), (0, 0)))
    return (padded[: -2 * NOISE_CORRELATION_ROWS] + padded[2 * NOISE_CORRELATION_ROWS :]) / np.float32(2)


def mean_product(first: Image, second: Image, mask: Mask | bool = True) -> float:
    """Return the covariance of two zero-mean images within a mask."""
    return float(np.mean(first * second, where=mask, dtype=np.float64)) if np.any(mask) else 0.0


def relative_gain(image: Image, reference: Image, mask: Mask | bool = True) -> float:
    """Return the contrast of an image relative to a reference; negative if it is inverted."""
    image = high_pass(image)
    reference = high_pass(reference)
    instrument = predict_from_nearby_rows(reference)
    signal = mean_product(reference, instrument, mask)
    if signal <= 0.02 * mean_product(reference, reference, mask):  # no structure that spans several rows
        return 1.0
    return mean_product(image, instrument, mask) / signal
