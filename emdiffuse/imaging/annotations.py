"""Detect what software draws over an image: data bars, scale bars, labels and padding.

A network mistakes their sharp edges for strong signal, and leaves the adjacent tissue noisy; `mirroring`
hides them from it. Boxes are recognised as runs of equal pixels (`fill`) that end at straight edges, whereas
clipped regions (vacuum, resin, charging) have ragged or soft outlines. For text see `lettering`.

Detection works on whole slices, so all tiles of a slice agree.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, shape_of
from emdiffuse.imaging.fill import RUN, fill
from emdiffuse.imaging.lettering import JPEG_TOLERANCE, MARGIN, find_lettering
from emdiffuse.imaging.morphology import Mask, close, components, coverage, dilate

MAX_PIXELS = 2**25
"""Largest slice that is searched, in pixels; scanning microscopes write annotations into smaller ones."""
MIN_SIDE = 3
"""Smallest side of a box, in pixels."""
MIN_SOLIDITY = 0.7
"""Fraction of a box that must be flat once short gaps are closed; the rest may be dense text."""
MIN_FLAT_INSIDE, MAX_FLAT_OUTSIDE = 0.9, 0.2
"""Limits on the fraction of flat pixels just inside and just outside the sides of a box."""
MAX_COVERAGE = 0.9
"""An image with a larger flat fraction is noise-free rather than annotated."""
JPEG_BLOCK = 8
"""Side of the blocks of a JPEG."""
MIN_FLAT = 1e-3
"""Fraction of flat pixels above which boxes blurred by JPEG compression are searched for."""
BLUR_RATIO = 1.1
"""Ratio of nearly flat to exactly flat pixels that indicates such blurring."""


def find_annotations(plane: NDArray[Any]) -> Mask | None:
    """Return the mask of annotated pixels (y, x) of a slice, or None if there are none."""
    if plane.size > MAX_PIXELS or min(plane.shape) < 2 * RUN:
        return None
    if plane.dtype.kind == "f" and not np.isfinite(plane).all():
        return None
    annotated = np.zeros(plane.shape, np.bool_)
    flat, margin = fill(plane), 0
    boxes = list(_boxes(flat, 1))
    if any(np.count_nonzero(mask) > MAX_COVERAGE * plane.size for _, mask in boxes):
        return None  # little tissue on a blank canvas: as below, but without searching all of it
    if coverage(flat) >= MIN_FLAT:
        nearly_flat = _nearly_flat(plane)
        if not boxes or coverage(nearly_flat) > BLUR_RATIO * coverage(flat):
            boxes, margin = [*boxes, *_boxes(nearly_flat, JPEG_BLOCK)], MARGIN
    for box, mask in boxes:
        annotated[box] |= mask
    annotated = dilate(annotated, margin)
    for box, mask in find_lettering(plane, annotated):
        annotated[box] |= mask
    return annotated if 0 < coverage(annotated) <= MAX_COVERAGE else None


def _nearly_flat(plane: NDArray[Any]) -> Mask:
    """Return the mask of pixels in runs that differ by no more than the artefacts of a JPEG."""
    tolerance = JPEG_TOLERANCE * (float(plane.max()) - float(plane.min()))
    values, flat = plane.astype(np.float32), np.zeros(plane.shape, np.bool_)
    for height, width in ((RUN, 1), (1, RUN)):
        line = np.ones((height, width))
        # the window of a pixel begins at it, and is within the image
        runs = cv2.morphologyEx(values, cv2.MORPH_GRADIENT, line, anchor=(0, 0)) <= tolerance
        runs[runs.shape[0] - height + 1 :] = runs[:, runs.shape[1] - width + 1 :] = False
        flat |= cv2.dilate(runs.view(np.uint8), line, anchor=(width - 1, height - 1)) > 0
    return flat


def _boxes(flat: Mask, depth: int) -> Iterator[tuple[Box, Mask | np.bool_]]:
    """Yield boxes that are filled with runs of equal pixels, and padding around an image.

    `depth` is the number of lines along a side of which one must be flat.
    """
    if not flat.any():
        return
    for box, mask in components(close(flat, RUN // 2), 2 * RUN):  # text on a flat ground has runs around it
        if (frame := _frame(mask, box, flat.shape)) is not None:
            yield box, frame
        elif mask.mean() >= MIN_SOLIDITY:
            # without flat parts of the image that adjoin it
            rows, columns = (np.flatnonzero(mask.mean(axis) >= 0.5) for axis in (1, 0))
            top, left = box[0].start, box[1].start
            inner = (
                slice(top + rows[0], top + rows[-1] + 1),
                slice(left + columns[0], left + columns[-1] + 1),
            )
            if _has_straight_sides(flat, inner, depth):
                yield inner, np.True_


def _has_straight_sides(flat: Mask, box: Box, depth: int) -> bool:
    """Return whether runs of equal pixels end along straight sides, apart from the edges of the image."""
    short, long = sorted(shape_of(box))
    if long < 2 * RUN or short < (MIN_SIDE if depth == 1 else JPEG_BLOCK):
        return False
    sides = []
    for mask, along, across in ((flat, box[0], box[1]), (flat.T, box[1], box[0])):
        fractions = mask[along, across].mean(1)
        for inside, outside in ((fractions[:depth], along.start - 2), (fractions[-depth:], along.stop + 1)):
            if 0 <= outside < len(mask):
                sides.append(
                    inside.max() >= MIN_FLAT_INSIDE and mask[outside, across].mean() <= MAX_FLAT_OUTSIDE
                )
    return bool(sides) and all(sides)


def _frame(mask: Mask, box: Box, shape: tuple[int, ...]) -> Mask | None:
    """Return padding that surrounds an image on two sides or more; None if it is something else."""
    touched = [side.start == 0 or side.stop == n for side, n in zip(box, shape, strict=True)]
    if not all(touched):
        return None
    rows, columns = (mask.mean(axis) >= MIN_FLAT_INSIDE for axis in (1, 0))
    frame = rows[:, None] | columns
    agreement = (frame == mask).mean()
    return frame if agreement >= 1 - (1 - MIN_FLAT_INSIDE) ** 2 and not frame.all() else None
