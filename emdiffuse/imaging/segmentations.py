"""Tell a segmentation from an image by its pixels.

A segmentation consists of regions of one value, or has only two values. In an image, nearly every pixel
differs from its neighbours, or else, if it is smooth, by a single grey level.
"""

from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

ENOUGH_EDGE_PIXELS = 20_000
"""Number of edge pixels after which no more planes are examined."""
MIN_EDGE_PIXELS = 8
"""Number of edge pixels that are needed to recognise flat regions."""
MIN_FLAT_FRACTION = 0.5
"""Smallest fraction of the pixels at an edge that belong to a uniform square of 3 x 3 pixels."""
MAX_CLASSES = 16
"""Number of distinct values above which flat regions may be the grey levels of a smooth image."""
MAX_UNIT_STEP_FRACTION = 0.8
"""An image with that many values is smooth if more than this fraction of its steps are one grey level."""
MAX_SHOT_NOISE_CORRELATION = 0.2
"""Largest correlation of adjacent pixels in an image of single counts; in a mask of thin lines, it is 0.5."""
MIN_ORIGINAL_SIDE = 16
"""Number of distinct rows and columns that are needed to recognise an image whose pixels were repeated."""
MAX_NESTED_CLASSES = 5
"""Number of classes that may lie one within the other, as a nucleolus does in a nucleus in a cell."""


def is_segmentation(planes: Iterable[NDArray[Any]]) -> bool:
    """Return whether planes (y, x) are clearly labels or a mask, reading only as many as needed."""
    edge_pixels = flat_pixels = steps = unit_steps = 0
    values: set[float] = set()
    for plane in planes:
        if min(plane.shape) < 3 or (plane == plane[0, 0]).all():
            continue
        if plane.dtype.kind == "f" and (plane != np.rint(plane)).any():
            return False
        levels, counts = np.unique(plane, return_counts=True)

        # Count the pixels at edges, and those of them that belong to a uniform square. The most common value
        # is left out, because images have a uniform background too: around a specimen, or at very low counts.
        at_edge = ~_uniform_squares(np.pad(plane, 1, "edge")) & (plane != levels[counts.argmax()])
        in_square = sliding_window_view(np.pad(_uniform_squares(plane), 2), (3, 3)).any(axis=(2, 3))
        edge_pixels += int(at_edge.sum())
        flat_pixels += int((at_edge & in_square).sum())

        # Count the steps between adjacent pixels, and those of one grey level.
        for axis in (0, 1):
            sizes = np.abs(np.diff(plane.astype(np.float64), axis=axis))
            steps += int((sizes > 0).sum())
            unit_steps += int((sizes == 1).sum())
        values.update(levels[: MAX_CLASSES + 1].tolist())
        if edge_pixels >= ENOUGH_EDGE_PIXELS:
            break
    is_smooth = len(values) > MAX_CLASSES and unit_steps > MAX_UNIT_STEP_FRACTION * steps
    has_flat_regions = edge_pixels >= MIN_EDGE_PIXELS and flat_pixels >= MIN_FLAT_FRACTION * edge_pixels
    return len(values) == 2 or (has_flat_regions and not is_smooth)


def is_shot_noise(plane: NDArray[Any]) -> bool:
    """Return whether the pixels of a plane (y, x) are nearly independent, as single electron counts are."""
    values = plane - plane.mean(dtype=np.float64)
    neighbours = (values[1:, :-1], values[:-1, 1:], values[1:, 1:])
    covariance = max(np.sum(values[:-1, :-1] * shifted) for shifted in neighbours)
    return bool(covariance < MAX_SHOT_NOISE_CORRELATION * np.sum(values**2))


def is_enlarged_image(plane: NDArray[Any]) -> bool:
    """Return whether a plane (y, x) has flat regions only because the pixels of an image were repeated."""
    rows = plane[np.r_[True, (plane[1:] != plane[:-1]).any(axis=1)]]
    original = rows[:, np.r_[True, (rows[:, 1:] != rows[:, :-1]).any(axis=0)]]
    is_enlarged = min(original.shape) >= MIN_ORIGINAL_SIDE and 4 * original.size <= plane.size
    return is_enlarged and not is_segmentation([original]) and not is_shot_noise(original)


def is_posterised_image(plane: NDArray[Any]) -> bool:
    """Return whether a plane (y, x) has flat regions only because an image has few grey levels.

    Most steps then lead to the next level, whereas objects border on others of any number.
    """
    levels, ranks = np.unique(plane, return_inverse=True)
    steps = np.abs(np.concatenate([np.diff(ranks, axis=axis).ravel() for axis in (0, 1)]))
    is_gradual = np.count_nonzero(steps == 1) > MAX_UNIT_STEP_FRACTION * np.count_nonzero(steps)
    return len(levels) > MAX_NESTED_CLASSES and bool(is_gradual)


def _uniform_squares(plane: NDArray[Any]) -> NDArray[np.bool_]:
    """Return for each square of 3 x 3 pixels whether it has one value."""
    rows = (plane[:, :-2] == plane[:, 1:-1]) & (plane[:, 1:-1] == plane[:, 2:])
    centres = plane[:, 1:-1]
    column = (centres[:-2] == centres[1:-1]) & (centres[1:-1] == centres[2:])
    return np.asarray(rows[:-2] & rows[1:-1] & rows[2:] & column)
