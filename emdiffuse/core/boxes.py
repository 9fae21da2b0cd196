"""Arithmetic on boxes: tuples of half-open slices with explicit bounds and a step of one."""

import itertools
from collections.abc import Iterable, Iterator, Sequence

Box = tuple[slice, ...]


def shape_of(box: Box) -> tuple[int, ...]:
    """Return the length of a box along each axis."""
    return tuple(side.stop - side.start for side in box)


def intersect(first: Box, second: Box) -> Box:
    """Return the intersection of two overlapping boxes."""
    return tuple(
        slice(max(a.start, b.start), min(a.stop, b.stop)) for a, b in zip(first, second, strict=True)
    )


def overlaps(first: Box, second: Box) -> bool:
    """Return whether two boxes share a voxel."""
    return all(side.start < side.stop for side in intersect(first, second))


def bounding_box(boxes: Iterable[Box]) -> Box:
    """Return the smallest box that contains one or more boxes."""
    return tuple(
        slice(min(side.start for side in sides), max(side.stop for side in sides))
        for sides in zip(*boxes, strict=True)
    )


def overlapping_cells(
    box: Box, cell: Sequence[int], shape: Sequence[int]
) -> Iterator[tuple[tuple[int, ...], Box]]:
    """Yield the grid index and the box of each cell of a regular grid that overlaps a box.

    * cell: the shape of a cell.
    * shape: the shape of the array that the grid covers, to which the last cells are clipped.
    """
    ranges = (range(side.start // n, -(-side.stop // n)) for side, n in zip(box, cell, strict=True))
    for index in itertools.product(*ranges):
        sides = zip(index, cell, shape, strict=True)
        yield index, tuple(slice(i * n, min((i + 1) * n, length)) for i, n, length in sides)


def relative_to(box: Box, outer: Box) -> Box:
    """Return the index that selects `box` from an array that covers `outer`."""
    return tuple(slice(a.start - b.start, a.stop - b.start) for a, b in zip(box, outer, strict=True))


def expand(box: Box, margin: int, shape: Sequence[int]) -> Box:
    """Return a box with a margin on every side, clipped to an array of the given shape."""
    return expand_axes(box, [margin] * len(box), shape)


def expand_axes(box: Box, margins: Sequence[int], shape: Sequence[int]) -> Box:
    """Return a box as `expand` does, but with a margin for each axis."""
    return tuple(
        slice(max(side.start - margin, 0), min(side.stop + margin, length))
        for side, margin, length in zip(box, margins, shape, strict=True)
    )


def explicit_box(index: Sequence[slice], shape: Sequence[int]) -> Box:
    """Turn slices that may be open-ended or too long into a box within an array of the given shape."""
    return tuple(slice(*side.indices(length)) for side, length in zip(index, shape, strict=True))


def downscale_box(box: Sequence[slice], scale: int) -> Box:
    """Return the pixels that cover a box, in a grid whose pixels are `scale` times as large."""
    return tuple(slice(side.start // scale, -(-side.stop // scale)) for side in box)


def slice_around(centre: int, size: int, limits: slice) -> slice:
    """Return a range of at most `size` indices, centred on `centre` as far as the limits allow."""
    start = max(min(centre - size // 2, limits.stop - size), limits.start)
    return slice(start, min(start + size, limits.stop))


def central_slice(length: int, size: int, offset: int = 0) -> slice:
    """Return the central part, at most `size` long, of the range from `offset` to ``offset + length``."""
    start = offset + max((length - size) // 2, 0)
    return slice(start, start + min(size, length))


def central_box(shape: Sequence[int], size: int) -> Box:
    """Return the box at the centre of an array that is at most `size` long along each axis."""
    return tuple(central_slice(length, size) for length in shape)


def round_up_to_multiple(value: int, multiple: int) -> int:
    """Round a value up to a multiple."""
    return -(-value // multiple) * multiple
