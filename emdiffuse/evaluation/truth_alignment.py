"""Check that a ground truth is aligned with its input, and correct a shift.

Conventions
-----------
* Shifts are (y, x) in pixels of the truth: ``truth(p + shift)`` matches ``input(p)``. Only the truth is
  moved, because resampling the input would smooth its noise.
* Separate images each have their own shift. A volume has one shift, measured on a few of its slices.
* A shift is corrected only if that makes the images clearly more alike. A rotation, a distortion, or an
  offset along z is reported, but not corrected.
* Likeness is measured by the *unexplained variance*, 1 - r^2, where r is the correlation of the two images.
"""

from dataclasses import dataclass, replace
from functools import partial
from math import ceil, floor
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from emdiffuse.core.boxes import central_box, expand, relative_to, shape_of
from emdiffuse.core.slice_grid import ImageStack
from emdiffuse.evaluation.blocks import OutputGrid
from emdiffuse.imaging.phase_correlation import correlate_patches, patch_spectra, subpixel_peak
from emdiffuse.imaging.refinement import refine_flow
from emdiffuse.imaging.voxels import LazyVoxels
from emdiffuse.imaging.warping import (
    Image,
    PositionMap,
    bin_image,
    correlation,
    gaussian_blur,
    identity_map,
    is_inside,
    resample,
)
from emdiffuse.registration.pairs.homography import estimate_shift
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.array import Array, Box
from emdiffuse.stores.intensity import cast_to
from emdiffuse.stores.volume import Volume

MIN_IMAGE_SIDE = 32
"""Minimum side of an image whose alignment is checked, in pixels."""
COMPARED_SIDE = 512
"""Side of the central window that is compared, in pixels."""
SAMPLED_SLICES = 8
"""Number of slices on which a volume, or a distortion, is measured."""
SHIFT_TOLERANCE = 0.25
"""Largest displacement that is ignored, in pixels of the input."""
MAX_RESIDUAL_RATIO = 0.9
"""A displacement counts if undoing it leaves at most this fraction of the unexplained variance."""
MIN_CORRELATION = 0.3
"""Lowest correlation of two images of the same field."""
MAX_UNEXPLAINED_VARIANCE = 1 - MIN_CORRELATION**2
"""The same limit, expressed as unexplained variance."""
WHOLE_PIXEL_TOLERANCE = 0.15
"""A shift that is closer than this to a whole number of pixels is rounded to it."""
SMOOTHING_SIGMA = 1.5
"""Width of the Gaussian that suppresses noise before images are compared, in pixels."""
Z_OFFSETS = (0, -1, 1, -2, 2, -3, 3)
"""Offsets of the truth along z that are tried, in slices; of equally good ones, the first wins."""
KERNEL_RADIUS = 4
"""Pixels beyond a shifted region that its interpolation reads."""

LateralBox = tuple[slice, slice]


@dataclass(frozen=True)
class TruthAlignment:
    """The alignment of a ground truth with its input.

    * shifts: the shift (y, x) of each slice of the truth, (slices, 2)
    * window: the box (y, x) in which the shifted truth covers every input image
    * correction: a description of what was done
    * warning: a description of what remains wrong
    """

    shifts: NDArray[np.float64]
    window: LateralBox
    correction: str = ""
    warning: str = ""


def _read_window(
    array: Array, window: LateralBox, shifts: NDArray[np.float64] | None, box: Box
) -> NDArray[Any]:
    """Read a box of an array whose slices are shifted, and then cropped to a window (y, x).

    The box is relative to the window, and the window is relative to the array.
    """
    # Convert the box's ranges in y and x to a region of the array.
    slices, *parts = box
    spans = (range(side.start, side.stop)[part] for side, part in zip(window, parts, strict=True))
    region = tuple(slice(span.start, span.stop) for span in spans)
    if shifts is None:
        return array[slices, *region]

    # Read the region with a margin for the shift, and sample it at the shifted positions.
    shifts = shifts[slices]
    outer = expand(region, ceil(abs(shifts).max()) + KERNEL_RADIUS, array.shape[1:])
    corner = [side.start for side in relative_to(region, outer)]  # of the region, relative to `outer`
    positions = identity_map(shape_of(region))
    planes = zip(array[slices, *outer], shifts, strict=True)
    moved = [resample(plane, _shift_positions(positions, shift + corner)) for plane, shift in planes]
    return cast_to(np.stack(moved), array.dtype)


def shifted_view(
    volume: Volume, window: LateralBox | None = None, shifts: NDArray[np.float64] | None = None
) -> Volume:
    """Return a lazy view of a volume whose slices are first shifted, and then cropped to a window (y, x)."""
    depth, height, width = volume.array.shape
    whole = (slice(0, height), slice(0, width))
    shifts = shifts if shifts is not None and shifts.any() else None
    if window in (None, whole) and shifts is None:
        return volume
    read = partial(_read_window, volume.array, window or whole, shifts)
    view = LazyVoxels((depth, *shape_of(window or whole)), volume.array.dtype, read)
    return replace(volume, array=cast(Array, view))


