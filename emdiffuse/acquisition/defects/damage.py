"""Find damage that affects only one slice of a stack: folds, tears and debris.

Both neighbours are laid on the slice, by the patches that also align a stack. Damage is of four kinds:

* An *unmatched* region matches neither neighbour, although these match each other there. A fold or a
  tear draws the tissue aside. Intact tissue is more like each neighbour than these are like each other.
* A *covered* region is darker or brighter than both neighbours and than nearly all of their tissue,
  and is large or lacks detail. This finds what is too narrow for a correlation. An organelle that appears in
  only one slice is smaller and has detail, and a brighter tile still matches.
* A *void* has no detail at all, and another brightness than the neighbours. This finds a tear or a dark fold
  even in tissue that has the same extremes, or that is too unlike its neighbours to be matched.
* A *crease* is a long, straight or gently curved line that neither neighbour has: a narrow fold or tear.

The first and the last slice are compared with the next two. These lie closer to each other than to that
slice, so more evidence is needed.

Damage is *certain* if the slice has a neighbour on each side, and the tissue around it matches both firmly.
Where the tissue changes much from slice to slice, a sheath of myelin or an organelle may lie in only one.

Intensities are in units of the tissue's contrast, and lengths in pixels of a thumbnail. Only what lies within
the specimen in all three slices is compared.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import product
from math import dist
from operator import itemgetter
from typing import Any, NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

from emdiffuse.acquisition.defects.appearance import Appearance, common_tissue
from emdiffuse.core.boxes import Box
from emdiffuse.imaging.morphology import Mask, close, dilate
from emdiffuse.imaging.noise import TINY
from emdiffuse.imaging.slice_matching.overlay import match_thumbnails, positions_of
from emdiffuse.imaging.slice_matching.patches import Matches, significance_of
from emdiffuse.imaging.warping import Image, binned, correlation, gradient_of, inside, smoothed, warp

MIN_SIDE = 48
"""Smaller images are not examined."""
SAMPLE = 4
"""Distance between the pixels from which percentiles and windows are computed."""
SURROUNDINGS = 9
"""Radius of the surroundings of a place. They give its shading, tell a stitched tile from a fold, and must
match the neighbours for damage to be certain."""
MOTION = 1
"""Distance that tissue may move between slices, and by which a damaged region is therefore widened."""
CRACK = 3
"""Half the width of the gaps in a damaged region that are closed."""
DETAIL_SIGMA = 2.0
"""Scale of fine detail, which a flat region lacks, and to which a crease belongs."""
REGION_SIGMA = 3.0
"""Smoothing of the difference from the neighbours, by which a region with texture holds together."""
MAX_TEXTURE = 1.0
"""Limit of a texture, so that no edge dominates a match."""
WINDOW = 7.0
"""Sigma of the window in which textures are compared, times the usual match."""
USUAL_MATCH = (0.25, 0.7)
"""Limits of the usual match. A weaker one is not judged."""
RESIN_POWER = 0.02
"""Fraction of the mean power of a texture below which a window has no tissue, and counts as matched."""
UNMATCHED = 0.25
"""Fraction of the usual match in the core of an unmatched region."""
MATCHED = 0.55
"""Fraction of the usual match at its outline."""
MIN_AREA = 8000
"""Smallest unmatched region. In smaller ones, intact tissue fails to match by chance."""
MIN_LEAD = 20.0
"""Lead of the neighbours' correlation over that of the slice, times the root of the area, that confirms an
unmatched region."""
MIN_LEAD_BESIDE_COVER = 4.0
"""The lead that suffices beside a covered region."""
MIN_SIGNIFICANCE = 6.0
"""Significance of a match of two slices from which an unmatched region counts by itself."""
CHANCE_CORRELATION = 0.08
"""Correlation that any region reaches if it is matched alone."""
FIRM_CORRELATION = 0.35
"""Correlation with each neighbour that makes damage certain. Cortex reaches 0.33 where myelin or a dendrite
passes for damage, and about 0.5 in consecutive sections."""
EXTREME = 95
"""Percentile of the tissue's intensities beyond which a region may be covered."""
OUTLINE = 1.0
"""Difference from the neighbours at the outline of a covered region."""
FAINT = 0.4
"""Difference from the neighbours that intact tissue has."""
CHANGE_WINDOW = (31, 31)
"""Window in which brightness is compared."""
MAX_BRIGHTNESS_CHANGE = 0.8
"""Change of brightness beyond which a window does not count for the scale."""
DETAIL = (0.15, 0.7)
"""Detail of a plain and of a textured covered region, relative to the tissue's."""
MIN_EVIDENCE = (120.0, 1350.0)
"""Smallest sum of the differences of each. Neurites that lie in one thick section reach 950."""
SPECK_AREA = 1000
"""Area in unbinned pixels below which a region needs twice the evidence, as real sections have specks."""
FLAT = 0.4
"""Fraction of the usual gradient below which a pixel is flat."""
MIN_VOID = 400.0
"""Smallest sum of a void's differences beyond `OUTLINE`. Intact tissue reaches 280."""
CREASE_SIGMA = 0.7
"""Smoothing of the noise before creases are looked for."""
CREASE_PERCENTILE = 85
"""Percentile of the narrow differences from the neighbours that the pixels of a crease exceed."""
MIN_LENGTH = 60
"""Shortest straight part of a crease."""
MIN_CREASE = 70.0
"""Smallest sum along a crease of its difference beyond `FAINT`. Membranes reach 55."""
END_CAUTION = 4.0
"""Factor on the evidence that is needed in the first or the last slice."""
UNBINNED_CAUTION = 2.0
"""The same factor in a field that is too small to be binned, where an organelle has as many pixels as damage
has elsewhere. Without it, 16 of 976 sections of cortex had a false alarm."""


