"""Find the field of one image in another, at an unknown ratio of their pixel sizes.

The middle of the fine image is reduced by each ratio in turn, and searched for in the coarse one by
normalised cross-correlation. Both are band-passed, so that neither noise nor shading counts.
"""

from typing import Any, NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

BINNED_SIDE = 256
"""Side to which the coarse image is binned, in pixels."""
TEMPLATE_FRACTION = 0.7
"""Side of the central part that is searched for, as a fraction of the field."""
MIN_TEMPLATE_SIDE = 16
"""Smallest side of that part, in pixels."""
CANDIDATE_RATIOS = np.geomspace(1, 8, 71)
"""Ratios of pixel sizes that are tried first, 3 % apart; the best is then refined."""
PIXELS_PER_INDEPENDENT_VALUE = 14
"""Number of band-passed pixels that count as one independent value."""
MIN_SCORE = 6.5
"""Score that a match needs, in standard deviations of a chance correlation."""
MIN_CORRELATION = 0.35
"""Correlation that a match needs."""
CERTAIN_CORRELATION = 0.95
"""Correlation at the expected ratio from which no other ratio is tried."""


class FieldMatch(NamedTuple):
    """Where a fine image lies in a coarse one.

    * score: the correlation, in standard deviations of a chance correlation.
    * ratio: the coarse pixel size divided by the fine one.
    * corner: the position (y, x) of the fine image's corner, in coarse pixels.
    """

    score: float
    correlation: float
    ratio: float
    corner: tuple[float, ...]


def match_field(coarse: NDArray[Any], fine: NDArray[Any], expected: float) -> FieldMatch | None:
    """Locate a fine image (y, x) in a coarse one; return None if they do not match.

    The `expected` ratio of their pixel sizes, and whole numbers, are preferred to similar ratios.
    """
    binning = max(min(coarse.shape) // BINNED_SIDE, 1)
    searched = _band_pass(rescale_image(coarse, 1 / binning))
    fine = rescale_image(fine, 1 / binning)

    def match_at(ratio: float) -> FieldMatch:
        sides = (TEMPLATE_FRACTION * np.minimum(np.divide(fine.shape, ratio), searched.shape)).astype(int)
        if sides.min() < MIN_TEMPLATE_SIDE:
            return FieldMatch(0, 0, ratio, ())
        reduced = _band_pass(rescale_image(fine, 1 / ratio))
        top, left = (reduced.shape - sides) // 2
        template = reduced[top : top + sides[0], left : left + sides[1]]
        _, peak, _, (x, y) = cv2.minMaxLoc(cv2.matchTemplate(searched, template, cv2.TM_CCOEFF_NORMED))
        peak = min(peak, 0.999) if np.ptp(template) else 0
        # Fisher's z-transform, divided by its standard error for this number of independent values.
        score = np.arctanh(peak) * np.sqrt(template.size / PIXELS_PER_INDEPENDENT_VALUE)
        return FieldMatch(score, peak, float(ratio), (binning * (y - top), binning * (x - left)))

    # Try the expected ratio first, then all others, and refine the best.
    best = match_at(expected)
    if best.correlation < CERTAIN_CORRELATION:
        # Matches are tuples, so they compare by their first field, the score.
        best = max(best, *(match_at(ratio) for ratio in CANDIDATE_RATIOS))
        best = max(match_at(ratio) for ratio in best.ratio * np.linspace(0.98, 1.02, 9))
    preferred_ratios = [
        ratio for ratio in (round(best.ratio), expected) if abs(ratio / best.ratio - 1) < 0.015
    ]
    if best.score < MIN_SCORE or best.correlation < MIN_CORRELATION:
        return None
    return best._replace(ratio=preferred_ratios[0]) if preferred_ratios else best


def rescale_image(image: NDArray[Any], factor: float) -> NDArray[np.float32]:
    """Return an image (y, x) with `factor` times as many pixels a side, whose corner stays in place."""
    method = cv2.INTER_AREA if factor < 1 else cv2.INTER_CUBIC
    values = cv2.resize(image.astype(np.float32), None, fx=factor, fy=factor, interpolation=method)
    return np.asarray(values, np.float32)


def _band_pass(image: NDArray[np.float32]) -> NDArray[np.float32]:
    """Return the difference of Gaussians with sigmas of 1 and 4 pixels."""
    image = image - image.mean()
    return np.asarray(cv2.GaussianBlur(image, (0, 0), 1) - cv2.GaussianBlur(image, (0, 0), 4), np.float32)
