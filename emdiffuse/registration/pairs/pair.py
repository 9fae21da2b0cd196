"""Register two images of one field: a coarse homography, then flow tile by tile, then a single warp.

* The *moving* image is warped onto the pixel grid of the *fixed* one. Both have the same magnification.
* A *map* (2, y, x) gives, for each fixed pixel, the position (y, x) of the same tissue in the moving image.
  A *flow* gives displacements instead of positions; it is estimated by the neural network RAFT.
* The maps are composed before warping, so that the image is interpolated (cubic) only once::

      fixed pixel p --flow of RAFT, refined--> --homography of the tile--> --homography of the image--> moving

* Tiles overlap; their maps are blended with weights that fall towards the edges. A tile whose flow cannot be
  trusted is dropped, with a reason. Pixels that no tile covers, or where forward and backward flow disagree,
  are masked.
* Only the tissue is judged. In resin the flow is arbitrary, so it is taken from the nearby tissue.
* A pair that is already aligned, within the accuracy of this method, stays bit-identical. The global
  shift is known better than local displacements: if these are too small to measure, only the shift is
  corrected.
"""

from collections import Counter
from dataclasses import dataclass
from itertools import product
from math import ceil
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.phase_correlation import correlate_patches, patch_spectra, subpixel_peak
from emdiffuse.imaging.refinement import refine_flow
from emdiffuse.imaging.resampling import enlarge
from emdiffuse.imaging.sampling import tissue_mask
from emdiffuse.imaging.warping import (
    Image,
    Matrix,
    PositionMap,
    apply_homography,
    compose_maps,
    correlation,
    gaussian_blur,
    identity_map,
    is_inside,
    translation,
    warp,
)
from emdiffuse.registration.pairs.homography import Homography, estimate_homography, estimate_shift
from emdiffuse.runtime.errors import DataError
from emdiffuse.stores.intensity import cast_to

if TYPE_CHECKING:
    from emdiffuse.registration.pairs.raft import OpticalFlow

CORRELATION_SIGMA = 1.5
"""Sigma of the Gaussian before cross-correlation, in pixels, so that it compares structure, not noise."""
BROAD_SIGMA = 8.0
"""Sigma of the Gaussian before comparing brightness and contrast, and at the tissue's edge, in pixels."""
TILE_SIDE = 384
"""Side of the tiles in which the flow is computed, in pixels."""
TILE_OVERLAP = 96
"""Overlap of neighbouring tiles, in pixels."""
MAX_MATCH_DISTANCE = 60.0
"""Largest distance of matched features from their position after the shift, in pixels."""
MAX_TILE_MATCH_DISTANCE = 15.0
"""The same as `MAX_MATCH_DISTANCE` within a tile, after the homography of the whole image."""
MAX_MAGNIFICATION_RATIO = 1.2
"""Largest factor between magnifications that is attributed to the microscope's inaccuracy."""
MIN_OVERLAP_FRACTION = 0.25
"""Fraction of the fixed image that the moving one must cover."""
MAX_TILE_DISAGREEMENT = 1.5
"""Largest median disagreement of forward and backward flow in a trusted tile, in pixels."""
MAX_PIXEL_DISAGREEMENT = 2.0
"""Disagreement of forward and backward flow above which a pixel is masked, in pixels."""
NOISE_DISPLACEMENT_FACTOR = 4.0
"""Displacements caused by noise alone are at most this multiple of the forward-backward disagreement."""
MIN_CORRELATION_GAIN = 2e-4
"""Smallest significant increase of the correlation."""
MIN_DISPLACEMENT = 0.4
"""Displacement (95th percentile, in pixels) below which a pair is not warped, however little noise it has."""
MIN_SHIFT = 0.05
"""Smallest global shift that is corrected, in pixels."""


class RegistrationError(DataError):
    """Raised if a pair cannot be registered; the message is the reason, without the pair's name."""


@dataclass(frozen=True)
class RegistrationLimits:
    """Thresholds for refusing a pair.

    * correlation: minimum correlation after registration.
    * rejected: maximum fraction of masked pixels.
    """

    correlation: float = 0.3
    rejected: float = 0.5


@dataclass
class RegisteredPair:
    """A registered pair, on the grid of the fixed image.

    * moving: the warped image, in its original type.
    * mask: pixels that both images cover.
    * displacement: the map minus the identity, (2, y, x) in pixels.
    * quality: the pair's entry in the quality file.
    """

    moving: NDArray[Any]
    mask: NDArray[np.bool_]
    displacement: PositionMap
    quality: dict[str, Any]

    def positions(self, scale: int) -> PositionMap:
        """Return the map for a version of the images that is `scale` times as high and as wide."""
        displacement = scale * enlarge(self.displacement, scale)
        return identity_map(displacement.shape[1:]) + displacement

    def intensity_fit_to(self, fixed: NDArray[Any]) -> tuple[float, float]:
        """Return the gain and the offset that match the warped image to the fixed one."""
        region = tuple(slice(side) for side in self.mask.shape)
        return fit_intensity(self.moving, fixed[region], self.mask)


