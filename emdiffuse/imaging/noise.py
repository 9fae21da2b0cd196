"""Estimate the noise level of single images.

The estimators are not interchangeable: thresholds and model descriptions depend on the arithmetic of each.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import central_box
from emdiffuse.imaging.voxels import Voxels

WINDOW, PART = 256, 64
"""Sides of the central window that is measured and of its parts, in pixels."""
SLICES = 5
"""Number of slices on which row differences are measured."""
ORDER = 4
"""Order of the differences between rows; they multiply the variance of white noise by 70."""
TINY = 1e-30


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
    noise, contrast = haar_noise(images), images.std((1, 2), dtype=np.float64)
    return noise[contrast > 0] / contrast[contrast > 0]


def median_haar_noise_ratio(array: Voxels, slices: Iterable[int]) -> float:
    """Return the median `haar_noise_ratio` in the centre of some slices; 0 if they are blank."""
    box = central_box(array.shape[1:], WINDOW)
    per_slice = []
    for z in slices:
        window = array[(slice(z, z + 1), *box)][0]
        parts = [
            window[y : y + PART, x : x + PART]
            for y in range(0, max(window.shape[0] - PART, 0) + 1, PART)
            for x in range(0, max(window.shape[1] - PART, 0) + 1, PART)
        ]
        per_slice.append(haar_noise_ratio(np.stack(parts)))
    ratios = np.concatenate(per_slice)
    return float(np.median(ratios)) if ratios.size else 0.0


def row_difference_noise_ratio(array: Voxels, valid: tuple[slice, slice]) -> float:
    """Return the median ratio of noise to contrast in patches of some slices; 0 if they are blank.

    Differences between rows also detect noise that is correlated along the scan lines, which the diagonal
    Haar detail misses; the larger of the two estimates counts. `valid` excludes a data bar.
    """
    rows, columns = central_box([side.stop for side in valid], WINDOW)
    ratios = []
    for z in np.unique(np.linspace(0, array.shape[0] - 1, SLICES, dtype=int)).tolist():
        window = array[slice(z, z + 1), rows, columns][0].astype(np.float64)
        for strip in np.array_split(window, max(len(window) // PART, 1)):
            for patch in np.array_split(strip, max(strip.shape[1] // PART, 1), axis=1):
                if len(patch) > ORDER and patch.std() > 0:
                    across = np.median(np.abs(np.diff(patch, ORDER, axis=0))) / (0.6745 * 70**0.5)
                    ratios.append(max(across / patch.std(), *haar_noise_ratio(patch[None])))
    return float(np.median(ratios)) if ratios else 0.0


def laplacian_noise_variance(image: NDArray[np.float32]) -> float:
    """Estimate the variance of white noise from the highest frequencies (Immerkaer 1996)."""
    return float(np.diff(np.diff(image, 2, axis=0), 2, axis=1).var()) / 36 + TINY


def two_scale_haar_noise(plane: NDArray[Any]) -> float:
    """Return the standard deviation of the noise, the larger estimate of the two finest scales.

    Registration or the microscope may have smoothed the finest.
    """
    rows, columns = (n // 2 for n in plane.shape)
    binned = plane[: 2 * rows, : 2 * columns].reshape(rows, 2, columns, 2).mean((1, 3))
    return max(float(haar_noise(plane)), 2 * float(haar_noise(binned)), 1e-6)
