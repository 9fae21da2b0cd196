"""Estimate the noise level of images, and of the slices of a volume.

The estimators are not interchangeable: thresholds and model descriptions depend on the arithmetic of each.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.featureless import featureless
from emdiffuse.imaging.fill import fill
from emdiffuse.imaging.resampling import block_means

PART = 64
"""Side of the parts of an image whose noise is compared with their contrast, in pixels."""
ORDER = 4
"""Order of the differences between rows; they multiply the variance of white noise by 70."""
BLOCK = 16
"""Side of the blocks whose spectra are measured, in pixels."""
FINEST = 0.7
"""Frequency from which the finest band begins, in multiples of the Nyquist frequency."""
BANDS = {(FINEST, np.inf): 1.0, (0.4, FINEST): 0.6, (0.2, 0.4): 0.14}
"""Bands of frequencies, in multiples of the Nyquist frequency, and their weights. Coarse ones count less,
because more of their power is tissue."""
SHARED, LEAST_NOISE = 0.2, 0.3
"""Fraction of the tissue's fine detail that adjacent slices share, and fraction of a band that always counts
as noise, because an interpolated or resampled slice shares its noise too."""
GRAINY, GRAIN_WEIGHT = 3.0, 1.5
"""Ratio of the middle band's amplitude to the finest band's at which it counts in full, and its largest
weight. Clean tissue has a ratio of 1 to 2.3, and the coarse grain of a real block face 7."""
ACROSS_SCAN = 1.5
"""Ratio of the finest detail across the scan lines to that along them, from which they are recognised."""
FEWEST_BLOCKS = 4
"""Number of blocks of tissue below which featureless regions are measured too."""
TINY = 1e-30
"""Guards a division against zero."""


def haar_noise(images: NDArray[Any]) -> NDArray[np.float64]:
    """Return the standard deviation of the noise of images (..., y, x), from their finest diagonal detail.

    It is in grey levels, and 0 for images of a single row or column. Source: Donoho and Johnstone 1994, doi
    10.1093/biomet/81.3.425.
    """
    rows, columns = (side // 2 * 2 for side in images.shape[-2:])
    if not (rows and columns):
        return np.zeros(images.shape[:-2])
    a, b, c, d = (images[..., i:rows:2, j:columns:2].astype(np.float64) for i in (0, 1) for j in (0, 1))
    return np.asarray(np.median(np.abs(a - b - c + d), (-2, -1)) / 2 / 0.6745)


def haar_noise_ratio(images: NDArray[Any]) -> NDArray[np.float64]:
    """Return the noise of images (N, y, x) relative to their contrast, without the blank ones."""
    noise = haar_noise(images)
    contrast = images.std((1, 2), dtype=np.float64)
    return noise[contrast > 0] / contrast[contrast > 0]


def median_haar_noise_ratio(images: Iterable[NDArray[Any]]) -> float:
    """Return the median `haar_noise_ratio` in the parts of some images (y, x); 0 if they are blank."""
    ratios = [ratio for part in _parts(images) for ratio in haar_noise_ratio(part[None])]
    return float(np.median(ratios)) if ratios else 0.0


def row_difference_noise_ratio(images: Iterable[NDArray[Any]]) -> float:
    """Return the median ratio of noise to contrast in the parts of some images (y, x); 0 if they are blank.

    Differences between rows also detect noise that is correlated along the scan lines, which the diagonal
    Haar detail misses; the larger of the two estimates counts.
    """
    ratios = []
    for part in _parts(images):
        if len(part) > ORDER and part.std() > 0:
            across = np.median(np.abs(np.diff(part, ORDER, axis=0))) / (0.6745 * 70**0.5)
            ratios.append(max(across / part.std(), *haar_noise_ratio(part[None])))
    return float(np.median(ratios)) if ratios else 0.0


def directional_noise_ratios(images: Iterable[NDArray[Any]]) -> NDArray[np.float64]:
    """Return the ratios (part, 2) of noise to contrast along y and x, in the parts of some images (y, x)."""
    parts = (part / part.std() for part in _parts(images) if min(part.shape) > ORDER and part.std() > 0)
    ratios = [[np.median(np.abs(np.diff(part, ORDER, axis))) for axis in (0, 1)] for part in parts]
    return np.asarray(np.reshape(ratios, (-1, 2)) / (0.6745 * 70**0.5))


def is_scanned_along_columns(image: NDArray[np.float32]) -> bool:
    """Return whether the finest detail of an image (y, x), mostly noise, is clearly smoother along y."""
    if min(image.shape) <= ORDER:
        return False
    # every fourth line is enough
    along_y = np.abs(np.diff(image[:, ::4], ORDER, axis=0)).mean()
    along_x = np.abs(np.diff(image[::4], ORDER, axis=1)).mean()
    return bool(along_x > ACROSS_SCAN * along_y)


def _parts(images: Iterable[NDArray[Any]]) -> Iterator[NDArray[np.float64]]:
    """Divide images (y, x) into parts of about `PART` pixels a side."""
    for image in images:
        for strip in np.array_split(image.astype(np.float64), max(len(image) // PART, 1)):
            yield from np.array_split(strip, max(strip.shape[1] // PART, 1), axis=1)


def tissue_pixels(image: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the mask (y, x) of an image without padding, and without featureless regions if any is left."""
    imaged = np.isfinite(image) & ~fill(image)
    tissue = imaged & ~featureless(image)
    if _blocks(tissue[None]).all((2, 3)).sum() < FEWEST_BLOCKS:
        return np.asarray(imaged)
    return np.asarray(tissue)