def register_pair(
    fixed: NDArray[Any],
    moving: NDArray[Any],
    flow: OpticalFlow,
    limits: RegistrationLimits = RegistrationLimits(),
) -> RegisteredPair:
    """Register a moving image (y, x) to a fixed one, or raise `RegistrationError` with the reason.

    Types and ranges are arbitrary, and sizes may differ slightly.
    """
    target = _as_valid_image(fixed)
    source = _as_valid_image(moving)
    positions = identity_map(target.shape)
    everywhere = np.ones(target.shape, np.bool_)
    ncc_before = _warped_correlation(target, source, positions)

    # Fit one homography, which tells whether the images show the same field.
    coarse = coarse_homography(target, source)
    coarse_map = apply_homography(coarse.matrix, positions)
    magnification = coarse.magnification(target.shape)
    ncc_coarse = _warped_correlation(target, source, coarse_map)
    factor = max(magnification, 1 / magnification)
    if coarse.inliers and factor > MAX_MAGNIFICATION_RATIO:
        raise RegistrationError(f"the images differ in magnification by a factor of {factor:.2f}")
    if ncc_coarse < limits.correlation:
        raise RegistrationError(
            f"the images do not show the same field (correlation at most {ncc_coarse:.2f})"
        )

    # Refine it by the flow in the tissue, unless that makes the images less alike.
    tissue = tissue_mask(target) & tissue_mask(warp(source, coarse_map))
    if not tissue.any():
        tissue[:] = True
    final_map, covered, quality = _register_tiles(target, source, tissue, coarse, flow)
    reasons = _describe_dropped_tiles(quality["tiles"])
    if not covered[tissue].any():
        raise RegistrationError(f"no part can be registered ({reasons})")
    ncc_after = _warped_correlation(target, source, final_map, covered)
    if ncc_after < ncc_coarse:
        final_map = coarse_map
        covered = everywhere
        ncc_after = ncc_coarse
    mask = covered & is_inside(final_map, source.shape)
    ncc = {"before": ncc_before, "homography": ncc_coarse, "after": ncc_after}
    quality |= {
        "ncc": ncc,
        **_displacement_summary(final_map - positions, mask, tissue),
        "inliers": coarse.inliers,
        "magnification": magnification,
    }

    # If noise could explain the displacements, correct at most their mean.
    min_measurable = max(MIN_DISPLACEMENT, NOISE_DISPLACEMENT_FACTOR * (quality["forward_backward"] or 0))
    is_negligible = (
        quality["displacement"]["percentile_95"] < min_measurable
        or ncc_after < ncc_before + MIN_CORRELATION_GAIN
    )
    if is_negligible and target.shape == source.shape:
        shift = (final_map - positions)[:, mask].mean(1) if mask.any() else np.zeros(2)
        final_map = positions + shift.astype(np.float32)[:, None, None]
        ncc["after"] = ncc_after = _warped_correlation(target, source, final_map)
        if np.hypot(*shift) < MIN_SHIFT or ncc_after < ncc_before:
            ncc["after"] = ncc_before
            quality |= {"changed": False, "rejected": 0.0}
            return RegisteredPair(moving.copy(), everywhere, np.zeros_like(positions), quality)
        mask = is_inside(final_map, source.shape)
        quality |= _displacement_summary(final_map - positions, mask, tissue)
    if quality["rejected"] > limits.rejected:
        raise RegistrationError(f"{quality['rejected']:.0%} of the pixels cannot be registered ({reasons})")
    warped = cast_to(warp(source, final_map), moving.dtype)
    return RegisteredPair(warped, mask, final_map - positions, {**quality, "changed": True})


def _displacement_summary(
    displacement: PositionMap, mask: NDArray[np.bool_], tissue: NDArray[np.bool_]
) -> dict[str, Any]:
    """Return how far a map moves pixels, and the fraction of the tissue that is masked."""
    sizes = np.hypot(*displacement)[mask] if mask.any() else np.zeros(1)
    median, percentile_95 = np.percentile(sizes, (50, 95)).tolist()
    return {
        "displacement": {"median": median, "percentile_95": percentile_95},
        "rejected": float(1 - mask[tissue].mean()),
    }


