"""Find damage that affects only one slice of a stack: folds, tears and debris.

Both neighbours are laid on the slice, by the patches that also align a stack. Damage is of four kinds:

* An *unmatched* region matches neither neighbour, although these match each other there. A fold or a
  tear draws the tissue aside. Intact tissue is more like each neighbour than these are like each other.
* A *covered* region is darker or brighter than both neighbours and than nearly all of their tissue,
  and is large or lacks detail. This finds what is too narrow for a correlation. An organelle that appears in
  only one slice is smaller and has detail, and a brighter tile still matches.
* A *void* has no detail at all, and another brightness than the neighbours. This finds a tear or a dark fold
  even in tissue that has the same extremes, or that is too unlike its neighbours to be matched.
* A *crease* is a long, nearly straight line that neither neighbour has: a narrow fold or tear.

The first and the last slice are compared with the next two. These lie closer to each other than to that
slice, so more evidence is needed.

Intensities are in units of the tissue's contrast, and lengths in pixels of a thumbnail. Only what lies within
the specimen in all three slices is compared.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from math import dist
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
FIRM, FITTED = 6.0, 0.08
"""Significance of a firm match, and the correlation that any region reaches if it is matched alone."""
EXTREME = 95
"""Percentile of the tissue's intensities beyond which a region may be covered."""
MOTION = 1
"""Distance that tissue may move between slices."""
OUTLINE, FAINT = 1.0, 0.4
"""Difference from the neighbours at the outline of a covered region, and within one that is extreme."""
DETAIL, MIN_EVIDENCE = (0.15, 0.7), (120.0, 1350.0)
"""Detail of a covered region relative to the tissue's, and the smallest sum of its differences at each.
Neurites that lie in one thick section reach 950."""
SPECK = 1000
"""Area in unbinned pixels below which a region needs twice the evidence, as real sections have specks."""
FLAT, MIN_VOID = 0.4, 400.0
"""Fraction of the usual gradient below which a pixel is flat, and the smallest sum of a void's differences
beyond `OUTLINE`. Intact tissue reaches 280."""
FLAT_SIGMA = 2.0
"""Smoothing of that gradient."""
CHANGE_WINDOW = (31, 31)
"""Window in which brightness is compared."""
USUAL_CHANGE = 0.8
"""Change of brightness beyond which a window does not count for the scale."""
CREASE, CREASE_SIGMA, MIN_LENGTH = 85, 0.7, 50
"""Percentile of the intensities that a crease exceeds, their smoothing, and its shortest straight part."""
PARALLELS = np.arange(-12, 13)
"""Distances from a line at which the neighbours may show the same membrane."""
FLANKS = [0, -1]
"""Indices of the outermost parallels."""
MIN_CREASE, LONGEST = 80.0, 160
"""Smallest sum along a crease of its difference from these, beyond `FAINT`. Membranes reach 65. The sum ends
at a length, so that a faint line never suffices."""
AT_END = 4.0
"""Factor on the evidence for an unmatched or covered region in the first or the last slice."""
UNBINNED = 2.0
"""The same factor in a field that is too small to be binned, where an organelle has as many pixels as damage
has elsewhere. Without it, 16 of 976 sections of cortex had a false alarm."""
OFFSET_SIGMA = 3.0
"""Smoothing of the difference from the neighbours, by which a region with texture holds together."""
TILE_RADIUS, TILE_GAIN = 10, 1.5
"""Half the width from which an area may be a stitched tile of another brightness, and its most contrast."""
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
        first, median, third = (_percentile(image, tissue, q) for q in (25, 50, 75))
        contrast = (third - first) / 1.35 or np.inf
        scaled = np.where(outside, 0, (image - median) / contrast).astype(np.float32)
        texture = scaled - cv2.blur(scaled, (2 * BROAD + 1,) * 2)
        return cls(scaled, texture.clip(-STRONGEST, STRONGEST), ~outside, median, contrast)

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


