"""Find damage that affects only one slice of a stack: folds, tears and debris.

Both neighbours are warped onto the slice, by the patch matching that also aligns a stack.
Damage is of four kinds:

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

Damage is *certain* if the slice has a neighbour on each side, and the tissue around it matches both well.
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

from emdiffuse.acquisition.defects.appearance import SliceAppearance, common_tissue
from emdiffuse.core.boxes import Box
from emdiffuse.imaging.morphology import Mask, binary_closing, dilate
from emdiffuse.imaging.noise import EPSILON
from emdiffuse.imaging.slice_matching.overlay import match_thumbnails, matched_positions
from emdiffuse.imaging.slice_matching.patches import PatchMatches, significance_of
from emdiffuse.imaging.warping import (
    Image,
    bin_image,
    correlation,
    gaussian_blur,
    is_inside,
    morphological_gradient,
    warp,
)

MIN_SIDE = 48
"""Smaller images are not examined."""
SAMPLE_STRIDE = 4
"""Distance between the pixels from which percentiles and windows are computed."""
SURROUNDINGS_RADIUS = 9
"""Radius of the surroundings of a pixel. They give its shading, tell a stitched tile from a fold, and must
match the neighbours for damage to be certain."""
MOTION_RADIUS = 1
"""Distance that tissue may move between slices, and by which a damaged region is therefore widened."""
CLOSING_RADIUS = 3
"""Half the width of the gaps in a damaged region that are closed."""
DETAIL_SIGMA = 2.0
"""Scale of fine detail, which a flat region lacks, and to which a crease belongs."""
REGION_SIGMA = 3.0
"""Smoothing of the difference from the neighbours, by which a region with texture holds together."""
MAX_TEXTURE = 1.0
"""Limit of a texture, so that no edge dominates a match."""
MATCH_WINDOW_SIGMA = 7.0
"""Sigma of the window in which textures are compared. It is divided by the usual match of the slices."""
USUAL_MATCH_RANGE = (0.25, 0.7)
"""Limits of the usual match. A weaker one is not judged."""
RESIN_POWER_FRACTION = 0.02
"""Fraction of the mean power of a texture below which a window has no tissue, and counts as matched."""
UNMATCHED_FRACTION = 0.25
"""Fraction of the usual match in the core of an unmatched region."""
MATCHED_FRACTION = 0.55
"""Fraction of the usual match at the outline of an unmatched region."""
MIN_UNMATCHED_AREA = 8000
"""Smallest unmatched region. In smaller ones, intact tissue fails to match by chance."""
MIN_MISMATCH_SCORE = 20.0
"""Score that confirms an unmatched region: the neighbours' correlation with each other minus that with the
slice, times the square root of the area."""
MIN_MISMATCH_SCORE_NEAR_DEBRIS = 4.0
"""The score that suffices for an unmatched region that overlaps debris, a void or a crease."""
MIN_SIGNIFICANCE = 6.0
"""Significance of a match of two slices from which an unmatched region counts by itself."""
CHANCE_CORRELATION = 0.08
"""Correlation that any region reaches if it is matched alone."""
MIN_CERTAIN_CORRELATION = 0.35
"""Correlation with each neighbour that makes damage certain. Cortex reaches 0.33 where myelin or a dendrite
passes for damage, and about 0.5 in consecutive sections."""
EXTREME_PERCENTILE = 95
"""Percentile of the tissue's intensities beyond which a region may be covered."""
OUTLINE_DIFFERENCE = 1.0
"""Difference from the neighbours at the outline of a covered region."""
INTACT_DIFFERENCE = 0.4
"""Difference from the neighbours that intact tissue has."""
CHANGE_WINDOW = (31, 31)
"""Window in which brightness is compared."""
MAX_BRIGHTNESS_CHANGE = 0.8
"""Change of brightness beyond which a window does not count for the scale."""
DEBRIS_DETAIL_RANGE = (0.15, 0.7)
"""Detail of a plain and of a textured covered region, relative to the tissue's."""
MIN_DEBRIS_EVIDENCE = (120.0, 1350.0)
"""Smallest summed difference of a plain and of a textured covered region.

Neurites that lie in one thick section reach 950.
"""
SPECK_AREA = 1000
"""Area in unbinned pixels below which a region needs twice the evidence, as real sections have specks."""
FLAT_GRADIENT_FRACTION = 0.4
"""Fraction of the usual gradient below which a pixel is flat."""
MIN_VOID_EVIDENCE = 400.0
"""Smallest sum of a void's differences beyond `OUTLINE_DIFFERENCE`. Intact tissue reaches 280."""
CREASE_SIGMA = 0.7
"""Smoothing of the noise before creases are looked for."""
CREASE_PERCENTILE = 85
"""Percentile of the narrow differences from the neighbours that the pixels of a crease exceed."""
MIN_CREASE_LENGTH = 60
"""Shortest straight part of a crease."""
MIN_CREASE_EVIDENCE = 70.0
"""Smallest sum along a crease of its difference beyond `INTACT_DIFFERENCE`. Membranes reach 55."""
END_THRESHOLD_FACTOR = 4.0
"""Factor on the evidence that is needed in the first or the last slice."""
UNBINNED_THRESHOLD_FACTOR = 2.0
"""The same factor in a field that is too small to be binned, where an organelle has as many pixels as damage
has elsewhere. Without it, 16 of 976 sections of cortex had a false alarm."""


