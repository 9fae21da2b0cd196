"""Cubic interpolation, and the change of images to a finer or coarser pixel grid.

Pixels are areas: pixel i of an image enlarged n times covers the n-th part of pixel i // n.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

CUBIC_TAP_OFFSETS = np.arange(-1, 3)
"""Offsets of the four pixels on which a cubic interpolation depends."""
BACK_PROJECTION_ROUNDS = 4
"""Rounds of back-projection. Each reaches two input pixels further, and more change little."""


def block_means(image: NDArray[Any], side: int) -> NDArray[Any]:
    """Average an image (y, x) in blocks of `side` pixels; a remainder at the end is dropped."""
    rows, columns = (n // side for n in image.shape)
    return np.asarray(image[: rows * side, : columns * side].reshape(rows, side, columns, side).mean((1, 3)))


def enlarge(images: NDArray[Any], scale: int) -> NDArray[np.float32]:
    """Enlarge images by cubic convolution (Keys 1981, doi 10.1109/TASSP.1981.1163711).

    Parameters
    ----------
    images : ndarray
        (..., H, W).
    scale : int
        Output pixels per input pixel along a side; 1 changes nothing.

    Returns
    -------
    ndarray
        (..., scale * H, scale * W), float32. A pixel depends on at most 4 x 4 input pixels; if some are
        outside the image, the others are weighted more.
    """
    values = np.ascontiguousarray(images, np.float32)
    if scale == 1:
        return values
    for axis in (-1, -2):
        values = _enlarge_along(values, scale, axis)
    return values


def enlarge_by_back_projection(image: NDArray[Any], scale: int) -> NDArray[np.float32]:
    """Enlarge an image (y, x), and sharpen it until binning gives the image back.

    This is the iterative back-projection of Irani and Peleg 1991 (doi 10.1016/1049-9652(91)90045-L).
    """
    enlarged = enlarge(image, scale)
    for _ in range(BACK_PROJECTION_ROUNDS):
        enlarged += enlarge(image - block_means(enlarged, scale), scale)
    return enlarged


def _enlarge_along(values: NDArray[np.float32], scale: int, axis: int) -> NDArray[np.float32]:
    """Enlarge along one axis, as a sum over four neighbours."""
    length = values.shape[axis]
    # Find the centres of the output pixels in input coordinates, and the four input pixels (taps) around
    # each.
    centres = (np.arange(length * scale) + 0.5) / scale - 0.5
    taps = np.floor(centres).astype(np.int64)[:, None] + CUBIC_TAP_OFFSETS
    weights = keys_weights(centres - np.floor(centres)) * ((taps >= 0) & (taps < length))
    weights /= weights.sum(axis=1, keepdims=True)
    return weighted_sum(values, np.clip(taps, 0, length - 1), weights.astype(np.float32), axis)


def keys_weights(fraction: NDArray[np.float64]) -> NDArray[np.float64]:
    """Return the weights (..., 4) of the pixels at -1, 0, 1 and 2 for positions (...) between 0 and 1.

    This is the kernel of Keys with a = -1/2, which reproduces ramps exactly.
    """
    distance = np.abs(fraction[..., None] - CUBIC_TAP_OFFSETS)
    inner = ((1.5 * distance - 2.5) * distance) * distance + 1
    outer = ((-0.5 * distance + 2.5) * distance - 4) * distance + 2
    return np.where(distance <= 1, inner, outer)


def weighted_sum(
    values: NDArray[Any], taps: NDArray[np.intp], weights: NDArray[Any], axis: int
) -> NDArray[Any]:
    """Return, for each row of `taps` and `weights` (n, k), the weighted sum of the values at its taps.

    The terms are added one by one. `einsum` and matrix products choose their order by the shape of the array,
    so a region would differ from the whole in the last bit.
    """
    # This shape broadcasts the weights along `axis`.
    shape = [-1 if other == axis % values.ndim else 1 for other in range(values.ndim)]
    total = np.zeros((), weights.dtype)
    for tap, weight in zip(taps.T, weights.T, strict=True):
        total = total + values.take(tap, axis) * weight.reshape(shape)
    return total
