"""The median by sorting, which NumPy does several times as fast as `numpy.median`."""

from typing import Any

import numpy as np
from numpy.typing import ArrayLike


def median(values: ArrayLike) -> Any:
    """Return the median along the first axis of finite values."""
    ordered = np.sort(values, 0)
    return ordered[(len(ordered) - 1) // 2] / 2 + ordered[len(ordered) // 2] / 2  # integers would overflow