class DamagedRegion(NamedTuple):
    """A damaged region, and whether it is certain enough to be filled in."""

    mask: Mask
    is_certain: bool


class NormalisedSlice(NamedTuple):
    """A slice on a normalised intensity scale.

    * image: the smoothed thumbnail, minus `median` and divided by `contrast`.
    * texture: the image without its shading.
    * is_valid: the pixels that lie within the specimen.
    * median: the median intensity of the tissue.
    * contrast: a robust standard deviation of the tissue's intensities.
    """

    image: Image
    texture: Image
    is_valid: Mask
    median: float
    contrast: float

    @classmethod
    def normalised(cls, image: Image, tissue: Mask, outside: Mask) -> NormalisedSlice:
        """Scale a smoothed thumbnail by its `tissue`, and set what is `outside` the specimen to 0."""
        first, median, third = (_percentile(image, tissue, q) for q in (25, 50, 75))
        contrast = (third - first) / 1.35 or np.inf
        scaled = np.where(outside, 0, (image - median) / contrast).astype(np.float32)
        texture = scaled - cv2.blur(scaled, (2 * SURROUNDINGS_RADIUS + 1,) * 2)
        return cls(scaled, texture.clip(-MAX_TEXTURE, MAX_TEXTURE), ~outside, median, contrast)

    def warped(self, matches: PatchMatches | None) -> NormalisedSlice:
        """Warp this neighbour onto the reference slice, using the matches of that slice's patches."""
        positions = matched_positions(matches, self.image.shape)
        planes = (self.image, self.texture, self.is_valid.astype(np.float32))
        image, texture, known = (warp(plane, positions, cubic=False) for plane in planes)
        is_valid = is_inside(positions, image.shape) & (known == 1)
        return self._replace(image=image, texture=texture, is_valid=is_valid)

    def on_scale_of(self, other: NormalisedSlice) -> Image:
        """Return the image on the intensity scale of another slice."""
        return (self.image * self.contrast + self.median - other.median) / other.contrast


