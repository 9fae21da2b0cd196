"""Safeguards for denoising with neighbours that may lie far away.

Distant sections share no fine tissue, so a comparison of slices takes that tissue for noise. A denoiser that
`knows_resampling` therefore gets them alone. They still meet their neighbours with any other denoiser, such
as the versions of emdiffuse-n up to 9, if the user asks for that, or if their distance cannot be found. Three
safeguards then limit the harm:

1. Noise is everywhere, so it cannot be stronger than all that the plainest tissue shows (`plainest_power`).
2. Where the neighbours promise little, the denoiser of images replaces the student (`fuse_with_fallback`).
3. Dense tissue loses no more than the rest of its slice (`keep_dense_tissue`).

Each tile decides these for itself, which can leave seams and islands of grain, so build nothing new on them.

* The *removed part* is the noisy slice minus a denoised version of it, and ideally contains only noise.
* The *level* of a region is its power in the fine bands, where noise outweighs tissue. It varies with the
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
from emdiffuse.models.neighbours.fusion import FusedSlice, ImageOperator, agreement_weight
from emdiffuse.models.neighbours.student import fuse_by_student
from emdiffuse.models.neighbours.wiener import WienerFilter
from emdiffuse.restoration.corrections.texture import EPSILON as POWER_FLOOR
from emdiffuse.restoration.corrections.texture import (
    band_powers,
    certainty_of_excess,
    noisy_cells,
    pool_powers,
    put_back,
)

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
MIN_GAIN_DB = 0.03
"""Expected gain in dB below which a slice may be denoised alone."""
TRUSTED_REMOVED_FRACTION = 0.63
"""Fraction of the noise power that the denoiser of images must remove to be trusted."""
MIN_REMOVED_RATIO = 0.75
"""Power that the denoiser of images must otherwise remove, relative to what the student removes. It usually
reaches 0.85 or more."""
VESICLE_BANDS = slice(0, 2)
"""The bands of `texture` that hold vesicles and cristae, whose loss is the evidence."""
DENSITY_BAND = 1
"""The band by which a cell counts as dense; in the coarsest one, single membranes dominate."""


class BoundedWienerFilter(WienerFilter):
    """A Wiener filter whose `noise` is at most what the plainest tissue shows; its `gain` ignores that."""

    def __init__(self, stack: Tensor, alone: Tensor | None = None, spectra: Tensor | None = None) -> None:
        super().__init__(stack, alone, spectra)
        self.noise = np.minimum(self.noise, plainest_power(self.image))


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


def fuse_with_fallback(
    wiener: WienerFilter, denoise: ImageOperator, student: ImageOperator
) -> FusedSlice[Tensor]:
    """Denoise the first slice of a stack, given its filter, a denoiser of images and the student.

    The denoiser of images mistakes noise for tissue if an alignment has resampled the slice, and then loses
    up to 9 dB. Its result is therefore dropped if it removes much less than the student. It also mistakes
    dense tissue for noise, such as chromatin or a cloud of vesicles, and gives way to the student there.
    """
    image = wiener.image
    fused = fuse_by_student(wiener, denoise, student)
    if not fused.share or wiener.gain >= MIN_GAIN_DB:
        return fused

    # The neighbours promise little, so use them only where the denoiser of images has failed.
    alone = denoise(image)
    removed, removed_by_student = image - alone, image - fused.denoised
    expected_variance = min(
        TRUSTED_REMOVED_FRACTION * wiener.level**2, MIN_REMOVED_RATIO * float(removed_by_student.var())
    )
    if removed.var() < expected_variance or _erases_tissue(wiener, removed):
        return fused
    weight = agreement_weight(removed, removed_by_student)
    return FusedSlice(torch.lerp(fused.denoised, alone, weight), average=image, share=0.0)


def _erases_tissue(wiener: WienerFilter, removed: Tensor) -> bool:
    """Return whether the removed part (y, x) covaries with a neighbour by more than the noise variance."""
    shared = np.average(wiener.shared(removed), axis=0, weights=wiener.bands.sizes)
    return bool(shared[1:].max() > wiener.level**2)


def keep_dense_tissue(scan: Tensor, denoised: Tensor) -> Tensor:
    """Put back what dense cells have lost beyond the typical cell; `texture` explains the terms.

    The best denoiser takes the same from every region: the power of the noise. A filter along z takes a fixed
    fraction instead, and so most from a cloud of vesicles or from cristae, which the next section does not
    share. The *loss* is the covariance of the scan with what was removed from it.
    """
    removed = scan - denoised
    scan_powers = band_powers(scan)
    cells = noisy_cells(scan_powers[-1])
    powers = pool_powers(scan_powers) + POWER_FLOOR
    level = powers[-1]
    covariance = (scan_powers + band_powers(removed) - band_powers(denoised)) / 2
    loss = pool_powers(covariance)[:-1].clamp(min=POWER_FLOOR)

    # Resin rightly loses more than tissue, in which a denoiser leaves some noise, but it is not dense.
    is_dense = pool_powers(powers / _typical(powers, level, cells))[DENSITY_BAND] > 1
    excess = loss / _typical(loss, level, cells)
    certainty = is_dense * certainty_of_excess(pool_powers(excess)[VESICLE_BANDS].mean(0))
    gains = certainty * (1 - 1 / excess).clamp(min=0)
    return put_back(denoised, removed, gains.nan_to_num())  # NaN if no cell has noise


def _typical(powers: Tensor, level: Tensor, cells: Tensor) -> Tensor:
    """Return the median of some cells in each band, raised where the level of the noise is higher."""
    # Indexing by the cells would make a GPU wait for their number.
    chosen = torch.stack([powers, powers / level]).where(cells, torch.nan)
    median, relative = chosen.flatten(2).nanmedian(2).values[..., None, None]
    return torch.maximum(median, relative * level)
