"""What a slice lacks: its annotations, and the margin where it no longer covers the field after an alignment.

The volume repeats the slice's edge there, and is blank further out. Its placement records the transforms, so
the margins are known exactly, in slices of any size. Like annotations, they need `hide_annotations`. Only
restorations with a denoising step use them, since a model on its own keeps its earlier results.

Around a gap, the nearest slices that show such pixels stand in for them. All work follows their area.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.restoration.planning.plan import Plan
from emdiffuse.stores.volume import Volume

if TYPE_CHECKING:
    from emdiffuse.stores.transforms import Transforms

TOLERATED = 2
"""Pixels of a repeated edge that still count as measured."""
Mask = NDArray[np.bool_]


def lacking(plan: Plan, volume: Volume, z: int, sides: Box) -> Mask:
    """Return the mask of the pixels of a box (y, x) that are annotated in a slice, or lie in its margin."""
    if volume.annotations is None:
        return np.zeros(shape_of(sides), np.bool_)
    return volume.annotations.mask(z, *sides) | in_margins(plan, volume, [z], sides)


def in_margins(plan: Plan, volume: Volume, slices: Sequence[int], sides: Box) -> Mask:
    """Return which pixels of a box (y, x) of the output lie in the margins of all slices."""
    steps = volume.placement.all_steps
    if not (plan.denoising_step and volume.annotations and steps and steps[-1].alignment):
        return np.zeros(shape_of(sides), np.bool_)
    from emdiffuse.stores.transforms import unpacked  # which loads OpenCV

    transforms = unpacked(steps[-1].alignment, steps[-1].shape)
    lines = [np.r_[side].clip(0, n - 1) for side, n in zip(sides, transforms.size, strict=True)]
    common = np.ones(shape_of(sides), np.bool_)
    for z in slices:
        if common.any():
            common &= _margin(transforms, z, *lines)
    return common


def _margin(transforms: Transforms, z: int, rows: NDArray[np.intp], columns: NDArray[np.intp]) -> Mask:
    """Return which pixels of some rows and columns come from beyond the edges of a slice."""

    def is_outside(positions: NDArray[np.floating], axis: int) -> Mask:
        return (positions < -TOLERATED) | (positions > transforms.size[axis] - 1 + TOLERATED)

    # Apart from the bends, the corners move furthest. That tells which lines may cross an edge.
    corners = np.array([columns[[0, -1, 0, -1]], rows[[0, 0, -1, -1]], np.ones(4)])
    moves = (transforms.matrices[z] @ corners - corners)[1::-1]  # as (y, x)
    slack = 1 + 4 * abs(transforms.bends[z]).max()
    near_rows, near_columns = (
        is_outside(lines + moves[axis].min() - slack, axis)
        | is_outside(lines + moves[axis].max() + slack, axis)
        for axis, lines in enumerate((rows, columns))
    )

    margin = np.zeros((len(rows), len(columns)), np.bool_)
    if near_rows.any():
        margin[near_rows] = is_outside(transforms.origins(z, rows[near_rows], columns)[0], 0)
    if near_columns.any():
        margin[:, near_columns] |= is_outside(transforms.origins(z, rows, columns[near_columns])[1], 1)
    return margin


def stand_ins(slices: Sequence[int], masks: Sequence[Mask]) -> list[NDArray[np.generic]]:
    """Return how to fill what each of some slices is `lacking` from the nearest ones that show it.

    The result holds the flat indices of the pixels, their patterns, whose bits say which slices lack them,
    and the weights (to, from, pattern). It is empty if all slices lack the same pixels. Those pass through
    from the input, so that the tissue which is mirrored into them reaches no result.
    """
    if not any(map(np.any, masks)):
        return []
    count = len(slices)
    patterns = np.ravel(sum(mask * np.uint8(2**n) for n, mask in enumerate(masks)))
    pixels = np.flatnonzero((patterns > 0) & (patterns < 2**count - 1))
    if not pixels.size:
        return []
    is_hidden = np.indices([2] * count).reshape(count, -1)[::-1]
    apart = np.abs(np.subtract.outer(slices, slices))
    distance = apart[:, :, None] + is_hidden * (apart.max() + 1)
    nearest = (distance == distance.min(1, keepdims=True)).astype(np.float32)
    return [pixels, patterns[pixels], nearest / nearest.sum(1, keepdims=True)]