def find_damage(
    slices: Sequence[SliceAppearance], binning: int, core: Box = (), index: int = 1
) -> list[DamagedRegion]:
    """Return the damaged regions in the thumbnail of one of three slices.

    * slices: three consecutive slices.
    * binning: the side of a thumbnail's pixel, in pixels of the stack.
    * core: in a block of a wide slice, the part that a region must reach to count. Too little is seen of the
      other regions.
    * index: which of the three slices is examined.
    """
    slices = slices[index - 1], slices[index], slices[index - 2]
    tissue, outside = common_tissue(slices)
    if (
        min(tissue.shape) < MIN_SIDE
        or tissue[::SAMPLE_STRIDE, ::SAMPLE_STRIDE].sum() < (MIN_SIDE / SAMPLE_STRIDE) ** 2
    ):
        return []

    # The slices are brought to a common intensity scale.
    usual_tissue = _typical_tissue(slices, tissue)
    layers = [
        NormalisedSlice.normalised(view.image, usual_tissue, background)
        for view, background in zip(slices, outside, strict=True)
    ]
    sharp = slices[1].sharp
    reference = layers[1]

    # The neighbour with the more significant match shows where the slice may be damaged.
    matches = {n: match_thumbnails(sharp, slices[n].sharp, any_angle=not core) for n in (0, 2)}
    weaker, stronger = sorted(matches, key=lambda n: significance_of(matches[n]))
    first = layers[stronger].warped(matches[stronger])
    suspects = list(_unmatched_regions(reference, first, tissue)) if matches[stronger] else []

    # The other one is matched without these regions, or it might follow the other side of a fold.
    if suspects:
        patched = np.where(np.any(suspects, axis=0), first.image, reference.image)
        matches[weaker] = match_thumbnails(patched, layers[weaker].image) or matches[weaker]
    second = layers[weaker].warped(matches[weaker])
    threshold_factor = UNBINNED_THRESHOLD_FACTOR if binning == 1 else 1.0
    triple = _SliceWithNeighbours(
        reference, first, second, tissue, threshold_factor if index == 1 else END_THRESHOLD_FACTOR
    )
    if not triple.tissue[::SAMPLE_STRIDE, ::SAMPLE_STRIDE].any():
        return []

    # Some damage shows in the brightness.
    gradient = gaussian_blur(morphological_gradient(sharp), DETAIL_SIGMA)
    flat = gradient < FLAT_GRADIENT_FRACTION * _percentile(gradient, tissue, 60)
    regions: list[Mask] = []
    for sign in (1, -1):
        regions += triple.debris_and_voids(sign, sharp, flat, binning)
        regions += triple.creases(sign, sharp, np.any(regions, axis=0))
    debris = np.any(regions, axis=0)

    # Without a significant match, the neighbours may be misaligned, so a mismatch alone proves nothing.
    if max(significance_of(match) for match in matches.values()) < MIN_SIGNIFICANCE:
        suspects = [region for region in suspects if (region & debris).any()]

    # Thick sections hardly match across the slice, but what a fold has drawn aside matches them elsewhere.
    is_significant = significance_of(matches[weaker]) > MIN_SIGNIFICANCE
    for region in suspects:
        elsewhere = _correlation_elsewhere(reference, layers[weaker], region) if is_significant else 0.0
        min_score = MIN_MISMATCH_SCORE_NEAR_DEBRIS if (region & debris).any() else MIN_MISMATCH_SCORE
        if triple.mismatch_score(region, elsewhere) > triple.threshold_factor * min_score:
            regions.append(region)
    regions = [region for region in regions if region[core].any()]
    if not regions:
        return []

    # Regions that nearly touch are merged into one piece.
    damaged = dilate(binary_closing(np.any(regions, axis=0), CLOSING_RADIUS), MOTION_RADIUS)
    count, labels = cv2.connectedComponents(damaged.view(np.uint8))
    masks = [(labels == label) & reference.is_valid for label in range(1, count)]
    return [DamagedRegion(mask, index == 1 and triple.matches_around(mask, damaged)) for mask in masks]


def _typical_tissue(slices: Sequence[SliceAppearance], tissue: Mask) -> Mask:
    """Return the tissue whose brightness changes as most does, so that large damage upsets no scale."""
    before, reference, after = (view.image for view in slices)
    change = np.asarray(cv2.blur(reference - (before + after) / 2, CHANGE_WINDOW), np.float32)
    # Damage may cover half of the field, so of the common changes, the smallest is the usual one.
    usual = np.clip(0, _percentile(change, tissue, 25), _percentile(change, tissue, 75))
    return np.asarray(tissue & (np.abs(change - usual) <= MAX_BRIGHTNESS_CHANGE * before[tissue].std()))