class Piece(NamedTuple):
    """A damaged region, and whether it is certain enough to be filled in."""

    mask: Mask
    is_certain: bool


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
        first, median, third = (_percentile(image, tissue, q) for q in (25, 50, 75))
        contrast = (third - first) / 1.35 or np.inf
        scaled = np.where(outside, 0, (image - median) / contrast).astype(np.float32)
        texture = scaled - cv2.blur(scaled, (2 * SURROUNDINGS + 1,) * 2)
        return cls(scaled, texture.clip(-MAX_TEXTURE, MAX_TEXTURE), ~outside, median, contrast)

    def moved(self, matches: Matches | None) -> Layer:
        """Lay it on the slice whose `matches` in it are given."""
        positions = positions_of(matches, self.image.shape)
        planes = (self.image, self.texture, self.shown.astype(np.float32))
        image, texture, known = (warp(each, positions, cubic=False) for each in planes)
        shown = inside(positions, image.shape) & (known == 1)
        return self._replace(image=image, texture=texture, shown=shown)

    def as_measured(self, other: Layer) -> Image:
        """Return its image on the scale of another slice."""
        return (self.image * self.contrast + self.median - other.median) / other.contrast


def find_damage(slices: Sequence[Appearance], binning: int, core: Box = (), index: int = 1) -> list[Piece]:
    """Return what is damaged in the thumbnail of one of three slices.

    In a block of a wide slice, only regions that reach the `core` count: too little is seen of the others.
    """
    slices = slices[index - 1], slices[index], slices[index - 2]
    tissue, outside = common_tissue(slices)
    if min(tissue.shape) < MIN_SIDE or tissue[::SAMPLE, ::SAMPLE].sum() < (MIN_SIDE / SAMPLE) ** 2:
        return []

    usual = _usual_part(slices, tissue)
    layers = [Layer.of(each.image, usual, out) for each, out in zip(slices, outside, strict=True)]
    sharp = slices[1].sharp
    own = layers[1]

    # The neighbour with the firmer match shows where the slice may be damaged.
    matches = {n: match_thumbnails(sharp, slices[n].sharp, any_angle=not core) for n in (0, 2)}
    weaker, firmer = sorted(matches, key=lambda n: significance_of(matches[n]))
    first = layers[firmer].moved(matches[firmer])
    suspects = list(_unmatched(own, first, tissue)) if matches[firmer] else []

    # The other one is matched without these regions, or it might follow the other side of a fold.
    if suspects:
        mended = np.where(np.any(suspects, axis=0), first.image, own.image)
        matches[weaker] = match_thumbnails(mended, layers[weaker].image) or matches[weaker]
    second = layers[weaker].moved(matches[weaker])
    caution = UNBINNED_CAUTION if binning == 1 else 1.0
    triple = _Triple(own, first, second, tissue, caution if index == 1 else END_CAUTION)
    if not triple.tissue[::SAMPLE, ::SAMPLE].any():
        return []

    # Some damage shows in the brightness.
    gradient = smoothed(gradient_of(sharp), DETAIL_SIGMA)
    flat = gradient < FLAT * _percentile(gradient, tissue, 60)
    regions: list[Mask] = []
    for sign in (1, -1):
        regions += triple.covered(sign, sharp, flat, binning)
        regions += triple.creases(sign, sharp, np.any(regions, axis=0))
    covered = np.any(regions, axis=0)

    # Without a firm match, the neighbours may just lie wrongly, so an unmatched region alone says nothing.
    if max(map(significance_of, matches.values())) < MIN_SIGNIFICANCE:
        suspects = [region for region in suspects if (region & covered).any()]

    # Thick sections hardly match across the slice, but what a fold has drawn aside matches them elsewhere.
    is_firm = significance_of(matches[weaker]) > MIN_SIGNIFICANCE
    for region in suspects:
        elsewhere = _match_elsewhere(own, layers[weaker], region) if is_firm else 0.0
        needed = MIN_LEAD_BESIDE_COVER if (region & covered).any() else MIN_LEAD
        if triple.lead(region, elsewhere) > triple.caution * needed:
            regions.append(region)
    regions = [region for region in regions if region[core].any()]
    if not regions:
        return []
    damaged = dilate(close(np.any(regions, axis=0), CRACK), MOTION)
    count, labels = cv2.connectedComponents(damaged.view(np.uint8))
    masks = [(labels == label) & own.shown for label in range(1, count)]
    return [Piece(mask, index == 1 and triple.matches_around(mask, damaged)) for mask in masks]