def align_truth(
    source: Volume, truth: Volume, grid: OutputGrid, scale: int, move: bool = True
) -> TruthAlignment:
    """Measure the displacement of a ground truth against its input.

    * scale: the number of pixels of the truth per pixel of the input
    * move: whether the truth may be shifted; otherwise it is used as it is
    """
    shifts = np.zeros((truth.array.shape[0], 2))
    if truth.facts.overlap is not None:  # the registration of pairs has already aligned it
        top, bottom, left, right = truth.facts.overlap
        conclusion = str((truth.facts.alignment or {}).get("conclusion", ""))
        return TruthAlignment(shifts, (slice(top, bottom), slice(left, right)), conclusion)
    if not move or min(source.array.shape[1:]) < MIN_IMAGE_SIDE:
        return TruthAlignment(shifts, _common_window(truth, shifts, scale))

    # Measure one shift for each separate image, or one for a whole volume.
    images = _CentralWindows(source, truth, grid, scale)
    slices = list(range(grid.length) if isinstance(grid, ImageStack) else grid.bounding_slices)
    sample = slices[:: ceil(len(slices) / SAMPLED_SLICES)]
    are_separate_images = source.facts.kind == "images" and source.facts.derived_from is None
    measured_shifts = np.array(
        [
            _measure_shift(images.input(z), images.truth(z))
            for z in (slices if are_separate_images else sample)
        ]
    )
    if are_separate_images:
        shifts[: len(slices)] = scale * measured_shifts
    else:
        shifts[:] = scale * np.median(measured_shifts, axis=0)
    window = _common_window(truth, shifts, scale)

    # Check what mismatch remains after the shift.
    moved = _CentralWindows(
        crop_input(source, window, scale), shifted_view(truth, window, shifts), grid, scale
    )
    if are_separate_images:
        warning = _mismatch_warning(moved, slices, tolerated=0)
    elif _has_simulated_defects(source):
        warning = ""
    else:  # some slices of a volume may be empty, so half of the sample may fail to match
        warning = _z_offset_warning(moved, sample) or _mismatch_warning(
            moved, sample, tolerated=len(sample) // 2
        )
    return TruthAlignment(shifts, window, _describe_correction(shifts, window), warning)


def _has_simulated_defects(source: Volume) -> bool:
    """Return whether the slices of an input were given simulated defects, which may displace them."""
    provenance = source.facts.made
    return provenance is not None and any("disturbances" in step.settings for _, step in provenance.chain())


