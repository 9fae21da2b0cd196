"""Find damage that affects only one slice of a stack: folds, debris and tears.

A region is damaged if it is much darker or brighter than both neighbouring slices, and either lies beyond the
intensities of all their tissue or forms a long, straight band. An organelle that appears in only one slice
does neither. A wide region that keeps the detail of the tissue, such as a brighter tile, is intact.
Differences are measured in units of the tissue's contrast.

Only what lies within the specimen in all three slices is compared: its outline may move from slice to slice,
against padding or against resin.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache
from typing import Any, NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import Box, expand
from emdiffuse.imaging.fill import fill
from emdiffuse.imaging.morphology import Mask, coverage, dilate
from emdiffuse.imaging.noise import TINY
from emdiffuse.imaging.phase_correlation import integer_peak, phase_correlation, spectrum_of
from emdiffuse.imaging.warping import Image, correlation, identity, inside, normalised, smoothed

SIGMA, MOTION = 1.5, 2
"""Smoothing of the thumbnails, and the distance that tissue may move between slices, in their pixels."""
TISSUE = (0.5, 99.5)
"""Percentiles between which the intensities of a slice's tissue lie."""
CORE, OUTLINE = 1.5, 1.0
"""Difference from both neighbours in the core of a damaged region, and at its outline."""
MIN_EVIDENCE = 100.0
"""Smallest sum, over the pixels of a core, of their distance from the range of the tissue."""
LINE, SHORT_LINE, ANGLES = 65, 45, 24
"""Length of the lines along which bands are looked for, in every second pixel; their length in fields that
are hardly larger than that; and their number."""
BAND, SATURATION = 1.9, 2.5
"""Mean difference along a band, and the limit for each pixel, as multiples of the usual difference."""
EDGE_MOTION, NEW_LINE = 8, 0.5
"""Pixels by which a straight edge may jitter, and the difference by which a band must exceed it."""
USUAL = (0.3, 0.85)
"""Limits of the usual difference between slices; above the upper one, they have nothing in common."""
MAX_CONTRAST_RATIO = 2.0
"""Slices whose contrasts differ more, as where a specimen begins, are not compared."""
MAX_AREA = 0.4
"""A larger fraction of a slice is not local damage."""
MARGIN = 1
"""Pixels of the thumbnail by which a damaged region is widened."""
MIN_SIDE = 48
"""Smaller images are not examined."""
MIN_IMPROVEMENT = 0.1
"""Gain in correlation for which a neighbouring slice is shifted."""
TILE_RADIUS = 12
"""Half the width from which a region may be a stitched tile, rather than a fold, in pixels."""
SAME_DETAIL, AGREEMENT = (0.6, 2.0), 0.5
"""Limits of the strength of intact detail, and its least agreement with the neighbours, relative to usual."""
TEXTURE, PLAIN, NEARLY_ALL = 4.0, 0.2, 0.8
"""Scale of the texture of a thumbnail, in its pixels; the fraction of the strongest texture below which a
pixel is resin; and the fraction of tissue above which resin is not told from pale tissue."""
WIDEST_TEAR, PADDING_EDGE, RESIN_EDGE = 20, 2, 10
"""Half the width up to which a gap belongs to the specimen, and the widths of its edges, in pixels."""
SMOOTH, MIN_GROUND = 0.35, 0.02
"""A ground has at most this fraction of the usual gradient, and covers at least this fraction of a slice."""
Shift = NDArray[np.int64]


class Appearance(NamedTuple):
    """A slice's smoothed thumbnail, the strength of its texture, its margin and the thumbnail itself."""

    image: Image
    texture: Image
    margin: Mask
    sharp: Image