def tissue_noise_ratio(stack: NDArray[Any], tissue: NDArray[np.bool_]) -> float | None:
    """Return the noise of the first slice of a stack (n, y, x) relative to its contrast; None if it is blank.

    Both are measured in its `tissue_pixels`. The other slices are its neighbours. In each band, noise is the
    power that is left without the tissue, which is estimated from what the slices share. The band with the
    most noise counts, so that noise is also found if it has a wide grain, or runs along the scan lines.
    """
    from scipy.fft import dctn

    in_tissue = _blocks(tissue[None])[0].all((1, 2))
    blocks = _blocks(stack)[:, in_tissue].astype(np.float64)
    if not in_tissue.any() or not blocks[0].var():
        return None
    own, *others = dctn(blocks, axes=(2, 3), norm="ortho")
    covariances = []
    for neighbour, other in zip(stack[1:], others, strict=True):
        imaged = np.isfinite(neighbour) & ~fill(neighbour)
        both = _blocks(imaged[None])[0, in_tissue].all((1, 2))
        if both.any():
            covariances.append(_band_covariances(own[both], other[both]))
    shared = np.min(covariances, 0) if covariances else 0.0
    power = _band_powers(own)
    unshared = np.clip(power - shared / SHARED, 0, power)
    fine, middle, coarse, along_y, along_x = np.maximum(unshared, LEAST_NOISE * power)
    _, middle_weight, coarse_weight = BANDS.values()
    # Coarse grain hardly reaches the finest band. Nor does tissue without noise, but the slices share that.
    grain_weight = min(np.sqrt(middle / (fine + TINY)) / GRAINY, GRAIN_WEIGHT)
    grain = grain_weight**2 * unshared[1]
    noise = max(fine, along_y, along_x, middle_weight**2 * middle, coarse_weight**2 * coarse, grain)
    return float(np.sqrt(noise / blocks[0].var()))


@cache
def _band_weights() -> NDArray[np.float64]:
    """Return weights (coefficient, band) that average each of `BANDS`, and the finest along y and along x."""
    along_y, along_x = np.indices((BLOCK, BLOCK)) / BLOCK
    frequency = np.hypot(along_y, along_x)
    rings = [(low < frequency) & (frequency <= high) for low, high in BANDS]
    masks = np.stack([*rings, along_y > FINEST, along_x > FINEST], -1).reshape(BLOCK**2, -1)
    return np.asarray(masks / masks.sum(0))


def _band_powers(spectra: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the median power of spectra (block, y, x) in each band of `_band_weights`."""
    power = spectra.reshape(len(spectra), -1) ** 2
    return np.asarray(np.median(power @ _band_weights(), 0))


def _band_covariances(first: NDArray[np.float64], second: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the covariance of two sets of spectra in each of these bands, from median powers."""
    return (_band_powers(first) + _band_powers(second) - _band_powers(first - second)) / 2


def slice_noise_ratio(stack: NDArray[Any], coarse_grain: bool = True) -> float | None:
    """Return the `tissue_noise_ratio` in all `tissue_pixels`, for scripts; `coarse_grain` has no effect."""
    return tissue_noise_ratio(stack, tissue_pixels(stack[0]))


def excess_over_white(images: Iterable[NDArray[Any]]) -> float:
    """Return the relative excess of power in the third quarter of the frequencies over the last one.

    It is 0 for images (y, x) of white noise. The flatter axis counts, because noise is often correlated along
    the scan lines.
    """
    from scipy.fft import dctn

    blocks = np.concatenate([_blocks(image[None].astype(np.float64))[0] for image in images])
    blocks = blocks[np.ptp(blocks, axis=(1, 2)) > 0]
    if not len(blocks):
        return 0.0
    power = dctn(blocks, axes=(1, 2), norm="ortho") ** 2
    quarters = np.median([each.reshape(len(power), 4, -1).mean(2) for each in (power, power.mT)], 1)
    return max(float((quarters[:, 2] / (quarters[:, 3] + TINY)).min()) - 1, 0.0)


def _blocks(images: NDArray[Any]) -> NDArray[Any]:
    """Cut images (n, y, x) into whole blocks (n, block, y, x)."""
    rows, columns = (side // BLOCK for side in images.shape[1:])
    grid = images[:, : rows * BLOCK, : columns * BLOCK].reshape(len(images), rows, BLOCK, columns, BLOCK)
    return grid.swapaxes(2, 3).reshape(len(images), rows * columns, BLOCK, BLOCK)


def laplacian_noise_variance(image: NDArray[np.float32]) -> float:
    """Estimate the variance of white noise from the highest frequencies (Immerkaer 1996)."""
    return float(np.diff(np.diff(image, 2, axis=0), 2, axis=1).var()) / 36 + TINY


def two_scale_haar_noise(plane: NDArray[Any]) -> float:
    """Return the standard deviation of the noise, the larger estimate of the two finest scales.

    Registration or the microscope may have smoothed the finest.
    """
    return max(float(haar_noise(plane)), 2 * float(haar_noise(block_means(plane, 2))), 1e-6)
