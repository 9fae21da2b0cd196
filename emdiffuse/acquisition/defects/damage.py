"""Find damage that affects only one slice of a stack: folds, tears and debris.

Both neighbours are laid on the slice, by the patches that also align a stack. Damage is of three kinds:

* An *unmatched* region matches neither neighbour, although these match each other there. A fold or a
  tear draws the tissue aside. Intact tissue is more like each neighbour than these are like each other.
* A *covered* region is darker or brighter than both neighbours and than nearly all of their tissue,
  and is large or lacks detail. This finds what is too narrow for a correlation. An organelle that appears in
  only one slice is smaller and has detail, and a brighter tile still matches.
* A *void* has no detail at all, and another brightness than the neighbours. This finds a tear or a dark fold
  even in tissue that has the same extremes, or that is too unlike its neighbours to be matched.

The first and the last slice are compared with the next two. These lie closer to each other than to that
slice, so more evidence is needed.

Intensities are in units of the tissue's contrast, and lengths in pixels of a thumbnail. Only what lies within
the specimen in all three slices is compared.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import cv2
import numpy as np

from emdiffuse.acquisition.defects.appearance import Appearance, common_tissue
from emdiffuse.core.boxes import Box
from emdiffuse.imaging.morphology import Mask, close, dilate
from emdiffuse.imaging.noise import TINY
from emdiffuse.imaging.slice_matching.overlay import match_thumbnails, positions_of
from emdiffuse.imaging.slice_matching.patches import Matches, significance_of
from emdiffuse.imaging.warping import Image, binned, correlation, gradient_of, inside, smoothed, warp

MIN_SIDE = 48
"""Smaller images are not examined."""
BROAD, STRONGEST = 9, 1.0
"""Width of the shading that is removed from a texture, and its limit, so that no edge dominates a match."""
SAMPLE = 4
"""Distance between the pixels from which percentiles and windows are computed."""
WINDOW = 7.0
"""Sigma of the window, times the usual match."""
USUAL = (0.25, 0.7)
"""Limits of the usual match. A weaker one is not judged."""
RESIN_POWER = 0.02
"""Fraction of the mean power of a texture below which a window has no tissue, and counts as matched."""
UNMATCHED, MATCHED = 0.25, 0.55
"""Fractions of the usual match in the core of an unmatched region, and at its outline."""
MIN_AREA = 8000
"""Smallest unmatched region. In smaller ones, intact tissue fails to match by chance."""
MIN_LEAD, BESIDE_COVER = 20.0, 4.0
"""Lead of the neighbours' correlation over that of the slice, times the root of the area, that confirms an
unmatched region; and that which does so beside a covered one."""
EXTREME = 95
"""Percentile of the tissue's intensities beyond which a region may be covered."""
MOTION = 1
"""Distance that tissue may move between slices."""
OUTLINE, FAINT = 1.0, 0.4
"""Difference from the neighbours at the outline of a covered region, and within one that is extreme."""
MIN_EVIDENCE, LEAST_DETAIL = 800.0, 0.15
"""Smallest sum of a covered region's differences, divided by its relative detail; the floor of that detail.
Organelles reach 600."""
SPECK = 1000
"""Area in unbinned pixels below which a region needs twice the evidence, as real sections have specks."""
FLAT, MIN_VOID = 0.4, 400.0
"""Fraction of the usual gradient below which a pixel is flat, and the smallest sum of a void's differences
beyond `OUTLINE`. Intact tissue reaches 280."""
FLAT_SIGMA = 2.0
"""Smoothing of that gradient."""
AT_END = 4.0
"""Factor on the evidence for an unmatched or covered region in the first or the last slice."""
OFFSET_SIGMA = 3.0
"""Smoothing of the difference from the neighbours, by which a region with texture holds together."""
TILE_RADIUS = 10
"""Half the width from which an area may be a stitched tile of another brightness."""
MARGIN, CRACK = 1, 3
"""Distance by which a damaged region is widened, and half the width of the gaps in it that are closed."""