class Scaled(NamedTuple):
    """A smoothed thumbnail less the `median` of its tissue and divided by its `contrast`, and its range."""

    image: Image
    median: float
    contrast: float
    low: float
    high: float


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
    gradient = cv2.blur(cv2.morphologyEx(image, cv2.MORPH_GRADIENT, np.ones((3, 3))), (5, 5))
    distance = np.abs(image - np.median(image[::2, ::2]))
    plain = gradient < SMOOTH * np.median(gradient[::2, ::2])
    distinct = distance > np.median(distance[::2, ::2])
    ground = _outside(plain & distinct)
    return dilate(ground, RESIN_EDGE) if coverage(ground) >= MIN_GROUND else np.zeros_like(ground)


def _outside(empty: Mask) -> Mask:
    """Return the empty pixels around a specimen, without the holes and tears in it."""
    if not empty.any():
        return empty
    reach = 2 * WIDEST_TEAR + 1
    wide = dilate(~dilate(~np.pad(empty, reach, constant_values=True), WIDEST_TEAR), WIDEST_TEAR)
    labels = cv2.connectedComponents(wide.view(np.uint8))[1]
    return np.asarray(labels[reach:-reach, reach:-reach] == labels[0, 0])


def _tissue(slices: Sequence[Appearance]) -> tuple[Mask, list[Mask]]:
    """Return where the neighbours of a slice both show tissue, and what is outside each of the three."""
    limit = PLAIN * np.median([np.percentile(each.texture[::2, ::2], 99) for each in slices])
    resin = [each.texture <= limit for each in slices]
    content = ~np.any([each.margin for each in slices], axis=0)
    tissue = content & ~resin[0] & ~resin[2]
    if content.all() and coverage(tissue) >= NEARLY_ALL:
        return content, [each.margin for each in slices]
    sides = zip(slices, resin, strict=True)
    return tissue, [each.margin | dilate(_outside(plain) & ~each.margin, RESIN_EDGE) for each, plain in sides]


def _scaled(image: Image, tissue: Mask, outside: Mask) -> Scaled:
    """Scale a smoothed thumbnail by its `tissue`, and set what is `outside` the specimen to 0."""
    values = image[::2, ::2][tissue[::2, ::2]]
    low, first, median, third, high = np.percentile(values, (TISSUE[0], 25, 50, 75, TISSUE[1]))
    contrast = float(third - first) / 1.35 or np.inf
    low, high = ((end - median) / contrast for end in (low, high))
    scaled = np.where(outside, 0, (image - median) / contrast).astype(np.float32)
    return Scaled(scaled, median, contrast, low, high)


def _without_spikes(image: Image) -> Image:
    """Replace hot pixels and X-ray hits, which are no debris, by the median around them."""
    low, high = np.percentile(image[::2, ::2], (1, 99)).tolist()
    bounded = np.clip(image, low - 100 * (high - low), high + 100 * (high - low))  # squares must not overflow
    median = cv2.medianBlur(bounded, 3)
    return np.where(np.abs(bounded - median) > high - low, median, bounded)


