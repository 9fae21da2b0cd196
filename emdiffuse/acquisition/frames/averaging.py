"""Align the frames (y, x) of one field and average them, weighted by the inverse of their noise variance.

* *Frames* are repeated scans of the same field. The average has the geometry, brightness and contrast of the
  first usable one, the *anchor*.
* A pixel is *measured* if it holds data: it is not blank, a burnt-in label, or a hot or dead camera pixel.
* A *fixed pattern* is an offset of each pixel that the camera adds to all frames; see `camera`.

Frames are read one at a time, several times over; only thumbnails and displacements stay in memory.
"""

import hashlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property

import numpy as np
from scipy import ndimage

from emdiffuse.acquisition.frames.camera import (
    MAX_PATTERN_FRAMES,
    MIN_PATTERN_FRAMES,
    CoarsePattern,
    central_field,
    find_bad_pixels,
    find_coarse_pattern,
    have_common_pattern,
    remove_streaks,
)
from emdiffuse.acquisition.frames.contrast import Mask, high_pass, mean_product, relative_gain
from emdiffuse.acquisition.frames.drift import (
    NO_DISPLACEMENT,
    Displacement,
    enlarge_from_grid,
    find_displacement,
    find_shift,
    find_shift_ignoring_pattern,
    shrink_to_grid,
)
from emdiffuse.imaging.noise import EPSILON, laplacian_noise_variance
from emdiffuse.imaging.warping import Image, gaussian_blur
from emdiffuse.runtime.progress import progress

ANCHOR_PROBE_FRAMES = 5
"""Number of frames with which a candidate for the anchor is compared."""
BLANK_SIDE = 15
"""A square of this side with a single value, such as part of an aborted scan, holds no data."""
MIN_SHARPNESS = 0.85
"""A frame is blurred if the contrast of its fine detail is below this fraction of the others'."""
MAX_EQUAL_FRACTION = 0.25
"""If this fraction of the values outside uniform regions are equal too, the regions are put down to
chance."""
DEFECT_THRESHOLD = 8.0
"""Local squared deviation, as a multiple of the frame's median, at which a pixel's weight is halved."""


@dataclass(frozen=True)
class FrameAverage:
    """The result of averaging frames.

    * weights: the weight of each frame that was used, by its number.
    * rejected: the reason for which each other frame was left out.
    * drift: the largest shift of a frame from the anchor, in pixels.
    * bad_pixels: the number of hot or dead camera pixels that were ignored.
    * has_fixed_pattern: whether the camera's fixed pattern allowed only a rigid alignment.
    """

    image: Image
    weights: dict[int, float]
    rejected: dict[int, str]
    drift: float
    bad_pixels: int = 0
    has_fixed_pattern: bool = False


@dataclass(frozen=True)
class _FrameFit:
    """The geometry and intensities of a frame relative to the anchor."""

    displacement: Displacement = NO_DISPLACEMENT
    gain: float = 1.0
    offset: float = 0.0


class _WeightedMean:
    """A running per-pixel mean, which equals a fallback image wherever nothing was added."""

    def __init__(self, fallback: Image) -> None:
        self.fallback = fallback
        self.total = np.zeros_like(fallback)
        self.weight = np.zeros_like(fallback)

    def add(self, image: Image, weight: Image | Mask) -> None:
        self.total += weight * image
        self.weight += weight

    @property
    def image(self) -> Image:
        return np.divide(self.total, self.weight, out=self.fallback.copy(), where=self.weight > 0)

    def excluding(self, image: Image, mask: Mask) -> tuple[Image, Mask]:
        """Return the mean without an image that was added with unit weight, and where the two overlap."""
        overlap = mask & (self.weight > 1)
        return np.divide(self.total - image, self.weight - 1, out=image.copy(), where=overlap), overlap


