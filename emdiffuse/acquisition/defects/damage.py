"""Find damage that affects only one slice of a stack: folds, tears and debris.

The examined slice is the *reference*. Its two neighbours are warped onto it, by the patch matching that also
aligns a stack, and the three are compared. Damage is of four kinds:

* An *unmatched region* resembles neither neighbour, although the neighbours resemble each other there. This
  happens where a fold or a tear has displaced the tissue.
* *Debris* is a region that is darker or brighter than both neighbours and than nearly all of their tissue. It
  must be large or lack detail, because an organelle that appears in only one slice is small and has detail.
  This test also finds damage that is too narrow to measure a correlation in.
* A *void* has no detail at all, and differs in brightness from the neighbours. This test finds a tear or a
  dark fold even if the tissue has equally extreme intensities, or cannot be matched to its neighbours.
* A *crease* is a long, straight or gently curved line that neither neighbour has: a narrow fold or tear.

Other terms:

* The *texture* of a slice is its high-pass filtered image.
* The *match* in a window is the regression slope of the reference's texture on a neighbour's: 1 if they are
  equal, and 0 if they are unrelated. The *usual match* is its upper quartile over the tissue.
* The *evidence* for a region is a sum over its pixels of intensity differences from the neighbours.
* Damage is *certain* if the slice has a neighbour on each side, and the tissue around the damage correlates
  well with both. Otherwise it might be a myelin sheath or an organelle that lies in only one slice.

All images are thumbnails (binned slices), and lengths are in their pixels. Intensities are in robust standard
deviations of the tissue. Only pixels that lie within the specimen in all three slices are compared.
"""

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

# Sizes and scales
MIN_SIDE = 48
"""Smallest side of a thumbnail that is examined."""
SAMPLE_STRIDE = 4
"""Factor by which images are subsampled or binned to compute percentiles and windowed means."""
SURROUNDINGS_RADIUS = 9
"""Radius of the local neighbourhood of a pixel. It sets the size of the high-pass filter, the smallest size
of a stitched tile, and the width of the ring of tissue that is checked around damage."""
MOTION_RADIUS = 1
"""Distance that tissue may move between slices. Damaged regions are dilated by it."""
CLOSING_RADIUS = 3
"""Radius of the morphological closing that fills gaps in a damaged region."""
DETAIL_SIGMA = 2.0
"""Sigma of the Gaussian that separates fine detail, such as a crease, from coarser structure."""
REGION_SIGMA = 3.0
"""Sigma that smooths the difference from the neighbours, so that textured debris forms one connected
region."""

# Unmatched regions
MAX_TEXTURE = 1.0
"""Magnitude to which textures are clipped, so that a single strong edge cannot dominate a match."""
MATCH_WINDOW_SIGMA = 7.0
"""Sigma of the Gaussian window in which the match is measured. It is divided by the usual match, so slices
that match poorly get a wider window."""
USUAL_MATCH_RANGE = (0.25, 0.7)
"""Below this range of the usual match, no unmatched regions are sought. Above it, the window stops
shrinking."""
RESIN_POWER_FRACTION = 0.02
"""Fraction of the mean squared texture that regularises the match, so that plain resin gets a match of 1."""
UNMATCHED_FRACTION = 0.25
"""Fraction of the usual match below which a pixel is the seed of an unmatched region."""
MATCHED_FRACTION = 0.55
"""Fraction of the usual match from which tissue counts as matched. An unmatched region ends there."""
MIN_UNMATCHED_AREA = 8000
"""Smallest area of an unmatched region. Smaller areas of intact tissue can fail to match by chance."""
MIN_MISMATCH_SCORE = 20.0
"""Score that confirms an unmatched region: the neighbours' correlation with each other minus that with the
slice, times the square root of the area."""
MIN_MISMATCH_SCORE_NEAR_DEBRIS = 4.0
"""The lower score that suffices if the unmatched region overlaps debris, a void or a crease."""
MIN_SIGNIFICANCE = 6.0
"""Significance of the patch matching above which a neighbour is trusted to be correctly aligned."""
CHANCE_CORRELATION = 0.08
"""Correlation that any region reaches by chance when its best position in another slice is searched for."""
MIN_CERTAIN_CORRELATION = 0.35
"""Correlation of the intact tissue with each neighbour above which damage is certain.

Cortex has about 0.5 in consecutive sections, and up to 0.33 where myelin or a dendrite is taken for damage.
"""

