"""Refine the shift between two small slices, which patch matching alone measures poorly.

A *link* is the match of the patches of two slices: an affine map, and each patch's residual from it. Tissue
seems to move from slice to slice, and a small field has too few patches for this motion to average out. Two
corrections reduce the error:

* `shift_refinement` correlates only the finest detail. A membrane that is cut obliquely moves from slice to
  slice, but looks broad, whereas one that runs along z is sharp and stays in place. In aligned medulla (fly
  brain), this shift wanders about a third less than that of the patches.
* `adjust_refinements` compares consecutive links. Between distant slices, different patches match in each
  link, so their mean shift jumps. But each patch keeps most of its motion, which therefore cancels in the
  difference of two links. In medulla at an anisotropy of 6, this leaves about a tenth less jitter.
"""

from collections.abc import Sequence
from math import ceil

import cv2
import numpy as np

from emdiffuse.imaging.slice_matching.patches import (
    AFFINE_FIT_PATCHES,
    CHANCE_CORRELATION,
    MIN_STEP_ERROR,
    SEARCH_RADIUS,
    Float64Array,
    PatchMatches,
    normalised_texture,
    robust_fit,
    robust_weights,
    subpixel_peaks,
)
from emdiffuse.imaging.warping import Image, gaussian_blur, warp_affine

DETAIL_SIGMAS = (0.6, 1.2)
"""Sigmas of the difference of Gaussians that extracts the detail, in pixels.

Smaller ones were better only without noise.
"""
MAX_DETAIL = 0.2
"""Value at which the detail is clipped, which is about its standard deviation.

Without clipping, a sharp outline outweighs the tissue.
"""
MAX_CHANGE_IN_ERRORS = 3.0
"""Largest correction of a shift, in standard errors, so that it cannot lock onto a camera's fixed pattern."""
CHANCE_SCORE = 9.0
"""Score that unrelated images stay below: their correlation times the square root of the pixel count."""


def fine_detail(image: Image) -> Image:
    """Return the finest detail of an image."""
    smooth = gaussian_blur(normalised_texture(image), DETAIL_SIGMAS[0])
    return (smooth - gaussian_blur(smooth, DETAIL_SIGMAS[1])).clip(-MAX_DETAIL, MAX_DETAIL)


def shift_refinement(first: Image, second: Image, matches: PatchMatches) -> Float64Array:
    """Return the correction (y, x) of the shift of two slices, given their finest detail and matches."""
    centre = matches.spread.centre
    max_change = MAX_CHANGE_IN_ERRORS * matches.spread.error
    patch = first[SEARCH_RADIUS:-SEARCH_RADIUS, SEARCH_RADIUS:-SEARCH_RADIUS]
    searched_shifts = np.mgrid[-SEARCH_RADIUS : SEARCH_RADIUS + 1, -SEARCH_RADIUS : SEARCH_RADIUS + 1]
    is_far = np.abs(searched_shifts).max(0) > ceil(max_change) + 1
    candidates = []
    # Try both without and with the linear map of the patches: it may only describe the motion of oblique
    # tissue, which the sharp membranes do not follow.
    for linear in (np.eye(2), matches.linear):
        shift = matches.affine(centre) - linear @ centre
        # Warp by a whole-pixel shift; the reversals convert (y, x) to OpenCV's (x, y).
        moved = warp_affine(second, linear[::-1, ::-1], np.rint(shift[::-1]), cv2.INTER_CUBIC)
        surface = np.asarray(cv2.matchTemplate(moved, patch, cv2.TM_CCORR), np.float32)
        surface[is_far] = 0
        (offset,), (peak_correlation,) = subpixel_peaks(
            surface[None] / (cv2.norm(patch) * cv2.norm(second) + 1e-9)
        )
        candidates.append((peak_correlation, linear @ offset + np.rint(shift) - shift))
    peak_correlation, change = max(candidates, key=lambda candidate: candidate[0])
    # The correction fades out as the correlation approaches that of unrelated detail.
    confidence = np.clip(peak_correlation * np.sqrt(patch.size) / CHANCE_SCORE - 1, 0, 1)
    return np.asarray(confidence * change.clip(-max_change, max_change))


def adjust_refinements(
    refinements: Float64Array, errors: Float64Array, links: Sequence[PatchMatches], joints: Sequence[int]
) -> Float64Array:
    """Adjust the refinements by least squares, so that consecutive links agree on the motion of the tissue.

    * refinements: the corrections (links, 2) of the shifts.
    * errors: their standard errors (links,).
    * links: the patch matches of each link.
    * joints: the indices of the links that end at the slice where the next link begins.
    """
    # unknowns[n] holds the two rows (y, x) of the design matrix that select the correction of link n. The
    # first equations keep each correction close to its measured value.
    unknowns = np.eye(refinements.size).reshape(len(links), 2, -1)
    equations = list(unknowns / errors[:, None, None])
    targets = list(refinements / errors[:, None])
    # Further equations tie the difference of two consecutive corrections to the change of their patches.
    for n in joints:
        first, second = links[n : n + 2]
        change, error = _change_of_patches(first, second)
        # Where all patches agree, their shift does not jump, and the finest detail is more precise.
        weight = (2 - first.agreement - second.agreement) / error
        equations.append(weight * (unknowns[n + 1] - second.linear @ unknowns[n]))
        targets.append(weight * change)
    return np.asarray(np.linalg.lstsq(np.vstack(equations), np.hstack(targets))[0].reshape(-1, 2))


def _change_of_patches(first: PatchMatches, second: PatchMatches) -> tuple[Float64Array, float]:
    """Return the common change (y, x) of the patches' residuals between two links, and its standard error."""
    grid = second.grid
    # Pair each patch of the second link with the patch of the first that shows the same tissue.
    origins = (grid.centres - first.shift) @ np.linalg.inv(first.linear).T
    earlier = first.grid.nearest(origins)
    changes = second.residuals - first.residuals[earlier] @ second.linear.T
    correlations = np.minimum(first.correlations[earlier], second.correlations)
    usable = correlations > CHANCE_CORRELATION
    if usable.sum() <= 2 * AFFINE_FIT_PATCHES:
        return np.zeros(2), np.inf
    # Fit an affine map to the changes. The rows of `fitted` multiply (y, x, 1), so the last is the shift.
    design = np.dstack([grid.centres - second.spread.centre, np.ones(usable.shape)])
    fitted = robust_fit(design[usable], changes[usable], correlations[usable])
    deviations = changes - design @ fitted
    weights = robust_weights(deviations, correlations)
    weights /= weights.sum()
    variance = np.tensordot(weights, deviations**2).mean() * np.sum(weights**2) * grid.overlap
    return fitted[2], float(np.sqrt(variance + MIN_STEP_ERROR**2))
