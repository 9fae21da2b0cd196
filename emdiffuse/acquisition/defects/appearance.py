"""Prepare the thumbnail of a slice for the search for damage, and separate tissue from background.

Background is *padding* (a constant value where there are no data), *resin* (the featureless embedding
medium), or the bare support beside a section.
"""

from collections.abc import Sequence
from typing import NamedTuple

import cv2
import numpy as np

from emdiffuse.imaging.fill import fill_mask
from emdiffuse.imaging.morphology import Mask, covered_fraction, dilate
from emdiffuse.imaging.warping import Image, gaussian_blur, morphological_gradient

SMOOTHING_SIGMA = 1.5
"""Smoothing of the thumbnails, in their pixels."""
TEXTURE_SIGMA = 4.0
"""Scale of the texture of a thumbnail, in its pixels."""
MAX_RESIN_TEXTURE = 0.2
"""Fraction of the strongest texture below which a pixel is resin."""
FULL_TISSUE_FRACTION = 0.8
"""Fraction of tissue above which resin is not distinguished from pale tissue."""
MAX_TEAR_RADIUS = 20
"""Half the width of the widest empty gap that is taken for a tear rather than for background, in pixels."""
PADDING_EDGE_WIDTH = 2
"""Distance by which padding is widened to cover its edge, in pixels."""
RESIN_EDGE_WIDTH = 10
"""Distance by which resin or bare support is widened to cover its edge, in pixels."""
MAX_BACKGROUND_GRADIENT = 0.35
"""Largest gradient of the background beside a section, as a fraction of the median gradient."""
MIN_BACKGROUND_FRACTION = 0.02
"""Smallest fraction of a slice that such a background covers."""
SUBSAMPLE = np.s_[::4, ::4]
"""The pixels from which percentiles are computed."""
CORNERS = np.ix_((0, -1), (0, -1))


class SliceAppearance(NamedTuple):
    """The views of a slice's thumbnail in which damage is searched for, all of shape (y, x).

    * image: the smoothed thumbnail.
    * texture: the local strength of its texture.
    * margin: the padding and the background around the specimen.
    * sharp: the thumbnail without smoothing.
    """

    image: Image
    texture: Image
    margin: Mask
    sharp: Image


def appearance_of(thumbnail: Image) -> SliceAppearance:
    """Describe a slice by its thumbnail."""
    padding = dilate(_outside_specimen(fill_mask(thumbnail)), PADDING_EDGE_WIDTH)
    margin = padding | _noisy_background(thumbnail)
    if 0 < covered_fraction(margin) < 1:
        thumbnail = np.where(margin, np.median(thumbnail[~margin]), thumbnail)
    thumbnail = _without_spikes(thumbnail)
    image = gaussian_blur(thumbnail, SMOOTHING_SIGMA)
    texture = gaussian_blur(np.abs(image - gaussian_blur(image, TEXTURE_SIGMA / 2)), TEXTURE_SIGMA)
    return SliceAppearance(image, texture, margin, thumbnail)


def _noisy_background(thumbnail: Image) -> Mask:
    """Return a dark or bright margin that has noise, such as the bare support beside a section."""
    image = gaussian_blur(thumbnail, SMOOTHING_SIGMA)
    gradient = cv2.blur(morphological_gradient(image), (5, 5))
    distance = np.abs(image - np.median(image[SUBSAMPLE]))
    is_smooth = gradient < MAX_BACKGROUND_GRADIENT * np.median(gradient[SUBSAMPLE])
    is_distinct = distance > np.median(distance[SUBSAMPLE])
    background = _outside_specimen(is_smooth & is_distinct)
    margin = dilate(background, RESIN_EDGE_WIDTH)
    # The outline of a section cuts off a corner of the field, unlike most debris and tears at its edge.
    is_background = covered_fraction(background) >= MIN_BACKGROUND_FRACTION and margin[CORNERS].any()
    return margin & is_background


def _outside_specimen(empty: Mask) -> Mask:
    """Return the empty pixels around a specimen, without the holes and tears in it."""
    if not empty.any():
        return empty
    padding = 2 * MAX_TEAR_RADIUS + 1
    framed = np.pad(empty, padding, constant_values=True)
    # A morphological opening removes narrow gaps. Of the rest, keep what is connected to the added frame.
    eroded = ~dilate(~framed, MAX_TEAR_RADIUS)
    opened = dilate(eroded, MAX_TEAR_RADIUS)
    _, labels = cv2.connectedComponents(opened.view(np.uint8))
    return np.asarray(labels[padding:-padding, padding:-padding] == labels[0, 0])


def common_tissue(slices: Sequence[SliceAppearance]) -> tuple[Mask, list[Mask]]:
    """Return where both neighbours of a slice show tissue, and what lies outside each slice's specimen.

    The three `slices` are one neighbour, the slice itself and the other neighbour.
    """
    limit = MAX_RESIN_TEXTURE * np.median([np.percentile(view.texture[SUBSAMPLE], 99) for view in slices])
    resin = [view.texture <= limit for view in slices]
    content = ~np.any([view.margin for view in slices], axis=0)
    tissue = content & ~resin[0] & ~resin[2]
    if content.all() and covered_fraction(tissue) >= FULL_TISSUE_FRACTION:
        return content, [view.margin for view in slices]

    # A wide fold has as little texture as resin. So in the middle slice, a pixel counts as resin only if its
    # brightness is close to that of the resin in the slice before.
    before, current, _ = (view.image for view in slices)
    if tissue.any() and resin[0].any():
        resin[1] &= np.abs(current - np.median(before[resin[0]])) < 2 * before[tissue].std()
    sides = zip(slices, resin, strict=True)
    return tissue, [
        view.margin | dilate(_outside_specimen(plain) & ~view.margin, RESIN_EDGE_WIDTH)
        for view, plain in sides
    ]


def _without_spikes(image: Image) -> Image:
    """Replace hot pixels and X-ray hits, which must not be taken for debris, by the local median."""
    low, high = np.percentile(image[SUBSAMPLE], (1, 99)).tolist()
    bounded = np.clip(image, low - 100 * (high - low), high + 100 * (high - low))  # squares must not overflow
    median = cv2.medianBlur(bounded, 3)
    return np.where(np.abs(bounded - median) > high - low, median, bounded)