# Debris and voids
EXTREME_PERCENTILE = 95
"""Percentile of the neighbours' tissue beyond which a pixel is *extreme*: bright or dark enough for
debris."""
OUTLINE_DIFFERENCE = 1.0
"""Intensity difference from the neighbours above which a pixel belongs to a candidate for debris."""
INTACT_DIFFERENCE = 0.4
"""Intensity difference from the neighbours that is normal for intact tissue."""
CHANGE_WINDOW = (31, 31)
"""Size of the box filter that averages the change of brightness between a slice and its neighbours."""
MAX_BRIGHTNESS_CHANGE = 0.8
"""Largest departure from the usual change of brightness, for pixels that are used to normalise the slices."""
DEBRIS_DETAIL_RANGE = (0.15, 0.7)
"""Amount of fine detail in plain debris and in textured debris, as fractions of the amount in the tissue."""
MIN_DEBRIS_EVIDENCE = (120.0, 1350.0)
"""Evidence that plain debris and textured debris need. The threshold is interpolated between the two.

Intact neurites that lie in only one thick section reach 950.
"""
SPECK_AREA = 1000
"""Area in unbinned pixels below which debris needs twice the evidence, as real sections have small specks."""
FLAT_GRADIENT_FRACTION = 0.4
"""Fraction of the tissue's typical gradient magnitude below which a pixel is *flat*, meaning without
detail."""
MIN_VOID_EVIDENCE = 400.0
"""Evidence that a void needs, after `OUTLINE_DIFFERENCE` is subtracted per pixel. Intact tissue reaches
280."""

# Creases
CREASE_SIGMA = 0.7
"""Sigma of the Gaussian that suppresses noise before creases are looked for."""
CREASE_PERCENTILE = 85
"""Percentile of the high-pass filtered difference from the neighbours above which a pixel may be on a
crease."""
MIN_CREASE_LENGTH = 60
"""Length of the shortest straight segment of a crease."""
MIN_CREASE_EVIDENCE = 70.0
"""Evidence that a crease needs: its contrast above `INTACT_DIFFERENCE` times its length. Membranes reach
55."""

# Stricter thresholds for debris, creases and unmatched regions
END_THRESHOLD_FACTOR = 4.0
"""Factor on the thresholds in the first and the last slice of a stack. Such a slice is compared with the next
two, which lie closer to each other than to it, so it differs more from them even if it is intact."""
UNBINNED_THRESHOLD_FACTOR = 2.0
"""Factor on the thresholds in slices that are too small to be binned. There, an organelle covers as many
pixels as damage does in a binned slice. Without the factor, 16 of 976 sections of cortex had a false
alarm."""


class DamagedRegion(NamedTuple):
    """A damaged region, and whether it is certain enough to be filled in."""

    mask: Mask
    is_certain: bool


class NormalisedSlice(NamedTuple):
    """A slice on a normalised intensity scale.

    * image: the smoothed thumbnail, minus `median` and divided by `contrast`.
    * texture: the image minus its local mean, clipped to `MAX_TEXTURE`.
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
        lower_quartile, median, upper_quartile = (_percentile(image, tissue, q) for q in (25, 50, 75))
        # The interquartile range of a Gaussian is 1.35 standard deviations. A constant image is scaled to 0.
        contrast = (upper_quartile - lower_quartile) / 1.35 or np.inf
        scaled = np.where(outside, 0, (image - median) / contrast).astype(np.float32)
        texture = scaled - cv2.blur(scaled, (2 * SURROUNDINGS_RADIUS + 1,) * 2)
        return cls(scaled, texture.clip(-MAX_TEXTURE, MAX_TEXTURE), ~outside, median, contrast)

    def warped(self, matches: PatchMatches | None) -> NormalisedSlice:
        """Warp this neighbour onto the reference slice, using the matches of that slice's patches."""
        positions = matched_positions(matches, self.image.shape)
        planes = (self.image, self.texture, self.is_valid.astype(np.float32))
        image, texture, valid_weight = (warp(plane, positions, cubic=False) for plane in planes)
        is_valid = is_inside(positions, image.shape) & (valid_weight == 1)
        return self._replace(image=image, texture=texture, is_valid=is_valid)

    def on_scale_of(self, other: NormalisedSlice) -> Image:
        """Return the image on the intensity scale of another slice."""
        intensities = self.image * self.contrast + self.median
        return np.asarray((intensities - other.median) / other.contrast)


