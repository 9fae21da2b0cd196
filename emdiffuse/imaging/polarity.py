"""Tell whether the membranes of an image are darker or brighter than their surroundings.

A membrane is a line: the image curves strongly across it, and hardly along it. Where the curvature depends
most on the direction, it is therefore positive if the lines are dark. Noise and the edges between two regions
have both signs equally often, and the skewness of the grey values says nothing about membranes.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.fill import fill

BRIGHT = -0.05
"""The `membrane_darkness` below which membranes count as bright; in doubt, they are taken for dark."""
SIGMAS = (1.2, 2.0)
"""Scales at which lines are looked for, in pixels."""
MARGIN = 4
"""Pixels along the borders of the image that are left out, because smoothing mirrors the image there."""
FEWEST = 256
"""Number of pixels below which nothing is measured."""


def membrane_darkness(image: NDArray[Any], tissue: NDArray[np.bool_]) -> float:
    """Return a score from -1 to 1 for the `tissue` of an image (y, x); it is negative if lines are bright.

    Dark membranes score 0.04 to 0.3. Inverting the contrast negates the score.
    """
    counted = tissue[MARGIN:-MARGIN, MARGIN:-MARGIN]
    if np.count_nonzero(counted) < FEWEST:
        return 0.0
    values = image.astype(np.float32)
    padding = ~np.isfinite(values) | fill(values)
    if padding.any():  # whose edge would outweigh all membranes
        values[padding] = values[tissue].mean()
    scores = []
    for sigma in SIGMAS:
        curvature, anisotropy = _curvatures(values, sigma)
        scores.append(_correlation(curvature[counted], anisotropy[counted]))
    return float(np.mean(scores))


def _curvatures(image: NDArray[np.float32], sigma: float) -> tuple[NDArray[Any], NDArray[Any]]:
    """Return the sum and the difference of the eigenvalues of the Hessian within the margin."""
    import cv2  # five times as fast as SciPy here

    smooth = cv2.GaussianBlur(image, (0, 0), sigma, borderType=cv2.BORDER_REFLECT)

    def at(y: int, x: int) -> NDArray[Any]:
        return smooth[MARGIN + y : y - MARGIN, MARGIN + x : x - MARGIN]

    centre = 2 * at(0, 0)
    yy = at(-1, 0) + at(1, 0) - centre
    xx = at(0, -1) + at(0, 1) - centre
    twice_xy = (at(1, 1) - at(1, -1) - at(-1, 1) + at(-1, -1)) / 2
    return yy + xx, np.sqrt((yy - xx) ** 2 + twice_xy**2)


def _correlation(first: NDArray[Any], second: NDArray[Any]) -> float:
    """Return the correlation coefficient of two samples; 0 if one is constant."""
    first = first - first.mean()
    second = second - second.mean()
    spread = np.sqrt(np.sum(first**2)) * np.sqrt(np.sum(second**2))
    if not spread:
        return 0.0
    return float(np.sum(first * second) / spread)