def damaged_region(slices: Sequence[Appearance], core: Box = ()) -> Mask | None:
    """Return the mask of what is damaged in the thumbnail of the second of three slices; None if intact.

    Only regions that reach the `core` count, since too little is seen of the others.
    """
    tissue, outside = _tissue(slices)
    if min(tissue.shape) < MIN_SIDE or tissue.sum() < MIN_SIDE**2:
        return None
    before, current, after = (_scaled(s.image, tissue, o) for s, o in zip(slices, outside, strict=True))
    image = current.image
    contrasts = (before.contrast, current.contrast, after.contrast)
    if not max(contrasts) < MAX_CONTRAST_RATIO * min(contrasts):
        return None
    shifts = [matching_shift(image, other.image) for other in (before, after)]
    first, second = shifted(before.image, shifts[0]), shifted(after.image, shifts[1])
    compared = ~(shifted(outside[0], shifts[0]) | outside[1] | shifted(outside[2], shifts[1]))
    differences = np.abs(image - (first + second) / 2)[::2, ::2][(tissue & compared)[::2, ::2]]
    usual = float(np.quantile(differences, 0.6)) if differences.size else np.inf
    if usual > USUAL[1]:
        return None
    # a change of the specimen's area upsets the normalisation, so the measured intensities must differ too
    measured = [
        (other * side.contrast + np.float32(side.median - current.median)) / current.contrast
        for other, side in ((first, before), (second, after))
    ]
    darkest, brightest = (extreme([first, second, *measured], axis=0) for extreme in (np.min, np.max))
    excess = (image - np.clip(image, darkest, brightest)) * compared
    covered = [inside(identity(image.shape) + shift[:, None, None], image.shape) for shift in shifts]
    unit = max(usual, USUAL[0])
    neighbours = [np.asarray(other / unit, np.float32) for other in (first, second, *measured)]
    bands = _bands(excess * np.all(covered, axis=0) / unit, image / unit, neighbours)  # a margin is no band
    suspects = _pieces(bands)
    seen = compared & (covered[0] | covered[1])
    for sign, limit in ((1, max(before.high, after.high)), (-1, -min(before.low, after.low))):
        nearby = cv2.dilate(np.maximum(sign * darkest, sign * brightest), np.ones((2 * MOTION + 1,) * 2))
        evidence = np.maximum(sign * image - limit, 0) * (sign * image - nearby > CORE) * seen
        if evidence.sum() >= MIN_EVIDENCE:
            _, labels = cv2.connectedComponents((sign * excess > OUTLINE).view(np.uint8))
            suspects += _pieces((np.bincount(labels.ravel(), evidence.ravel()) >= MIN_EVIDENCE)[labels])
    suspects = [region for region in suspects if region[core].any()]
    if not suspects:
        return None
    around = [shifted(other.sharp, shift) for other, shift in zip(slices[::2], shifts, strict=True)]
    damaged = _without_tiles(suspects, slices[1].sharp, around, tissue & compared)
    damaged &= ~outside[1]
    return dilate(damaged, MARGIN) if 0 < damaged.sum() <= MAX_AREA * compared.sum() else None


def _pieces(mask: Mask) -> list[Mask]:
    count, labels = cv2.connectedComponents(mask.view(np.uint8))
    return [labels == label for label in range(1, count)]


def _without_tiles(suspects: Sequence[Mask], image: Image, around: Sequence[Image], tissue: Mask) -> Mask:
    """Return the union of some regions, without those in which intact tissue only has another brightness."""
    # Unlike a Gaussian, a median leaves no trace of a tile's edge in the detail.
    own, first, second = (each - cv2.medianBlur(each, 5) for each in (image, *around))
    expected = (np.abs(first) + np.abs(second)) / 2
    usual = np.mean((np.sign(own) * np.sign(first + second))[tissue])
    offset = image - (around[0] + around[1]) / 2

    def strength(where: Mask) -> float:
        return float(np.abs(own[where]).mean()) / (float(expected[where].mean()) + TINY)

    least, most = np.multiply(SAME_DETAIL, strength(tissue))
    damaged = np.zeros_like(tissue)
    for region in suspects:
        shown = region & tissue
        continues = not shown.any() or _local_agreement(shown, own, [first, second]) >= AGREEMENT * usual
        if not (continues and least < strength(region) < most and _lies_in_wide_area(region, offset)):
            damaged |= region
    return damaged