def find_damage(
    slices: Sequence[SliceAppearance], binning: int, core: Box = (), index: int = 1
) -> list[DamagedRegion]:
    """Return the damaged regions in the thumbnail of one of three slices.

    * slices: three consecutive slices.
    * binning: the side of a thumbnail's pixel, in pixels of the stack.
    * core: if the thumbnails show one of the overlapping blocks of a wide slice, the box (y, x) without the
      overlap. Regions that lie wholly outside it are dropped, because too little of them is visible.
    * index: which of the three slices is examined. It is 0 or 2 only at the ends of a stack.
    """
    # Rotate the three slices so that the examined one is in the middle, at position 1.
    slices = slices[(index - 1) % 3], slices[index], slices[(index + 1) % 3]
    tissue, outside = common_tissue(slices)
    min_tissue_samples = (MIN_SIDE / SAMPLE_STRIDE) ** 2
    if min(tissue.shape) < MIN_SIDE or tissue[::SAMPLE_STRIDE, ::SAMPLE_STRIDE].sum() < min_tissue_samples:
        return []

    normalised = _normalise_slices(slices, tissue, outside)
    sharp = slices[1].sharp  # the thumbnail without smoothing
    reference = normalised[1]

    # Align the neighbour that matches more significantly. Regions that do not resemble it are suspects.
    matches = {n: match_thumbnails(sharp, slices[n].sharp, any_angle=not core) for n in (0, 2)}
    weaker, stronger = sorted(matches, key=lambda n: significance_of(matches[n]))
    first = normalised[stronger].warped(matches[stronger])
    suspects = list(_unmatched_regions(reference, first, tissue)) if matches[stronger] else []

    # Align the other neighbour. The suspects are hidden, or it might lock onto tissue that a fold displaced.
    if suspects:
        patched = np.where(np.any(suspects, axis=0), first.image, reference.image)
        matches[weaker] = match_thumbnails(patched, normalised[weaker].image) or matches[weaker]
    second = normalised[weaker].warped(matches[weaker])
    threshold_factor = UNBINNED_THRESHOLD_FACTOR if binning == 1 else 1.0
    triple = _SliceWithNeighbours(
        reference, first, second, tissue, threshold_factor if index == 1 else END_THRESHOLD_FACTOR
    )
    if not triple.tissue[::SAMPLE_STRIDE, ::SAMPLE_STRIDE].any():
        return []

    regions = _bright_and_dark_damage(triple, sharp, tissue, binning)
    bright_or_dark = np.any(regions, axis=0)

    # If both neighbours may be misaligned, a mismatch proves nothing unless other damage overlaps it.
    if max(significance_of(match) for match in matches.values()) < MIN_SIGNIFICANCE:
        suspects = [region for region in suspects if (region & bright_or_dark).any()]

    # Confirm the suspects. Thick sections hardly correlate across the examined slice, so a suspect is also
    # confirmed if it correlates with a neighbour at another position, as tissue displaced by a fold does.
    is_significant = significance_of(matches[weaker]) > MIN_SIGNIFICANCE
    for region in suspects:
        elsewhere = _correlation_elsewhere(reference, normalised[weaker], region) if is_significant else 0.0
        min_score = MIN_MISMATCH_SCORE_NEAR_DEBRIS if (region & bright_or_dark).any() else MIN_MISMATCH_SCORE
        if triple.mismatch_score(region, elsewhere) > triple.threshold_factor * min_score:
            regions.append(region)

    regions = [region for region in regions if region[core].any()]
    return _merge_regions(regions, triple, is_between_neighbours=index == 1) if regions else []


