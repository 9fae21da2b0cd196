"""Keep dense, fine texture, which a denoiser takes for noise.

A network sees only a few dozen pixels around each pixel. Where a cell is full of filaments or granules, that
looks like strong, correlated noise, and is smoothed away. But the plainest parts of the same slice show how
strong the noise can be (`NoiseBound`). What the denoiser removed beyond that is put back.

Conventions
-----------
* Images are (y, x), and divide into square *cells* of `CELL_SIZE` pixels. The *scan* is the noisy image.
* *Powers* are (band, row, column): the mean square of the orthonormal cosine transform of each cell, in the
  bands around `BAND_CENTRES`, followed by the finest band. White noise has its variance in all of them.
* The finest band gives the local *level* of the noise, which varies with the brightness. The *colour* of the
  noise, its spectrum relative to that level, is taken to be the same everywhere.

Texture is still erased if it has the colour of the noise, or if it leaves no plain region.
"""

from functools import lru_cache
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from numpy.typing import NDArray
from torch import Tensor

from emdiffuse.core.networks.mean import binomial_filter
from emdiffuse.models.devices import upload

CELL_SIZE = 16
"""Side of the cells in which spectra are measured, in pixels. Each is pooled with the cells around it."""
BAND_CENTRES = (0.2, 0.4, 0.6, 0.8)
"""Centres of the bands, as fractions of the Nyquist frequency."""
BAND_SPACING = 0.2
"""Distance between these centres."""
NOISE_ONLY_QUANTILE = 0.07
"""Fraction of the cells that is taken to show only noise, in each band."""
MIN_RELATIVE_LEVEL = 0.15
"""Level, relative to the upper quartile, below which a cell is a hole or padding, with another noise."""
EXCESS_POWER_RANGE = (1.4, 1.6)
"""Texture is put back increasingly as the removed power, relative to the bound, crosses this range."""
ENLARGED_POWER_RATIO = 3.0
"""Ratio of the second band to the third above which an image may have been enlarged."""
PADDING_PIXELS = 8
"""Pixels by which an image is mirrored before it is split into bands."""
EPSILON = 1e-12
"""Power below which a cell has no noise; it also prevents divisions by zero."""

Floats = NDArray[np.float32]


class NoiseBound(NamedTuple):
    """The maximum power that noise can have in each band. `noise_bound` leaves out the finest band.

    * colour: the bound relative to the local noise level.
    * least: a floor of the bound, since resampling and clipping lower the level more than the other bands.
    """

    colour: Floats
    least: Floats

    def at(self, level: Tensor) -> Tensor:
        """Return the bound (band, row, column) in cells with a level (row, column)."""
        colour, least = upload(np.stack(self), level.device)[:, :, None, None]
        return torch.maximum(colour * level, least)


def band_powers(image: Tensor) -> Tensor:
    """Return the power (band, row, column) of an image in each band and cell."""
    transform, weights = _cell_filters(image.device)
    cells = image.unfold(0, CELL_SIZE, CELL_SIZE).unfold(1, CELL_SIZE, CELL_SIZE)  # (row, column, y, x)
    spectra = transform @ cells @ transform.mT
    return (spectra.square().flatten(2) @ weights).permute(2, 0, 1)


def pool_powers(powers: Tensor) -> Tensor:
    """Average the powers of each cell with those of the cells around it."""
    return binomial_filter(powers[None], 1)[0]


def noisy_cells(level: Tensor) -> Tensor:
    """Return which cells (row, column) have noise, as their neighbours do, unlike holes and padding."""
    has_noise = level.isfinite() & (level > EPSILON)
    upper_quartile = level.where(has_noise, torch.nan).nanquantile(0.75)
    is_flat = ~(has_noise & (level > MIN_RELATIVE_LEVEL * upper_quartile))
    return F.max_pool2d(is_flat[None].float(), 3, stride=1, padding=1)[0] == 0


