"""Local statistics of slices in network units, in cells on a global grid, so that all tiles agree."""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, intersect, overlaps, relative_to, shape_of
from emdiffuse.restoration.corrections.local_flicker import LocalFlicker
from emdiffuse.stores.intensity import to_unit
from emdiffuse.stores.volume import Volume

CELL = 32
"""Side of a cell, in pixels."""
SIGMA, RADIUS = 1.5, 4
"""Standard deviation and cut-off of the Gaussian, in cells: wide enough for tissue to average out."""
STRIDE = 4
"""Every n-th row and column is measured."""
CLIP = 1.5
"""Values are clipped to this before measuring, so that bright particles do not dominate."""


def cells_around(origin: tuple[int, int], shape: tuple[int, int], margin: int) -> list[range]:
    """Return the rows and columns of the cells of a tile, with 1 + `margin` more on each side."""
    return [
        range(o // CELL - 1 - margin, -(-(o + n) // CELL) + 1 + margin)
        for o, n in zip(origin, shape, strict=True)
    ]


def among_cells(origin: tuple[int, int], shape: tuple[int, int]) -> Box:
    """Return the position of a tile in the pixels of `cells_around` without a margin."""
    return tuple(slice(CELL + o % CELL, CELL + o % CELL + n) for o, n in zip(origin, shape, strict=True))


def cell_moments(
    volume: Volume, z: int, rows: range, columns: range, local: LocalFlicker | None
) -> NDArray[np.float64]:
    """Return number, sum and sum of squares of the pixels of cells, (3, rows, columns); 0 outside."""
    side = CELL // STRIDE
    grid = tuple(slice(side * cells.start, side * cells.stop) for cells in (rows, columns))
    inside = intersect(grid, tuple(slice(-(-v.start // STRIDE), -(-v.stop // STRIDE)) for v in volume.valid))
    moments = np.zeros((2, *shape_of(grid)), np.float32)
    if overlaps(grid, inside):
        box = tuple(slice(STRIDE * part.start, STRIDE * (part.stop - 1) + 1) for part in inside)
        samples = volume.tissue((slice(z, z + 1), *box))[0, ::STRIDE, ::STRIDE]
        unit = to_unit(samples, volume.intensity.at(z))
        if local:
            unit += local.correction(unit, *(STRIDE * np.r_[part] for part in inside))
        known, values = moments[:, *relative_to(inside, grid)]
        known[:] = ~np.isnan(unit)
        np.clip(np.nan_to_num(unit) if samples.dtype.kind == "f" else unit, -CLIP, CLIP, out=values)
    known, values = moments.reshape(2, len(rows), side, -1)
    values = values.astype(np.float64)
    strips = np.stack([known.sum(1), values.sum(1), np.einsum("rsx,rsx->rx", values, values)])
    return np.asarray(sum(strips[..., first::side] for first in range(side)))


def smooth_cells(sums: NDArray[np.float64]) -> NDArray[np.float64]:
    """Smooth by a Gaussian along rows and columns, without the outermost `RADIUS` cells."""
    weights = np.exp(-((np.arange(-RADIUS, RADIUS + 1) / SIGMA) ** 2) / 2)
    for _ in range(2):
        length = sums.shape[1] - 2 * RADIUS
        sums = np.ascontiguousarray(sum(w * sums[:, i : i + length] for i, w in enumerate(weights)).mT)
    return sums
