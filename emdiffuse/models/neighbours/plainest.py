"""The most noise that a slice can have, as its plainest tissue shows.

Sections that lie far apart share no fine tissue, so a comparison of slices takes that tissue for noise. But
noise is everywhere, and cannot be stronger than all that a plain region shows.

* Powers are given for the `bands` of frequencies. They are measured in overlapping square *windows*.
* The *level* of a window is its power in the fine bands, where noise outweighs tissue. It varies with the
  brightness, and between stitched tiles. The *colour* of the noise, its spectrum relative to the level, is
  taken to be the same everywhere. Quiet resin or a clean tile thus does not lower the bound of the rest.
"""

from __future__ import annotations

from functools import lru_cache
from itertools import product

import numpy as np
import torch
from numpy.lib.stride_tricks import sliding_window_view
from torch import Tensor

from emdiffuse.models.neighbours.bands import BAND_CENTRES, FloatArray, as_tensor
from emdiffuse.models.neighbours.covariance import EPSILON, FINE_BANDS

WINDOW_SIZE = 32
"""Side of a window, in pixels. Windows overlap by half."""
PLAINEST_FRACTION = 0.05
"""Fraction of the windows that is taken to show the least tissue."""
MIN_RELATIVE_LEVEL = 0.15
"""Level, relative to the mean, below which a window lies in a hole or in padding."""
HEADROOM = 1.2
"""Allowance for chance, by which the plainest windows of pure noise have less power than the others."""
BAND_FREQUENCIES = np.hypot.outer(BAND_CENTRES, BAND_CENTRES).ravel()
TISSUE_BANDS = (BAND_FREQUENCIES > 0.2) & (BAND_FREQUENCIES < 0.7)
"""The bands of membranes, vesicles and filaments, by which a window counts as plain."""


def plainest_power(image: Tensor) -> FloatArray:
    """Return the largest mean power (band,) that the noise of an image (y, x) can have."""
    no_bound = np.full(len(FINE_BANDS), np.inf)
    if min(image.shape) < WINDOW_SIZE:
        return no_bound
    powers = _window_powers(image) + EPSILON
    levels = powers[..., FINE_BANDS].mean(-1)

    # Leave out holes and padding, with the windows on their edges.
    has_noise = np.pad(levels >= MIN_RELATIVE_LEVEL * levels.mean(), 1, mode="edge")
    usable = sliding_window_view(has_noise, (3, 3)).all((2, 3))
    if not usable.any():
        return no_bound

    # Find the windows with the least tissue, relative to their noise.
    colours = powers[usable] / levels[usable, None]
    tissue = np.log(colours[:, TISSUE_BANDS]).mean(1)
    colour = colours[tissue <= np.quantile(tissue, PLAINEST_FRACTION)].mean(0)
    return np.asarray(HEADROOM * levels.mean() * _without_coarse_tissue(colour))


def _without_coarse_tissue(power: FloatArray) -> FloatArray:
    """Limit the coarsest bands of a spectrum (band,), in which even plain windows show mostly tissue.

    Noise is white until a detector or an interpolation blurs it, so its spectrum levels off towards the
    coarse bands. Scan lines are coarse along only one axis, so the larger of two extrapolations counts.
    """
    grid = power.reshape(len(BAND_CENTRES), -1).copy()
    for y, x in product((1, 0), repeat=2):  # the finer first, from which the coarser are extrapolated
        limit = max(_extrapolate(grid[:, x], y), _extrapolate(grid[y], x))
        grid[y, x] = min(grid[y, x], limit)
    return grid.ravel()


def _extrapolate(powers: FloatArray, band: int) -> float:
    """Return the power of a band from the next two along an axis, assuming a Gaussian blur of white noise."""
    own, nearer, farther = np.square(BAND_CENTRES[band : band + 3])
    rise = max(powers[band + 1] / powers[band + 2], 1)
    return float(powers[band + 1] * rise ** ((nearer - own) / (farther - nearer)))


def _window_powers(image: Tensor) -> FloatArray:
    """Return the powers (row, column, band) of an image."""
    transform, weights = _window_filters(image.device)
    stride = WINDOW_SIZE // 2
    # Transform along x before the windows are cut along y, so that those above each other share this work.
    along_x = (image - image.mean()).unfold(1, WINDOW_SIZE, stride) @ transform.T  # (y, column, kx)
    spectra = along_x.unfold(0, WINDOW_SIZE, stride) @ transform.T  # (row, column, kx, ky)
    spectra[..., 0, 0] = 0  # the mean of the window
    powers = weights @ spectra.square_().mT @ weights.T  # (row, column, y band, x band)
    return powers.flatten(2).cpu().numpy().astype(np.float64)


@lru_cache(4)
@torch.inference_mode(False)  # the cached tensors may later be used outside inference mode
def _window_filters(device: torch.device) -> tuple[Tensor, Tensor]:
    """Return the matrix of the orthonormal DCT-II, and the weights (band, coefficient) along one axis."""
    frequencies = np.arange(WINDOW_SIZE) / WINDOW_SIZE
    cosines = np.cos(np.pi * np.outer(frequencies, np.arange(WINDOW_SIZE) + 0.5))
    transform = cosines / np.linalg.norm(cosines, axis=1, keepdims=True)
    gains = np.stack([np.interp(frequencies, BAND_CENTRES, peak) for peak in np.eye(len(BAND_CENTRES))])
    return as_tensor(transform, device), as_tensor(gains / gains.sum(1, keepdims=True), device)
