"""The margins of an aligned volume, where a moved slice no longer covers the field.

The volume repeats the slice's edge there, and is blank further out. Its placement records the transforms, so
the margins are known exactly, in slices of any size. Like annotations, they need `hide_annotations`. Only
restorations with a denoising step use them, since a model on its own keeps its earlier results.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.stores.volume import Volume

TOLERATED = 2
"""Pixels of a repeated edge that still count as measured."""


def lacking(plan: Plan, volume: Volume, z: int, sides: Box) -> NDArray[np.bool_]:
    """Return the mask of the pixels of a box (y, x) that are annotated in a slice, or lie in its margin."""
    if volume.annotations is None:
        return np.zeros(shape_of(sides), np.bool_)
    return volume.annotations.mask(z, *sides) | in_margins(plan, volume, [z], sides)


def in_margins(plan: Plan, volume: Volume, slices: Sequence[int], sides: Box) -> NDArray[np.bool_]:
    """Return which pixels of a box (y, x) of the output lie in the margins of all slices."""
    steps = volume.placement.all_steps
    none = np.zeros(shape_of(sides), np.bool_)
    if not (plan.denoising_step and volume.annotations and steps and steps[-1].alignment):
        return none
    from emdiffuse.stores.transforms import unpacked  # which loads OpenCV

    transforms = unpacked(steps[-1].alignment, steps[-1].shape)
    size = np.array(transforms.size)
    rows, columns = ((np.r_[side] // plan.scale).clip(0, n - 1) for side, n in zip(sides, size, strict=True))

    def outside(z: int, *lines: NDArray[np.int64], slack: float = 0) -> NDArray[np.bool_]:
        y, x = transforms.origins(z, *lines)
        low = slack - TOLERATED
        (bottom, right) = (size - 1 - slack + TOLERATED).tolist()
        return np.asarray((y < low) | (x < low) | (y > bottom) | (x > right))

    for z in slices:  # apart from the bends, the corners of the box decide
        slack = 4 * float(abs(transforms.bends[z]).max())
        if not outside(z, rows[[0, -1]], columns[[0, -1]], slack=slack).any():
            return none
    return np.asarray(np.logical_and.reduce([outside(z, rows, columns) for z in slices]))
