"""Find the field of one image in another, at an unknown ratio of their pixel sizes.

The middle of the fine image is reduced by each ratio in turn, and searched for in the coarse one by
normalised cross-correlation. Both are band-passed, so that neither noise nor shading counts.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import cv2
import numpy as np
from numpy.typing import NDArray

SIDE = 256
"""Side to which the coarse image is binned, in pixels."""
MIDDLE, SMALLEST = 0.7, 16
"""Side of the part that is searched for, relative to the field, and at least in pixels."""
RATIOS = np.geomspace(1, 8, 71)
"""Ratios of pixel sizes that are tried first, 3 % apart; the best is then refined."""
SPECKLE = 14
"""Number of band-passed pixels that count as one independent value."""
LEAST_SCORE, LEAST_CORRELATION, CERTAIN = 6.5, 0.35, 0.95
"""Score and correlation that a match needs, and the correlation at which no other ratio is tried."""


class Match(NamedTuple):
    """Where a fine image lies in a coarse one, whose pixels are `ratio` times as large.

    `score` is the `correlation` in standard deviations of chance, and `corner` (y, x) is in coarse pixels.
    """

    score: float
    correlation: float
    ratio: float
    corner: tuple[float, ...]


def match_field(coarse: NDArray[Any], fine: NDArray[Any], expected: float) -> Match | None:
    """Return how two images (y, x) match, or None; the `expected` ratio and whole ones are preferred."""
    binning = max(min(coarse.shape) // SIDE, 1)
    searched = _band_pass(resized(coarse, 1 / binning))
    fine = resized(fine, 1 / binning)

    def at(ratio: float) -> Match:
        sides = (MIDDLE * np.minimum(np.divide(fine.shape, ratio), searched.shape)).astype(int)
        if sides.min() < SMALLEST:
            return Match(0, 0, ratio, ())
        reduced = _band_pass(resized(fine, 1 / ratio))
        top, left = (reduced.shape - sides) // 2
        middle = reduced[top : top + sides[0], left : left + sides[1]]
        _, peak, _, (x, y) = cv2.minMaxLoc(cv2.matchTemplate(searched, middle, cv2.TM_CCOEFF_NORMED))
        peak = min(peak, 0.999) if np.ptp(middle) else 0
        score = np.arctanh(peak) * np.sqrt(middle.size / SPECKLE)
        return Match(score, peak, float(ratio), (binning * (y - top), binning * (x - left)))

    best = at(expected)
    if best.correlation < CERTAIN:
        best = max(map(at, max(best, *map(at, RATIOS)).ratio * np.linspace(0.98, 1.02, 9)))
    near = [ratio for ratio in (round(best.ratio), expected) if abs(ratio / best.ratio - 1) < 0.015]
    if best.score < LEAST_SCORE or best.correlation < LEAST_CORRELATION:
        return None
    return best._replace(ratio=near[0]) if near else best


def resized(image: NDArray[Any], factor: float) -> NDArray[np.float32]:
    """Return an image (y, x) with `factor` times as many pixels a side, whose corner stays in place."""
    method = cv2.INTER_AREA if factor < 1 else cv2.INTER_CUBIC
    values = cv2.resize(image.astype(np.float32), None, fx=factor, fy=factor, interpolation=method)
    return np.asarray(values, np.float32)


def _band_pass(image: NDArray[np.float32]) -> NDArray[np.float32]:
    image = image - image.mean()
    return np.asarray(cv2.GaussianBlur(image, (0, 0), 1) - cv2.GaussianBlur(image, (0, 0), 4), np.float32)
