"""Warp the thumbnail of a neighbouring slice onto that of a slice, as the alignment of the stack would."""

import cv2
import numpy as np

from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.slice_matching.matcher import SliceMatcher
from emdiffuse.imaging.slice_matching.patches import PATCH_SIDE, SEARCH_RADIUS, PatchGrid, PatchMatches
from emdiffuse.imaging.warping import (
    Image,
    PositionMap,
    bin_image,
    correlation,
    gaussian_blur,
    identity_map,
    is_inside,
    warp,
)

MATCH_BINNING = 2
"""Binning at which thumbnails are matched, unless they are too narrow for it."""
MIN_ANGLE_SEARCH_SIDE = 128
"""Side from which all angles are searched. That is slow, and smaller thumbnails often fail to match."""
NODE_SPACING = 8
"""Distance between the points at which a map is computed, in pixels."""
WARP_SIGMA = 1.5
"""Width over which local displacements are averaged, in patches."""
DETAIL_SIGMA = 4
"""Sigma of the Gaussian whose removal leaves the tissue of a thumbnail without its shading, in pixels."""
MIN_CORRELATION = 0.2
"""Correlation of that detail from which two thumbnails show the same tissue."""


def match_thumbnails(image: Image, other: Image, any_angle: bool = False) -> PatchMatches | None:
    """Return where the patches of a thumbnail lie in another one; None if the two do not match."""
    height, width = image.shape
    if min(height, width) < PATCH_SIDE + SEARCH_RADIUS:
        return None
    binning = MATCH_BINNING if min(height, width) >= 2 * MATCH_BINNING * PATCH_SIDE else 1
    overviews = {0: bin_image(image, binning), 1: bin_image(other, binning)}
    matcher = SliceMatcher(overviews, binning, [PatchGrid((height, width), binning)])
    matches = matcher.match(0, 1)
    if any_angle and not matches and min(height, width) >= MIN_ANGLE_SEARCH_SIDE and matcher.has_tissue(0):
        return matcher.match(0, 1, any_angle=True)
    return matches


def matched_positions(matches: PatchMatches | None, shape: tuple[int, ...]) -> PositionMap:
    """Return where each pixel of a thumbnail lies in the other (2, y, x); without matches, it stays."""
    pixels = identity_map(shape)
    if matches is None:
        return pixels
    # Matches use positions relative to the centre of the image.
    y, x = (np.arange(side, dtype=np.float32) - (side - 1) / 2 for side in shape)
    nodes = np.dstack(
        np.meshgrid(y[NODE_SPACING // 2 :: NODE_SPACING], x[NODE_SPACING // 2 :: NODE_SPACING], indexing="ij")
    )
    # The local displacements are interpolated from the nodes, and the linear part is added exactly.
    shifts = cv2.split(matches.local_displacements(nodes, WARP_SIGMA) + np.float32(matches.shift))
    strain = (matches.linear - np.eye(2)).tolist()
    # Add the displacement to the y coordinates of `pixels`, and then to the x coordinates, in place.
    for coordinates, shift, (per_y, per_x) in zip(pixels, shifts, strain, strict=True):
        coordinates += per_y * y[:, None] + per_x * x
        coordinates += cv2.resize(shift, shape[::-1])
    return pixels


def brightness_change(image: Image, other: Image) -> float | None:
    """Return how much brighter the same tissue is in another thumbnail; None if they show other tissue."""
    matches = match_thumbnails(image, other, any_angle=True)
    positions = matched_positions(matches, image.shape)
    warped = warp(other, positions)
    is_padding = fill_mask(image) | (warp(fill_mask(other).astype(np.float32), positions, cubic=False) > 0)
    overlap = is_inside(positions, image.shape) & ~is_padding
    if not overlap.any():
        return None
    if matches is None:  # small thumbnails cannot be matched, but may fit as they are
        detail, warped_detail = (each - gaussian_blur(each, DETAIL_SIGMA) for each in (image, warped))
        if correlation(detail, warped_detail, overlap) < MIN_CORRELATION:
            return None
    return float(np.median((warped - image)[overlap]))