class _FrameReader:
    """Reads frames together with the mask of their measured pixels; rejects blank and duplicate ones.

    * correct: whether defects are looked for.
    * quiet: whether the alignment shows no progress, being a small part of other work.
    * rejected, usable: the reason for each rejected frame by its number, and the numbers of the others.
    * overlay: the mask of burnt-in labels and scale bars.
    """

    def __init__(
        self, read: Callable[[int], Image], numbers: Sequence[int], correct: bool, quiet: bool
    ) -> None:
        self._read = read
        self.quiet = quiet
        self.correct = correct
        self.rejected: dict[int, str] = {}
        digests: set[bytes] = set()
        lowest = np.full_like(read(numbers[0]), np.inf)
        highest = -lowest
        for number in numbers:
            frame = read(number)
            digest = hashlib.sha256(frame.tobytes()).digest()
            if not np.ptp(np.nan_to_num(frame)):
                self.rejected[number] = "blank"
            elif correct and digest in digests:
                self.rejected[number] = "duplicate"
            else:
                digests.add(digest)
                lowest = np.fmin(lowest, frame)
                highest = np.fmax(highest, frame)
        # Burnt-in labels and scale bars are identical in all frames, and must not move with the tissue.
        self.overlay = _uniform_regions(lowest == highest, side=3)
        self.bad_pixel_mask = find_bad_pixels(lowest, highest) & ~self.overlay
        if not correct:
            self.bad_pixel_mask[:] = False
        self.coarse_pattern: CoarsePattern | None = None
        self.usable = [number for number in numbers if number not in self.rejected]

    @property
    def has_fixed_pattern(self) -> bool:
        """Whether the frames share a fixed pattern, beneath which the specimen drifts."""
        return self.has_fine_pattern or self.coarse_pattern is not None

    @cached_property
    def has_fine_pattern(self) -> bool:
        """Whether single pixels, rows or columns form such a pattern."""
        if not self.correct:
            return False
        count = len(self.usable)
        # Two pairs are tried: the first and last frame, and those at one and two thirds of the series.
        for early, late in {(0, count - 1), (count // 3, 2 * count // 3)}:
            (first, measured), (second, also_measured) = (self.read(self.usable[n]) for n in (early, late))
            if have_common_pattern(first, second, measured & also_measured):
                return True
        return False

    def read(self, number: int) -> tuple[Image, Mask]:
        """Return a frame, with unmeasured pixels set to its mean, and the mask of the measured ones."""
        frame = self._read(number)
        equals_diagonal_neighbour = frame == np.roll(frame, shift=(1, 1), axis=(0, 1))
        blank = _uniform_regions(equals_diagonal_neighbour, BLANK_SIDE)
        measured = np.isfinite(frame) & ~blank & ~self.overlay & ~self.bad_pixel_mask
        return np.where(measured, frame, frame[measured].mean() if measured.any() else 0), measured

    def read_aligned(self, number: int, fit: _FrameFit) -> tuple[Image, Mask]:
        """Return a frame and its mask, mapped to the geometry and intensities of the anchor."""
        image, mask = fit.displacement.apply(*self.read(number))
        return (image - fit.offset) / fit.gain, mask


def _uniform_regions(equal: Mask, side: int) -> Mask:
    """Return where the mask `equal` fills whole squares of a given side, plus 2 pixels for interpolation.

    In frames of a few electron counts, values are equal by chance; the result is then empty.
    """
    solid: Mask = ndimage.maximum_filter(ndimage.minimum_filter(equal, side), side + 4)
    if not solid.all() and equal[~solid].mean() < MAX_EQUAL_FRACTION:
        return solid
    return np.zeros_like(equal)


def average_frames(
    read: Callable[[int], Image], numbers: Sequence[int], correct: bool = True, quiet: bool = False
) -> FrameAverage | None:
    """Average the frames with the given numbers; return None unless at least two show the same field.

    `read` returns a frame as float32, with NaN where it has no data. Without `correct`, no defects are
    looked for, and only frames that cannot be aligned are rejected.
    """
    frames = _FrameReader(read, numbers, correct, quiet)
    usable = frames.usable
    anchor = _find_anchor(frames, usable)
    if anchor is None:
        return None

    # Align the frames, and again if a coarse fixed pattern may have misled the alignment.
    fits, mean = _align_frames(frames, usable, anchor)
    if correct and not frames.has_fixed_pattern:
        pattern = _find_coarse_pattern(frames, fits, mean.image)
        if pattern:
            frames.coarse_pattern = pattern
            fits, mean = _align_frames(frames, sorted(fits), anchor)

    # Leave out the frames that are blurred or match no others.
    blurred = [number for number, fit in fits.items() if correct and _is_blurred(frames, number, fit, mean)]
    if frames.has_fixed_pattern or len(blurred) == len(fits):  # there is nothing sharper to compare them with
        blurred = []
    unmatched = [number for number in usable if number not in fits]
    rejected = frames.rejected | dict.fromkeys(unmatched, "no match with the others")
    rejected |= dict.fromkeys(blurred, "blurred")
    if blurred:  # start again, since they took part in the template and may have been the anchor
        sharp = [number for number in fits if number not in blurred]
        anchor = sharp[0]
        fits, mean = _align_frames(frames, sharp, anchor)
    if len(fits) == 1:
        return FrameAverage(read(anchor), {anchor: 1.0}, rejected, 0.0)

    # Average them, with less weight for noisy frames and at local defects.
    weights, defect_weights = _frame_weights(frames, fits, mean)
    result = _WeightedMean(read(anchor))
    for number, fit in fits.items():
        image, mask = frames.read_aligned(number, fit)
        local_weight = (
            enlarge_from_grid(defect_weights[number], image.shape) if correct else np.ones_like(image)
        )
        result.add(image, weights[number] * local_weight * mask)
    drift = max(float(np.hypot(*fit.displacement.shift)) for fit in fits.values())

    # Remove the traces of a fixed pattern, and put burnt-in labels back.
    image = result.image
    if frames.has_fixed_pattern:
        motion = [(weights[number], fit.displacement.shift) for number, fit in fits.items()]
        image = remove_streaks(image, frames.read(min(fits))[0], frames.read(max(fits))[0], motion)
    image = np.where(frames.overlay, result.fallback, image)
    return FrameAverage(
        image, weights, rejected, drift, int(frames.bad_pixel_mask.sum()), frames.has_fixed_pattern
    )


def _find_anchor(frames: _FrameReader, numbers: Sequence[int]) -> int | None:
    """Return the first frame that matches half of those that follow it, or else any of them."""
    fallback = None
    for index, number in enumerate(numbers[:-1]):
        candidate = frames.read(number)[0]
        probes = numbers[index + 1 :][:ANCHOR_PROBE_FRAMES]
        matches = sum(find_shift(candidate, frames.read(probe)[0]) is not None for probe in probes)
        if 2 * matches >= len(probes):
            return number
        if matches and fallback is None:
            fallback = number
    return fallback


def _find_coarse_pattern(
    frames: _FrameReader, fits: dict[int, _FrameFit], mean: Image
) -> CoarsePattern | None:
    """Return a pattern that explains a sample of the frames better than their alignment does, if any."""
    if len(fits) < MIN_PATTERN_FRAMES:
        return None
    fields = []
    aligned_fields = []
    for index in np.linspace(0, len(fits) - 1, min(len(fits), MAX_PATTERN_FRAMES), dtype=int):
        number = sorted(fits)[index]
        image, mask = frames.read_aligned(number, fits[number])
        fields.append(central_field(frames.read(number)[0]))
        aligned_fields.append(central_field(np.where(mask, image, mean)))
    return find_coarse_pattern(np.stack(fields), np.stack(aligned_fields), mean.shape)


def _align_frames(
    frames: _FrameReader, numbers: Sequence[int], anchor: int
) -> tuple[dict[int, _FrameFit], _WeightedMean]:
    """Fit each frame to the mean of those before it; return the fits that succeeded, and the plain mean."""
    image, mask = frames.read(anchor)
    fits = {anchor: _FrameFit()}
    mean = _WeightedMean(image)
    mean.add(image, mask)
    first = image
    expected = NO_DISPLACEMENT.shift
    # The frames after the anchor come first, and then those before it.
    others = sorted(set(numbers) - {anchor}, key=lambda number: (number < anchor, number))
    for number in others if frames.quiet else progress(others, len(others), "aligning frames", "frame"):
        template = mean.image
        frame, measured = frames.read(number)

        # Align the frame with the mean so far. With a fixed pattern, align it with the anchor instead,
        # because the mean holds shifted copies of the pattern.
        if frames.has_fixed_pattern:
            coarse = frames.coarse_pattern
            shift = coarse.shift(first, frame) if coarse else find_shift_ignoring_pattern(first, frame)
            displacement = None if shift is None else Displacement(shift[:, None, None])
        else:
            displacement = find_displacement(template, frame, expected)
        if displacement is None:
            continue
        expected = displacement.shift

        # Match its brightness and contrast, and add it to the mean.
        image, mask = displacement.apply(frame, measured)
        overlap = mask & (mean.weight > 0)
        gain, offset = _match_intensities(image, template, overlap, fit_gain=not frames.has_fixed_pattern)
        if gain > 0:
            fits[number] = _FrameFit(displacement, gain, offset)
            mean.add((image - offset) / gain, mask)
    return fits, mean


def _match_intensities(image: Image, template: Image, overlap: Mask, fit_gain: bool) -> tuple[float, float]:
    """Return the gain and offset that map the template to the image, ignoring local defects."""
    if not overlap.any():
        return 0.0, 0.0
    for _ in range(2):
        centred = [np.where(overlap, part - part[overlap].mean(), 0) for part in (image, template)]
        gain = relative_gain(centred[0], centred[1], overlap) if fit_gain else 1.0
        difference = image - gain * template
        offset = float(difference[overlap].mean())
        # Exclude from the next round the regions that are off by more than 6 median absolute deviations.
        deviation = gaussian_blur(difference, sigma=4.0)
        deviation = np.abs(deviation - np.median(deviation[overlap]))
        overlap = overlap & (deviation <= 6 * np.median(deviation[overlap]))
    return gain, offset


def _is_blurred(frames: _FrameReader, number: int, fit: _FrameFit, mean: _WeightedMean) -> bool:
    """Return whether the fine detail of a frame has less power than its covariance with the other frames.

    In an equally sharp frame the two are equal once the noise is subtracted; underestimating the noise errs
    on the side of keeping the frame.
    """
    image, mask = frames.read_aligned(number, fit)
    others, overlap = mean.excluding(image, mask)
    # Band-pass both images. The filter's impulse response (`kernel`) tells how much white noise passes it.
    impulse = np.pad(np.ones((1, 1), np.float32), pad_width=16)
    band, reference, kernel = (
        high_pass(gaussian_blur(part, sigma=1.2), sigma=1.5) for part in (image, others, impulse)
    )
    underestimation = 0.8
    frame_noise = laplacian_noise_variance(frames.read(number)[0] / fit.gain)
    noise = underestimation * frame_noise * float(np.sum(kernel**2))
    covariance = mean_product(band, reference, overlap)
    return covariance > noise and mean_product(band, band, overlap) - noise < MIN_SHARPNESS * covariance


def _frame_weights(
    frames: _FrameReader, fits: dict[int, _FrameFit], mean: _WeightedMean
) -> tuple[dict[int, float], dict[int, Image]]:
    """Return each frame's weight, and a thumbnail of factors that fall from 1 to 0 at its local defects.

    Noise is the part of a frame that the others do not share. Defects deviate from the median of all frames.
    """
    precisions = {}
    thumbnails = {}
    tolerances = {}
    for number, fit in fits.items():
        image, mask = frames.read_aligned(number, fit)
        others, overlap = mean.excluding(image, mask)

        # The weight of the frame is the inverse of its noise variance, which is kept from approaching zero.
        residual = high_pass(image - others, sigma=2.0)
        variance = mean_product(high_pass(image, sigma=2.0), residual, overlap)
        min_variance = 0.02 * mean_product(residual, residual, overlap)
        precisions[number] = 1 / max(variance, min_variance, EPSILON)

        # The typical local deviation from the other frames sets the tolerance for defects.
        thumbnails[number] = shrink_to_grid(np.where(mask, image, mean.image))
        energy = gaussian_blur(shrink_to_grid(image - others) ** 2, sigma=1.5)
        tolerances[number] = (
            DEFECT_THRESHOLD * float(np.median(enlarge_from_grid(energy, image.shape)[overlap])) + EPSILON
        )

    # Reduce the weight where a frame deviates from the median of all frames.
    votes = list(thumbnails.values())
    median = np.median(votes if len(votes) % 2 else [votes[0], *votes], axis=0)  # the anchor breaks ties
    defect_weights: dict[int, Image] = {}
    for number, thumbnail in thumbnails.items():
        # The factor falls steeply, and is 1/2 at the tolerance. The cap keeps the fourth power finite.
        relative_deviation = gaussian_blur((thumbnail - median) ** 2, sigma=1.5) / tolerances[number]
        defect_weights[number] = 1 / (1 + np.minimum(relative_deviation, 100) ** 4)
    total = sum(precisions.values())
    return {number: precision / total for number, precision in precisions.items()}, defect_weights