def _normalise_slices(
    slices: Sequence[SliceAppearance], tissue: Mask, outside: Sequence[Mask]
) -> list[NormalisedSlice]:
    """Bring three slices to a common intensity scale. `outside` holds the background mask of each."""
    typical_tissue = _typical_tissue(slices, tissue)
    return [
        NormalisedSlice.normalised(view.image, typical_tissue, background)
        for view, background in zip(slices, outside, strict=True)
    ]


def _typical_tissue(slices: Sequence[SliceAppearance], tissue: Mask) -> Mask:
    """Return the tissue without the areas in which the middle slice is unusually bright or dark.

    Such areas may be large damage, which would distort the median and the contrast of the slice.
    """
    before, reference, after = (view.image for view in slices)
    change = np.asarray(cv2.blur(reference - (before + after) / 2, CHANGE_WINDOW), np.float32)
    # Damage may cover half of the field, which would shift the median. So the usual change is taken to be
    # the value closest to zero within the interquartile range.
    lower_quartile = _percentile(change, tissue, 25)
    upper_quartile = _percentile(change, tissue, 75)
    no_change = 0
    usual_change = np.clip(no_change, lower_quartile, upper_quartile)
    tolerance = MAX_BRIGHTNESS_CHANGE * before[tissue].std()
    return np.asarray(tissue & (np.abs(change - usual_change) <= tolerance))


def _bright_and_dark_damage(
    triple: _SliceWithNeighbours, sharp: Image, tissue: Mask, binning: int
) -> list[Mask]:
    """Return the debris, voids and creases of the reference, whose unsmoothed thumbnail is `sharp`."""
    gradient = gaussian_blur(morphological_gradient(sharp), DETAIL_SIGMA)
    flat = gradient < FLAT_GRADIENT_FRACTION * _percentile(gradient, tissue, percent=60)
    regions: list[Mask] = []
    for sign in (1, -1):  # bright damage, then dark damage
        regions += triple.debris_and_voids(sign, sharp, flat, binning)
        regions += triple.creases(sign, sharp, known=np.any(regions, axis=0))
    return regions


def _merge_regions(
    regions: list[Mask], triple: _SliceWithNeighbours, is_between_neighbours: bool
) -> list[DamagedRegion]:
    """Merge the regions that nearly touch, and decide for each resulting piece whether it is certain."""
    damaged = dilate(binary_closing(np.any(regions, axis=0), CLOSING_RADIUS), MOTION_RADIUS)
    count, labels = cv2.connectedComponents(damaged.view(np.uint8))
    masks = [(labels == label) & triple.reference.is_valid for label in range(1, count)]
    return [
        DamagedRegion(mask, is_between_neighbours and triple.matches_around(mask, damaged)) for mask in masks
    ]


def _unmatched_regions(reference: NormalisedSlice, other: NormalisedSlice, tissue: Mask) -> Iterator[Mask]:
    """Yield the regions in which the match with the warped neighbour `other` is far below the usual match."""
    is_valid = reference.is_valid & other.is_valid
    expected = other.texture * is_valid
    cross_power = bin_image(reference.texture * expected, SAMPLE_STRIDE)
    power = bin_image(expected**2, SAMPLE_STRIDE)
    is_judged = bin_image(is_valid & tissue, SAMPLE_STRIDE) > 0.5
    regulariser = RESIN_POWER_FRACTION * power.mean() + EPSILON

    def match_within(sigma: float) -> Image:
        """Return the match in a Gaussian window around each binned pixel."""
        local_cross_power = gaussian_blur(cross_power, sigma / SAMPLE_STRIDE)
        local_power = gaussian_blur(power, sigma / SAMPLE_STRIDE)
        return (local_cross_power + regulariser) / (local_power + regulariser)

    if not is_judged.any():
        return
    usual_match = float(np.percentile(match_within(2 * MATCH_WINDOW_SIGMA)[is_judged], 75))
    min_usual_match, max_usual_match = USUAL_MATCH_RANGE
    if usual_match < min_usual_match:
        return
    window_sigma = MATCH_WINDOW_SIGMA / min(usual_match, max_usual_match)
    height, width = is_valid.shape
    relative_match = cv2.resize(match_within(window_sigma) / usual_match, dsize=(width, height))

    # Hysteresis thresholding: keep the poorly matching components that contain a very poorly matching seed.
    _, labels = cv2.connectedComponents((relative_match < MATCHED_FRACTION).view(np.uint8))
    for label in np.unique(labels[(relative_match < UNMATCHED_FRACTION) & is_valid]):
        region = labels == label
        if np.count_nonzero(region & is_valid) > MIN_UNMATCHED_AREA:
            yield region


