"""Find the featureless regions of an image, such as resin, the lumen of a vessel, a droplet or padding.

They are usually much brighter or darker than the tissue, and would distort any statistic of its contrast.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

BIN = 4
"""Side of the bins whose means suppress the noise, in pixels."""
SMALLEST = 7
"""Side of the smallest region that is found, in bins; the cytoplasm of a neurite is mostly narrower."""
RIM = 2
"""Bins around a region that are counted with it, because they hold its edge."""
FLAT = 0.03
"""Local variance of a featureless region, relative to the upper quartile of that in the image."""


def featureless(image: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the mask (y, x) of the featureless regions of an image, with their edges."""
    import cv2

    if min(image.shape) < BIN * SMALLEST:
        return np.zeros(image.shape, np.bool_)
    rows, columns = (side // BIN for side in image.shape)
    whole_bins = image[: rows * BIN, : columns * BIN].astype(np.result_type(image, np.float32), copy=False)
    means = cv2.resize(whole_bins, (columns, rows), interpolation=cv2.INTER_AREA)
    means = np.where(np.isfinite(means), means, np.float64(0))
    means = means - means.mean()
    average = partial(cv2.blur, ksize=(SMALLEST, SMALLEST), borderType=cv2.BORDER_REFLECT)
    variance = average(means**2) - average(means) ** 2
    centres = variance < FLAT * np.sort(variance, None)[3 * variance.size // 4]
    if not centres.any():
        return np.zeros(image.shape, np.bool_)
    bins = cv2.dilate(centres.view(np.uint8), np.ones((SMALLEST + 2 * RIM,) * 2)) > 0
    pixels = bins.repeat(BIN, 1).repeat(BIN, 0)
    remainder = [(0, side % BIN) for side in image.shape]
    return np.asarray(np.pad(pixels, remainder, "edge"))
