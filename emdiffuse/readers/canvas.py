"""Place serial sections of different sizes on a common canvas, for alignment.

The canvas is as large as the largest section. Each lies in its top left corner; its edge is repeated for
`EDGE_MARGIN` pixels, and the rest is 0.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.readers.contents import read_at, times
from emdiffuse.readers.reasons import warn_once
from emdiffuse.runtime.errors import DataError

EDGE_MARGIN = 16
"""Pixels by which the edge of a section is continued."""
REMEDY = "`emdiffuse align` places serial sections on a common canvas"


class UnequalSectionsError(DataError):
    """Slices that differ in size, but would fit on a canvas."""


def are_similar(first: Sequence[int], second: Sequence[int]) -> bool:
    """Return whether two shapes (y, x) differ by at most a factor of two."""
    return all(max(sides) <= 2 * min(sides) for sides in zip(first, second, strict=True))


def canvas_shape(shapes: Iterable[Sequence[int]]) -> tuple[int, int]:
    """Return the shape (y, x) that holds all of some shapes."""
    height, width = map(max, zip(*shapes, strict=True))
    return height, width


def warn_of_canvas(name: str, shape: Sequence[int]) -> None:
    """Say that the slices of a stack are placed on a canvas of a shape (y, x)."""
    warn_once("%s: the slices differ in size, and are placed on a canvas of %s pixels", name, times(shape))


def on_canvas(
    read: Callable[[slice, slice], NDArray[Any]], shape: Sequence[int], y: slice, x: slice
) -> NDArray[Any]:
    """Read a region of a section of a shape (y, x); it may reach beyond the bottom or right edge."""
    height, width = shape
    if y.stop <= height and x.stop <= width:
        return np.asarray(read(y, x))
    rows, columns = np.arange(y.start, y.stop), np.arange(x.start, x.stop)
    inside = np.minimum(rows, height - 1), np.minimum(columns, width - 1)
    plane = read_at(lambda box: read(*box), inside)
    plane[rows >= height + EDGE_MARGIN] = plane[:, columns >= width + EDGE_MARGIN] = 0
    return plane