def _correlation_elsewhere(reference: NormalisedSlice, other: NormalisedSlice, region: Mask) -> float:
    """Align a neighbour to one region alone, and return their correlation minus `CHANCE_CORRELATION`."""
    matches = match_thumbnails(reference.image * region, other.image)
    if matches is None:
        return 0.0
    warped = other.warped(matches)
    return correlation(reference.texture, warped.texture, region & warped.is_valid) - CHANCE_CORRELATION


class _SliceWithNeighbours:
    """A slice with both neighbours warped onto it.

    * compared: the pixels that are valid in all three slices.
    * tissue: those of them that show tissue.
    * threshold_factor: multiplies the thresholds for debris, creases and unmatched regions.

    The methods look for bright damage. With a `sign` of -1, they negate the images and so find dark damage.
    Their argument `sharp` is the unsmoothed thumbnail of the reference, and `flat` marks its flat pixels.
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
        """Return how much better the neighbours correlate with each other in a region than with the slice.

        `elsewhere` is the correlation of the region with a neighbour at another position. If it is higher
        than the correlation between the neighbours, it is used instead.
        """
        region = region & self.compared
        first, second = (neighbour.texture for neighbour in self.neighbours)
        expected = max(correlation(first, second, region), elsewhere)
        # The region was chosen for its poor match, so a negative correlation is chance, and counts as 0.
        with_slice = [correlation(self.reference.texture, texture, region) for texture in (first, second)]
        observed = max(0.0, *with_slice)
        if observed < MATCHED_FRACTION * expected:
            return float((expected - observed) * np.sqrt(region.sum()))
        return 0.0

    def matches_around(self, region: Mask, damaged: Mask) -> bool:
        """Return whether the intact tissue correlates well with both neighbours, overall and around a region.

        The ring around the region is not enough, because one large structure in it, such as a myelinated
        axon, can give a high correlation. `damaged` marks all damage in the slice.
        """
        intact = self.tissue & ~dilate(damaged, CLOSING_RADIUS)
        ring = intact & dilate(region, 2 * SURROUNDINGS_RADIUS)
        if ring.sum() < (2 * SURROUNDINGS_RADIUS) ** 2:
            return False
        pairs = product(self.neighbours, (intact, ring))
        weakest = min(correlation(self.reference.texture, other.texture, part) for other, part in pairs)
        return weakest > MIN_CERTAIN_CORRELATION

    def creases(self, sign: int, sharp: Image, known: Mask) -> Iterator[Mask]:
        """Yield the creases that lie outside the `known` damage."""
        # Fit straight segments to the pixels that differ from the neighbours on a fine scale.
        blurred = gaussian_blur(sharp, CREASE_SIGMA)
        image: NDArray[Any] = sign * (blurred - self.reference.median) / self.reference.contrast
        neighbours = [sign * neighbour.image for neighbour in self.neighbours]
        difference = image - np.add(*neighbours) / 2
        narrow = np.asarray(difference - gaussian_blur(difference, DETAIL_SIGMA), np.float32)
        votes = self.compared & ~known & (narrow > _percentile(narrow, self.tissue, CREASE_PERCENTILE))
        lines = cv2.HoughLinesP(
            votes.view(np.uint8),
            rho=1,
            theta=np.pi / 90,  # steps of 2 degrees
            threshold=MIN_CREASE_LENGTH,
            minLineLength=MIN_CREASE_LENGTH,
            maxLineGap=2 * CLOSING_RADIUS,
        )
        if lines is None:
            return

        # Draw each segment with its contrast as the value. Stronger segments are drawn over weaker ones.
        end_points = np.asarray(lines, np.int32).reshape(-1, 2, 2)  # (segment, start or stop, x or y)
        segments = [(_line_contrast(ends, image, neighbours), ends) for ends in end_points]
        evidence = np.zeros_like(image)
        for contrast, (start, stop) in sorted(segments, key=itemgetter(0)):
            if contrast > 0:
                cv2.line(
                    evidence, start.tolist(), stop.tolist(), color=contrast, thickness=2 * CLOSING_RADIUS
                )

        # A fold may be curved, so the evidence is summed over all segments that touch each other.
        labels = _numbered_regions(evidence > 0)
        drawn_width = 2 * CLOSING_RADIUS + 1
        sums = np.bincount(labels.ravel(), weights=evidence.ravel()) / drawn_width
        for label in np.flatnonzero(sums > self.threshold_factor * MIN_CREASE_EVIDENCE):
            yield labels == label

    def debris_and_voids(self, sign: int, sharp: Image, flat: Mask, binning: int) -> Iterator[Mask]:
        """Yield the voids, and then the debris."""
        # The normalisation is distorted if the specimen's area changes between slices. So damage must exceed
        # the neighbours both on their own intensity scales and on that of the reference.
        image: NDArray[Any] = sign * self.reference.image
        on_own_scale = [sign * neighbour.image for neighbour in self.neighbours]
        on_same_scale = [sign * neighbour.on_scale_of(self.reference) for neighbour in self.neighbours]
        neighbour_max = np.maximum(np.maximum(*on_own_scale), np.maximum(*on_same_scale))
        neighbour_mean = np.maximum(np.add(*on_own_scale), np.add(*on_same_scale)) / 2
        # `offset` is the smoothed difference from the neighbours, and `tile_offset` its harmless part.
        offset = gaussian_blur((image - neighbour_mean) * self.reference.is_valid, REGION_SIGMA)
        tile_offset = self._tile_offsets(offset, flat)

        yield from self._voids(image - neighbour_mean - tile_offset, flat)

        # Only extreme pixels give evidence for debris, and only if no neighbour is extreme close to them.
        extreme_level = _percentile(np.stack(on_own_scale), self.tissue, EXTREME_PERCENTILE)
        is_extreme = (image > extreme_level) & self.compared
        nearby_max = cv2.dilate(neighbour_max, np.ones((2 * MOTION_RADIUS + 1,) * 2, np.uint8))
        is_newly_extreme = is_extreme & (nearby_max < extreme_level)
        evidence = (image - tile_offset - nearby_max).clip(0) * is_newly_extreme
        lowest_threshold = MIN_DEBRIS_EVIDENCE[0]
        if evidence.sum() <= self.threshold_factor * lowest_threshold:
            return

        # The candidates are the connected regions that exceed both neighbours, pixel by pixel or on average.
        excess = (image - tile_offset - neighbour_max) * self.reference.is_valid
        differs = (excess > OUTLINE_DIFFERENCE) | (is_extreme & (excess > INTACT_DIFFERENCE))
        # Where a specimen begins, a slice differs from the mean of its neighbours but lies between the two.
        # So the smoothed excess over both neighbours is required too.
        differs_on_average = (offset - tile_offset > OUTLINE_DIFFERENCE) & (
            gaussian_blur(excess, REGION_SIGMA) > INTACT_DIFFERENCE
        )
        _, labels = cv2.connectedComponents((differs | differs_on_average).view(np.uint8))

        # Keep the candidates that have enough evidence.
        sums = np.bincount(labels[differs], weights=evidence[differs]) / self.threshold_factor
        for label in np.flatnonzero(sums > lowest_threshold):
            region = labels == label
            if sums[label] > self._debris_threshold(region & is_extreme, sharp, binning):
                # Trim the region at half of its median offset, or it would run along adjoining membranes.
                yield region & dilate(offset > np.median(offset[region]) / 2, MOTION_RADIUS)

    def _voids(self, difference: Image, flat: Mask) -> Iterator[Mask]:
        """Yield the connected flat regions that have a large `difference` from the mean of the neighbours."""
        flat = flat & self.compared
        labels = _numbered_regions(flat, connectivity=4)
        evidence = np.bincount(labels[flat], weights=(difference - OUTLINE_DIFFERENCE)[flat])
        for label in np.flatnonzero(evidence > MIN_VOID_EVIDENCE):
            yield dilate(labels == label, CLOSING_RADIUS)

    def _debris_threshold(self, extreme: Mask, sharp: Image, binning: int) -> float:
        """Return the evidence that a candidate for debris needs, given the mask of its `extreme` pixels."""
        detail = np.abs(sharp - cv2.medianBlur(sharp, ksize=5)) + EPSILON
        relative_detail = np.median(detail[extreme]) / _percentile(detail, self.tissue, percent=50)
        threshold = float(np.interp(relative_detail, DEBRIS_DETAIL_RANGE, MIN_DEBRIS_EVIDENCE))
        is_speck = extreme.sum() * binning**2 < SPECK_AREA
        return 2 * threshold if is_speck else threshold

    def _tile_offsets(self, offset: Image, flat: Mask) -> Image:
        """Return the part of the brightness `offset` from the neighbours that is due to stitched tiles.

        A tile of a mosaic may be brighter than the rest without being damaged. It shows as a wide area with
        an offset, whose texture still matches the neighbours.
        """
        tile_offset = np.zeros_like(offset)
        has_offset = binary_closing(offset > INTACT_DIFFERENCE, CLOSING_RADIUS)
        interiors = ~dilate(~has_offset, SURROUNDINGS_RADIUS)  # an erosion
        labels = _numbered_regions(interiors)
        areas = np.bincount(labels[interiors])
        for label in np.flatnonzero(areas > (2 * SURROUNDINGS_RADIUS) ** 2):
            interior = labels == label
            min_match = max(MATCHED_FRACTION * self._match_in(self.tissue, flat), USUAL_MATCH_RANGE[0])
            if self._match_in(interior, flat) > min_match:
                tile_offset[dilate(interior, 2 * SURROUNDINGS_RADIUS)] = np.percentile(offset[interior], 75)
        return tile_offset

    def _match_in(self, region: Mask, flat: Mask) -> float:
        """Return the match with the neighbours' mean texture in a region. Flat pixels count as unmatched."""
        reference = self.reference.texture * ~flat
        expected = np.mean([neighbour.texture[region] for neighbour in self.neighbours], axis=0)
        return float(reference[region] @ expected / (expected @ expected + EPSILON))