def crop_input(source: Volume, window: LateralBox, scale: int) -> Volume:
    """Crop an input to the part that corresponds to a window of the output."""
    rows, columns = (slice(side.start // scale, side.stop // scale) for side in window)
    return shifted_view(source, (rows, columns))


@dataclass(frozen=True)
class _CentralWindows:
    """The central windows of an input and of its truth, both at the resolution of the input.

    `source` is the input, `target` the truth, and `scale` the number of truth pixels per input pixel.
    """

    source: Volume
    target: Volume
    grid: OutputGrid
    scale: int

    def _centre(self, scale: int) -> list[slice]:
        box = central_box(self.source.array.shape[1:], COMPARED_SIDE)
        return [slice(scale * side.start, scale * side.stop) for side in box]

    def input(self, z: int) -> Image:
        """Return slice `z` of the input as floats."""
        return bin_image(self.source.array[(slice(z, z + 1), *self._centre(scale=1))][0], binning=1)

    def truth(self, z: int, offset: int = 0) -> Image:
        """Return the truth at slice `z` of the input, after moving it by `offset` of its own slices."""
        # A thick slice of the input corresponds to a weighted average of several slices of the truth.
        start, weights = (z, [1.0]) if isinstance(self.grid, ImageStack) else self.grid.integration_weights(z)
        start = max(min(start + offset, self.target.array.shape[0] - len(weights)), 0)
        planes = self.target.array[(slice(start, start + len(weights)), *self._centre(self.scale))]
        average = np.tensordot(np.asarray(weights, np.float32)[: len(planes)], planes, axes=1)
        return bin_image(average, self.scale)


def _shift_positions(positions: PositionMap, shift: NDArray[Any]) -> PositionMap:
    return positions + shift.astype(np.float32)[:, None, None]


def _unexplained_variance(image: Image, truth: Image, positions: PositionMap | None = None) -> float:
    """Return the fraction of an image's variance that the truth, sampled at `positions`, does not explain."""
    valid = np.ones(image.shape, np.bool_) if positions is None else is_inside(positions, truth.shape)
    resampled = truth if positions is None else resample(truth, positions)
    coefficient = correlation(
        gaussian_blur(image, SMOOTHING_SIGMA), gaussian_blur(resampled, SMOOTHING_SIGMA), valid
    )
    return 1 - max(coefficient, 0) ** 2


def _fits_better(image: Image, truth: Image, positions: PositionMap) -> bool:
    """Return whether there is strong evidence that the truth belongs at `positions`."""
    after = _unexplained_variance(image, truth, positions)
    return after < min(MAX_RESIDUAL_RATIO * _unexplained_variance(image, truth), MAX_UNEXPLAINED_VARIANCE)


def _measure_shift(image: Image, truth: Image) -> NDArray[np.float64]:
    """Return the shift of a truth to a tenth of a pixel, or zero if it is negligible or uncertain."""
    shift = estimate_shift(image, truth)
    positions = identity_map(image.shape)
    if (np.abs(shift) > np.array(image.shape) / 2).any():
        return np.zeros(2)

    # Refine the shift by phase correlation, within the part that both images cover.
    common = tuple(
        slice(max(-int(offset), 0), length - max(int(offset), 0))
        for offset, length in zip(shift, image.shape, strict=True)
    )
    spectra = patch_spectra(image[common])
    for _ in range(2):  # the estimate is biased towards zero, so what remains is measured again
        resampled = resample(truth, _shift_positions(positions, shift))[common]
        shift = shift + subpixel_peak(correlate_patches(spectra, patch_spectra(resampled)).sum(axis=0))

    # Prefer whole pixels, because resampling at a fraction blurs the truth.
    is_nearly_whole = np.abs(shift - shift.round()) < WHOLE_PIXEL_TOLERANCE
    shift = np.where(is_nearly_whole, shift.round(), shift.round(1))
    is_significant = np.hypot(*shift) > SHIFT_TOLERANCE and _fits_better(
        image, truth, _shift_positions(positions, shift)
    )
    return shift if is_significant else np.zeros(2)


def _common_window(truth: Volume, shifts: NDArray[np.float64], scale: int) -> LateralBox:
    """Return the window in which all shifted slices have data, in whole pixels of the input."""
    # The most negative shift loses pixels at the start of an axis, and the most positive one at its end.
    # Both ends of the window are rounded inwards to multiples of `scale`.
    rows, columns = (
        slice(scale * ceil(max(-low, 0) / scale), scale * floor((length - max(high, 0)) / scale))
        for low, high, length in zip(shifts.min(0), shifts.max(0), truth.array.shape[1:], strict=True)
    )
    if shifts.any() and min(rows.stop - rows.start, columns.stop - columns.start) < MIN_IMAGE_SIDE // 2:
        raise DataError(
            f"{truth.path}: its images are displaced so far against the input that they have too little in "
            "common; crop both to the same field"
        )
    return rows, columns


def _describe_correction(shifts: NDArray[np.float64], window: LateralBox) -> str:
    if not shifts.any():
        return ""
    height, width = shape_of(window)
    return (
        f"The ground truth is displaced by up to {np.hypot(*shifts.T).max():.1f} pixels against the input. "
        f"It was moved onto the input, and only the {height} x {width} pixels that both cover are scored."
    )


def _z_offset_warning(images: _CentralWindows, sample: list[int]) -> str:
    """Return a warning if most slices match other slices of the truth clearly better than their own."""
    offsets = []
    for z in sample:
        image = images.input(z)
        errors = {offset: _unexplained_variance(image, images.truth(z, offset)) for offset in Z_OFFSETS}
        best = min(errors, key=errors.__getitem__)
        is_clearly_better = errors[best] < min(MAX_RESIDUAL_RATIO * errors[0], MAX_UNEXPLAINED_VARIANCE)
        offsets.append(best if is_clearly_better else 0)
    offset = int(np.median(offsets))
    if not offset:
        return ""
    return (
        f"The ground truth is displaced along z by about {offset:+d} of its slices, so all scores are too "
        "low; use `crop` to let both volumes begin with the same slice."
    )


def _mismatch_warning(images: _CentralWindows, slices: list[int], tolerated: int) -> str:
    """Return a warning if more than `tolerated` images are unlike their truth, or if any is distorted."""
    mismatch_count = 0
    distortions = []
    step = ceil(len(slices) / SAMPLED_SLICES)
    for number, z in enumerate(slices):
        image = images.input(z)
        truth = images.truth(z)
        if np.ptp(image) and _unexplained_variance(image, truth) > MAX_UNEXPLAINED_VARIANCE:
            mismatch_count += 1
        elif number % step == 0:
            # On a sample of the images, measure the distortion by optical flow, starting from zero.
            flow = refine_flow(truth, image, np.zeros((2, *image.shape), np.float32), windows=(32.0,))
            rms_displacement = float(np.sqrt(np.square(flow).sum(0).mean()))
            if rms_displacement > 2 * SHIFT_TOLERANCE and _fits_better(
                truth, image, identity_map(image.shape) + flow
            ):
                distortions.append(rms_displacement)
    if mismatch_count > tolerated:
        return (
            f"The ground truth is not aligned with the input, or shows another field, in {mismatch_count} of "
            f"{len(slices)} images that were checked, so the scores may mean little; check its files."
        )
    if distortions:
        return (
            f"Parts of the ground truth remain displaced by {max(distortions) * images.scale:.1f} pixels or "
            "more, so all scores are too low; register it first, or give images as a `pairs` dataset."
        )
    return ""