class Layer(NamedTuple):
    """The smoothed `image` of a slice and its `texture`, and where it is `shown`.

    The image is the measured one less the `median` of its tissue, and divided by its `contrast`.
    """

    image: Image
    texture: Image
    shown: Mask
    median: float
    contrast: float

    @classmethod
    def of(cls, image: Image, tissue: Mask, outside: Mask) -> Layer:
        """Scale a smoothed thumbnail by its `tissue`, and set what is `outside` the specimen to 0."""
        first, median, third = np.percentile(_sample(image, tissue), (25, 50, 75)).tolist()
        contrast = (third - first) / 1.35 or np.inf
        scaled = np.where(outside, 0, (image - median) / contrast).astype(np.float32)
        texture = scaled - cv2.blur(scaled, (2 * BROAD + 1,) * 2)
        return cls(scaled, texture.clip(-STRONGEST, STRONGEST), ~outside, median, contrast)

    def moved(self, matches: Matches | None) -> Layer:
        """Lay it on the slice whose `matches` in it are given."""
        positions = positions_of(matches, self.image.shape)
        maps = (self.image, self.texture, (~self.shown).astype(np.float32))
        image, texture, hidden = (warp(each, positions, cubic=False) for each in maps)
        shown = inside(positions, image.shape) & (hidden == 0)
        return self._replace(image=image, texture=texture, shown=shown)

    def as_measured(self, other: Layer) -> Image:
        """Return its image on the scale of another slice."""
        return (self.image * self.contrast + self.median - other.median) / other.contrast


def damaged_region(slices: Sequence[Appearance], binning: int, core: Box = (), index: int = 1) -> Mask | None:
    """Return the mask of what is damaged in the thumbnail of one of three slices; None if it is intact.

    In a block of a wide slice, only regions that reach the `core` count: too little is seen of the others.
    """
    slices = slices[index - 1], slices[index], slices[index - 2]
    tissue, outside = common_tissue(slices)
    if min(tissue.shape) < MIN_SIDE or tissue[::SAMPLE, ::SAMPLE].sum() < (MIN_SIDE / SAMPLE) ** 2:
        return None

    # The slices are scaled without the flat regions, so that a large void does not upset the comparison.
    gradient = smoothed(gradient_of(slices[1].sharp), FLAT_SIGMA)
    flat = gradient < FLAT * np.percentile(_sample(gradient, tissue), 60)
    layers = [Layer.of(each.image, tissue & ~flat, out) for each, out in zip(slices, outside, strict=True)]
    own = layers[1]

    # The neighbour with the firmer match shows where the slice may be damaged.
    matches = {n: match_thumbnails(slices[1].sharp, slices[n].sharp, any_angle=not core) for n in (0, 2)}
    weaker, firmer = sorted(matches, key=lambda n: significance_of(matches[n]))
    first = layers[firmer].moved(matches[firmer])
    suspects = list(_unmatched(own, first, tissue)) if matches[firmer] else []

    # The other one is matched without these regions, or it might follow the other side of a fold.
    if suspects:
        mended = np.where(np.any(suspects, axis=0), first.image, own.image)
        matches[weaker] = match_thumbnails(mended, layers[weaker].image) or matches[weaker]
    second = layers[weaker].moved(matches[weaker])
    triple = _Triple(own, first, second, tissue, 1.0 if index == 1 else AT_END)
    if not triple.tissue[::SAMPLE, ::SAMPLE].any():
        return None

    regions = [region for sign in (1, -1) for region in triple.covered(sign, slices[1].sharp, flat, binning)]
    covered = np.any(regions, axis=0)
    for region in suspects:
        if triple.lead(region) > triple.caution * (BESIDE_COVER if (region & covered).any() else MIN_LEAD):
            regions.append(region)
    regions = [region for region in regions if region[core].any()]
    if not regions:
        return None
    return dilate(close(np.any(regions, axis=0), CRACK), MARGIN) & own.shown


def _unmatched(own: Layer, other: Layer, tissue: Mask) -> Iterator[Mask]:
    """Yield the regions in which a slice has much less of a neighbour's texture than it usually has."""
    shown = own.shown & other.shown
    expected = other.texture * shown
    shared = binned(own.texture * expected, SAMPLE)
    power = binned(expected**2, SAMPLE)
    judged = binned(shown & tissue, SAMPLE) > 0.5
    prior = RESIN_POWER * power.mean() + TINY

    def match_within(sigma: float) -> Image:
        return (smoothed(shared, sigma / SAMPLE) + prior) / (smoothed(power, sigma / SAMPLE) + prior)

    usual = float(np.percentile(match_within(2 * WINDOW)[judged], 75)) if judged.any() else 0.0
    if usual < USUAL[0]:
        return
    match = cv2.resize(match_within(WINDOW / min(usual, USUAL[1])) / usual, shown.shape[::-1])
    _, labels = cv2.connectedComponents((match < MATCHED).view(np.uint8))
    for label in np.unique(labels[(match < UNMATCHED) & shown]):
        region = labels == label
        if np.count_nonzero(region & shown) > MIN_AREA:
            yield region


