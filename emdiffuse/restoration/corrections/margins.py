"""Find the unmeasured pixels of a slice: holes of NaN, annotations, and the margin that an alignment leaves.

The *margin* of an aligned slice consists of the pixels that come from beyond the edges of the original slice.
The volume repeats the slice's edge there, and is blank further out. `Volume.placement` records the transforms
of the alignment, so the margins are known exactly, in slices of any size.

Like annotations, margins are only hidden with the setting `hide_annotations`.

Among the slices around a gap, an unmeasured pixel is replaced from the nearest slices that measured it. The
cost is proportional to the number of these pixels.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, expand, relative_to, shape_of
from emdiffuse.restoration.plans.plan import Plan
from emdiffuse.stores.intensity import MEDIAN_RADIUS
from emdiffuse.stores.volume import Volume

if TYPE_CHECKING:
    from emdiffuse.stores.transforms import SliceTransforms

EDGE_TOLERANCE = 2
"""Width in pixels up to which a repeated edge still counts as measured."""
Mask = NDArray[np.bool_]


def unmeasured_mask(plan: Plan, volume: Volume, z: int, yx_box: Box) -> Mask:
    """Return which pixels of a box (y, x) lie in a hole of a slice, in an annotation, or in its margin."""
    holes = _hole_mask(volume, z, yx_box)
    if volume.annotations is None:
        return holes
    return holes | volume.annotations.mask(z, *yx_box) | common_margin_mask(plan, volume, [z], yx_box)


def _hole_mask(volume: Volume, z: int, yx_box: Box) -> Mask:
    """Return which pixels of a box (y, x) are NaN, and too far from others to be inpainted from them.

    The box may reach beyond the slice, which is mirrored there.
    """
    if volume.array.dtype.kind != "f":
        return np.zeros(shape_of(yx_box), np.bool_)
    padded = expand(yx_box, MEDIAN_RADIUS, volume.array.shape[1:])
    holes = np.isnan(volume.array[slice(z, z + 1), *padded][0])
    if holes.any():
        from emdiffuse.imaging.morphology import dilate  # which loads OpenCV

        holes = ~dilate(~holes, MEDIAN_RADIUS)
    beyond = [(0, max(side.stop - inside.stop, 0)) for side, inside in zip(yx_box, padded, strict=True)]
    return np.pad(holes, beyond, "symmetric")[relative_to(yx_box, padded)]


def common_margin_mask(plan: Plan, volume: Volume, slices: Sequence[int], yx_box: Box) -> Mask:
    """Return which pixels of a box (y, x) of the output lie in the margins of all slices."""
    steps = volume.placement.all_steps
    if plan.images or not (volume.annotations and steps and steps[-1].alignment):
        return np.zeros(shape_of(yx_box), np.bool_)
    from emdiffuse.stores.transforms import unpack_transforms  # which loads OpenCV

    transforms = unpack_transforms(steps[-1].alignment, steps[-1].shape)
    size = shape_of(volume.valid)  # a data bar is not moved, so the slice ends above it
    lines = [np.r_[side].clip(0, n - 1) for side, n in zip(yx_box, size, strict=True)]
    in_all = np.ones(shape_of(yx_box), np.bool_)
    for z in slices:
        if in_all.any():
            in_all &= _margin(transforms, size, z, *lines)
    return in_all


def _margin(
    transforms: SliceTransforms,
    size: Sequence[int],
    z: int,
    rows: NDArray[np.intp],
    columns: NDArray[np.intp],
) -> Mask:
    """Return which pixels of some rows and columns come from beyond the edges of a slice."""

    def is_outside(positions: NDArray[np.floating], axis: int) -> Mask:
        return (positions < -EDGE_TOLERANCE) | (positions > size[axis] - 1 + EDGE_TOLERANCE)

    # Find the rows and columns that may cross an edge. The affine part of the transform moves the corners of
    # the box furthest, and `slack` allows for the elastic displacements (bends).
    corners = np.array([columns[[0, -1, 0, -1]], rows[[0, 0, -1, -1]], np.ones(4)])  # (x, y, 1) by corner
    moves = (transforms.matrices[z] @ corners - corners)[1::-1]  # reordered to (y, x) by corner
    slack = 1 + 4 * abs(transforms.bends[z]).max()
    near_rows, near_columns = (
        is_outside(lines + moves[axis].min() - slack, axis)
        | is_outside(lines + moves[axis].max() + slack, axis)
        for axis, lines in enumerate((rows, columns))
    )

    # Transform only these lines.
    margin = np.zeros((len(rows), len(columns)), np.bool_)
    if near_rows.any():
        margin[near_rows] = is_outside(transforms.origins(z, rows[near_rows], columns)[0], 0)
    if near_columns.any():
        margin[:, near_columns] |= is_outside(transforms.origins(z, rows, columns[near_columns])[1], 1)
    return margin


def substitution_weights(slices: Sequence[int], masks: Sequence[Mask]) -> list[NDArray[np.generic]]:
    """Return how to fill the unmeasured pixels of each slice from the nearest slices that measured them.

    `masks` marks the unmeasured pixels (y, x) of each slice. The result has three arrays:

    * the flat indices of the pixels that some slices lack, but not all;
    * the *pattern* of each of these pixels, an integer whose bit n is set if slice n lacks the pixel;
    * the weights (target slice, source slice, pattern).

    The list is empty if there is no such pixel. Pixels that all slices lack are later copied from the input,
    so the tissue that is mirrored into them never reaches the result.
    """
    if not any(mask.any() for mask in masks):
        return []

    # Encode at each pixel which slices lack it, with one bit per slice.
    count = len(slices)
    patterns = np.ravel(sum(mask * np.uint8(2**n) for n, mask in enumerate(masks)))
    pixels = np.flatnonzero((patterns > 0) & (patterns < 2**count - 1))
    if not pixels.size:
        return []

    # For each possible pattern, give equal weights to the nearest slices that have the pixel.
    is_hidden = np.indices([2] * count).reshape(count, -1)[::-1]  # (n, pattern): bit n of the pattern
    slice_distance = np.abs(np.subtract.outer(slices, slices))
    # (target, source, pattern); a source that lacks the pixel is made further away than any other.
    distance = slice_distance[:, :, None] + is_hidden * (slice_distance.max() + 1)
    nearest = (distance == distance.min(1, keepdims=True)).astype(np.float32)
    return [pixels, patterns[pixels], nearest / nearest.sum(1, keepdims=True)]
