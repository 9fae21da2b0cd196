"""Detect fill: pixels without image content, which lie in runs of equal values.

* Padding, the black of a data bar and saturated regions are runs of equal pixels. Elsewhere, detector noise
  prevents such runs.
* *Open canvas* is fill that has nothing but its own value for `OPEN_CANVAS_DISTANCE` pixels around it.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.runtime.errors import DataError

MIN_RUN_LENGTH = 16
"""Length of a run of equal pixels, along y or x, that counts as fill."""
OPEN_CANVAS_DISTANCE = 48
"""Distance in pixels beyond which tissue no longer affects a network's output on blank canvas."""
BLOCK_LENGTH = MIN_RUN_LENGTH // 2
"""Length of the blocks in a quick first test for runs; every run contains a whole block."""
ALL_TRUE = np.ones(BLOCK_LENGTH, np.bool_).view(np.uint64)[0]
"""Eight true values read as one 64-bit integer, so that a whole block is tested by one comparison."""
MAX_CANDIDATE_FRACTION = 0.1
"""Fraction of the lines up to which it is faster to search only those that may have runs."""
MAX_FILLED_FRACTION = 0.02
"""Fraction of the pixels of a pair that may be NaN, apart from its edges."""


def fill_mask(plane: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the mask of pixels (y, x) in a run of at least `MIN_RUN_LENGTH` equal ones, along y or x.

    The result at a pixel depends only on pixels within `MIN_RUN_LENGTH` of it.
    """
    plane, mask = np.ascontiguousarray(plane), np.zeros(plane.shape, np.bool_)
    # Search the columns, and then the rows through transposed views. Only lines that pass a quick test are
    # searched, unless there are many of them.
    for values, view, find_candidates in (
        (plane, mask, _candidate_columns),
        (plane.T, mask.T, _candidate_rows),
    ):
        if not plane.size or len(values) < MIN_RUN_LENGTH:
            continue
        lines = find_candidates(plane)
        if lines.size:
            part = slice(None) if len(lines) > MAX_CANDIDATE_FRACTION * values.shape[1] else lines
            view[:, part] |= _run_mask(values[:, part])
    return mask


def with_mean_for_nan(values: NDArray[Any]) -> NDArray[Any]:
    """Return an array in which the mean of the other values takes the place of NaN."""
    masked = np.isnan(values)
    if not masked.any():
        return values
    return np.nan_to_num(values, nan=0 if masked.all() else values[~masked].mean())


def without_nan(scan: NDArray[Any], target: NDArray[Any], name: str) -> tuple[NDArray[Any], NDArray[Any]]:
    """Cut two images (y, x) of one field to the part that both have measured, and fill in single pixels.

    The target may have a whole multiple of the pixels along each axis. `name` is for the error.
    """
    from scipy.ndimage import distance_transform_edt

    scale = len(target) // len(scan)
    in_blocks = target.reshape(len(scan), scale, -1, scale)
    is_known = ~(np.isnan(scan) | np.isnan(in_blocks).any(axis=(1, 3)))
    bounds = inner_rectangle(is_known, tolerance=2 * MAX_FILLED_FRACTION)
    kept = is_known[tuple(slice(*side) for side in bounds)]
    if not kept.size or 1 - kept.mean() > MAX_FILLED_FRACTION:
        raise DataError(f"{name}: this pair has too much NaN; select a part without it by `crop`")

    def cut(image: NDArray[Any], factor: int) -> NDArray[Any]:
        part = image[tuple(slice(factor * start, factor * stop) for start, stop in bounds)]
        nearest = distance_transform_edt(np.isnan(part), return_distances=False, return_indices=True)
        return np.asarray(part[tuple(nearest)])

    return cut(scan, 1), cut(target, scale)


def crop_padding(image: NDArray[Any]) -> NDArray[Any]:
    """Return an image without the rows and columns that are mostly fill."""
    filled = fill_mask(image)
    return image[filled.mean(1) < 0.5][:, filled.mean(0) < 0.5] if filled.any() else image


def inner_rectangle(
    valid: NDArray[np.bool_], tolerance: float = 0.1, step: int = 1
) -> tuple[tuple[int, int], tuple[int, int]]:
    """Return start and stop along y and x of a rectangle that lies mostly inside a mask.

    The worst edge is trimmed until none has more than the fraction `tolerance` outside the mask. The bounds
    are multiples of `step`, and the rectangle may be empty.
    """
    # The edges are top, bottom, left and right. Those at odd positions move backwards when they are trimmed.
    edges = [0, valid.shape[0] // step * step, 0, valid.shape[1] // step * step]
    while edges[0] < edges[1] and edges[2] < edges[3]:
        part = valid[edges[0] : edges[1], edges[2] : edges[3]]
        outside = [1 - line.mean() for line in (part[0], part[-1], part[:, 0], part[:, -1])]
        if max(outside) <= tolerance:
            break
        worst = int(np.argmax(outside))
        edges[worst] += -step if worst % 2 else step
    return (edges[0], edges[1]), (edges[2], edges[3])


def open_canvas_mask(plane: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the mask of pixels (y, x) without another value within `OPEN_CANVAS_DISTANCE` pixels of them."""
    from scipy.ndimage import maximum_filter

    padded = np.pad(plane, 1, "edge")
    neighbours = (padded[:-2, 1:-1], padded[2:, 1:-1], padded[1:-1, :-2], padded[1:-1, 2:])
    edges = np.logical_or.reduce([plane != neighbour for neighbour in neighbours])
    return np.asarray(~maximum_filter(edges, 2 * OPEN_CANVAS_DISTANCE - 1) if edges.any() else ~edges)


def _candidate_columns(plane: NDArray[Any]) -> NDArray[np.intp]:
    """Return the columns with a block in which every pixel equals the next."""
    equal = (plane[1:] == plane[:-1])[: (len(plane) - 1) // BLOCK_LENGTH * BLOCK_LENGTH].view(np.uint8)
    return np.flatnonzero(np.bitwise_and.reduce(equal.reshape(-1, BLOCK_LENGTH, plane.shape[1]), 1).max(0))


def _candidate_rows(plane: NDArray[Any]) -> NDArray[np.intp]:
    """Return the rows with a block in which every pixel equals the next; a row may be listed repeatedly."""
    flat = plane.ravel()
    equal = (flat[1:] == flat[:-1])[: (flat.size - 1) // BLOCK_LENGTH * BLOCK_LENGTH].view(np.uint64)
    return np.flatnonzero(equal == ALL_TRUE) * BLOCK_LENGTH // plane.shape[1]


def _run_mask(values: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the mask of pixels in runs along the first axis."""
    # runs[i] says whether a run starts at pixel i. Its length is 2 at first, and grows by each shift to 3, 5,
    # 9 and finally 16, the `MIN_RUN_LENGTH`.
    runs = values[1:] == values[:-1]
    for shift in (1, 2, 4, 7):
        runs = runs[shift:] & runs[:-shift]

    # Extend each start over its 16 pixels. The memory layout is kept, because transposing copies are slow.
    covered = np.zeros_like(values, np.bool_)
    covered[: len(runs)] = runs
    for shift in (1, 2, 4, 8):
        covered[shift:] |= covered[:-shift].copy(order="K")
    return covered
