"""Tell a segmentation from an image by its pixels.

A segmentation consists of regions of one value, or has only two values. In an image, nearly every pixel
differs from its neighbours, or else, if it is smooth, by a single grey level.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from numpy.typing import NDArray

ENOUGH, MIN_EDGES = 20_000, 8
"""Numbers of pixels at an edge after which no more planes are looked at, and that are needed."""
MIN_FLAT = 0.5
"""Smallest fraction of the pixels at an edge that belong to a uniform square of 3 x 3 pixels."""
MAX_CLASSES, MAX_GRADUAL = 16, 0.8
"""With more values than this, and a larger fraction of steps of 1, the regions are levels of grey."""


def is_segmentation(planes: Iterable[NDArray[Any]]) -> bool:
    """Return whether planes (y, x) are plainly labels or a mask; only as many as are needed are taken."""
    edges = flat = steps = gradual = 0
    values: set[float] = set()
    for plane in planes:
        if min(plane.shape) < 3 or (plane == plane[0, 0]).all():
            continue
        if plane.dtype.kind == "f" and (plane != np.rint(plane)).any():
            return False
        present, counts = np.unique(plane, return_counts=True)
        # the background does not count: it is also uniform around a specimen, and between a few counts
        at_edge = ~_uniform(np.pad(plane, 1, "edge")) & (plane != present[counts.argmax()])
        in_square = sliding_window_view(np.pad(_uniform(plane), 2), (3, 3)).any(axis=(2, 3))
        edges += int(at_edge.sum())
        flat += int((at_edge & in_square).sum())
        for axis in (0, 1):
            sizes = np.abs(np.diff(plane.astype(np.float64), axis=axis))
            steps += int((sizes > 0).sum())
            gradual += int((sizes == 1).sum())
        values.update(present[: MAX_CLASSES + 1].tolist())
        if edges >= ENOUGH:
            break
    smooth = len(values) > MAX_CLASSES and gradual > MAX_GRADUAL * steps
    has_flat_regions = edges >= MIN_EDGES and flat >= MIN_FLAT * edges
    return len(values) == 2 or (has_flat_regions and not smooth)


def _uniform(plane: NDArray[Any]) -> NDArray[np.bool_]:
    """Return for each square of 3 x 3 pixels whether it has one value."""
    rows = (plane[:, :-2] == plane[:, 1:-1]) & (plane[:, 1:-1] == plane[:, 2:])
    centres = plane[:, 1:-1]
    column = (centres[:-2] == centres[1:-1]) & (centres[1:-1] == centres[2:])
    return np.asarray(rows[:-2] & rows[1:-1] & rows[2:] & column)
