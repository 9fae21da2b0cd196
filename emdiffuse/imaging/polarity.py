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
    inner = np.s_[MARGIN:-MARGIN, MARGIN:-MARGIN]
    if tissue[inner].sum() < FEWEST:
        return 0.0
    imaged = np.isfinite(image) & ~fill(image)  # the edge of padding would outweigh all membranes
    values = np.where(imaged, image, image[tissue].mean()).astype(np.float64)
    scores = []
    for sigma in SIGMAS:
        curvature, anisotropy = _curvatures(values, sigma)
        scores.append(_correlation(curvature[inner][tissue[inner]], anisotropy[inner][tissue[inner]]))
    return float(np.mean(scores))


def _curvatures(image: NDArray[np.float64], sigma: float) -> tuple[NDArray[np.float64], NDArray[np.float64]]:
    """Return the sum and the difference of the eigenvalues of the Hessian at each pixel."""
    import cv2  # five times as fast as SciPy here

    smooth = cv2.GaussianBlur(image, (0, 0), sigma, borderType=cv2.BORDER_REFLECT)
    padded = np.pad(smooth, 1, "edge")
    yy = np.diff(padded[:, 1:-1], 2, axis=0)
    xx = np.diff(padded[1:-1], 2, axis=1)
    xy = (padded[2:, 2:] - padded[2:, :-2] - padded[:-2, 2:] + padded[:-2, :-2]) / 4
    return yy + xx, np.sqrt((yy - xx) ** 2 + 4 * xy**2)


def _correlation(first: NDArray[np.float64], second: NDArray[np.float64]) -> float:
    """Return the correlation coefficient of two samples; 0 if one is constant."""
    spread = first.std() * second.std()
    if not spread:
        return 0.0
    return float(np.mean((first - first.mean()) * (second - second.mean())) / spread)
