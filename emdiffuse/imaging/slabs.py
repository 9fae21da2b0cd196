"""Thick slices as averages of the slices of an isotropic volume."""

from math import ceil

import numpy as np
from numpy.typing import NDArray


def slab_depth(factor: float, thickness: float) -> float:
    """Return the number of isotropic slices that a real slice integrates over, at least one.

    * factor: the spacing of the real slices, in isotropic slices.
    * thickness: the fraction of that spacing that a real slice integrates over.
    """
    return max(thickness * factor, 1.0)


def slab_weights(window: float) -> NDArray[np.float64]:
    """Return the weights, which sum to 1, of the isotropic slices in a real slice.

    `window` is the result of `slab_depth`. If it is not a whole number, the last slice counts only in part.
    """
    return np.minimum(window - np.arange(ceil(window)), 1) / window