def damaged_region(slices: Sequence[Appearance], binning: int, core: Box = (), index: int = 1) -> Mask | None:
    """Return the mask of what is damaged in the thumbnail of one of three slices; None if it is intact.

    In a block of a wide slice, only regions that reach the `core` count: too little is seen of the others.
    """
    slices = slices[index - 1], slices[index], slices[index - 2]
    tissue, outside = common_tissue(slices)
    if min(tissue.shape) < MIN_SIDE or tissue[::SAMPLE, ::SAMPLE].sum() < (MIN_SIDE / SAMPLE) ** 2:
        return None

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
    caution = UNBINNED if binning == 1 else 1.0
    triple = _Triple(own, first, second, tissue, caution if index == 1 else AT_END)
    if not triple.tissue[::SAMPLE, ::SAMPLE].any():
        return None

    # Some damage shows in the brightness.
    gradient = smoothed(gradient_of(sharp), FLAT_SIGMA)
    flat = gradient < FLAT * _percentile(gradient, tissue, 60)
    regions: list[Mask] = []
    for sign in (1, -1):
        regions += triple.covered(sign, sharp, flat, binning)
        regions += triple.creases(sign, sharp, np.any(regions, axis=0))
    covered = np.any(regions, axis=0)

    # Without a firm match, the neighbours may just lie wrongly, so an unmatched region alone says nothing.
    if max(map(significance_of, matches.values())) < FIRM:
        suspects = [region for region in suspects if (region & covered).any()]

    # Thick sections hardly match across the slice, but what a fold has drawn aside matches them elsewhere.
    is_firm = significance_of(matches[weaker]) > FIRM
    for region in suspects:
        elsewhere = _match_elsewhere(own, layers[weaker], region) if is_firm else 0.0
        needed = BESIDE_COVER if (region & covered).any() else MIN_LEAD
        if triple.lead(region, elsewhere) > triple.caution * needed:
            regions.append(region)
    regions = [region for region in regions if region[core].any()]
    if not regions:
        return None
    return dilate(close(np.any(regions, axis=0), CRACK), MARGIN) & own.shown


def _usual_part(slices: Sequence[Appearance], tissue: Mask) -> Mask:
    """Return the tissue whose brightness changes as most does, so that large damage upsets no scale."""
    before, own, after = (each.image for each in slices)
    change = np.asarray(cv2.blur(own - (before + after) / 2, CHANGE_WINDOW), np.float32)
    # Damage may cover half of the field, so of the common changes, the smallest is the usual one.
    usual = np.clip(0, _percentile(change, tissue, 25), _percentile(change, tissue, 75))
    return np.asarray(tissue & (np.abs(change - usual) <= USUAL_CHANGE * before[tissue].std()))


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


