"""Find the part of an aligned stack that all of its slices cover."""

import numpy as np

from emdiffuse.stores.transforms import SliceTransforms

EDGE_POINTS = 33
"""Number of points at which each edge of a slice is followed through its transform."""
PIXEL_RADIUS = 0.5
"""Distance by which the data of a pixel reach beyond its centre, in pixels."""


def common_box(transforms: SliceTransforms, bar: int = 0) -> tuple[range, range]:
    """Return the rows and the columns of a box that lies within every aligned slice; they may be empty.

    The last `bar` rows are a data bar, which does not belong to the slices.
    """
    height = transforms.size[0] - bar
    width = transforms.size[1]
    rows, columns = (np.linspace(0, side - 1, EDGE_POINTS) for side in (height, width))

    # Sample points along the top, bottom, left and right edge of a stored slice.
    start = np.zeros(EDGE_POINTS)
    y = [start, start + height - 1, rows, rows]
    x = [columns, columns, start, start + width - 1]
    points = np.array([y, x])  # (axis, edge, point)

    # Shrink the box, given by its first and last position (y, x), to the moved edges of each slice.
    first = np.zeros(2)
    last = np.array([height - 1.0, width - 1.0])
    for z in transforms.moved:
        # A slice may have been rotated, so the edges are identified by where they end up.
        moved = transforms.destination(z, points)
        for axis, positions in enumerate(moved):
            low_edge, *_, high_edge = positions[np.argsort(positions.mean(axis=1))]
            first[axis] = max(first[axis], low_edge.max())
            last[axis] = min(last[axis], high_edge.min())
    top, left = np.ceil(first - PIXEL_RADIUS).astype(int)
    bottom, right = np.floor(last + PIXEL_RADIUS).astype(int)
    return range(top, bottom + 1), range(left, right + 1)


def describe_common_crop(transforms: SliceTransforms, flipped: bool = False, bar: int = 0) -> str:
    """Return a sentence with the crop that all slices cover, if that is less than the whole.

    With `flipped`, the rows are counted from the other end. The last `bar` rows are a data bar.
    """
    height, width = transforms.size
    rows, columns = common_box(transforms, bar)
    if (len(rows), len(columns)) == (height - bar, width):
        return ""
    if not (rows and columns):
        return "No region is covered by all slices."
    if flipped:
        rows = range(height - rows.stop, height - rows.start)
    crop = f"y={rows.start}:{rows.stop},x={columns.start}:{columns.stop}"
    return f"To keep only the region that all slices cover, export the result with --crop {crop}."
