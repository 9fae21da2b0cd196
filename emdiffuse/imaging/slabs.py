"""Thick slices as averages of the slices of an isotropic volume."""

from __future__ import annotations

from math import ceil

import numpy as np
from numpy.typing import NDArray


def slab_depth(factor: float, thickness: float) -> float:
    """Return the number of isotropic slices that a real slice integrates over, at least one."""
    return max(thickness * factor, 1.0)


def slab_weights(window: float) -> NDArray[np.float64]:
    """Return the weights of the isotropic slices in a real one; the last has the remaining fraction."""
    return np.minimum(window - np.arange(ceil(window)), 1) / window
