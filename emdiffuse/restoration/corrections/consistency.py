"""Spread the residual of a thick slice over the output slices, so that these average to what was measured.

The same correction in all the output slices of a section would leave a step at each of its borders. The
residuals are therefore interpolated linearly between the centres of the sections. A parabola in each section,
which vanishes at its borders, then restores the section's average. A residual thus reaches the two adjacent
sections, and no further.
"""

from __future__ import annotations

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.slice_grid import SliceGrid

Profile = tuple[int, NDArray[np.float64]]
"""The first of some consecutive output slices, and the share of a residual that each of them gets."""


def reached_slices(grid: SliceGrid, real: int) -> range:
    """Return the output slices that the residual of a real slice reaches."""
    adjacent = _adjacent(grid, real)
    start, _ = grid.integrated(adjacent[0])
    last, weights = grid.integrated(adjacent[-1])
    return range(start, last + len(weights))


def smooth_profile(grid: SliceGrid, real: int) -> Profile:
    """Return a profile without steps that averages to 1 in a real slice, and to 0 in the adjacent ones."""
    adjacent = _adjacent(grid, real)
    reached = reached_slices(grid, real)
    centres = [float(grid.centre(z)) for z in adjacent]
    averages = [float(z == real) for z in adjacent]
    linear = np.interp(reached, centres, averages)
    shares = linear.copy()
    for z, average in zip(adjacent, averages, strict=True):
        first, weights = grid.integrated(z)
        section = slice(first - reached.start, first - reached.start + len(weights))
        position = np.cumsum(weights) - weights / 2
        parabola = weights * position * (1 - position)
        shortfall = average - np.sum(weights * linear[section])
        shares[section] += shortfall * parabola / np.sum(weights * parabola)
    return reached.start, shares


def flat_profile(grid: SliceGrid, real: int) -> Profile:
    """Return the profile with steps, with which a restoration that version 0.4.0 began is completed."""
    first, weights = grid.integrated(real)
    return first, weights / np.sum(weights**2)


def _adjacent(grid: SliceGrid, real: int) -> range:
    """Return a real slice and those on either side of it."""
    return range(max(real - 1, 0), min(real + 2, grid.slices))
