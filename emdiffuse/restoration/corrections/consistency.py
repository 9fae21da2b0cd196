"""Spread the residual of a thick slice over the output slices, so that these average to what was measured.

A thick slice, or *section*, is a real (measured) slice that averages over several output slices. Its
*residual* is the measurement minus the average of these output slices.

The same correction in all the output slices of a section would leave a step at each of its borders. The
residuals are therefore interpolated linearly between the centres of the sections. A parabola in each section,
which vanishes at its borders, then restores the section's average. A residual thus reaches the two adjacent
sections, and no further.
"""

from functools import lru_cache

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.slice_grid import SliceGrid

ResidualProfile = tuple[int, NDArray[np.float64]]
"""The first of a run of output slices, and the fraction of a residual that each of them gets."""


def affected_output_slices(grid: SliceGrid, real: int) -> range:
    """Return the output slices over which the residual of a real slice is spread."""
    adjacent = _with_adjacent(grid, real)
    start, _ = grid.integration_weights(adjacent[0])
    last, weights = grid.integration_weights(adjacent[-1])
    return range(start, last + len(weights))


@lru_cache(64)  # every tile asks for those of the slices around its gap
def smooth_profile(grid: SliceGrid, real: int) -> ResidualProfile:
    """Return a profile without steps that averages to 1 in a real slice, and to 0 in the adjacent ones."""
    adjacent = _with_adjacent(grid, real)
    affected = affected_output_slices(grid, real)

    # Interpolate linearly between the centres of the sections.
    centres = [float(grid.centre(z)) for z in adjacent]
    averages = [float(z == real) for z in adjacent]
    linear = np.interp(affected, centres, averages)

    # Add a parabola in each section, so that the section has the required average.
    fractions = linear.copy()
    for z, average in zip(adjacent, averages, strict=True):
        first, weights = grid.integration_weights(z)
        section = slice(first - affected.start, first - affected.start + len(weights))
        position = np.cumsum(weights) - weights / 2  # of each output slice within the section, from 0 to 1
        parabola = weights * position * (1 - position)
        shortfall = average - np.sum(weights * linear[section])
        fractions[section] += shortfall * parabola / np.sum(weights * parabola)
    fractions.flags.writeable = False
    return affected.start, fractions


def _with_adjacent(grid: SliceGrid, real: int) -> range:
    """Return a real slice and those on either side of it."""
    return range(max(real - 1, 0), min(real + 2, grid.slices))