def _usual_part(slices: Sequence[Appearance], tissue: Mask) -> Mask:
    """Return the tissue whose brightness changes as most does, so that large damage upsets no scale."""
    before, own, after = (each.image for each in slices)
    change = np.asarray(cv2.blur(own - (before + after) / 2, CHANGE_WINDOW), np.float32)
    # Damage may cover half of the field, so of the common changes, the smallest is the usual one.
    usual = np.clip(0, _percentile(change, tissue, 25), _percentile(change, tissue, 75))
    return np.asarray(tissue & (np.abs(change - usual) <= MAX_BRIGHTNESS_CHANGE * before[tissue].std()))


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
    if usual < USUAL_MATCH[0]:
        return
    match = cv2.resize(match_within(WINDOW / min(usual, USUAL_MATCH[1])) / usual, shown.shape[::-1])
    _, labels = cv2.connectedComponents((match < MATCHED).view(np.uint8))
    for label in np.unique(labels[(match < UNMATCHED) & shown]):
        region = labels == label
        if np.count_nonzero(region & shown) > MIN_AREA:
            yield region


def _match_elsewhere(own: Layer, other: Layer, region: Mask) -> float:
    """Return the correlation that a region reaches if it is matched alone, beyond that of chance."""
    matches = match_thumbnails(own.image * region, other.image)
    if matches is None:
        return 0.0
    moved = other.moved(matches)
    return correlation(own.texture, moved.texture, region & moved.shown) - CHANCE_CORRELATION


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

    def lead(self, region: Mask, elsewhere: float) -> float:
        """Return how clearly the neighbours match each other, or a region `elsewhere`, but not in place."""
        region = region & self.compared
        first, second = (each.texture for each in self.neighbours)
        between = max(correlation(first, second, region), elsewhere)
        # The region was chosen for its poor match, so a negative correlation is chance.
        best = max(0.0, *(correlation(self.own.texture, each, region) for each in (first, second)))
        return float((between - best) * np.sqrt(region.sum())) if best < MATCHED * between else 0.0

    def matches_around(self, region: Mask, damaged: Mask) -> bool:
        """Return whether the intact tissue matches both neighbours firmly, as a whole and around a region.

        One large structure, such as a myelinated axon, can make the surroundings match by itself.
        """
        intact = self.tissue & ~dilate(damaged, CRACK)
        ring = intact & dilate(region, 2 * SURROUNDINGS)
        if ring.sum() < (2 * SURROUNDINGS) ** 2:
            return False
        pairs = product(self.neighbours, (intact, ring))
        weakest = min(correlation(self.own.texture, other.texture, part) for other, part in pairs)
        return weakest > FIRM_CORRELATION

    def creases(self, sign: int, sharp: Image, known: Mask) -> Iterator[Mask]:
        """Yield bright lines outside the `known` damage, or for a negative `sign` the dark ones."""
        image = sign * (smoothed(sharp, CREASE_SIGMA) - self.own.median) / self.own.contrast
        neighbours = [sign * each.image for each in self.neighbours]
        difference = image - np.add(*neighbours) / 2
        narrow = np.asarray(difference - smoothed(difference, DETAIL_SIGMA), np.float32)
        votes = self.compared & ~known & (narrow > _percentile(narrow, self.tissue, CREASE_PERCENTILE))
        lines = cv2.HoughLinesP(votes.view(np.uint8), 1, np.pi / 90, MIN_LENGTH, None, MIN_LENGTH, 2 * CRACK)
        if lines is None:
            return

        # A fold is curved, so the evidence of all straight parts that touch each other is added.
        parts = [(_excess_along(ends, image, neighbours), *ends) for ends in lines.reshape(-1, 2, 2)]
        evidence = np.zeros_like(image)
        for excess, start, stop in sorted(parts, key=itemgetter(0)):
            if excess > 0:
                cv2.line(evidence, start, stop, excess, 2 * CRACK)
        _, labels = cv2.connectedComponents((evidence > 0).view(np.uint8))
        sums = np.bincount(labels.ravel(), evidence.ravel()) / (2 * CRACK + 1)
        for label in np.flatnonzero(sums > self.caution * MIN_CREASE):
            yield labels == label

    def covered(self, sign: int, sharp: Image, flat: Mask, binning: int) -> Iterator[Mask]:
        """Yield the voids and covered regions that are bright, or for a negative `sign` the dark ones."""
        # A change of the specimen's area upsets the scales, so the measured intensities must differ too.
        image = sign * self.own.image
        scaled = [sign * each.image for each in self.neighbours]
        measured = [sign * each.as_measured(self.own) for each in self.neighbours]
        highest = np.maximum(np.maximum(*scaled), np.maximum(*measured))
        between = np.maximum(np.add(*scaled), np.add(*measured)) / 2
        offset = smoothed((image - between) * self.own.shown, REGION_SIGMA)
        allowed = self._offset_of_tiles(offset, flat)

        # A void is a connected flat region that differs from the mean of the neighbours.
        flat = flat & self.compared
        _, labels = cv2.connectedComponents(flat.view(np.uint8), connectivity=4)
        voids = np.bincount(labels[flat], (image - between - allowed - OUTLINE)[flat])
        for label in np.flatnonzero(voids > MIN_VOID):
            yield dilate(labels == label, CRACK)

        # The evidence for a covered region lies in extreme pixels, unless a neighbour has some nearby.
        limit = _percentile(np.stack(scaled), self.tissue, EXTREME)
        is_extreme = (image > limit) & self.compared
        nearby = cv2.dilate(highest, np.ones((2 * MOTION + 1,) * 2, np.uint8))
        evidence = (image - allowed - nearby).clip(0) * (is_extreme & (nearby < limit))
        if evidence.sum() <= self.caution * MIN_EVIDENCE[0]:
            return

        # It is summed over each connected region that differs from both neighbours.
        excess = (image - allowed - highest) * self.own.shown
        differs = (excess > OUTLINE) | (is_extreme & (excess > FAINT))
        # Where a specimen begins, a slice differs from the mean of its neighbours, but not from both.
        differs_on_average = (offset - allowed > OUTLINE) & (smoothed(excess, REGION_SIGMA) > FAINT)
        _, labels = cv2.connectedComponents((differs | differs_on_average).view(np.uint8))
        sums = np.bincount(labels[differs], evidence[differs]) / self.caution
        for label in np.flatnonzero(sums > MIN_EVIDENCE[0]):
            region = labels == label
            extreme = region & is_extreme
            detail = np.abs(sharp - cv2.medianBlur(sharp, 5)) + TINY
            relative_detail = np.median(detail[extreme]) / _percentile(detail, self.tissue, 50)
            needed = np.interp(relative_detail, DETAIL, MIN_EVIDENCE)
            is_speck = extreme.sum() * binning**2 < SPECK_AREA
            if sums[label] > (2 * needed if is_speck else needed):
                # It ends at half of its depth, or it would run along the membranes that touch it.
                yield region & dilate(offset > np.median(offset[region]) / 2, MOTION)

    def _offset_of_tiles(self, offset: Image, flat: Mask) -> Image:
        """Return the offset that is harmless, because a wide area has it, and its detail still matches."""
        allowed = np.zeros_like(offset)
        interiors = ~dilate(~close(offset > FAINT, CRACK), SURROUNDINGS)
        _, labels = cv2.connectedComponents(interiors.view(np.uint8))
        for label in np.flatnonzero(np.bincount(labels[interiors]) > (2 * SURROUNDINGS) ** 2):
            interior = labels == label
            if self._match_in(interior, flat) > max(
                MATCHED * self._match_in(self.tissue, flat), USUAL_MATCH[0]
            ):
                allowed[dilate(interior, 2 * SURROUNDINGS)] = np.percentile(offset[interior], 75)
        return allowed

    def _match_in(self, region: Mask, flat: Mask) -> float:
        """Return how much of the neighbours' texture the slice has in a region; what is flat has none."""
        own = self.own.texture * ~flat
        expected = np.mean([each.texture[region] for each in self.neighbours], axis=0)
        return float(own[region] @ expected / (expected @ expected + TINY))