def _unmatched_regions(reference: NormalisedSlice, other: NormalisedSlice, tissue: Mask) -> Iterator[Mask]:
    """Yield the regions in which a slice has much less of a neighbour's texture than it usually has."""
    is_valid = reference.is_valid & other.is_valid
    expected = other.texture * is_valid
    cross_power = bin_image(reference.texture * expected, SAMPLE_STRIDE)
    power = bin_image(expected**2, SAMPLE_STRIDE)
    is_judged = bin_image(is_valid & tissue, SAMPLE_STRIDE) > 0.5
    prior = RESIN_POWER_FRACTION * power.mean() + EPSILON

    def match_within(sigma: float) -> Image:
        return (gaussian_blur(cross_power, sigma / SAMPLE_STRIDE) + prior) / (
            gaussian_blur(power, sigma / SAMPLE_STRIDE) + prior
        )

    # A region is grown from a core that matches very poorly, out to where the match recovers.
    usual = (
        float(np.percentile(match_within(2 * MATCH_WINDOW_SIGMA)[is_judged], 75)) if is_judged.any() else 0.0
    )
    if usual < USUAL_MATCH_RANGE[0]:
        return
    match = cv2.resize(
        match_within(MATCH_WINDOW_SIGMA / min(usual, USUAL_MATCH_RANGE[1])) / usual, is_valid.shape[::-1]
    )
    _, labels = cv2.connectedComponents((match < MATCHED_FRACTION).view(np.uint8))
    for label in np.unique(labels[(match < UNMATCHED_FRACTION) & is_valid]):
        region = labels == label
        if np.count_nonzero(region & is_valid) > MIN_UNMATCHED_AREA:
            yield region


def _correlation_elsewhere(reference: NormalisedSlice, other: NormalisedSlice, region: Mask) -> float:
    """Return the correlation that a region reaches if it is matched alone, beyond that of chance."""
    matches = match_thumbnails(reference.image * region, other.image)
    if matches is None:
        return 0.0
    warped = other.warped(matches)
    return correlation(reference.texture, warped.texture, region & warped.is_valid) - CHANCE_CORRELATION