def _local_agreement(region: Mask, detail: Image, neighbours: Sequence[Image]) -> float:
    """Return how well the sign of a region's detail agrees with that of the neighbouring slices.

    These are matched around the region, because no single shift fits the whole of a compressed section.
    """
    bounds = tuple(slice(lines.min(), lines.max() + 1) for lines in region.nonzero())
    box = expand(bounds, MIN_SIDE // 2, region.shape)
    first, second = (shifted(other[box], matching_shift(detail[box], other[box])) for other in neighbours)
    agrees = np.sign(detail[box]) * np.sign(first + second)
    return float(agrees[region[box]].mean())


def _lies_in_wide_area(region: Mask, offset: NDArray[Any]) -> bool:
    """Return whether the offset of a region extends over a tile, which may continue beyond the image."""
    level = np.median(offset[region])
    side = 2 * TILE_RADIUS + 1
    extended = np.pad(offset, side, "edge")
    is_offset = np.sign(level) * smoothed(extended, TEXTURE) > abs(level) / 2
    is_inside = cv2.blur(is_offset.astype(np.float32), (side, side)) > NEARLY_ALL
    return bool(dilate(is_inside, TILE_RADIUS)[side:-side, side:-side][region].mean() > 0.5)


def _bands(excess: Image, image: Image, neighbours: Sequence[Image]) -> Mask:
    """Return the long straight lines along which a slice differs from both neighbours in the same sense."""
    clipped = np.clip(excess[::2, ::2], -SATURATION, SATURATION)
    if np.abs(clipped).max() <= BAND:
        return np.zeros(excess.shape, np.bool_)
    bands = np.zeros(clipped.shape, np.uint8)
    for line in _lines(LINE if min(clipped.shape) > 1.25 * LINE else SHORT_LINE):
        centres = np.abs(cv2.filter2D(clipped, -1, line, borderType=cv2.BORDER_CONSTANT)) > BAND
        if centres.any():
            centres &= _is_new_line(line, image, neighbours)
            bands[cv2.dilate(centres.view(np.uint8), (line > 0).view(np.uint8)) > 0] = 1
    return np.asarray(cv2.resize(bands, excess.shape[::-1], interpolation=cv2.INTER_NEAREST) > 0)


def _is_new_line(line: Image, image: Image, neighbours: Sequence[Image]) -> Mask:
    """Return where no neighbour has a line of the same brightness nearby, in every second pixel.

    A straight edge that all slices show, such as that of a platinum cap, seems to be a band when it jitters.
    """
    own, *others = (cv2.filter2D(each[::2, ::2], -1, line) for each in (image, *neighbours))
    nearby = np.ones((EDGE_MOTION + 1, EDGE_MOTION + 1))
    darkest = cv2.erode(np.min(others, axis=0), nearby)
    brightest = cv2.dilate(np.max(others, axis=0), nearby)
    return np.asarray((own < darkest - NEW_LINE) | (own > brightest + NEW_LINE))


@cache
def _lines(length: int) -> Image:
    """Return kernels (angle, y, x) that average along a line."""
    kernels = np.zeros((ANGLES, length, length), np.float32)
    steps = np.arange(length) - length // 2
    for kernel, angle in zip(kernels, np.arange(ANGLES) * np.pi / ANGLES, strict=True):
        rows, columns = np.rint(length // 2 + np.outer((np.sin(angle), np.cos(angle)), steps)).astype(int)
        np.add.at(kernel, (rows, columns), 1 / length)
    return kernels


def matching_shift(image: Image, other: Image) -> Shift:
    """Return the shift (y, x) of a neighbouring slice; 0 unless it clearly improves the match."""
    fixed, moving = (normalised(part) for part in (image, other))
    shift = integer_peak(phase_correlation(spectrum_of(fixed, taper=0.5), spectrum_of(moving, taper=0.5)))
    unmoved, moved = (correlation(fixed, part) for part in (moving, shifted(moving, shift)))
    return shift if moved > unmoved + MIN_IMPROVEMENT else 0 * shift


def shifted(image: NDArray[Any], shift: Shift) -> NDArray[Any]:
    """Sample an image at a shift (y, x) from each pixel, repeating its edges."""
    if not shift.any():
        return image
    return image[
        np.ix_(*(np.clip(np.arange(n) + d, 0, n - 1) for n, d in zip(image.shape, shift, strict=True)))
    ]