def _excess_along(ends: NDArray[Any], image: Image, neighbours: Sequence[Image]) -> float:
    """Return by how much more than `FAINT` a line stands out, beyond any parallel of it in the neighbours."""
    start, stop = ends
    line = np.linspace(start, stop, MIN_LENGTH).T[::-1, None]
    normal = (stop - start) * (1, -1) / dist(start, stop)
    parallels = line + np.outer(normal, np.arange(-SURROUNDINGS, SURROUNDINGS + 1))[..., None]
    own, *others = (warp(each, parallels).mean(1) for each in (image, *neighbours))
    brighter = float(own.max() - np.max(others))
    more_prominent = _prominence(own) - max(map(_prominence, others))
    return min(brighter, more_prominent) - FAINT


def _prominence(profile: Image) -> float:
    """Return how far the highest peak of a profile rises above both of its sides; a step has no peak."""
    left = np.minimum.accumulate(profile)
    right = np.minimum.accumulate(profile[::-1])[::-1]
    return float(np.max(profile - np.maximum(left, right)))


def _percentile(images: Image, region: Mask, percent: int) -> float:
    """Estimate a percentile of images (..., y, x) in a region; sorting is faster than `np.percentile`."""
    chosen = region[::SAMPLE, ::SAMPLE].ravel()
    samples = images[..., ::SAMPLE, ::SAMPLE].reshape(-1, len(chosen))
    values = np.sort(samples.compress(chosen, 1), None)
    return float(values[len(values) * percent // 100])