class _SliceWithNeighbours:
    """A slice with both neighbours warped onto it.

    * compared: the pixels that are valid in all three slices.
    * threshold_factor: multiplies the evidence that is needed.
    """

    def __init__(
        self,
        reference: NormalisedSlice,
        first: NormalisedSlice,
        second: NormalisedSlice,
        tissue: Mask,
        threshold_factor: float,
    ) -> None:
        self.reference = reference
        self.threshold_factor = threshold_factor
        self.neighbours = (first, second)
        self.compared = reference.is_valid & first.is_valid & second.is_valid
        self.tissue = tissue & self.compared

    def mismatch_score(self, region: Mask, elsewhere: float) -> float:
        """Return how much better the neighbours match each other in a region than they match the slice.

        `elsewhere` is the correlation of the region at another position. It replaces that of the neighbours
        if it is higher.
        """
        region = region & self.compared
        first, second = (neighbour.texture for neighbour in self.neighbours)
        between = max(correlation(first, second, region), elsewhere)
        # The region was chosen for its poor match, so a negative correlation is chance.
        best = max(
            0.0, *(correlation(self.reference.texture, neighbour, region) for neighbour in (first, second))
        )
        return float((between - best) * np.sqrt(region.sum())) if best < MATCHED_FRACTION * between else 0.0

    def matches_around(self, region: Mask, damaged: Mask) -> bool:
        """Return whether the intact tissue matches both neighbours well, as a whole and around a region.

        One large structure, such as a myelinated axon, can make the surroundings match by itself.
        """
        intact = self.tissue & ~dilate(damaged, CLOSING_RADIUS)
        ring = intact & dilate(region, 2 * SURROUNDINGS_RADIUS)
        if ring.sum() < (2 * SURROUNDINGS_RADIUS) ** 2:
            return False
        pairs = product(self.neighbours, (intact, ring))
        weakest = min(correlation(self.reference.texture, other.texture, part) for other, part in pairs)
        return weakest > MIN_CERTAIN_CORRELATION

    def creases(self, sign: int, sharp: Image, known: Mask) -> Iterator[Mask]:
        """Yield bright lines outside the `known` damage, or for a negative `sign` the dark ones."""
        # Straight lines are fitted to the pixels that differ from the neighbours on a fine scale.
        image = sign * (gaussian_blur(sharp, CREASE_SIGMA) - self.reference.median) / self.reference.contrast
        neighbours = [sign * neighbour.image for neighbour in self.neighbours]
        difference = image - np.add(*neighbours) / 2
        narrow = np.asarray(difference - gaussian_blur(difference, DETAIL_SIGMA), np.float32)
        votes = self.compared & ~known & (narrow > _percentile(narrow, self.tissue, CREASE_PERCENTILE))
        lines = cv2.HoughLinesP(
            votes.view(np.uint8),
            1,
            np.pi / 90,
            MIN_CREASE_LENGTH,
            None,
            MIN_CREASE_LENGTH,
            2 * CLOSING_RADIUS,
        )
        if lines is None:
            return

        # A fold is curved, so the evidence of all straight parts that touch each other is added.
        parts = [(_line_contrast(ends, image, neighbours), *ends) for ends in lines.reshape(-1, 2, 2)]
        evidence = np.zeros_like(image)
        for excess, start, stop in sorted(parts, key=itemgetter(0)):
            if excess > 0:
                cv2.line(evidence, start, stop, excess, 2 * CLOSING_RADIUS)
        _, labels = cv2.connectedComponents((evidence > 0).view(np.uint8))
        sums = np.bincount(labels.ravel(), evidence.ravel()) / (2 * CLOSING_RADIUS + 1)
        for label in np.flatnonzero(sums > self.threshold_factor * MIN_CREASE_EVIDENCE):
            yield labels == label

    def debris_and_voids(self, sign: int, sharp: Image, flat: Mask, binning: int) -> Iterator[Mask]:
        """Yield the voids and covered regions that are bright, or for a negative `sign` the dark ones."""
        # A change of the specimen's area upsets the scales, so the measured intensities must differ too.
        image = sign * self.reference.image
        scaled = [sign * neighbour.image for neighbour in self.neighbours]
        measured = [sign * neighbour.on_scale_of(self.reference) for neighbour in self.neighbours]
        highest = np.maximum(np.maximum(*scaled), np.maximum(*measured))
        between = np.maximum(np.add(*scaled), np.add(*measured)) / 2
        offset = gaussian_blur((image - between) * self.reference.is_valid, REGION_SIGMA)
        tile_offset = self._tile_offsets(offset, flat)

        # A void is a connected flat region that differs from the mean of the neighbours.
        flat = flat & self.compared
        _, labels = cv2.connectedComponents(flat.view(np.uint8), connectivity=4)
        voids = np.bincount(labels[flat], (image - between - tile_offset - OUTLINE_DIFFERENCE)[flat])
        for label in np.flatnonzero(voids > MIN_VOID_EVIDENCE):
            yield dilate(labels == label, CLOSING_RADIUS)

        # The evidence for a covered region lies in extreme pixels, unless a neighbour has some nearby.
        limit = _percentile(np.stack(scaled), self.tissue, EXTREME_PERCENTILE)
        is_extreme = (image > limit) & self.compared
        nearby = cv2.dilate(highest, np.ones((2 * MOTION_RADIUS + 1,) * 2, np.uint8))
        evidence = (image - tile_offset - nearby).clip(0) * (is_extreme & (nearby < limit))
        if evidence.sum() <= self.threshold_factor * MIN_DEBRIS_EVIDENCE[0]:
            return

        # It is summed over each connected region that differs from both neighbours.
        excess = (image - tile_offset - highest) * self.reference.is_valid
        differs = (excess > OUTLINE_DIFFERENCE) | (is_extreme & (excess > INTACT_DIFFERENCE))
        # Where a specimen begins, a slice differs from the mean of its neighbours, but not from both.
        differs_on_average = (offset - tile_offset > OUTLINE_DIFFERENCE) & (
            gaussian_blur(excess, REGION_SIGMA) > INTACT_DIFFERENCE
        )
        _, labels = cv2.connectedComponents((differs | differs_on_average).view(np.uint8))
        sums = np.bincount(labels[differs], evidence[differs]) / self.threshold_factor
        for label in np.flatnonzero(sums > MIN_DEBRIS_EVIDENCE[0]):
            region = labels == label
            extreme = region & is_extreme
            detail = np.abs(sharp - cv2.medianBlur(sharp, 5)) + EPSILON
            relative_detail = np.median(detail[extreme]) / _percentile(detail, self.tissue, 50)
            min_evidence = np.interp(relative_detail, DEBRIS_DETAIL_RANGE, MIN_DEBRIS_EVIDENCE)
            is_speck = extreme.sum() * binning**2 < SPECK_AREA
            if sums[label] > (2 * min_evidence if is_speck else min_evidence):
                # It ends at half of its depth, or it would run along the membranes that touch it.
                yield region & dilate(offset > np.median(offset[region]) / 2, MOTION_RADIUS)

    def _tile_offsets(self, offset: Image, flat: Mask) -> Image:
        """Return the harmless brightness offset of stitched tiles: wide areas whose detail still matches."""
        tile_offset = np.zeros_like(offset)
        interiors = ~dilate(~binary_closing(offset > INTACT_DIFFERENCE, CLOSING_RADIUS), SURROUNDINGS_RADIUS)
        _, labels = cv2.connectedComponents(interiors.view(np.uint8))
        for label in np.flatnonzero(np.bincount(labels[interiors]) > (2 * SURROUNDINGS_RADIUS) ** 2):
            interior = labels == label
            if self._match_in(interior, flat) > max(
                MATCHED_FRACTION * self._match_in(self.tissue, flat), USUAL_MATCH_RANGE[0]
            ):
                tile_offset[dilate(interior, 2 * SURROUNDINGS_RADIUS)] = np.percentile(offset[interior], 75)
        return tile_offset

    def _match_in(self, region: Mask, flat: Mask) -> float:
        """Return how much of the neighbours' texture the slice has in a region; what is flat has none."""
        reference = self.reference.texture * ~flat
        expected = np.mean([neighbour.texture[region] for neighbour in self.neighbours], axis=0)
        return float(reference[region] @ expected / (expected @ expected + EPSILON))


