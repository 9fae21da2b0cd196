"""Measure the noise correlation of neighbouring pixels from noisy images alone.

Conventions
-----------
* The correlation along x is measured in second differences along y. Differencing removes nearly all
  structure, which is smooth from line to line. It keeps the noise correlation along x, provided that the
  noise of different lines is independent. The same holds with x and y exchanged.
* Only the flattest blocks of an image are used, in which little structure remains. A block is flat if its
  local means vary little.
* SEM noise is often correlated along the fast scan axis, x, because the detector lags behind. Self-supervised
  denoising hides a pixel from the network, but correlated noise can still be predicted from its neighbours.
  So the hidden area, the *blind spot*, must extend as far as the correlation
  (Broaddus et al. 2020, doi 10.1109/ISBI45749.2020.9098336).
"""

from collections.abc import Iterable
from itertools import takewhile

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.noise import haar_noise
from emdiffuse.stores.facts import NoiseCorrelation

MAX_LAG = 8
"""Largest distance at which the correlation is measured, in pixels."""
BLOCK_SIDE = 32
"""Side of the blocks of an image, in pixels."""
FLAT_FRACTION = 0.25
"""Fraction of the blocks, the flattest ones, in which the correlation is measured."""
MIN_CORRELATION = 0.1
"""Correlation that a blind spot must cover; below it, less than 1 % of the noise variance is predictable."""


def noise_correlation(images: Iterable[NDArray[np.float32]]) -> NoiseCorrelation:
    """Measure the correlation of the noise at distances of 1 to `MAX_LAG` pixels, along y and along x.

    Images (H, W) smaller than a block are ignored; the result is zero if nothing could be measured.
    """
    covariance = np.zeros((2, MAX_LAG + 1))  # (y or x, lag), summed over the images
    for image in images:
        flat = _flat_blocks(image)
        # The covariance is measured along the last axis, so the blocks are transposed for y.
        for axis, blocks in enumerate((flat.transpose(0, 2, 1), flat)):
            covariance[axis] += _autocovariance(np.diff(blocks, n=2, axis=1))
    # Normalise by the variance, which is the covariance at lag 0, and drop that lag.
    variance = np.where(covariance[:, :1] > 0, covariance[:, :1], 1)
    along_y, along_x = (covariance / variance)[:, 1:].round(4).tolist()
    return NoiseCorrelation(y=tuple(along_y), x=tuple(along_x))


def correlation_length(correlation: tuple[float, ...]) -> int:
    """Return the distance in pixels up to which the correlation stays at least `MIN_CORRELATION`."""
    return len(list(takewhile(lambda value: value >= MIN_CORRELATION, correlation)))


def noise_like(image: NDArray[np.float32], correlation: NoiseCorrelation, seed: int) -> NDArray[np.float32]:
    """Return correlated Gaussian noise whose level at the finest scale matches that of an image."""
    spectrum = np.fft.fft2(np.random.default_rng(seed).standard_normal(image.shape))
    # Shape the white spectrum by the power spectrum of the correlation, one axis at a time.
    for axis, values in enumerate((correlation.y, correlation.x)):
        lags = np.arange(1, correlation_length(values) + 1)
        waves = np.cos(2 * np.pi * np.outer(np.fft.fftfreq(image.shape[axis]), lags))  # (frequency, lag)
        # The power spectrum is the cosine transform of the correlation; the floor keeps it positive.
        power = np.maximum(1 + 2 * waves @ values[: len(lags)], 0.01)
        spectrum *= np.expand_dims(np.sqrt(power), axis=1 - axis)
    noise = np.fft.ifft2(spectrum).real
    return np.asarray(noise * haar_noise(image) / haar_noise(noise), np.float32)


def _flat_blocks(image: NDArray[np.float32]) -> NDArray[np.float32]:
    """Return the flattest blocks of an image, (N, BLOCK_SIDE, BLOCK_SIDE)."""
    # Crop the image to whole blocks, and reshape it via (rows, columns, y, x) to (block, y, x).
    rows, columns = (side // BLOCK_SIDE for side in image.shape)
    parts = image[: rows * BLOCK_SIDE, : columns * BLOCK_SIDE].reshape(rows, BLOCK_SIDE, columns, BLOCK_SIDE)
    blocks = parts.transpose(0, 2, 1, 3).reshape(-1, BLOCK_SIDE, BLOCK_SIDE)
    # Rank the blocks by the variation of their local means, over 8 x 8 pixels.
    means = blocks.reshape(-1, BLOCK_SIDE // 8, 8, BLOCK_SIDE // 8, 8).mean((2, 4))
    order = np.argsort(means.std((1, 2)))
    return blocks[order[: max(round(FLAT_FRACTION * len(blocks)), 1)]]


def _autocovariance(blocks: NDArray[np.float32]) -> NDArray[np.float64]:
    """Return the autocovariance along the last axis at lags 0 to `MAX_LAG`, summed over blocks and rows."""
    values = blocks.astype(np.float64)
    width = values.shape[2]
    return np.array(
        [
            (values[:, :, lag:] * values[:, :, : width - lag]).sum() / (width - lag)
            for lag in range(MAX_LAG + 1)
        ]
    )