def check_pair(
    fixed: NDArray[Any], moving: NDArray[Any], tolerance: float, least_correlation: float
) -> RegisteredPair:
    """Measure a pair without warping it; raise `RegistrationError` if it is shifted or uncorrelated.

    `tolerance` is the largest shift that is accepted, in pixels.
    """
    box = tuple(slice(side) for side in np.minimum(fixed.shape, moving.shape))
    target = _as_valid_image(fixed[box])
    source = _as_valid_image(moving[box])
    positions = identity_map(target.shape)
    ncc = _warped_correlation(target, source, positions)
    surface = correlate_patches(patch_spectra(target), patch_spectra(source)).sum(axis=0)
    distance = float(np.hypot(*subpixel_peak(surface)))
    if ncc < least_correlation:
        raise RegistrationError(f"the images do not show the same field (correlation {ncc:.2f})")
    if distance > tolerance:
        raise RegistrationError(
            f"the images are shifted by {distance:.1f} pixels, more than `alignment.tolerance`"
        )
    sizes = {"median": distance, "percentile_95": distance}
    quality = {"ncc": {"before": ncc, "after": ncc}, "displacement": sizes, "rejected": 0.0, "changed": False}
    return RegisteredPair(moving[box], np.ones(target.shape, np.bool_), np.zeros_like(positions), quality)


def _as_valid_image(image: NDArray[Any]) -> Image:
    """Return an image as float32, refusing blank and non-finite ones."""
    values = image.astype(np.float32)
    if not np.isfinite(values).all() or np.ptp(values) == 0:
        raise RegistrationError("one of the images is blank, or not finite")
    return values


def _describe_dropped_tiles(tiles: dict[str, Any]) -> str:
    dropped = ", ".join(f"{count} tile(s): {reason}" for reason, count in tiles["dropped"].items())
    return dropped or "too little overlap"


def _warped_correlation(
    fixed: Image, moving: Image, positions: PositionMap, valid: NDArray[np.bool_] | None = None
) -> float:
    """Return the correlation of the smoothed images where they overlap; 0 if the overlap is too small."""
    known = is_inside(positions, moving.shape)
    if valid is not None:
        known &= valid
    if known.mean() < MIN_OVERLAP_FRACTION:
        return 0.0
    return correlation(
        gaussian_blur(fixed, CORRELATION_SIGMA),
        gaussian_blur(warp(moving, positions), CORRELATION_SIGMA),
        known,
    )


def coarse_homography(fixed: Image, moving: Image) -> Homography:
    """Return the best of no movement, the shift, and the homography near the shift or anywhere."""
    positions = identity_map(fixed.shape)
    shift = translation(estimate_shift(fixed, moving))
    candidates = [Homography(np.eye(3), inliers=0), Homography(shift, inliers=0)]
    if fitted := estimate_homography(fixed, moving, shift, MAX_MATCH_DISTANCE) or estimate_homography(
        fixed, moving
    ):
        candidates.append(fitted)
    scores = [
        _warped_correlation(fixed, moving, apply_homography(candidate.matrix, positions))
        for candidate in candidates
    ]
    return candidates[int(np.argmax(scores))]


def _register_tiles(
    fixed: Image, moving: Image, tissue: NDArray[np.bool_], coarse: Homography, flow: OpticalFlow
) -> tuple[PositionMap, NDArray[np.bool_], dict[str, Any]]:
    """Return the map, the mask of trusted pixels, and counts of tiles."""
    positions = apply_homography(coarse.matrix, identity_map(fixed.shape))
    displacement = np.zeros(positions.shape)
    total_weight = np.zeros(fixed.shape)
    disagreement = np.zeros(fixed.shape)
    dropped: Counter[str] = Counter()
    boxes = list(product(*(_tile_ranges(length) for length in fixed.shape)))

    # Sum the weighted maps of the tiles that can be registered.
    for box in boxes:
        corner = np.array([side.start for side in box], np.float64)
        try:
            tile_map, tile_disagreement = _register_tile(
                fixed[box], moving, tissue[box], coarse.matrix @ translation(corner), flow
            )
        except RegistrationError as error:
            dropped[str(error)] += 1
            continue
        weight = _blending_weights(tile_disagreement.shape)
        displacement[:, *box] += weight * (tile_map - positions[:, *box])
        disagreement[box] += weight * tile_disagreement
        total_weight[box] += weight

    # Divide by the total weight.
    covered = total_weight > 0
    total_weight = np.where(covered, total_weight, 1)
    disagreement /= total_weight
    tissue_disagreement = disagreement[covered & tissue]
    quality = {
        "forward_backward": float(np.median(tissue_disagreement)) if tissue_disagreement.size else None,
        "tiles": {"count": len(boxes), "dropped": dict(dropped)},
    }
    final = (positions + displacement / total_weight).astype(np.float32)
    return final, covered & (disagreement <= MAX_PIXEL_DISAGREEMENT), quality