def _line_contrast(ends: NDArray[Any], image: Image, neighbours: Sequence[Image]) -> float:
    """Return how much a line stands out from its parallels in the neighbours, minus `INTACT_DIFFERENCE`."""
    start, stop = ends
    line = np.linspace(start, stop, MIN_CREASE_LENGTH).T[::-1, None]
    normal = (stop - start) * (1, -1) / dist(start, stop)
    parallels = line + np.outer(normal, np.arange(-SURROUNDINGS_RADIUS, SURROUNDINGS_RADIUS + 1))[..., None]
    reference, *others = (warp(plane, parallels).mean(1) for plane in (image, *neighbours))
    brighter = float(reference.max() - np.max(others))
    more_prominent = _prominence(reference) - max(_prominence(profile) for profile in others)
    return min(brighter, more_prominent) - INTACT_DIFFERENCE


def _prominence(profile: Image) -> float:
    """Return how far the highest peak of a profile rises above both of its sides; a step has no peak."""
    left = np.minimum.accumulate(profile)
    right = np.minimum.accumulate(profile[::-1])[::-1]
    return float(np.max(profile - np.maximum(left, right)))


def _percentile(images: Image, region: Mask, percent: int) -> float:
    """Estimate a percentile of images (..., y, x) in a region; sorting is faster than `np.percentile`."""
    chosen = region[::SAMPLE_STRIDE, ::SAMPLE_STRIDE].ravel()
    samples = images[..., ::SAMPLE_STRIDE, ::SAMPLE_STRIDE].reshape(-1, len(chosen))
    values = np.sort(samples.compress(chosen, 1), None)
    return float(values[len(values) * percent // 100])
