"""Describe a thumbnail for the search for `damage`, and tell its tissue from what surrounds it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import cv2
import numpy as np

from emdiffuse.imaging.fill import fill
from emdiffuse.imaging.morphology import Mask, coverage, dilate
from emdiffuse.imaging.warping import Image, gradient_of, smoothed

SIGMA = 1.5
"""Smoothing of the thumbnails, in their pixels."""
TEXTURE, PLAIN, NEARLY_ALL = 4.0, 0.2, 0.8
"""Scale of the texture of a thumbnail, in its pixels; the fraction of the strongest texture below which a
pixel is resin; and the fraction of tissue above which resin is not told from pale tissue."""
WIDEST_TEAR, PADDING_EDGE, RESIN_EDGE = 20, 2, 10
"""Half the width up to which a gap belongs to the specimen, and the widths of its edges, in pixels."""
SMOOTH, MIN_GROUND = 0.35, 0.02
"""A ground has at most this fraction of the usual gradient, and covers at least this fraction of a slice."""
SPARSE = np.s_[::4, ::4]
"""The pixels from which percentiles are computed."""
CORNERS = np.ix_((0, -1), (0, -1))


class Appearance(NamedTuple):
    """A slice's smoothed thumbnail, the strength of its texture, its margin and the thumbnail itself."""

    image: Image
    texture: Image
    margin: Mask
    sharp: Image


def appearance_of(thumbnail: Image) -> Appearance:
    """Describe a slice by its thumbnail."""
    margin = dilate(_outside(fill(thumbnail)), PADDING_EDGE) | _ground(thumbnail)
    if 0 < coverage(margin) < 1:
        thumbnail = np.where(margin, np.median(thumbnail[~margin]), thumbnail)
    thumbnail = _without_spikes(thumbnail)
    image = smoothed(thumbnail, SIGMA)
    texture = smoothed(np.abs(image - smoothed(image, TEXTURE / 2)), TEXTURE)
    return Appearance(image, texture, margin, thumbnail)


def _ground(thumbnail: Image) -> Mask:
    """Return a dark or bright margin that has noise, such as the bare support beside a section."""
    image = smoothed(thumbnail, SIGMA)
    gradient = cv2.blur(gradient_of(image), (5, 5))
    distance = np.abs(image - np.median(image[SPARSE]))
    plain = gradient < SMOOTH * np.median(gradient[SPARSE])
    distinct = distance > np.median(distance[SPARSE])
    ground = _outside(plain & distinct)
    margin = dilate(ground, RESIN_EDGE)
    # The outline of a section cuts off a corner of the field, unlike most debris and tears at its edge.
    return margin & (coverage(ground) >= MIN_GROUND and margin[CORNERS].any())


def _outside(empty: Mask) -> Mask:
    """Return the empty pixels around a specimen, without the holes and tears in it."""
    if not empty.any():
        return empty
    reach = 2 * WIDEST_TEAR + 1
    wide = dilate(~dilate(~np.pad(empty, reach, constant_values=True), WIDEST_TEAR), WIDEST_TEAR)
    labels = cv2.connectedComponents(wide.view(np.uint8))[1]
    return np.asarray(labels[reach:-reach, reach:-reach] == labels[0, 0])


def common_tissue(slices: Sequence[Appearance]) -> tuple[Mask, list[Mask]]:
    """Return where the neighbours of a slice both show tissue, and what is outside each of the three."""
    limit = PLAIN * np.median([np.percentile(each.texture[SPARSE], 99) for each in slices])
    resin = [each.texture <= limit for each in slices]
    content = ~np.any([each.margin for each in slices], axis=0)
    tissue = content & ~resin[0] & ~resin[2]
    if content.all() and coverage(tissue) >= NEARLY_ALL:
        return content, [each.margin for each in slices]

    # A wide fold is as plain as resin, but has another brightness than the resin of the slice before.
    before, own, _ = (each.image for each in slices)
    if tissue.any() and resin[0].any():
        resin[1] &= np.abs(own - np.median(before[resin[0]])) < 2 * before[tissue].std()
    sides = zip(slices, resin, strict=True)
    return tissue, [each.margin | dilate(_outside(plain) & ~each.margin, RESIN_EDGE) for each, plain in sides]


def _without_spikes(image: Image) -> Image:
    """Replace hot pixels and X-ray hits, which are no debris, by the median around them."""
    low, high = np.percentile(image[SPARSE], (1, 99)).tolist()
    bounded = np.clip(image, low - 100 * (high - low), high + 100 * (high - low))  # squares must not overflow
    median = cv2.medianBlur(bounded, 3)
    return np.where(np.abs(bounded - median) > high - low, median, bounded)