def _tile_ranges(length: int) -> list[slice]:
    """Return evenly spaced ranges that cover an axis."""
    count = max(ceil((length - TILE_OVERLAP) / (TILE_SIDE - TILE_OVERLAP)), 1)
    starts = np.linspace(0, max(length - TILE_SIDE, 0), count).round().astype(int).tolist()
    return [slice(start, min(start + TILE_SIDE, length)) for start in starts]


def _blending_weights(shape: tuple[int, ...]) -> NDArray[np.float64]:
    """Return weights that rise from the edges of a tile over half of the overlap."""
    distances = (np.arange(length) + 1.0 for length in shape)
    ramps = [np.minimum(distance, distance[::-1]).clip(max=TILE_OVERLAP / 2) for distance in distances]
    return np.outer(*ramps)


def _register_tile(
    fixed: Image, moving: Image, tissue: NDArray[np.bool_], matrix: Matrix, flow: OpticalFlow
) -> tuple[PositionMap, Image]:
    """Return the map of a tile and its forward-backward disagreement, or raise `RegistrationError`.

    `fixed` is the tile, `moving` the whole image, and `matrix` the homography between them.
    """
    positions = identity_map(fixed.shape)
    valid = is_inside(apply_homography(matrix, positions), moving.shape)
    if valid.mean() < MIN_OVERLAP_FRACTION:
        raise RegistrationError("outside the other image")
    valid_tissue = valid & tissue
    if not valid_tissue.any():
        return apply_homography(matrix, positions), np.zeros(fixed.shape, np.float32)

    # Compute the flow in both directions. Following one and then the other should lead back to the start.
    matrix, ncc_without_flow = _refit_homography(fixed, moving, matrix)
    warped = warp(moving, apply_homography(matrix, positions))
    if min(np.ptp(fixed), np.ptp(warped)) == 0:
        raise RegistrationError("blank")
    forward = refine_flow(fixed, warped, flow(fixed, warped))
    backward = refine_flow(warped, fixed, flow(warped, fixed))
    disagreement = np.hypot(*(forward + compose_maps(positions + forward, backward)))
    disagreement = np.where(valid_tissue, disagreement, 0).astype(np.float32)
    if np.median(disagreement[valid_tissue]) > MAX_TILE_DISAGREEMENT:
        raise RegistrationError("forward and backward flow disagree")

    # Outside the tissue, the flow fades into its median. The blurred mask is 1/2 at the edge of the tissue,
    # so doubling it leaves the flow within the tissue unchanged.
    weight = np.minimum(2 * gaussian_blur(tissue.astype(np.float32), BROAD_SIGMA), 1)
    median_flow = np.median(forward[:, valid_tissue], axis=1)[:, None, None]
    faded = (weight * forward + (1 - weight) * median_flow).astype(np.float32)
    tile_map = apply_homography(matrix, positions + faded)
    if _warped_correlation(fixed, moving, tile_map) >= ncc_without_flow - MIN_CORRELATION_GAIN:
        return tile_map, disagreement

    # A flow that is no larger than its own error confirms the homography.
    if np.median(np.hypot(*forward)[valid_tissue]) > MAX_TILE_DISAGREEMENT:
        raise RegistrationError("the flow does not make the images more similar")
    return apply_homography(matrix, positions), disagreement


def _refit_homography(fixed: Image, moving: Image, matrix: Matrix) -> tuple[Matrix, float]:
    """Fit a homography to one tile; return it or the given one, whichever correlates better.

    The second result is that correlation.
    """
    positions = identity_map(fixed.shape)
    score = _warped_correlation(fixed, moving, apply_homography(matrix, positions))
    local = estimate_homography(
        fixed, warp(moving, apply_homography(matrix, positions)), np.eye(3), MAX_TILE_MATCH_DISTANCE
    )
    if local is not None:
        refitted = matrix @ local.matrix
        refitted_score = _warped_correlation(fixed, moving, apply_homography(refitted, positions))
        if refitted_score > score + MIN_CORRELATION_GAIN:
            return refitted, refitted_score
    return matrix, score


def fit_intensity(
    image: NDArray[np.generic], other: NDArray[np.generic], mask: NDArray[np.bool_] | None = None
) -> tuple[float, float]:
    """Fit the gain and offset that match an image to a registered one, smoothed to ignore noise."""
    valid = slice(None) if mask is None or not mask.any() else mask
    smoothed, target = (
        gaussian_blur(values.astype(np.float32), BROAD_SIGMA)[valid].ravel() for values in (image, other)
    )
    contrast, brightness = np.polyfit(smoothed, target, 1)
    return float(contrast), float(brightness)


def match_intensity(image: NDArray[np.generic], other: NDArray[np.generic]) -> NDArray[np.float32]:
    """Return an image with the brightness and contrast of another."""
    contrast, brightness = fit_intensity(image, other)
    return contrast * image.astype(np.float32) + np.float32(brightness)
