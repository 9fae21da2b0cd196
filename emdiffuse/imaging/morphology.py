"""Morphological operations on masks (y, x).

They use OpenCV, because SciPy takes ten times as long, both to import and to process large slices.
"""

from collections.abc import Iterator

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box

Mask = NDArray[np.bool_]


def covered_fraction(mask: Mask) -> float:
    """Return the fraction of pixels that are set."""
    return int(np.count_nonzero(mask)) / mask.size


def dilate(mask: Mask, margin: int) -> Mask:
    """Return a mask grown by `margin` pixels."""
    return cv2.dilate(mask.view(np.uint8), np.ones((2 * margin + 1,) * 2)).view(np.bool_) if margin else mask


def binary_closing(mask: Mask, margin: int) -> Mask:
    """Return a mask without gaps of up to twice `margin` pixels; its edges are extended outwards."""
    padded = np.pad(mask, margin, mode="edge")
    closed = ~dilate(~dilate(padded, margin), margin)
    return closed[margin:-margin, margin:-margin]


def remove_specks(mask: Mask) -> Mask:
    """Return the pixels of a mask that belong to a square of 2 x 2."""
    square = np.ones((2, 2))
    corners = cv2.erode(mask.view(np.uint8), square, anchor=(0, 0), borderValue=0)
    return cv2.dilate(corners, square, anchor=(1, 1)).view(np.bool_)


def widest_stroke(mask: Mask) -> float:
    """Return the diameter of the largest disc in a mask, once gaps of two pixels are closed."""
    closed = binary_closing(np.pad(mask, 1), 1).view(np.uint8)
    return 2 * float(cv2.distanceTransform(closed, cv2.DIST_L2, cv2.DIST_MASK_PRECISE).max()) - 1


def connected_components(mask: Mask, min_size: int) -> Iterator[tuple[Box, Mask]]:
    """Yield the bounding box and the mask of each 8-connected component that is large enough.

    Its height or its width must be at least `min_size`. Tracing outlines is much faster than labelling every
    pixel, as masks are nearly empty.
    """
    for outline in cv2.findContours(mask.view(np.uint8), cv2.RETR_LIST, cv2.CHAIN_APPROX_SIMPLE)[0]:
        left, top, width, height = cv2.boundingRect(outline)
        if max(height, width) >= min_size and cv2.contourArea(outline, oriented=True) <= 0:  # not a hole
            box = (slice(top, top + height), slice(left, left + width))
            # The box may contain parts of other components; keep the one on which the outline starts.
            labels = cv2.connectedComponents(mask[box].view(np.uint8))[1]
            x, y = outline[0, 0]
            yield box, labels == labels[y - top, x - left]