class _Triple:
    """A slice with both neighbours laid on it. All three show what is `compared`.

    The `caution` multiplies the evidence that is needed.
    """

    def __init__(self, own: Layer, first: Layer, second: Layer, tissue: Mask, caution: float) -> None:
        self.own = own
        self.caution = caution
        self.neighbours = (first, second)
        self.compared = own.shown & first.shown & second.shown
        self.tissue = tissue & self.compared

    def lead(self, region: Mask) -> float:
        """Return how clearly the neighbours match each other in a region better than they match the slice."""
        region = region & self.compared
        first, second = (each.texture for each in self.neighbours)
        between = correlation(first, second, region)
        # The region was chosen for its poor match, so a negative correlation is chance.
        best = max(0.0, *(correlation(self.own.texture, each, region) for each in (first, second)))
        return float((between - best) * np.sqrt(region.sum())) if best < MATCHED * between else 0.0

    def covered(self, sign: int, sharp: Image, flat: Mask, binning: int) -> Iterator[Mask]:
        """Yield the voids and covered regions that are bright, or for a negative `sign` the dark ones."""
        # A change of the specimen's area upsets the scales, so the measured intensities must differ too.
        image = sign * self.own.image
        scaled = [sign * each.image for each in self.neighbours]
        measured = [sign * each.as_measured(self.own) for each in self.neighbours]
        highest = np.maximum(np.maximum(*scaled), np.maximum(*measured))
        between = np.maximum(np.add(*scaled), np.add(*measured)) / 2
        offset = smoothed((image - between) * self.own.shown, OFFSET_SIGMA)
        allowed = self._offset_of_tiles(offset)

        # A void is a connected flat region that differs from the mean of the neighbours.
        flat = flat & self.compared
        _, labels = cv2.connectedComponents(flat.view(np.uint8), connectivity=4)
        voids = np.bincount(labels[flat], (image - between - allowed - OUTLINE)[flat])
        for label in np.flatnonzero(voids > MIN_VOID):
            yield dilate(labels == label, CRACK)

        # The evidence for a covered region lies in extreme pixels, unless a neighbour has some nearby.
        limit = np.percentile([_sample(each, self.tissue) for each in scaled], EXTREME)
        is_extreme = (image > limit) & self.compared
        nearby = cv2.dilate(highest, np.ones((2 * MOTION + 1,) * 2, np.uint8))
        evidence = (image - allowed - nearby).clip(0) * (is_extreme & (nearby < limit))

        # It is summed over each connected region that differs from both neighbours.
        excess = (image - allowed - highest) * self.own.shown
        differs = (excess > OUTLINE) | (is_extreme & (excess > FAINT))
        _, labels = cv2.connectedComponents((differs | (offset - allowed > OUTLINE)).view(np.uint8))
        sums = np.bincount(labels[differs], evidence[differs]) / self.caution
        for label in np.flatnonzero(sums > MIN_EVIDENCE * LEAST_DETAIL):
            region = labels == label
            extreme = region & is_extreme
            detail = np.abs(sharp - cv2.medianBlur(sharp, 5)) + TINY
            relative_detail = np.median(detail[extreme]) / np.median(_sample(detail, self.tissue))
            needed = MIN_EVIDENCE * np.clip(relative_detail, LEAST_DETAIL, 1)
            is_speck = extreme.sum() * binning**2 < SPECK
            if sums[label] > (2 * needed if is_speck else needed):
                yield region

    def _offset_of_tiles(self, offset: Image) -> Image:
        """Return the offset that is harmless, because a wide area has it and still matches."""
        allowed = np.zeros_like(offset)
        interiors = ~dilate(~close(offset > FAINT, CRACK), TILE_RADIUS)
        _, labels = cv2.connectedComponents(interiors.view(np.uint8))
        for label in np.flatnonzero(np.bincount(labels[interiors]) > (2 * TILE_RADIUS) ** 2):
            interior = labels == label
            if self._match_in(interior) > MATCHED * self._match_in(self.tissue):
                allowed[dilate(interior, 2 * TILE_RADIUS)] = np.percentile(offset[interior], 75)
        return allowed

    def _match_in(self, region: Mask) -> float:
        """Return how much of the neighbours' texture the slice has in a region."""
        expected = np.mean([each.texture[region] for each in self.neighbours], axis=0)
        return float(self.own.texture[region] @ expected / (expected @ expected + TINY))


def _sample(image: Image, region: Mask) -> Image:
    """Return enough values of a region for their percentiles."""
    return image[::SAMPLE, ::SAMPLE][region[::SAMPLE, ::SAMPLE]]
