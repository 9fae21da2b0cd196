"""Regular grids of cells over an array, such as its chunks or shards. The last cells may be cropped."""

from collections.abc import Sequence

from emdiffuse.core.boxes import Box, overlapping_cells


def whole_box(shape: Sequence[int]) -> Box:
    """Return the box that covers an array."""
    return tuple(slice(0, length) for length in shape)


def covering_cells(box: Box, cell: Sequence[int]) -> Box:
    """Return the indices of the cells that overlap a box: its start is rounded down, and its stop up."""
    return tuple(
        slice(side.start // size, -(-side.stop // size)) for side, size in zip(box, cell, strict=True)
    )


def grid_shape(shape: Sequence[int], cell: Sequence[int]) -> tuple[int, ...]:
    """Return the number of cells of shape `cell` along each axis, rounded up."""
    return tuple(-(-length // size) for length, size in zip(shape, cell, strict=True))


def grid_boxes(shape: Sequence[int], cell: Sequence[int]) -> list[Box]:
    """Return the boxes of all cells, in the order of the grid."""
    return [box for _, box in overlapping_cells(whole_box(shape), cell, shape)]
