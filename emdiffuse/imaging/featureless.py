"""Find the featureless regions of an image, such as resin, the lumen of a vessel, a droplet or padding.

They are usually much brighter or darker than the tissue, and would distort any statistic of its contrast.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from emdiffuse.imaging.resampling import block_means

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
    from scipy.ndimage import maximum_filter, uniform_filter

    if min(image.shape) < BIN * SMALLEST:
        return np.zeros(image.shape, np.bool_)
    finite = np.nan_to_num(image.astype(np.float64), posinf=0, neginf=0)
    means = block_means(finite - finite.mean(), BIN)
    variance = uniform_filter(means**2, SMALLEST) - uniform_filter(means, SMALLEST) ** 2
    centres = variance < FLAT * np.quantile(variance, 0.75)
    bins = maximum_filter(centres, SMALLEST + 2 * RIM)
    pixels = bins.repeat(BIN, 0).repeat(BIN, 1)
    remainder = [(0, side % BIN) for side in image.shape]
    return np.asarray(np.pad(pixels, remainder, "edge"))