def noise_bound(powers: Tensor) -> NoiseBound | None:
    """Return the bound that the plainest cells give, or None if none shows noise; `powers` are on the CPU."""
    usable = noisy_cells(powers[-1]).numpy()
    if not usable.any():
        return None

    # Take a low quantile of each band as its noise.
    cells = pool_powers(powers).numpy()[:, usable]  # (band, cell); the last band is the level
    colour = np.quantile(cells[:-1] / cells[-1], NOISE_ONLY_QUANTILE, axis=1)
    least = np.quantile(cells[:-1], NOISE_ONLY_QUANTILE, axis=1)
    fraction = _noise_fraction(colour)
    return NoiseBound((fraction * colour).astype(np.float32), (fraction * least).astype(np.float32))


def _noise_fraction(spectrum: Floats) -> Floats:
    """Return, for each band, the fraction of the power of the plainest cells that can be noise.

    Even these cells may show tissue, mainly in the coarse bands, which come first. But the spectrum of noise
    flattens towards the coarse bands: from band n + 1 to band n it rises by no larger a factor than from
    n + 2 to n + 1. The exception is the noise of an enlarged image, which lies in the coarse bands alone.
    """
    is_enlarged = spectrum[1] > ENLARGED_POWER_RATIO * spectrum[2]
    if is_enlarged:
        return np.ones_like(spectrum)
    noise = spectrum.copy()
    for band in reversed(range(len(noise) - 2)):
        rise = max(noise[band + 1] / noise[band + 2], 1)
        noise[band] = min(noise[band], rise * noise[band + 1])
    return noise / spectrum


def keep_texture(scan: Tensor, denoised: Tensor, bound: NoiseBound | None) -> Tensor:
    """Put back what was removed from a scan, wherever that is stronger than its noise can be."""
    if bound is None:
        return denoised
    removed = scan - denoised
    gains = _restoration_gains(pool_powers(band_powers(scan)), pool_powers(band_powers(removed)), bound)
    return put_back(denoised, removed, gains)


def put_back(denoised: Tensor, removed: Tensor, gains: Tensor) -> Tensor:
    """Add a fraction (band, row, column) of the removed part to a denoised image."""
    if gains.device.type == "cpu" and not gains.any():  # on a GPU, waiting for the answer would cost more
        return denoised
    gains = F.interpolate(gains[None].contiguous(), scale_factor=CELL_SIZE, mode="bilinear")[0]
    return denoised + (gains * split_into_bands(removed)).sum(0)


def _restoration_gains(scan: Tensor, removed: Tensor, bound: NoiseBound) -> Tensor:
    """Return the fraction of the removed part that is put back in each band and cell, given pooled powers."""
    noise = bound.at(scan[-1])
    scan = scan[:-1] + EPSILON
    removed = removed[:-1] + EPSILON
    # The coarsest band has too few coefficients to serve as evidence, and would mottle empty resin.
    certainty = certainty_of_excess(pool_powers(removed / noise)[1:].amax(0))
    # The Wiener gain, assuming that the denoiser removes the same fraction of the noise as of the whole scan.
    removed_noise = noise * (removed / scan).clamp(max=1).sqrt()
    return certainty * (1 - removed_noise / removed).clamp(min=0)


def certainty_of_excess(excess: Tensor) -> Tensor:
    """Return how sure it is, from 0 to 1, that a multiple of the expected power is no chance."""
    low, high = EXCESS_POWER_RANGE
    return ((excess - low) / (high - low)).clamp(0, 1)


def split_into_bands(image: Tensor) -> Tensor:
    """Return the parts (band, y, x) of an image in all bands but the finest."""
    padded = F.pad(image[None], (PADDING_PIXELS,) * 4, mode="reflect")[0]
    spectrum = torch.fft.rfft2(padded)
    parts: Tensor = torch.fft.irfft2(spectrum * _image_filters(*padded.shape, image.device), padded.shape)
    return parts[:, PADDING_PIXELS:-PADDING_PIXELS, PADDING_PIXELS:-PADDING_PIXELS]


def _band_gains(frequency: NDArray[np.float64]) -> Floats:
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
    """Return the gains of all bands but the finest; the first includes all coarser structure."""
    # Radial frequencies as fractions of the Nyquist frequency.
    frequency = 2 * np.hypot(np.fft.fftfreq(height)[:, None], np.fft.rfftfreq(width))
    return upload(_band_gains(np.maximum(frequency, BAND_CENTRES[0]))[:-1], device)
