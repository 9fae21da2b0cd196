"""Refine the common shift of small slices by their finest detail, and by the links beside them.

A small field has too few patches for the motion of its tissue to cancel. But a membrane that is cut
obliquely, and so moves from slice to slice, looks broad, whereas an upright one is sharp and stays. In
aligned medulla, the finest detail wanders about a third less than the patches do.

Between distant slices, other patches match in each link, so their common shift jumps. But each patch keeps
most of its own motion, which therefore cancels between two links. In medulla at a factor of 6, this leaves
about a tenth less jitter.
"""

from __future__ import annotations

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
"""Scales of the detail within a texture, in pixels. Finer ones were better only without noise."""
MAX_DETAIL = 0.2
"""Limit of the detail, at about its standard deviation. Without it, a sharp outline outweighs the tissue."""
MAX_CHANGE_IN_ERRORS = 3.0
"""Largest change of the shift in standard errors, so that a camera's fixed pattern cannot capture it."""
CHANCE_SCORE = 9.0
"""Correlation, times the root of the number of pixels, that unrelated detail stays below."""


def fine_detail(image: Image) -> Image:
    """Return the finest detail of an image."""
    smooth = gaussian_blur(normalised_texture(image), DETAIL_SIGMAS[0])
    return (smooth - gaussian_blur(smooth, DETAIL_SIGMAS[1])).clip(-MAX_DETAIL, MAX_DETAIL)


def shift_refinement(first: Image, second: Image, matches: PatchMatches) -> Float64Array:
    """Return the correction (y, x) of the shift of two slices, given their finest detail and matches."""
    centre = matches.spread.centre
    max_change = MAX_CHANGE_IN_ERRORS * matches.spread.error
    patch = first[SEARCH_RADIUS:-SEARCH_RADIUS, SEARCH_RADIUS:-SEARCH_RADIUS]
    is_far = (
        np.abs(np.mgrid[-SEARCH_RADIUS : SEARCH_RADIUS + 1, -SEARCH_RADIUS : SEARCH_RADIUS + 1]).max(0)
        > ceil(max_change) + 1
    )
    candidates = []
    # The linear map of the patches may be the tissue's, which upright membranes do not follow.
    for linear in (np.eye(2), matches.linear):
        shift = matches.affine(centre) - linear @ centre
        moved = warp_affine(second, linear[::-1, ::-1], np.rint(shift[::-1]), cv2.INTER_CUBIC)
        surface = np.asarray(cv2.matchTemplate(moved, patch, cv2.TM_CCORR), np.float32)
        surface[is_far] = 0
        (offset,), (height,) = subpixel_peaks(surface[None] / (cv2.norm(patch) * cv2.norm(second) + 1e-9))
        candidates.append((height, linear @ offset + np.rint(shift) - shift))
    height, change = max(candidates, key=lambda candidate: candidate[0])
    # The correction fades out as the correlation approaches that of unrelated detail.
    confidence = np.clip(height * np.sqrt(patch.size) / CHANCE_SCORE - 1, 0, 1)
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
    unknowns = np.eye(refinements.size).reshape(len(links), 2, -1)
    equations = list(unknowns / errors[:, None, None])
    targets = list(refinements / errors[:, None])
    for n in joints:
        first, second = links[n : n + 2]
        change, error = _change_of_patches(first, second)
        # Where all patches agree, their shift does not jump, and the finest detail is more precise.
        weight = (2 - first.agreement - second.agreement) / error
        equations.append(weight * (unknowns[n + 1] - second.linear @ unknowns[n]))
        targets.append(weight * change)
    return np.asarray(np.linalg.lstsq(np.vstack(equations), np.hstack(targets))[0].reshape(-1, 2))


def _change_of_patches(first: PatchMatches, second: PatchMatches) -> tuple[Float64Array, float]:
    """Return the common change (y, x) of the residuals of the same tissue, and its standard error."""
    grid = second.grid
    origins = (grid.centres - first.shift) @ np.linalg.inv(first.linear).T
    earlier = first.grid.nearest(origins)
    changes = second.residuals - first.residuals[earlier] @ second.linear.T
    correlations = np.minimum(first.correlations[earlier], second.correlations)
    usable = correlations > CHANCE_CORRELATION
    if usable.sum() <= 2 * AFFINE_FIT_PATCHES:
        return np.zeros(2), np.inf
    design = np.dstack([grid.centres - second.spread.centre, np.ones(usable.shape)])
    fitted = robust_fit(design[usable], changes[usable], correlations[usable])
    deviations = changes - design @ fitted
    weights = robust_weights(deviations, correlations)
    weights /= weights.sum()
    variance = np.tensordot(weights, deviations**2).mean() * np.sum(weights**2) * grid.overlap
    return fitted[2], float(np.sqrt(variance + MIN_STEP_ERROR**2))