def _numbered_regions(mask: Mask, connectivity: int = 8) -> NDArray[np.int32]:
    """Return the number of the connected region to which each pixel belongs; 0 outside the mask."""
    _, labels = cv2.connectedComponents(mask.view(np.uint8), connectivity=connectivity)
    return np.asarray(labels, np.int32)


def _line_contrast(ends: NDArray[Any], image: Image, neighbours: Sequence[Image]) -> float:
    """Return how much more a line stands out in `image` than in the neighbours, minus `INTACT_DIFFERENCE`.

    `ends` holds the two end points of the line as (x, y), the order of OpenCV.
    """
    start, stop = ends
    points_xy = np.linspace(start, stop, num=MIN_CREASE_LENGTH).T  # (2, point)
    points_yx = points_xy[::-1]
    dx, dy = stop - start
    normal_yx = np.array([dx, -dy]) / dist(start, stop)

    # Sample lines parallel to this one, and average along each. This gives a profile across the line.
    distances = np.arange(-SURROUNDINGS_RADIUS, SURROUNDINGS_RADIUS + 1)
    shifts_yx = np.outer(normal_yx, distances)  # (2, distance)
    parallels = points_yx[:, None, :] + shifts_yx[:, :, None]  # (2, distance, point)
    reference, *others = (warp(plane, parallels).mean(axis=1) for plane in (image, *neighbours))

    # The peak of the profile must be both higher and more prominent than in either neighbour.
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
    values = np.sort(samples.compress(chosen, axis=1), axis=None)
    return float(values[len(values) * percent // 100])
