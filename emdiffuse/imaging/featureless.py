"""Find the featureless regions of an image, such as resin, the lumen of a vessel, a droplet or padding.

They are usually much brighter or darker than the tissue, and would distort any statistic of its contrast.
"""

from functools import partial
from typing import Any

import numpy as np
from numpy.typing import NDArray

BIN_SIZE = 4
"""Side of the bins whose means suppress the noise, in pixels."""
MIN_REGION_BINS = 7
"""Side of the smallest region that is found, in bins; the cytoplasm of a neurite is mostly narrower."""
RIM_BINS = 2
"""Bins around a region that are counted with it, because they hold its edge."""
MAX_RELATIVE_VARIANCE = 0.03
"""Local variance of a featureless region, relative to the upper quartile of the image's local variances."""


def featureless_mask(image: NDArray[Any]) -> NDArray[np.bool_]:
    """Return the mask (y, x) of the featureless regions of an image, with their edges."""
    import cv2

    if min(image.shape) < BIN_SIZE * MIN_REGION_BINS:
        return np.zeros(image.shape, np.bool_)

    # Bin the image.
    rows, columns = (side // BIN_SIZE for side in image.shape)
    whole_bins = image[: rows * BIN_SIZE, : columns * BIN_SIZE].astype(
        np.result_type(image, np.float32), copy=False
    )
    means = cv2.resize(whole_bins, (columns, rows), interpolation=cv2.INTER_AREA)
    means = np.where(np.isfinite(means), means, np.float64(0))
    means = means - means.mean()

    # Find the bins at which the local variance is low.
    average = partial(cv2.blur, ksize=(MIN_REGION_BINS, MIN_REGION_BINS), borderType=cv2.BORDER_REFLECT)
    variance = average(means**2) - average(means) ** 2
    upper_quartile = np.sort(variance, axis=None)[3 * variance.size // 4]
    centres = variance < MAX_RELATIVE_VARIANCE * upper_quartile
    if not centres.any():
        return np.zeros(image.shape, np.bool_)

    # Grow these to whole regions with their rims, and enlarge the mask to pixels.
    bins = cv2.dilate(centres.view(np.uint8), np.ones((MIN_REGION_BINS + 2 * RIM_BINS,) * 2)) > 0
    pixels = bins.repeat(BIN_SIZE, 1).repeat(BIN_SIZE, 0)
    remainder = [(0, side % BIN_SIZE) for side in image.shape]
    return np.asarray(np.pad(pixels, remainder, "edge"))
