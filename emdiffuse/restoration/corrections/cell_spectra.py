"""Measure the power of an image in a few frequency bands and in small squares, and split it into these bands.

* Images are (y, x), and divide into square *cells* of `CELL_SIZE` pixels.
* *Powers* are (band, row, column): the mean square of the orthonormal cosine transform of each cell, in the
  bands around `BAND_CENTRES`, followed by the finest band. White noise has its variance in all of them.
* The finest band gives the local *level* of the noise.
"""

from functools import lru_cache

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.networks.mean import binomial_filter
from emdiffuse.models.devices import upload

CELL_SIZE = 16
"""Side of a cell in pixels."""
BAND_CENTRES = (0.2, 0.4, 0.6, 0.8)
"""Centres of the bands, as fractions of the Nyquist frequency."""
BAND_SPACING = 0.2
"""Distance between these centres."""
SHADING_FREQUENCIES = (0.01, 0.06)
"""Frequencies between which `split_into_bands` fades in the first band. Coarser changes are in no band."""
MIN_RELATIVE_LEVEL = 0.15
"""Level, relative to the upper quartile, below which a cell is a hole or padding, with another noise."""
PADDING_PIXELS = 8
"""Pixels by which an image is mirrored before it is split into bands."""
EPSILON = 1e-12
"""Power below which a cell has no noise; it also prevents divisions by zero."""


def cell_spectra(image: Tensor) -> Tensor:
    """Return the cosine transform (row, column, coefficient) of each cell of an image."""
    transform, _ = _cell_filters(image.device)
    cells = image.unfold(0, CELL_SIZE, CELL_SIZE).unfold(1, CELL_SIZE, CELL_SIZE)  # (row, column, y, x)
    return (transform @ cells @ transform.mT).flatten(2)


def band_means(products: Tensor) -> Tensor:
    """Return the mean (band, row, column) of a product of two `cell_spectra` in each band."""
    _, weights = _cell_filters(products.device)
    return (products @ weights).permute(2, 0, 1)


def band_powers(image: Tensor) -> Tensor:
    """Return the power (band, row, column) of an image in each band and cell."""
    return band_means(cell_spectra(image).square())


def pool_powers(powers: Tensor) -> Tensor:
    """Average the powers of each cell with those of the cells around it."""
    return binomial_filter(powers[None], 1)[0]


def has_noise(level: Tensor) -> Tensor:
    """Return which cells have about the noise of the others, unlike holes and padding."""
    is_measured = level.isfinite() & (level > EPSILON)
    upper_quartile = level.where(is_measured, torch.nan).nanquantile(0.75)
    return is_measured & (level > MIN_RELATIVE_LEVEL * upper_quartile)


def split_into_bands(image: Tensor, count: int) -> Tensor:
    """Return the parts (band, y, x) of an image in the first `count` bands."""
    padded = F.pad(image[None], (PADDING_PIXELS,) * 4, mode="reflect")[0]
    spectrum = torch.fft.rfft2(padded)
    filters = _image_filters(*padded.shape, image.device)[:count]
    parts: Tensor = torch.fft.irfft2(spectrum * filters, padded.shape)
    return parts[:, PADDING_PIXELS:-PADDING_PIXELS, PADDING_PIXELS:-PADDING_PIXELS]


def _band_gains(frequency: NDArray[np.float64]) -> NDArray[np.float32]:
    """Return the gains (band, ...) at some radial frequencies: triangles, and a ramp for the finest band."""
    gains = [1 - np.abs(frequency - centre) / BAND_SPACING for centre in BAND_CENTRES]
    finest = (frequency - BAND_CENTRES[-1]) / BAND_SPACING
    return np.clip([*gains, finest], 0, 1).astype(np.float32)


@lru_cache(4)
@torch.inference_mode(False)  # the cached tensors may later be used outside inference mode
def _cell_filters(device: torch.device) -> tuple[Tensor, Tensor]:
    """Return the matrix of the cosine transform, and the weight of each coefficient in each band."""
    along_axis = np.arange(CELL_SIZE) / CELL_SIZE
    # The DCT-II matrix is written out, so that a worker need not load SciPy.
    cosines = np.cos(np.pi * np.outer(along_axis, np.arange(CELL_SIZE) + 0.5))
    transform = (cosines / np.linalg.norm(cosines, axis=1, keepdims=True)).astype(np.float32)
    weights = _band_gains(np.hypot(along_axis[:, None], along_axis).ravel()).T ** 2
    return upload(transform, device), upload(np.ascontiguousarray(weights / weights.sum(0)), device)


@lru_cache(4)
@torch.inference_mode(False)
def _image_filters(height: int, width: int, device: torch.device) -> Tensor:
    """Return the gains of all bands; the first reaches down to the shading."""
    # Radial frequencies as fractions of the Nyquist frequency.
    frequency = 2 * np.hypot(np.fft.fftfreq(height)[:, None], np.fft.rfftfreq(width))
    gains = _band_gains(np.maximum(frequency, BAND_CENTRES[0]))
    gains[0] *= np.interp(frequency, SHADING_FREQUENCIES, (0, 1))
    return upload(gains, device)
