"""Confirm the displacements of slices whose field is too small for their spacing.

Such neighbours have little tissue in common. Estimated displacements are then mostly errors, which would pull
good slices apart. So three solutions are compared around each slice: no slice moves, only those that are
displaced much further than the others, or all. More slices move only if neighbours then agree significantly
better, and the same holds for each jump.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np
from numpy.typing import NDArray
from scipy.ndimage import find_objects, label

from emdiffuse.imaging.phase_correlation import BAND
from emdiffuse.imaging.warping import smoothed
from emdiffuse.registration.stacks.aligned_source import Aligned
from emdiffuse.registration.stacks.stack_motion import around
from emdiffuse.registration.stacks.trajectory import Trajectory, Values

SIGNIFICANCE_FEW, SIGNIFICANCE_ALL = 3.0, 4.5
"""Standard errors by which neighbours must correlate better; fitting every slice gains more by chance."""


def confirmed(trajectory: Trajectory, moved: Callable[[Values], Aligned]) -> Trajectory:
    """Return the part of a trajectory that the images confirm; `moved` applies displacements (z, modes)."""
    jitter = trajectory.jitter
    unmoved = moved(np.zeros_like(jitter))
    size = unmoved.shape[1:]
    every = _neighbour_correlations(moved(trajectory.displacements))
    plain = _neighbour_correlations(unmoved)

    jumps = trajectory.jumps.copy()
    for pairs in _runs(np.count_nonzero(jumps[1:], axis=1) > 0):
        if _z_score((every - plain)[pairs], size) < SIGNIFICANCE_FEW:
            jumps[1:][pairs] = 0
    lasting = jumps.cumsum(0)
    if jumps.any():
        plain = _neighbour_correlations(moved(lasting))
    if not np.array_equal(jumps, trajectory.jumps):
        every = _neighbour_correlations(moved(lasting + jitter))

    distances = np.linalg.norm(jitter, axis=1)
    outliers = np.array([distance > distances[around(z)].max() / 2 for z, distance in enumerate(distances)])
    few = _neighbour_correlations(moved(lasting + jitter * outliers[:, None]))
    kept = np.zeros_like(outliers)
    for run in _runs(outliers):
        borders = [z for z in (run.start - 1, run.stop - 1) if 0 <= z < len(few)]
        gains = (few - plain)[borders]
        kept[run] = _z_score(gains, size) >= SIGNIFICANCE_FEW and (gains >= 0).all()

    touched = outliers[:-1] | outliers[1:]
    for z in range(len(kept)):
        gains = (every - plain)[around(z)]
        if touched[around(z)].mean() <= 0.5:  # moving all must also help those that are not beside an outlier
            gains = gains[~touched[around(z)]]
        kept[z] |= _z_score(gains, size) > SIGNIFICANCE_ALL
    return Trajectory(jumps, jitter * kept[:, None])


def _runs(marked: NDArray[np.bool_]) -> list[slice]:
    """Return the runs of marked slices, or pairs of slices."""
    return [run for (run,) in find_objects(label(marked)[0])]


def _z_score(gains: Values, size: tuple[int, int]) -> float:
    """Return the sum of gains in correlation, in standard errors for slices of this size."""
    independent_pixels = np.prod(size) / (4 * np.pi * BAND[0] ** 2)
    return float(gains.sum() / np.sqrt(max(len(gains), 1) / independent_pixels))


def _neighbour_correlations(stack: Aligned) -> Values:
    """Return the correlation of each slice with the next one; 0 if one of them is missing."""
    correlations = np.zeros(stack.shape[0] - 1)
    previous = None
    for z in range(stack.shape[0]):
        image = np.nan_to_num(stack.read(z, z + 1)[0])
        texture = smoothed(image, BAND[0]) - smoothed(image, BAND[1])
        current = None if z in stack.missing or not texture.any() else texture / np.linalg.norm(texture)
        if previous is not None and current is not None:
            correlations[z - 1] = float((previous * current).sum())
        previous = current
    return correlations
