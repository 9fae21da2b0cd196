"""Place serial sections of different sizes on a common canvas, for alignment.

The canvas is as large as the largest section. Each section lies in the top left corner; its edge is repeated
for `EDGE_MARGIN_PIXELS` pixels, and the rest is 0.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.readers.contents import format_shape, read_at_indices
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError

EDGE_MARGIN_PIXELS = 16
"""Pixels by which the edge of a section is continued."""
CANVAS_ADVICE = "`emdiffuse align` places serial sections on a common canvas"


class UnequalSectionsError(DataError):
    """Slices that differ in size, but would fit on a canvas."""


def have_similar_shapes(first: Sequence[int], second: Sequence[int]) -> bool:
    """Return whether two shapes (y, x) differ by at most a factor of two."""
    return all(max(sides) <= 2 * min(sides) for sides in zip(first, second, strict=True))


def canvas_shape(shapes: Iterable[Sequence[int]]) -> tuple[int, int]:
    """Return the smallest shape (y, x) that contains each of the given shapes."""
    height, width = (max(lengths) for lengths in zip(*shapes, strict=True))
    return height, width


def warn_of_canvas(name: str, shape: Sequence[int]) -> None:
    """Warn that the slices of a stack are placed on a canvas of the given shape (y, x)."""
    warn_once(
        "%s: the slices differ in size, and are placed on a canvas of %s pixels", name, format_shape(shape)
    )


def read_on_canvas(
    read: Callable[[slice, slice], NDArray[Any]], shape: Sequence[int], y: slice, x: slice
) -> NDArray[Any]:
    """Read a region of the canvas, which may reach beyond the bottom or right edge of the section.

    * read: returns some rows and columns of the section.
    * shape: height and width of the section.
    * y, x: rows and columns of the canvas.
    """
    height, width = shape
    if y.stop <= height and x.stop <= width:
        return np.asarray(read(y, x))
    rows = np.arange(y.start, y.stop)
    columns = np.arange(x.start, x.stop)
    # Repeat the last row and column of the section, then blank what lies beyond the margin.
    clamped = np.minimum(rows, height - 1), np.minimum(columns, width - 1)
    plane = read_at_indices(lambda box: read(*box), clamped)
    plane[rows >= height + EDGE_MARGIN_PIXELS] = 0
    plane[:, columns >= width + EDGE_MARGIN_PIXELS] = 0
    return plane