def _match_elsewhere(own: Layer, other: Layer, region: Mask) -> float:
    """Return the correlation that a region reaches if it is matched alone, beyond that of chance."""
    matches = match_thumbnails(own.image * region, other.image)
    if matches is None:
        return 0.0
    moved = other.moved(matches)
    return correlation(own.texture, moved.texture, region & moved.shown) - FITTED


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

    def creases(self, sign: int, sharp: Image, known: Mask) -> Iterator[Mask]:
        """Yield bright lines outside the `known` damage, or for a negative `sign` the dark ones."""
        image = sign * (smoothed(sharp, CREASE_SIGMA) - self.own.median) / self.own.contrast
        neighbours = [sign * each.image for each in self.neighbours]
        # Only what exceeds both neighbours takes part, since each pixel costs time in a Hough transform.
        limit = _percentile(image, self.tissue, CREASE)
        candidates = self.compared & (image > limit) & (image > np.maximum(*neighbours) + FAINT)
        votes = (candidates & ~known).view(np.uint8)
        lines = cv2.HoughLinesP(votes, 1, np.pi / 90, MIN_LENGTH, None, MIN_LENGTH, 2 * CRACK)
        for start, stop in () if lines is None else lines.reshape(-1, 2, 2):
            # The three slices are averaged along the line and along its parallels.
            length = dist(start, stop)
            line = np.linspace(start, stop, MIN_LENGTH).T[::-1, None]
            normal = (stop - start) * (1, -1) / length
            parallels = line + np.outer(normal, PARALLELS)[..., None]
            own, *others = (warp(each, parallels).mean(1) for each in (image, *neighbours))

            # A membrane has a parallel in a neighbour, and a tile of more contrast makes it stand out more.
            nearby = np.maximum(*others)
            in_tile = own[FLANKS].max() + TILE_GAIN * (nearby.max() - nearby[FLANKS].max())
            excess = own.max() - max(nearby.max(), in_tile) - FAINT
            if excess * min(length, LONGEST) > self.caution * MIN_CREASE:
                yield cv2.line(np.zeros_like(image), start, stop, 1, 2 * CRACK) > 0

    def covered(self, sign: int, sharp: Image, flat: Mask, binning: int) -> Iterator[Mask]:
        """Yield the voids and covered regions that are bright, or for a negative `sign` the dark ones."""
        # A change of the specimen's area upsets the scales, so the measured intensities must differ too.
        image = sign * self.own.image
        scaled = [sign * each.image for each in self.neighbours]
        measured = [sign * each.as_measured(self.own) for each in self.neighbours]
        highest = np.maximum(np.maximum(*scaled), np.maximum(*measured))
        between = np.maximum(np.add(*scaled), np.add(*measured)) / 2
        offset = smoothed((image - between) * self.own.shown, OFFSET_SIGMA)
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
        differs_on_average = (offset - allowed > OUTLINE) & (smoothed(excess, OFFSET_SIGMA) > FAINT)
        _, labels = cv2.connectedComponents((differs | differs_on_average).view(np.uint8))
        sums = np.bincount(labels[differs], evidence[differs]) / self.caution
        for label in np.flatnonzero(sums > MIN_EVIDENCE[0]):
            region = labels == label
            extreme = region & is_extreme
            detail = np.abs(sharp - cv2.medianBlur(sharp, 5)) + TINY
            relative_detail = np.median(detail[extreme]) / _percentile(detail, self.tissue, 50)
            needed = np.interp(relative_detail, DETAIL, MIN_EVIDENCE)
            is_speck = extreme.sum() * binning**2 < SPECK
            if sums[label] > (2 * needed if is_speck else needed):
                # It ends at half of its depth, or it would run along the membranes that touch it.
                yield region & dilate(offset > np.median(offset[region]) / 2, MARGIN)

    def _offset_of_tiles(self, offset: Image, flat: Mask) -> Image:
        """Return the offset that is harmless, because a wide area has it, and its detail still matches."""
        allowed = np.zeros_like(offset)
        interiors = ~dilate(~close(offset > FAINT, CRACK), TILE_RADIUS)
        _, labels = cv2.connectedComponents(interiors.view(np.uint8))
        for label in np.flatnonzero(np.bincount(labels[interiors]) > (2 * TILE_RADIUS) ** 2):
            interior = labels == label
            if self._match_in(interior, flat) > max(MATCHED * self._match_in(self.tissue, flat), USUAL[0]):
                allowed[dilate(interior, 2 * TILE_RADIUS)] = np.percentile(offset[interior], 75)
        return allowed

    def _match_in(self, region: Mask, flat: Mask) -> float:
        """Return how much of the neighbours' texture the slice has in a region; what is flat has none."""
        own = self.own.texture * ~flat
        expected = np.mean([each.texture[region] for each in self.neighbours], axis=0)
        return float(own[region] @ expected / (expected @ expected + TINY))


def _percentile(images: Image, region: Mask, percent: int) -> float:
    """Estimate a percentile of images (..., y, x) in a region; sorting is faster than `np.percentile`."""
    chosen = region[::SAMPLE, ::SAMPLE].ravel()
    samples = images[..., ::SAMPLE, ::SAMPLE].reshape(-1, len(chosen))
    values = np.sort(samples.compress(chosen, 1), None)
    return float(values[len(values) * percent // 100])
