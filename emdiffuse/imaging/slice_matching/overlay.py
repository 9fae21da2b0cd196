"""Lay the thumbnail of a neighbouring slice on that of a slice, as the alignment of the stack would."""

from __future__ import annotations

import cv2
import numpy as np

from emdiffuse.imaging.slice_matching.matcher import Matcher
from emdiffuse.imaging.slice_matching.patches import RADIUS, SIDE, Matches, PatchGrid
from emdiffuse.imaging.warping import Image, Map, binned, identity, inside, warp

BINNING = 2
"""Binning at which thumbnails are matched, unless they are too narrow for it."""
SEARCHED_SIDE = 128
"""Side from which all angles are searched. That is slow, and smaller thumbnails often fail to match."""
NODES, WARP_SIGMA = 8, 1.5
"""Distance in pixels at which a map is computed, and the width in patches over which warps are averaged."""


def match_thumbnails(image: Image, other: Image, any_angle: bool = False) -> Matches | None:
    """Return where the patches of a thumbnail lie in another one; None if the two do not match."""
    height, width = image.shape
    if min(height, width) < SIDE + RADIUS:
        return None
    binning = BINNING if min(height, width) >= 2 * BINNING * SIDE else 1
    overviews = {0: binned(image, binning), 1: binned(other, binning)}
    matcher = Matcher(overviews, binning, [PatchGrid((height, width), binning)])
    matches = matcher.match(0, 1)
    if any_angle and not matches and min(height, width) >= SEARCHED_SIDE and matcher.has_tissue(0):
        return matcher.match(0, 1, any_angle=True)
    return matches


def positions_of(matches: Matches | None, shape: tuple[int, ...]) -> Map:
    """Return where each pixel of a thumbnail lies in the other one; without matches, in the same place."""
    pixels = identity(shape)
    if matches is None:
        return pixels
    y, x = (np.arange(side, dtype=np.float32) - (side - 1) / 2 for side in shape)
    nodes = np.dstack(np.meshgrid(y[NODES // 2 :: NODES], x[NODES // 2 :: NODES], indexing="ij"))
    shifts = cv2.split(matches.warps(nodes, WARP_SIGMA) + np.float32(matches.shift))
    strain = (matches.linear - np.eye(2)).tolist()
    for along_axis, shift, (per_y, per_x) in zip(pixels, shifts, strain, strict=True):
        along_axis += per_y * y[:, None] + per_x * x
        along_axis += cv2.resize(shift, shape[::-1])
    return pixels


def common_change(image: Image, other: Image) -> float:
    """Return how much brighter another thumbnail is, in what both show."""
    positions = positions_of(match_thumbnails(image, other), image.shape)
    return float(np.mean(warp(other, positions) - image, where=inside(positions, image.shape)))
