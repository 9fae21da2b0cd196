"""Refine the common shift of two small slices by their finest detail.

A small field has too few patches for the motion of its tissue to cancel. But a membrane that is cut
obliquely, and so moves from slice to slice, looks broad, whereas an upright one is sharp and stays. In
aligned medulla, the finest detail wanders about a third less than the patches do.
"""

from __future__ import annotations

from math import ceil

import cv2
import numpy as np

from emdiffuse.imaging.warping import Image, about_centre, smoothed
from emdiffuse.registration.stacks.patches import RADIUS, Matches, Values, summits, texture_of

BAND = (0.6, 1.2)
"""Scales of the detail within a texture, in pixels. Finer ones were better only without noise."""
STRONGEST = 0.2
"""About the standard deviation of the detail. Without this limit, a sharp outline outweighs the tissue."""
REACH = 3.0
"""Most standard errors by which the shift changes, so that a camera's fixed pattern cannot capture it."""
CHANCE = 9.0
"""Correlation, times the root of the number of pixels, that unrelated detail stays below."""


def detail_of(image: Image) -> Image:
    """Return the finest detail of an image."""
    smooth = smoothed(texture_of(image), BAND[0])
    return (smooth - smoothed(smooth, BAND[1])).clip(-STRONGEST, STRONGEST)


def refinement(first: Image, second: Image, matches: Matches) -> Values:
    """Return what the detail of two slices adds to the shift (y, x) of their matches."""
    centre = matches.spread.centre
    reach = REACH * matches.spread.error
    patch = first[RADIUS:-RADIUS, RADIUS:-RADIUS]
    is_far = np.abs(np.mgrid[-RADIUS : RADIUS + 1, -RADIUS : RADIUS + 1]).max(0) > ceil(reach) + 1
    found = []
    # The linear map of the patches may be the tissue's, which upright membranes do not follow.
    for linear in (np.eye(2), matches.linear):
        shift = matches.affine(centre) - linear @ centre
        matrix = about_centre(first.shape, linear[::-1, ::-1], np.rint(shift[::-1]))[:2]
        moved = cv2.warpAffine(
            second, matrix, first.shape[::-1], flags=cv2.INTER_CUBIC | cv2.WARP_INVERSE_MAP
        )
        surface = np.asarray(cv2.matchTemplate(moved, patch, cv2.TM_CCORR), np.float32)
        surface[is_far] = 0
        (offset,), (height,) = summits(surface[None] / (cv2.norm(patch) * cv2.norm(second) + 1e-9))
        found.append((height, linear @ offset + np.rint(shift) - shift))
    height, change = max(found, key=lambda each: each[0])
    trust = np.clip(height * np.sqrt(patch.size) / CHANCE - 1, 0, 1)
    return np.asarray(trust * change.clip(-reach, reach))
