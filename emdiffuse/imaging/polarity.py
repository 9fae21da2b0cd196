"""Tell whether the membranes of an image are darker or brighter than their surroundings.

A membrane is a line: the image curves strongly across it, and hardly along it. Where the curvature depends
most on the direction, it is therefore positive if the lines are dark. Noise and the edges between two regions
have both signs equally often, and the skewness of the grey values says nothing about membranes.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.fill import fill_mask

BRIGHT_MEMBRANE_THRESHOLD = -0.1
"""The `membrane_darkness` below which membranes count as bright; in case of doubt, they count as dark. Where
fine pixels resolve the pale clefts between dark membranes, as in hippocampus, the score falls to -0.08."""
LINE_SIGMAS = (1.2, 2.0)
"""Scales at which lines are looked for, in pixels."""
BORDER_MARGIN = 4
"""Pixels along the borders of the image that are left out, because smoothing mirrors the image there."""
MIN_TISSUE_PIXELS = 256
"""Number of pixels below which nothing is measured."""


def membrane_darkness(image: NDArray[Any], tissue: NDArray[np.bool_]) -> float:
    """Return a score from -1 to 1 for the `tissue` of an image (y, x); it is negative if lines are bright.

    Dark membranes mostly score 0.04 to 0.3. Inverting the contrast negates the score.
    """
    inner_tissue = tissue[BORDER_MARGIN:-BORDER_MARGIN, BORDER_MARGIN:-BORDER_MARGIN]
    if np.count_nonzero(inner_tissue) < MIN_TISSUE_PIXELS:
        return 0.0
    values = image.astype(np.float32)
    padding = ~np.isfinite(values) | fill_mask(values)
    if padding.any():  # its edge would outweigh all membranes
        values[padding] = values[tissue].mean()
    return float(np.mean([_ridge_polarity(values, sigma, inner_tissue) for sigma in LINE_SIGMAS]))


def _ridge_polarity(image: NDArray[np.float32], sigma: float, inner_tissue: NDArray[np.bool_]) -> float:
    """Return the correlation of the sum and the difference of the Hessian's eigenvalues within the margin."""
    import cv2  # imported here, because planning does not need it

    from emdiffuse.imaging.warping import correlation, gaussian_blur

    smooth = gaussian_blur(image, sigma)
    inner = slice(BORDER_MARGIN, -BORDER_MARGIN)
    orders = ((2, 0), (0, 2), (1, 1))
    xx, yy, xy = (cv2.Sobel(smooth, ddepth=-1, dx=dx, dy=dy, ksize=1)[inner, inner] for dx, dy in orders)
    # OpenCV's `xy` is four times the mixed derivative, and the difference of the eigenvalues needs twice it.
    difference = cv2.magnitude((xx - yy).astype(np.float64), (xy / 2).astype(np.float64))
    return correlation(xx + yy, np.asarray(difference, np.float64), inner_tissue)
